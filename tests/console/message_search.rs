//! The search, the live tail, and the ways to read a message.

use minimq_client::{Client, Filter, Message, StartFrom};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::pages::{link, small};
use super::scene::{Console, HOSTILE, Scene, form};

/// The address that the browser loads next by itself.
fn next(page: &str) -> Option<String> {
    let (_, rest) = page.split_once("; url=")?;
    Some(rest.split('"').next()?.replace("&amp;", "&"))
}

/// Sends these messages to the only queue of the new topic Orders, and waits until the last can be read.
async fn send(client: &Client, console: &Console, messages: Vec<Message>) {
    let producer = client.producer("sellers").new_topic_queues(1);
    let producer = producer.build().await.unwrap();
    let last = messages.len() - 1;
    for message in messages {
        producer.send(message).await.unwrap();
    }
    let last = format!("GET /message?topic=Orders&broker=broker-a&queue=0&offset={last}");
    minimq_testkit::wait::until_async("the last message", async || {
        console.ask(&last, &[], "").await.status == 200
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_found_by_text_tag_sql_and_period() {
    let scene = Scene::start().await;
    let console = &scene.console;
    for (fields, count) in [
        (&[("text", "number 1")][..], 11),
        (&[("text", "number 1"), ("sql", "SequenceId > 15")], 4),
        (&[("text", "number 1"), ("tag", "TagB")], 0),
        (&[("text", "number 1"), ("since", "-1h")], 11),
        (&[("text", "number 1"), ("before", "-1h")], 0),
        (&[("key", "order-7"), ("text", "7")], 1),
        (&[("key", "order-7"), ("text", "8")], 0),
    ] {
        let page = console
            .page(&format!("/messages?topic=Orders&{}", form(fields)))
            .await;
        assert_eq!(
            page.matches("order number").count(),
            count,
            "{fields:?}: {page}"
        );
    }
    for (query, reason) in [
        ("sql=a+%3E%3E", "subscription failed"),
        ("sql=a%3D1&key=k", "no SQL expression"),
        ("limit=0", "above 0"),
        ("resume=x", "not a place to resume"),
    ] {
        let request = format!("GET /messages?topic=Orders&text=typed&{query}");
        let page = console.ask(&request, &[], "").await;
        assert!(page.status >= 400 && page.body.contains(reason), "{page:?}");
        assert!(page.body.contains("value=\"typed\""), "{page:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_search_shows_its_progress_stops_at_its_limit_and_goes_on() {
    let (_cluster, client, console) = small(crate::cluster_builder()).await;
    let messages = (0..50).map(|n| Message::new("Orders", format!("<{n}>")));
    send(&client, &console, messages.collect()).await;
    let finish = async |target: &str| {
        let mut page = console.page(target).await;
        while let Some(target) = next(&page) {
            assert!(page.contains("<progress"), "{page}");
            page = console.page(&target).await;
        }
        page
    };
    let search = "/messages?topic=Orders&text=%3C3%3E&limit=30";
    assert!(
        console
            .page(search)
            .await
            .contains("Searching: 3 of 30 messages")
    );
    let page = finish(search).await;
    assert!(page.contains("Searched 30 of 50 messages"), "{page}");
    assert!(page.contains("stopped at its limit"), "{page}");
    let page = finish(&link(&page, "/messages?topic=Orders&amp;text=")).await;
    assert!(page.contains("<code>&lt;3&gt;</code>"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_live_tail_reloads_itself_with_its_selection_even_after_an_error() {
    let (_cluster, client, console) = small(crate::cluster_builder()).await;
    let tail = "/tail?topic=Orders&tag=A";
    let early = console.page(tail).await;
    assert!(
        early.contains("class=\"problem\""),
        "no such topic yet: {early}"
    );
    assert_eq!(next(&early).as_deref(), Some(tail));
    let messages = ["A", "B"].map(|tag| Message::new("Orders", format!("with {tag}")).tag(tag));
    send(&client, &console, messages.to_vec()).await;
    let page = console.until(tail, "with A").await;
    assert!(!page.contains("with B"), "{page}");
    let paused = console.page(&link(&page, "/messages?")).await;
    assert!(
        paused.contains("with A") && next(&paused).is_none(),
        "{paused}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_body_is_shown_as_json_text_or_hex_and_downloaded_whole() {
    let (_cluster, client, console) = small(crate::cluster_builder()).await;
    let bytes = Vec::from_iter((0..=255u8).cycle().take(100_000));
    let messages = vec![
        Message::new("Orders", r#"{"z":1.10,"a":"<b>"}"#),
        Message::new("Orders", bytes.clone()),
    ];
    send(&client, &console, messages).await;
    let at = "/message?topic=Orders&broker=broker-a&queue=0&offset=";
    for (rest, shown) in [
        (
            "0",
            "{\n  &quot;z&quot;: 1.10,\n  &quot;a&quot;: &quot;&lt;b&gt;&quot;\n}",
        ),
        ("0&view=text", "{&quot;z&quot;:1.10,"),
        ("0&view=hex", "000000  7b 22 7a 22"),
        ("1&view=json", "000ff0  f0 f1"),
        ("1", "The first 4,096 bytes"),
    ] {
        let page = console.page(&format!("{at}{rest}")).await;
        assert!(page.contains(shown), "{rest}: {page}");
    }
    let target = link(&console.page(&format!("{at}1")).await, "/body?");
    let mut stream = tokio::net::TcpStream::connect(&console.address)
        .await
        .unwrap();
    let request = format!("GET {target} HTTP/1.1\r\nHost: {}\r\n\r\n", console.address);
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    let head = String::from_utf8_lossy(answer.strip_suffix(&bytes[..]).unwrap());
    for header in [
        "Content-Type: application/octet-stream\r\n",
        "Content-Disposition: attachment; filename=\"Orders-7F000001",
        ".bin\"\r\n",
        "nosniff",
    ] {
        assert!(head.contains(header), "{head}");
    }
    let missing = console.ask("GET /body?topic=Orders&id=none", &[], "").await;
    assert_eq!(missing.status, 404, "{missing:?}");
}

/// Has a message sent and consumed with traces in the topic Traces, and returns the address of its trace.
pub(crate) async fn traced(scene: &Scene) -> String {
    let client = &scene.client;
    let producer = client.producer("tracers").trace_to("Traces").build();
    let producer = producer.await.unwrap();
    let sent = producer
        .send(Message::new("Returns", HOSTILE))
        .await
        .unwrap();
    let consumer = client
        .push_consumer("followers")
        .subscribe("Returns", Filter::all())
        .start_from(StartFrom::Beginning)
        .trace_to("Traces")
        .run(|_| async {});
    let _consumer = consumer.await.unwrap();
    let target = format!("/trace?topic=Returns&id={}&traces=Traces", sent.id);
    scene.console.until(&target, "tracers").await;
    scene.console.until(&target, "consumed, attempt 1").await;
    target
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_name_of_a_download_has_only_plain_characters() {
    let scene = Scene::start().await;
    let console = &scene.console;
    let list = console.page("/messages?topic=%25DLQ%25audit").await;
    let message = console.page(&link(&list, "/message?")).await;
    let request = format!("GET {}", link(&message, "/body?"));
    let file = console.ask(&request, &[], "").await;
    assert_eq!(file.body, "one pair of shoes");
    let name = file.head.split("filename=").nth(1).unwrap();
    assert!(
        name.starts_with("\"_DLQ_audit-") && name.contains(".txt\""),
        "{name}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_trace_names_the_producer_and_the_consumer() {
    let scene = Scene::start().await;
    let console = &scene.console;
    let trace = console.page(&traced(&scene).await).await;
    assert!(trace.contains("/group?name=followers"), "{trace}");
    let message = console.page(&link(&trace, "/message?")).await;
    let usual = console.page(&link(&message, "/trace?")).await;
    assert!(usual.contains("traceTopicEnable=true"), "{usual}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_and_dead_letters_have_the_same_search_form() {
    let scene = Scene::start().await;
    for target in [
        "/messages?topic=Orders&since",
        "/dead-letters?group=audit&begin",
    ] {
        let labels = "Stored since Stored before Tag Key Message id";
        scene.console.says(&format!("{target}=-1h"), labels).await;
        let wrong = scene
            .console
            .ask(&format!("GET {target}=someday"), &[], "")
            .await;
        assert_eq!(wrong.status, 400, "{wrong:?}");
        for markup in ["<form class=\"search\"", "value=\"someday\""] {
            assert!(wrong.body.contains(markup), "{wrong:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_found_by_an_expression_over_the_body() {
    let scene = Scene::start().await;
    let console = &scene.console;
    let producer = scene.client.producer("shops").new_topic_queues(1);
    let producer = producer.build().await.unwrap();
    for body in [r#"["lamp", 35]"#, "hello", r#"["piano", 4000]"#] {
        producer
            .send(Message::new("Sales", body).key("k"))
            .await
            .unwrap();
    }
    let query = form(&[("topic", "Sales"), ("where", "$[1] > 100")]);
    for start in ["/messages?", "/messages?key=k&", "/tail?"] {
        let page = minimq_testkit::wait::until_async("the match", async || {
            let page = console.ask(&format!("GET {start}{query}"), &[], "").await;
            page.body.contains("piano").then_some(page.body)
        })
        .await;
        assert!(
            !page.contains("lamp") && page.contains("eft out 1 message"),
            "{page}"
        );
        assert!(next(&page).is_none_or(|next| next.contains("where=")));
    }
    let refused = console
        .ask("GET /messages?topic=Sales&where=%24.", &[], "")
        .await;
    assert!(
        refused.status == 400 && refused.body.contains("at byte 2"),
        "{refused:?}"
    );
}
