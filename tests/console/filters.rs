//! Deployed filters in the console, over HTTP and in Chromium.

use minimq::Cluster;
use minimq_client::{Client, Message, StartFrom};
use minimq_protocol::body::FilterAttachment;
use serde_json::json;

use super::browser::Browser;
use super::dead_letters_and_offsets::IS_DRAWN_AS_TEXT;
use super::scene::{Console, HOSTILE};
use crate::mqadmin::deployed_filters::DIVISIBLE;

const ONE: &str = "/filter?group=picky&topic=Orders";

/// The filter of `picky` has kept 3 orders, dropped 7, and failed on one. It has logged markup.
async fn filtered() -> (Console, Client, Cluster) {
    let cluster = crate::cluster_builder().start().await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let producer = client.producer("sellers").build().await.unwrap();
    for number in -1..10 {
        let order = Message::new("Orders", "x").property("SequenceId", number.to_string());
        producer.send(order).await.unwrap();
    }
    let mut attachment = FilterAttachment::new("fourth", "picky", "Orders");
    attachment.parameters = [("by".into(), "4".into()), ("say".into(), HOSTILE.into())].into();
    attachment.on_error = "drop".into();
    let admin = client.admin();
    _ = admin.deploy_filter("fourth", DIVISIBLE).await.unwrap();
    _ = admin.attach_filter(&attachment).await.unwrap();
    let consumer = client
        .push_consumer("picky")
        .subscribe("Orders", "*")
        .start_from(StartFrom::Beginning);
    let consumer = consumer.run(|_| async {}).await.unwrap();
    let console = Console::start(cluster.name_server(), &[]);
    for text in [
        "Kept</dt><dd>3<",
        "Dropped</dt><dd>7<",
        "the filter trapped",
    ] {
        console.until(ONE, text).await;
    }
    consumer.stop().await.unwrap();
    (console, client, cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn versions_attachments_failures_and_log_lines_are_shown() {
    let (console, _client, _cluster) = filtered().await;
    let list = console.page("/filters").await;
    for text in [
        "fourth@1",
        "by=4",
        "Orders@picky",
        "/filter?group=picky&amp;topic=Orders",
    ] {
        assert!(list.contains(text), "{text}: {list}");
    }
    assert!(console.page("/group?name=picky").await.contains("fourth@1"));
    let one = console.page(ONE).await;
    assert!(
        one.contains("broker-a: WARN") && one.contains("&lt;script") && !one.contains("<script"),
        "{one}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_of_a_message_says_what_the_filter_of_each_group_does_with_it() {
    let cluster = crate::cluster_builder().start().await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let producer = client.producer("sellers").build().await.unwrap();
    let page_of = async |body: &'static str| {
        let receipt = producer.send(Message::new("Orders", body)).await.unwrap();
        format!("/message?topic=Orders&id={}", receipt.offset_id)
    };
    let earlier = page_of(r#"{"total":1}"#).await;
    let console = Console::start(cluster.name_server(), &[]);
    let mut attachment = FilterAttachment::of_expression("$.total = 7", "picky", "Orders");
    attachment.on_error = "drop".into();
    _ = client.admin().attach_filter(&attachment).await.unwrap();
    let consumer = client
        .push_consumer("picky")
        .subscribe("Orders", "*")
        .start_from(StartFrom::Beginning);
    let _consumer = consumer.run(|_| async {}).await.unwrap();
    let skipped = "skipped: the group's filter does not match";
    for (page, state, verdict) in [
        (
            page_of(r#"{"total":7}"#).await,
            "consumed",
            "keeps the message",
        ),
        (
            page_of(r#"{"total":8}"#).await,
            skipped,
            "drops the message",
        ),
        (
            page_of("seven").await,
            skipped,
            "fails on the message, and its policy is drop: the body is not JSON",
        ),
        (
            earlier,
            "consumed, unless filtered out",
            "drops the message. It was attached after",
        ),
    ] {
        let row = format!("picky {state} The group's filter where $.total = 7 {verdict}");
        console.says(&page, &row).await;
    }
    page_of(r#"{"total":"7"}"#).await;
    for page in ["/filters", "/group?name=picky", ONE] {
        console.until(page, "write CAST($.total AS NUMBER)").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium and ChromeDriver"]
async fn parameters_and_log_lines_are_drawn_as_text() {
    let (console, _client, _cluster) = filtered().await;
    let browser = Browser::open(&console.address).await;
    let pages = [("deployed-filters", "/filters"), ("deployed-filter", ONE)];
    for (name, target) in pages {
        browser.go(target).await;
        browser.sees("<script>document.title").await;
        assert_eq!(
            browser.script(IS_DRAWN_AS_TEXT).await,
            json!(true),
            "{name}"
        );
    }
    browser.look_at(&pages).await;
    browser.close().await;
}
