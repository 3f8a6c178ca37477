//! Dead letters and blocked queues in the console, over HTTP and in Chromium.

use minimq::Cluster;
use minimq_client::{
    Client, Filter, Message, MessageQueue, OrderedOutcome, PushConsumer, StartFrom,
};
use minimq_protocol::body::TopicConfig;
use serde_json::json;

use super::browser::Browser;
use super::scene::{Console, HOSTILE, form};
use crate::mqadmin::failing_consumer::bury;

const LETTERS: &str = "/dead-letters?group=billing";

/// The group `billing` has 60 dead letters, and fails on the second of three orders.
struct Trouble {
    console: Console,
    /// Text with markup and without blanks, which separate keys.
    key: String,
    _running: (PushConsumer, Client, Cluster),
}

impl Trouble {
    async fn start() -> Self {
        let cluster = crate::cluster_builder()
            .filter_servers(0)
            .start()
            .await
            .unwrap();
        let client = Client::connect(cluster.name_server()).await.unwrap();
        for topic in ["Orders", "%DLQ%billing"] {
            let mut config = TopicConfig::new(topic);
            (config.read_queue_nums, config.write_queue_nums) = (1, 1);
            let admin = client.admin();
            admin
                .create_topic(&cluster.brokers()[0], &config)
                .await
                .unwrap();
        }
        let (producer, key) = (
            client.producer("sellers").build(),
            HOSTILE.replace(' ', "/"),
        );
        let producer = producer.await.unwrap();
        for n in 0..60 {
            let (tag, key, topic, error) = match n {
                1 => (HOSTILE, key.clone(), HOSTILE, HOSTILE),
                _ => (
                    "Paid",
                    format!("order-{n}"),
                    "Orders",
                    "the price is missing",
                ),
            };
            let properties = [
                ("TAGS", tag),
                ("KEYS", &key),
                ("RETRY_TOPIC", topic),
                ("LAST_ERROR", error),
            ];
            bury(&client, &cluster.brokers()[0], "billing", &properties).await;
        }
        let queue = MessageQueue::new("Orders", "broker-a", 0);
        for body in ["first", "bad", "third"] {
            let order = Message::new("Orders", body).key(&key);
            producer.send_to(&queue, order).await.unwrap();
        }
        let consumer = client
            .push_consumer("billing")
            .subscribe("Orders", Filter::all())
            .start_from(StartFrom::Beginning)
            .run_ordered(|order| async move {
                match &order.body()[..] {
                    b"bad" => OrderedOutcome::Suspend,
                    _ => OrderedOutcome::Done,
                }
            });
        let consumer = consumer.await.unwrap();
        let console = Console::start(cluster.name_server(), &[]);
        console.until(LETTERS, "60 dead letters").await;
        console
            .until("/group?name=billing&manage=on", "queue=0&amp;offset=1")
            .await;
        let _running = (consumer, client, cluster);
        Self {
            console,
            key,
            _running,
        }
    }

