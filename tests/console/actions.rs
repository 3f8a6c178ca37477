//! The actions, and the pages that announce what they will do.

use std::time::Duration;

use minimq_client::Message;
use minimq_client::admin::MessageLookup;
use minimq_testkit::wait::until_async;

use super::pages::link;
use super::scene::{Console, HOSTILE, Scene, token};
use super::settings::run;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_is_created_once_and_gets_a_message() {
    let scene = Scene::start().await;
    let console = &scene.console;
    let fields = [
        ("topic", "Fresh"),
        ("cluster", "DefaultCluster"),
        ("queues", "3"),
    ];
    let open_page = token(&console.post("/create-topic", &fields).await.body);
    let (asked, done) = console.act("/create-topic", &fields).await;
    assert!(
        asked.contains("mqadmin topic create Fresh") && asked.contains(" -n "),
        "{asked}"
    );
    done.says("Done. Topic Fresh was created on 2 brokers.");
    let topic = console.until("/topics?q=Fresh", "/topic?name=Fresh").await;
    assert!(
        topic.contains("<div>6</div>"),
        "three queues at each broker: {topic}"
    );
    // An existing topic is not changed.
    let again = console.post("/create-topic", &fields).await;
    assert_eq!(again.status, 400, "{again:?}");
    assert!(again.body.contains("exists already"), "{again:?}");
    let confirmed = [&fields[..], &[("token", open_page.as_str())]].concat();
    let late = console.post("/create-topic", &confirmed).await;
    assert!(late.body.contains("exists already"), "{late:?}");
    for (topic, cluster, queues) in [
        ("a b", "DefaultCluster", "1"),
        ("Other", "DefaultCluster", "abc"),
        ("Other", "DefaultCluster", "0"),
        ("Other", "NoCluster", "1"),
    ] {
        let fields = [("topic", topic), ("cluster", cluster), ("queues", queues)];
        // The console does not offer what it cannot do.
        let refused = console.post("/create-topic", &fields).await;
        assert!(refused.status >= 400, "{fields:?}: {refused:?}");
    }

    let fields = [
        ("topic", "Orders"),
        ("body", HOSTILE),
        ("tag", ""),
        ("key", "by-hand"),
    ];
    let (asked, done) = console.act("/send-message", &fields).await;
    assert!(
        asked.contains("billing"),
        "the groups that will receive it are named: {asked}"
    );
    done.says("Done. The message was sent to topic Orders. Broker broker-");
    assert!(link(&done.body, "/message?").contains("&offset="));
    let found = console
        .until("/messages?topic=Orders&key=by-hand", "/message?")
        .await;
    assert!(found.contains("&lt;script&gt;"), "{found}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_reset_after_showing_the_number_of_skipped_messages() {
    let scene = Scene::start().await;
    let console = &scene.console;
    let both = [("group", "shipping"), ("topic", "Orders")];
    let (asked, done) = console.act("/skip-messages", &both).await;
    assert!(asked.contains("<b>41 messages</b>"), "{asked}");
    done.says("Group shipping now continues after the last message in 32 queues of topic Orders.");
    let behind = |count: &str| format!("<dt>Lag</dt><dd>{count}</dd>");
    console.until("/group?name=shipping", &behind("0")).await;

    let fields = [both[0], both[1], ("time", "beginning")];
    let (asked, done) = console.act("/reset-group", &fields).await;
    assert!(asked.contains("<b>41 messages</b> again"), "{asked}");
    done.says("Group shipping was reset to beginning in 32 queues of topic Orders.");
    console.until("/group?name=shipping", &behind("41")).await;
    let wrong = [both[0], both[1], ("time", "someday")];
    let wrong = console.post("/reset-group", &wrong).await;
    assert_eq!(wrong.status, 400, "{wrong:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_letter_reaches_its_group_again() {
    let scene = Scene::start().await;
    let console = &scene.console;
    let dead = console.page("/messages?topic=%25DLQ%25audit").await;
    let (_, rest) = dead.split_once("href=\"/message?").unwrap();
    let target = rest.split('"').next().unwrap().replace("&amp;", "&");
    let message = console.page(&format!("/message?{target}")).await;
    let (_, rest) = message
        .split_once("/send-again?topic=%25DLQ%25audit&amp;id=")
        .unwrap();
    let id = rest.split('"').next().unwrap();
    let fields = [("topic", "%DLQ%audit"), ("id", id)];
    let (asked, done) = console.act("/send-again", &fields).await;
    assert!(asked.contains("/group?name=audit"), "{asked}");
    done.says("The dead letter was sent to group audit again.");
    // The group rejects it again: it is a new dead letter, and the old one no longer counts.
    let list = console.until("/dead-letters?group=audit", "offset=1").await;
    assert!(list.contains("<b>1 dead letter</b>"), "{list}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_line_ends_that_a_browser_adds_are_not_sent() {
    let scene = Scene::start().await;
    let fields = [
        ("topic", "Orders"),
        ("body", "one\r\ntwo"),
        ("tag", ""),
        ("key", "lines"),
    ];
    let (_, done) = scene.console.act("/send-message", &fields).await;
    assert_eq!(done.status, 200, "{done:?}");
    let sent = until_async("the index", async || {
        let lookup = MessageLookup {
            topic: "Orders",
            key: "lines",
            max: 1,
            begin_ms: 0,
            end_ms: i64::MAX,
        };
        scene
            .client
            .admin()
            .messages_by_key(lookup)
            .await
            .ok()?
            .pop()
    });
    assert_eq!(sent.await.body(), "one\ntwo");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timed_message_is_found_and_recalled() {
    let scene = Scene::start().await;
    let (console, producer) = (
        &scene.console,
        scene.client.producer("timed").build().await.unwrap(),
    );
    let timed = |key| {
        Message::new("Orders", "secret plan")
            .tag(HOSTILE)
            .key(key)
            .deliver_after(Duration::from_secs(3600))
    };
    producer.send(timed("kept")).await.unwrap();
    let receipt = producer.send(timed("unwanted")).await.unwrap();
    console
        .until("/topic?name=Orders", "/timers?topic=Orders")
        .await;
    let found = console
        .until("/timers?topic=Orders&key=unwanted", "/recall?handle=")
        .await;
    assert!(
        !found.contains("kept") && !found.contains(HOSTILE),
        "{found}"
    );
    let message = console
        .page(&format!("/message?topic=Orders&id={}", receipt.offset_id))
        .await;
    assert!(
        found.contains(&receipt.offset_id)
            && message.contains("secret plan")
            && message.contains("still waits")
            && !message.contains("no name server"),
        "{message}"
    );
    let (asked, done) = console
        .act("/recall", &[("handle", receipt.recall_handle().unwrap())])
        .await;
    assert!(asked.contains("never be delivered"), "{asked}");
    done.says(&format!("Message {} was recalled", receipt.id));
    assert!(
        !console
            .until("/timers?topic=Orders", "kept")
            .await
            .contains("unwanted")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_says_that_nothing_was_changed() {
    let scene = Scene::start().await;
    let console = Console::start(scene.cluster.name_server(), &["--dry-run"]);
    let topic = ("topic", "Orders");
    let (_, done) = console
        .act("/delete-topic", &[topic, ("cluster", "DefaultCluster")])
        .await;
    done.says("Nothing was changed.");
    done.says("DELETE_TOPIC_IN_BROKER topic=Orders");
    let (_, done) = console.act("/send-message", &[topic, ("body", "x")]).await;
    done.says("Nothing was changed.");
    console.says("/topic?name=Orders", "Messages 41 ").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_destructive_buttons_are_marked() {
    let scene = Scene::start().await;
    for (target, expected) in [
        ("/topic?name=Orders", &["Delete"][..]),
        ("/group?name=shipping", &[]),
        (
            "/group?name=shipping&manage=on",
            &["Delete", "Reset", "Set offset", "Skip all", "Skip one"],
        ),
        ("/dead-letters?group=audit", &["Discard", "Discard all"]),
        (
            "/delete-topic?topic=Orders&cluster=DefaultCluster",
            &["Delete the topic"],
        ),
        (
            "/discard-dead-letters?group=audit&end=now",
            &["Discard dead letters"],
        ),
        ("/replay-dead-letters?group=audit&end=now", &[]),
        ("/send-message?topic=Orders&body=x", &[]),
    ] {
        let page = scene.console.page(target).await;
        // The label is the text between the tag with the class `danger` and the next tag.
        let marked = page.split(" danger\"").skip(1);
        let mut labels: Vec<&str> = marked
            .filter_map(|rest| rest.split(['>', '<']).nth(1))
            .collect();
        labels.sort_unstable();
        labels.dedup();
        assert_eq!(labels, expected, "{target}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_has_never_had_a_member_is_reset() {
    let scene = Scene::start().await;
    for line in [
        "group create planned",
        "group seek planned --to end -t Orders",
    ] {
        run(&scene, line);
    }
    let fields = [
        ("group", "planned"),
        ("topic", "Orders"),
        ("time", "beginning"),
    ];
    let (asked, done) = scene.console.act("/reset-group", &fields).await;
    assert!(asked.contains("<b>41 messages</b> again"), "{asked}");
    done.says("Group planned was reset to beginning");
    assert!(
        asked.contains("mqadmin group seek planned --topic=Orders --to=beginning -n "),
        "{asked}"
    );
}
