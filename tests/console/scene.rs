//! A cluster with messages and groups, a console for it, and HTTP requests.

use std::process::Command;
use std::time::Duration;

use minimq::Cluster;
use minimq_client::{Client, Filter, Message, MessageQueue, Outcome, StartFrom};
use minimq_protocol::body::{SubscriptionGroupConfig, TopicConfig};
use minimq_testkit::Program;
use minimq_testkit::wait::Within;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// The time limit for work that takes long on a busy machine: a step of a browser, or the diagnosis of a thousand
/// groups.
pub(crate) const LONG_PATIENCE: Duration = Duration::from_secs(300);
/// Text that would run a script if a page did not escape it.
pub(crate) const HOSTILE: &str = "\"'></title></textarea><script>document.title='taken'</script><img src=x \
    onerror=\"document.title='taken'\">";

/// The program `mqadmin console`.
pub(crate) struct Console {
    _process: Program,
    /// `127.0.0.1:port`.
    pub(crate) address: String,
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Answer {
    /// Checks that the page has this sentence, and no output of a command.
    #[track_caller]
    pub(crate) fn says(&self, sentence: &str) {
        let text = text_of(&self.body);
        assert_eq!(self.status, 200, "{text}");
        assert!(
            text.contains(sentence) && !self.body.contains("<pre"),
            "{text}"
        );
    }
}

/// The text of a page as a reader sees it, with one blank between blocks.
pub(crate) fn text_of(page: &str) -> String {
    let mut text = String::new();
    for (tag, after) in page.split('<').filter_map(|piece| piece.split_once('>')) {
        if !["/a", "/b", "/code"].contains(&tag) {
            text.push(' ');
        }
        text.push_str(after);
    }
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// `mqadmin`, without the environment variables of the test.
pub(crate) fn tool(name_server: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mqadmin"));
    command
        .env_clear()
        .env("TZ", "UTC")
        .env("NAMESRV_ADDR", name_server);
    command
}

impl Console {
    /// A console for the [`crowd`]. It has one thread, which decodes the progress of a thousand groups for each sample.
    /// Without optimisation that takes seconds on a busy machine, and the usual 3 s of another request would pass with
    /// its answer unread. With a sample every second, that thread would have little time left for pages.
    pub(crate) fn for_crowd(name_server: &str) -> Self {
        Self::sampling_every(10, name_server, &["--timeout", "60"])
    }

    pub(crate) fn start(name_server: &str, options: &[&str]) -> Self {
        Self::sampling_every(1, name_server, options)
    }

    pub(crate) fn sampling_every(seconds: u32, name_server: &str, options: &[&str]) -> Self {
        let mut command = tool(name_server);
        command.args([
            "console",
            "--port",
            "0",
            "--interval",
            &seconds.to_string(),
            "-o",
            "json",
        ]);
        command.args(options);
        let mut process = Program::spawn(command);
        let line = process.wait_for_line("address");
        let told: serde_json::Value = serde_json::from_str(&line).unwrap();
        let address = told["address"].as_str().unwrap();
        let address = address.strip_prefix("http://").unwrap();
        let address = address.strip_suffix('/').unwrap().to_owned();
        let _process = process;
        Self { _process, address }
    }

    /// Sends a request with these headers besides `Host`, unless that is among them.
    pub(crate) async fn ask(&self, request: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        ask(&self.address, request, headers, body).await
    }

    /// A page, which must exist.
    pub(crate) async fn page(&self, target: &str) -> String {
        let answer = self.ask(&format!("GET {target}"), &[], "").await;
        assert_eq!(answer.status, 200, "{target}: {answer:?}");
        answer.body
    }

    pub(crate) async fn post(&self, path: &str, fields: &[(&str, &str)]) -> Answer {
        let body = form(fields);
        let origin = format!("http://{}", self.address);
        self.ask(&format!("POST {path}"), &[("Origin", &origin)], &body)
            .await
    }

    /// Sends a form, and then the form of the confirmation page. Returns that page and the last answer.
    pub(crate) async fn act(&self, path: &str, fields: &[(&str, &str)]) -> (String, Answer) {
        let asked = self.post(path, fields).await;
        assert_eq!(asked.status, 200, "{asked:?}");
        let token = token(&asked.body);
        let all: Vec<_> = fields.iter().copied().chain([("token", &*token)]).collect();
        (asked.body, self.post(path, &all).await)
    }

    /// Waits until a reader sees this text on a page.
    pub(crate) async fn says(&self, target: &str, text: &str) {
        let mut shown = String::new();
        let found = Within(PATIENCE).attempt_async(async || {
            shown = text_of(&self.page(target).await);
            shown.contains(text)
        });
        assert!(found.await.is_some(), "{target} lacks {text}: {shown}");
    }

    /// Waits until the first page, requested with these headers, has a finished diagnosis and no problem. Only the
    /// warning of a disk that is three quarters full may stand there, because a test cannot choose its disk.
    pub(crate) async fn until_well(&self, headers: &[(&str, &str)]) {
        let mut page = String::new();
        let well = Within(PATIENCE).attempt_async(async || {
            page = self.ask("GET /", headers, "").await.body;
            let disks = page.matches("of its disk.").count();
            let only_disks = disks > 0 && disks == page.matches("<li>").count();
            page.contains("All is well.") || only_disks && page.contains("and filters ran ")
        });
        assert!(well.await.is_some(), "{page}");
    }

    /// Waits until a diagnosis has this text. The console keeps a result for a minute, so one that lacks the text, or
    /// that has failed, is repeated.
    pub(crate) async fn diagnosed(&self, text: &str) {
        let mut page = String::new();
        let found = Within(LONG_PATIENCE).attempt_async(async || {
            page = self.ask("GET /diagnosis", &[], "").await.body;
            if !page.contains(text) && !page.contains("The diagnosis is running") {
                self.ask("GET /diagnosis?again=1", &[], "").await;
            }
            page.contains(text)
        });
        assert!(found.await.is_some(), "no diagnosis has {text}: {page}");
    }

    /// Waits until the markup of a page has this text.
    pub(crate) async fn until(&self, target: &str, text: &str) -> String {
        let mut page = String::new();
        let found = Within(PATIENCE).attempt_async(async || {
            page = self.page(target).await;
            page.contains(text)
        });
        assert!(found.await.is_some(), "{target} lacks {text}: {page}");
        page
    }
}

/// Fields as a browser sends them.
pub(crate) fn form(fields: &[(&str, &str)]) -> String {
    let encoded = |text: &str| -> String {
        let byte = |byte: u8| match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' => char::from(byte).to_string(),
            _ => format!("%{byte:02X}"),
        };
        text.bytes().map(byte).collect()
    };
    let pairs = fields
        .iter()
        .map(|(name, value)| format!("{name}={}", encoded(value)));
    pairs.collect::<Vec<_>>().join("&")
}

pub(crate) fn token(page: &str) -> String {
    let (_, rest) = page.split_once("name=\"token\" value=\"").expect(page);
    rest.split('"').next().unwrap().to_owned()
}

pub(crate) async fn ask(
    address: &str,
    request: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Answer {
    let mut text = format!(
        "{request} HTTP/1.1\r\nConnection: close\r\nContent-Length: {}\r\n",
        body.len()
    );
    let host = headers.iter().any(|(name, _)| *name == "Host");
    let own = [("Host", address)];
    for (name, value) in headers.iter().chain(own.iter().filter(|_| !host)) {
        text.push_str(&format!("{name}: {value}\r\n"));
    }
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream
        .write_all(format!("{text}\r\n{body}").as_bytes())
        .await
        .unwrap();
    // The connection may stay open, because child processes of the server inherit it. So the length tells where the
    // answer ends.
    let mut answer = Vec::new();
    let (head, body) = loop {
        let read = tokio::time::timeout(LONG_PATIENCE, stream.read_buf(&mut answer)).await;
        let read = read.unwrap_or_else(|_| panic!("{request} is not answered"));
        let text = String::from_utf8_lossy(&answer);
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let length = head.to_ascii_lowercase();
            let (_, length) = length.split_once("content-length:").unwrap();
            let length: usize = length.lines().next().unwrap().trim().parse().unwrap();
            if body.len() >= length {
                break (head.to_owned(), body.to_owned());
            }
        }
        assert_ne!(read.unwrap(), 0, "{request}: {text}");
    };
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    Answer { status, head, body }
}

/// A cluster with a thousand topics and groups, but no consumers. Each group consumes a topic of its own and
/// `Everything`; the group `everybody` consumes all topics.
pub(crate) async fn crowd() -> Cluster {
    let cluster = crate::cluster_builder()
        .filter_servers(0)
        .start()
        .await
        .unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let (admin, broker) = (client.admin(), &cluster.brokers()[0]);
    let create = async |topic: &str, groups: &[&str]| {
        let config = TopicConfig::new(topic);
        admin.create_topic(broker, &config).await.unwrap();
        let queue = MessageQueue::new(topic, "broker-a", 0);
        for group in groups {
            let set = admin.set_consumer_offset(broker, group, &queue, 0);
            set.await.unwrap();
        }
    };
    let names = |kind| (1..1_000).map(move |n| format!("{kind}-{n:04}"));
    let groups: Vec<String> = names("group").chain(["everybody".to_owned()]).collect();
    let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
    for group in &groups {
        let config = SubscriptionGroupConfig::new(*group);
        admin.create_group(broker, &config).await.unwrap();
    }
    // The broker creates this topic when a group connects.
    create("%RETRY%everybody", &[]).await;
    create("Everything", &groups).await;
    for (topic, group) in names("topic").zip(&groups) {
        create(&topic, &[group, "everybody"]).await;
    }
    let message = Message::new("Everything", "one for all");
    let queue = MessageQueue::new("Everything", "broker-a", 0);
    let producer = client.producer("sellers").build().await.unwrap();
    producer.send_to(&queue, message).await.unwrap();
    client.shutdown().await;
    cluster
}

/// A cluster of two brokers. Orders has 41 messages: 40 numbered orders and a [`HOSTILE`] one. Returns has one.
///
/// The group `billing` consumes Orders; `shipping` has no members and a lag of 41; `audit` fails to consume Returns;
/// `picky` has uploaded a filter that keeps every third order above ten.
pub(crate) struct Scene {
    pub(crate) cluster: Cluster,
    pub(crate) client: Client,
    pub(crate) console: Console,
}

impl Scene {
    pub(crate) async fn start() -> Self {
        let cluster = crate::cluster_builder().brokers(2).start().await.unwrap();
        let client = Client::connect(cluster.name_server()).await.unwrap();
        let admin = client.admin();
        for topic in ["Orders", "Returns"] {
            let topic = TopicConfig::new(topic);
            admin
                .create_topic_in_cluster("DefaultCluster", &topic)
                .await
                .unwrap();
        }
        let consumer = |group: &str, topic: &str| {
            client
                .push_consumer(group)
                .subscribe(topic, Filter::all())
                .start_from(StartFrom::Beginning)
        };
        let shipping = consumer("shipping", "Orders")
            .run(|_| async {})
            .await
            .unwrap();
        shipping.stop().await.unwrap();
        for (broker, addr) in ["broker-a", "broker-b"].iter().zip(cluster.brokers()) {
            let queue = MessageQueue::new("Orders", *broker, 0);
            let set = admin.set_consumer_offset(addr, "shipping", &queue, 0);
            set.await.unwrap();
        }
        let producer = client.producer("sellers").build().await.unwrap();
        for n in 0..40 {
            let order = Message::new("Orders", format!("order number {n}"));
            let order = order.tag("TagA").key(format!("order-{n}"));
            let order = order.property("SequenceId", n.to_string());
            producer.send(order).await.unwrap();
        }
        let hostile = Message::new("Orders", HOSTILE)
            .tag(HOSTILE)
            .property("note", HOSTILE);
        producer.send(hostile.key("hostile")).await.unwrap();
        producer
            .send(Message::new("Returns", "one pair of shoes"))
            .await
            .unwrap();
        let billing = consumer("billing", "Orders")
            .run(|_| async {})
            .await
            .unwrap();
        let audit = consumer("audit", "Returns").run(|_| async { Outcome::Reject });
        let module = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/filtersrv/examples/sequence_id.wat"
        );
        let picky = client
            .push_consumer("picky")
            .subscribe("Orders", Filter::wasm_file(module).unwrap())
            .start_from(StartFrom::Beginning)
            .run(|_| async {});
        // Dropping them would disconnect them.
        std::mem::forget((
            producer,
            billing,
            audit.await.unwrap(),
            picky.await.unwrap(),
        ));
        let console = Console::start(cluster.name_server(), &[]);
        console.until("/dead-letters", "audit").await;
        // The topic is listed before it has the message.
        let dead = "/messages?topic=%25DLQ%25audit";
        console.until(dead, "one pair of shoes").await;
        Self {
            cluster,
            client,
            console,
        }
    }
}
