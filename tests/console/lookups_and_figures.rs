//! An operator's first questions: where a message is, what a topic holds, and how late a group is.

use std::time::Duration;

use minimq_client::Message;

use super::pages::link;
use super::scene::{HOSTILE, Scene, form, text_of};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_is_found_from_the_first_page_and_markup_stays_text() {
    let scene = Scene::start().await;
    let console = &scene.console;
    assert!(console.page("/").await.contains("action=\"/find\""));
    let producer = scene.client.producer("writers").build().await.unwrap();
    let key = "\"><script>";
    let marked = |topic: &str| Message::new(topic, HOSTILE).tag(HOSTILE).key(key);
    let timed = marked("Orders").deliver_after(Duration::from_secs(3600));
    for message in [marked("Orders"), marked("Returns"), timed] {
        producer.send(message).await.unwrap();
    }
    let found = format!("/find?{}", form(&[("key", key)]));
    for text in [
        "4 messages found",
        "Orders: a timed message, due at",
        "Returns: a dead letter of group audit",
        "shipping not consumed yet no member is connected",
    ] {
        console.says(&found, text).await;
    }
    let page = console.page(&found).await;
    let queued = link(&page, "/message?topic=Orders");
    console.says(&queued, "shipping not consumed yet").await;
    let timer = link(&page, "/message?topic=rmq_sys_MINIMQ_TIMER");
    let wrong = format!("{found}&{}", form(&[("topic", HOSTILE)]));
    for target in [&*found, &timer, &wrong, "/topic?name=Orders"] {
        let page = console.ask(&format!("GET {target}"), &[], "").await.body;
        assert!(
            page.contains("&lt;script&gt;") && !page.contains("<script") && !page.contains("<img"),
            "{target}: {page}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_and_groups_show_sizes_rates_and_lag_as_time() {
    let scene = Scene::start().await;
    let console = &scene.console;
    let topic = text_of(&console.page("/topic?name=Orders").await);
    for text in [
        "KiB an estimate",
        "In per second",
        "Newest messages",
        "Change the retention",
    ] {
        assert!(topic.contains(text), "{text}: {topic}");
    }
    assert_eq!(topic.matches("order number").count(), 4, "{topic}");
    for target in ["/topic?name=Orders", "/groups", "/group?name=shipping"] {
        console.says(target, "Lag Lag time Trend In/s Out/s").await;
    }
    console
        .says("/group?name=shipping", " s of the oldest message")
        .await;
    console.says("/topics", "KiB").await;
    console.says("/users", "Users are off.").await;
}