    /// Waits until the diagnosis has the link that skips the message.
    async fn diagnosed(&self) {
        self.console.diagnosed("/skip-message?group=billing").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handled_letters_leave_the_list_and_the_numbers() {
    let trouble = Trouble::start().await;
    let (console, group) = (&trouble.console, ("group", "billing"));
    let first = console.page(LETTERS).await;
    assert!(first.contains("the price is missing") && !first.contains("<script"));
    assert!(first.contains("<code>x</code>"), "{first}");
    assert!(first.contains("order-49<") && !first.contains("order-50<"));
    let second = console.page(&format!("{LETTERS}&page=2")).await;
    assert!(second.contains("order-50<") && !second.contains("order-49<"));

    let (asked, done) = console
        .act("/replay-dead-letters", &[group, ("key", "order-7")])
        .await;
    assert!(asked.contains("<b>1</b> of the 60 dead letters"), "{asked}");
    done.says("You sent 1 dead letter to group billing again. The group has 59 dead letters left.");
    console
        .act("/discard-dead-letters", &[group, ("tag", HOSTILE)])
        .await;
    assert!(!console.page(LETTERS).await.contains("order-7<"));
    assert!(console.page("/dead-letters").await.contains(">58<"));
    assert!(
        console
            .page("/group?name=billing")
            .await
            .contains(">58</a>")
    );
    for (fields, status) in [(&[group][..], 400), (&[group, ("key", "order-7")], 404)] {
        assert_eq!(
            console.post("/discard-dead-letters", fields).await.status,
            status
        );
    }
    console
        .act("/discard-dead-letters", &[group, ("end", "now")])
        .await;
    assert!(
        console
            .page("/dead-letters")
            .await
            .contains("No dead letter found")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_moved_in_one_queue() {
    let trouble = Trouble::start().await;
    let console = &trouble.console;
    let queue = [
        ("group", "billing"),
        ("topic", "Orders"),
        ("broker", "broker-a"),
        ("queue", "0"),
    ];
    let with = |more: &[(&'static str, &'static str)]| [&queue[..], more].concat();
    let wrong = console
        .post("/skip-message", &with(&[("offset", "x")]))
        .await;
    assert!(
        wrong.body.contains("&quot;Offset of the message&quot; is"),
        "{wrong:?}"
    );
    let second = with(&[("offset", "1")]);
    let (asked, done) = console.act("/dead-letter-message", &second).await;
    assert!(asked.contains("which becomes a dead letter"), "{asked}");
    done.says("The message at offset 1 was moved to the dead letters.");
    console.until(LETTERS, "61 dead letters").await;
    console
        .until("/group?name=billing&manage=on", "queue=0&amp;from=3")
        .await;
    let late = console.post("/skip-message", &second).await;
    assert!(late.body.contains("nothing was changed"), "{late:?}");

    let (asked, done) = console
        .act("/set-offset", &with(&[("from", "3"), ("to", "1")]))
        .await;
    assert!(asked.contains("<b>2 messages</b> again"), "{asked}");
    done.says("Group billing now continues at offset 1 in queue 0 of topic Orders on broker-a.");
    trouble.diagnosed().await;
    let (_, done) = console.act("/skip-message", &second).await;
    done.says("The message at offset 1 was skipped.");
    console
        .until("/group?name=billing&manage=on", "queue=0&amp;from=3")
        .await;
    assert!(console.page(LETTERS).await.contains("61 dead letters"));
}

/// Whether no cell's text leaves its cell, and no element of the markup exists.
pub(super) const IS_DRAWN_AS_TEXT: &str = "
    const fits = cell => cell.firstElementChild.scrollWidth <= cell.clientWidth + 1;
    return !document.querySelector('main script, main img') && [...document.querySelectorAll('td')].every(fits);
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium and ChromeDriver"]
async fn the_pages_draw_markup_as_text_and_work_with_the_keyboard() {
    let trouble = Trouble::start().await;
    let browser = Browser::open(&trouble.console.address).await;
    trouble.diagnosed().await;
    let hostile = form(&[("tag", HOSTILE), ("key", &trouble.key)]);
    let queue = "group=billing&topic=Orders&broker=broker-a&queue=0";
    let in_all = |names: &[&str]| form(&Vec::from_iter(names.iter().map(|name| (*name, HOSTILE))));
    let wrong_selection = in_all(&["group", "begin", "end", "tag", "key", "id"]);
    let wrong_queue = in_all(&["group", "topic", "broker", "queue", "from", "to"]);
    let marked = [
        ("letters-found", &*format!("{LETTERS}&{hostile}")),
        (
            "replay",
            &format!("/replay-dead-letters?group=billing&{hostile}"),
        ),
        (
            "discard-wrong",
            &format!("/discard-dead-letters?{wrong_selection}"),
        ),
        ("blocked", "/diagnosis?kind=blocked+queue"),
        ("skip-message", &format!("/skip-message?{queue}&offset=1")),
        ("set-offset-wrong", &format!("/set-offset?{wrong_queue}")),
        ("letters", LETTERS),
    ];
    for (name, target) in marked {
        browser.go(target).await;
        let shown = "return document.body.innerText + [...document.querySelectorAll('input')].map(one => one.value)";
        let shown = browser.script(shown).await;
        assert!(
            shown.as_str().unwrap().contains("<script>document.title"),
            "{name}"
        );
        assert_eq!(
            browser.script(IS_DRAWN_AS_TEXT).await,
            json!(true),
            "{name}"
        );
    }
    let others = [
        ("letters-by-group", "/dead-letters"),
        ("blocked-group", "/group?name=billing&manage=on"),
        ("set-offset", &format!("/set-offset?{queue}&from=1")),
    ];
    browser.look_at(&[&marked[..], &others].concat()).await;

    browser
        .until("/diagnosis", "Move to the dead letters")
        .await;
    browser.press("a[href^='/dead-letter-message']").await;
    browser.sees("which becomes a dead letter").await;
    browser.press("button.main").await;
    browser.sees("Done.").await;
    browser.until(LETTERS, "61 dead letters").await;
    browser.press("td a[href^='/discard']").await;
    browser.sees("1 of the 61 dead letters").await;
    browser.press("button.main").await;
    browser
        .sees("You discarded 1 dead letter of group billing. The group has 60")
        .await;
    browser.go(LETTERS).await;
    browser.press("a.button[href^='/replay']").await;
    browser.sees("60 of the 60 dead letters").await;
    browser.press("button.main").await;
    browser
        .sees("You sent 60 dead letters to group billing again. The group has 0")
        .await;
    browser.close().await;
}
