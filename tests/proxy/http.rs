//! The routes below `/v1/`. `tests/interop/http.sh` runs real HTTP clients and schemathesis against them.

mod workers;

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use minimq_client::Client;
use minimq_proxy::{Host, Proxy, Timings};
use minimq_testkit::Keys;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::access::guarded;
use super::sdk::{message, receive_request, system};
use super::timeouts::proxy_with_silent_name_server;
use super::{WAIT, cluster, start};
use crate::mqadmin::support::Lab;

#[derive(Debug)]
struct Answer {
    status: u16,
    head: String,
    json: Value,
}

impl Answer {
    #[track_caller]
    fn ok(self) -> Value {
        assert_eq!(self.status, 200, "{}", self.json);
        self.json
    }

    /// Asserts an error. Only a gateway timeout (504) may say that the message may be stored.
    #[track_caller]
    fn is(&self, status: u16, words: &str) {
        let message = self.json["message"].as_str().unwrap_or_default();
        assert!(self.status == status && message.contains(words), "{self:?}");
        assert_eq!(self.json["mayBeStored"], status == 504, "{self:?}");
    }
}

/// A client that connects anew for each request.
#[derive(Clone)]
struct Http {
    address: String,
    host: &'static str,
    /// What precedes each request.
    proxy_header: &'static str,
    headers: String,
}

impl Http {
    fn at(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            host: "mq",
            proxy_header: "",
            headers: String::new(),
        }
    }

    fn of(lab: &Lab) -> Self {
        Self::at(lab.cluster.proxy().unwrap())
    }

    fn with(&self, name: &str, value: &str) -> Self {
        Self {
            headers: format!("{}{name}: {value}\r\n", self.headers),
            ..self.clone()
        }
    }

    fn user(&self, account: &str) -> Self {
        self.with(
            "Authorization",
            &format!("Basic {}", STANDARD.encode(account)),
        )
    }

    fn to_host(&self, host: &'static str) -> Self {
        Self {
            host,
            ..self.clone()
        }
    }

    /// Writes a request that announces `len` bytes.
    async fn begin(&self, line: &str, len: usize, body: &[u8]) -> TcpStream {
        let head = format!(
            "{}{line} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\nContent-Length: {len}\r\n{}\r\n",
            self.proxy_header, self.host, self.headers
        );
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        let request = [head.as_bytes(), body].concat();
        stream.write_all(&request).await.unwrap();
        stream
    }

    async fn ask(&self, line: &str, body: &[u8]) -> Answer {
        answer_on(self.begin(line, body.len(), body).await).await
    }

    /// `path` lies below `/v1/topics/`.
    async fn post(&self, path: &str, body: impl AsRef<[u8]>) -> Answer {
        self.ask(&format!("POST /v1/topics/{path}"), body.as_ref())
            .await
    }

    async fn receive(&self, group: &str, query: &str) -> Vec<Value> {
        let answer = self.post(&format!("{group}/receive?{query}"), "").await;
        answer.ok()["messages"].as_array().unwrap().clone()
    }

    async fn next(&self, group: &str, query: &str) -> Value {
        self.receive(group, query).await.remove(0)
    }

    async fn settle(&self, path: &str, message: &Value) -> Answer {
        let receipts = json!({ "receipts": [message["receipt"]] });
        self.post(path, receipts.to_string()).await
    }
}

async fn answer_on(mut stream: TcpStream) -> Answer {
    let mut text = String::new();
    let read = tokio::time::timeout(WAIT.0, stream.read_to_string(&mut text));
    read.await.unwrap().unwrap();
    let (head, body) = text.split_once("\r\n\r\n").expect(&text);
    assert!(head.contains("content-type: application/json"), "{text}");
    Answer {
        status: head[9..12].parse().unwrap(),
        head: head.to_owned(),
        json: serde_json::from_str(body).unwrap(),
    }
}

/// The state of the message with this key in the group `G`, or its stage if it is in no queue.
fn fate(lab: &Lab, key: &str) -> Value {
    let found = lab.line(&format!("topic search T --key {key} --json"));
    let found: Value = serde_json::from_str(&found.out).unwrap_or_default();
    let location = found["locations"].as_array().and_then(|all| all.last());
    match location {
        Some(queued) if queued["stage"] == "queued" => queued["groups"][0]["state"].clone(),
        other => other.map(|one| one["stage"].clone()).unwrap_or_default(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_waits_for_its_retry_is_found_so_and_alarms_nobody() {
    let (lab, http) = with_topic().await;
    http.post("T/messages?key=job", "fails").await.ok();
    http.post("T/messages", "fine").await.ok();
    let job = http.next("T/groups/G", "invisible=1h").await;
    let fine = http.next("T/groups/G", "invisible=1h").await;
    http.settle("T/groups/G/ack", &fine).await.ok();
    let health = || lab.line("cluster health --late 1 --stuck 1").out;
    WAIT.until("a late job blocks", || health().contains("blocked queue"));

    http.settle("T/groups/G/retry?after=1h", &job).await.ok();
    WAIT.until("its state", || fate(&lab, "job") == "retrying");
    let health = health();
    assert!(!health.contains("group G"), "{health}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_search_gives_the_fate_after_a_seek_and_after_a_recall() {
    let (lab, http) = with_topic().await;
    http.post("T/messages?key=job", "x").await.ok();
    let job = http.next("T/groups/G", "").await;
    http.settle("T/groups/G/reject", &job).await.ok();
    WAIT.until("the discard", || {
        lab.line("dlq discard G -k job --yes").status == 0
    });
    WAIT.until("its state", || fate(&lab, "job") == "discarded");
    lab.ok("group seek G -t T --to start --yes");
    let again = http.next("T/groups/G", "").await;
    http.settle("T/groups/G/ack", &again).await.ok();
    WAIT.until("the later state", || fate(&lab, "job") == "consumed");

    lab.ok("topic produce T x -k reminder --after 1h");
    WAIT.until("the recall", || {
        lab.line("timer recall T --key reminder --yes").status == 0
    });
    WAIT.until("its stage", || fate(&lab, "reminder") == "recalled");
}

#[tokio::test(flavor = "multi_thread")]
async fn health_names_a_balancer_that_is_refused() {
    let (lab, http) = with_topic().await;
    let mut balancer = TcpStream::connect(&http.address).await.unwrap();
    let check = b"PROXY TCP4 192.0.2.1 192.0.2.2 7 8\r\nGET /servingz HTTP/1.0\r\n\r\n";
    balancer.write_all(check).await.unwrap();
    WAIT.until("the finding", || {
        lab.line("cluster health")
            .out
            .contains("not in grpcProxyProtocolFrom")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_that_leaves_the_body_unread_announces_the_end_of_the_connection() {
    let (_lab, http) = with_topic().await;
    let mut stream = TcpStream::connect(&http.address).await.unwrap();
    let head = b"POST /v1/topics/T/messages?wrong=1 HTTP/1.1\r\nContent-Length: 100000\r\n\r\n";
    stream.write_all(head).await.unwrap();
    let answer = answer_on(stream).await;
    assert!(answer.head.contains("connection: close"), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_hands_a_job_back_and_says_why_it_fails() {
    let (lab, http) = with_topic().await;
    lab.ok("group create G --retries 1");
    http.post("T/messages", "exhausted").await.ok();
    for (path, attempt) in [
        ("release", 1),
        ("retry?after=0s&reason=", 1),
        ("retry?reason=no+stock", 2),
    ] {
        let job = http.next("T/groups/G", "invisible=1h").await;
        assert_eq!(job["attempt"], attempt, "{path}");
        http.settle(&format!("T/groups/G/{path}"), &job).await.ok();
    }
    http.post("T/messages", "rejected").await.ok();
    let job = http.next("T/groups/G", "").await;
    http.settle("T/groups/G/reject?reason=no+price", &job)
        .await
        .ok();
    WAIT.until("both reasons", || {
        let letters = lab.line("dlq list G").out;
        letters.contains("no stock") && letters.contains("no price")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timed_message_is_recalled_until_it_is_due() {
    let (lab, http) = with_topic().await;
    let recall = async |sent: Value| {
        let handle = json!({ "recallHandle": sent["recallHandle"] });
        http.post("T/recall", handle.to_string()).await
    };
    recall(
        http.post("T/messages?after=1h&key=reminder", "x")
            .await
            .ok(),
    )
    .await
    .ok();
    WAIT.until("its stage", || fate(&lab, "reminder") == "recalled");

    let sent = http.post("T/messages?after=2s", "due").await.ok();
    let handle = sent["recallHandle"].as_str().unwrap();
    let cut_short = json!({ "recallHandle": handle[..handle.len() / 4 * 4 - 4] });
    recall(cut_short).await.is(400, "give the handle whole");
    assert_eq!(http.next("T/groups/G", "").await["body"], "due");
    recall(sent).await.is(400, "due already");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_keeps_all_but_the_credentials_and_the_connection() {
    let (_lab, http) = with_topic().await;
    let sender = (http.user("shop:secret").with("Cookie", "id=1"))
        .with("X-Hub-Signature-256", "sha256=ab%41")
        .with("Content-Encoding", "gzip")
        .with("Connection", "X-Hop")
        .with("X-Hop", "1")
        .with("Via", "a")
        .with("Via", "b\tc");
    sender
        .post("T/webhook?tags=&50%&a=b+c", b"\x1f\x8b\xff")
        .await
        .ok();
    let got = http.next("T/groups/G", "").await;
    assert_eq!(got["bodyBase64"], STANDARD.encode(b"\x1f\x8b\xff"));
    let expected = json!({
        "httpQuery": "tags=&50%&a=b+c", "host": "mq", "x-hub-signature-256": "sha256=ab%41", "content-encoding": "gzip", "via": "a,b c",
    });
    assert_eq!(got["properties"], expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn trace_context_passes_whole_and_the_values_of_an_event_are_decoded() {
    let (_lab, http) = with_topic().await;
    let traced = http.with("tracestate", "a=1").with("tracestate", "b=2");
    let event = traced
        .with("ce-subject", "Z%C3%BCrich%2525")
        .with("ce-id", r#""a \"b\\""#);
    event.post("T/messages", "x").await.ok();
    let expected =
        json!({ "tracestate": "a=1,b=2", "ce-subject": "Zürich%25", "ce-id": r#"a "b\"# });
    assert_eq!(http.next("T/groups/G", "").await["properties"], expected);
    traced
        .post("T/batch", r#"{"messages":[{"body":"x"}]}"#)
        .await
        .ok();
    assert_eq!(
        http.next("T/groups/G", "").await["properties"],
        json!({ "tracestate": "a=1,b=2" })
    );
    http.with("ce-id", "%C0%A0")
        .post("T/messages", "x")
        .await
        .is(400, "ce-id is not UTF-8");
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_lists_and_nulls_are_understood() {
    let (lab, http) = with_topic().await;
    for list in [json!([]), Value::Null] {
        let sent = http.post("T/batch", json!({ "messages": list }).to_string());
        assert_eq!(sent.await.ok(), json!({ "messages": [] }));
        let acknowledged = http.post("T/groups/G/ack", json!({ "receipts": list }).to_string());
        assert_eq!(acknowledged.await.ok(), json!({}));
    }
    let unset = json!({ "messages": [{ "body": "x", "bodyBase64": null, "keys": null, "properties": null }, { "body": "y", "properties": { "a": null } }] });
    http.post("T/batch", unset.to_string()).await.ok();
    lab.stored("T", 2);
}

/// A cluster with the topic `T` of one queue.
async fn with_topic() -> (Lab, Http) {
    let (lab, _) = start(cluster()).await;
    lab.topic("T", 1);
    let http = Http::of(&lab);
    (lab, http)
}

const GROUP: &str = "T/groups/G";

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_receives_and_acknowledges_more_messages_at_once_than_an_sdk() {
    let (lab, http) = with_topic().await;
    let batch = json!({ "messages": vec![json!({ "body": "x" }); 300] });
    http.post("T/batch", batch.to_string()).await.ok();
    lab.stored("T", 300);
    let got = http.receive(GROUP, "max=256").await;
    // A search that is out of time ends early, but only after its first read.
    assert!((33..=256).contains(&got.len()), "{}", got.len());
    let receipts = Vec::from_iter(got.iter().map(|message| &message["receipt"]));
    let body = json!({ "receipts": receipts }).to_string();
    http.post(&format!("{GROUP}/ack"), body).await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_pass_unchanged_between_http_and_the_other_clients() {
    let (lab, sdk) = start(cluster()).await;
    lab.topic("T", 1);
    let http = Http::of(&lab);
    assert_eq!(http.receive(GROUP, "wait=0s").await, [] as [Value; 0]);
    sdk.gets_nothing(&receive_request("Sdk", "T")).await;
    let binary = b"\0\xff a=b&c";
    let sender = http
        .with("Content-Type", "application/x-www-form-urlencoded")
        .with("Ce-Type", "order")
        .with("traceparent", "00-ab-cd-01");
    let query = "tags=Paid&key=k1&key=k2&messageGroup=m&property.city=K%C3%B6ln+1&property.none=";
    let sent = sender.post(&format!("T/messages?{query}"), binary).await;
    let sent = sent.ok();

    let got = http.next(GROUP, "").await;
    let expected = json!({
        "id": sent["id"], "queueId": sent["queueId"], "queueOffset": 0, "broker": "broker-a", "topic": "T",
        "tags": "Paid", "keys": ["k1", "k2"], "messageGroup": "m", "attempt": 1,
        "body": null, "bodyBase64": STANDARD.encode(binary),
        "properties": {
            "city": "Köln 1", "none": "", "ce-type": "order", "traceparent": "00-ab-cd-01",
            "content-type": "application/x-www-form-urlencoded",
        },
    });
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(got[name], *value, "{name}");
    }
    let by_sdk = sdk.receive(&receive_request("Sdk", "T"), 1).await.remove(0);
    assert_eq!(by_sdk.body, binary[..]);
    assert_eq!(system(&by_sdk).message_id, sent["id"]);
    let classic: Value = serde_json::from_str(&lab.ok("topic consume T --each json")).unwrap();
    for name in ["id", "tags", "keys", "queueOffset", "born", "stored"] {
        assert_eq!(classic[name], got[name], "{name}");
    }

    sdk.send(message("T", "Ω \"from\" an SDK")).await;
    assert_eq!(http.next(GROUP, "").await["body"], "Ω \"from\" an SDK");
    // The client compresses a body of this size.
    let large = "classic ".repeat(2000);
    let client = Client::connect(lab.name_server()).await.unwrap();
    let producer = client.producer("P").timeout(WAIT.0).build().await.unwrap();
    let sending = producer.send(minimq_client::Message::new("T", large.clone()));
    sending.await.unwrap();
    assert_eq!(http.next(GROUP, "").await["body"], large);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_stored_whole_and_a_repeat_only_once() {
    let (lab, http) = with_topic().await;
    let first = http.post("T/messages?dedupId=a", "one").await.ok();
    let keyed = http.with("Idempotency-Key", "a");
    let repeat = keyed.post("T/messages", "other").await.ok();
    assert_eq!(first["duplicate"], false);
    assert_eq!(repeat["duplicate"], true);
    assert_eq!(repeat["id"], first["id"]);
    let differing = keyed.post("T/messages?dedupId=b", "x").await;
    differing.is(400, "differ");

    let batch = |messages: Value| json!({ "messages": messages }).to_string();
    for (second, words) in [
        (json!({ "body": "" }), "empty"),
        (json!({}), "either body or bodyBase64"),
        (json!({ "bodyBase64": "*" }), "not Base64"),
        (
            json!({ "body": "x", "after": "1s" }),
            "unknown field `after`",
        ),
        (
            json!({ "body": "x", "messageGroup": "m" }),
            "same message group",
        ),
    ] {
        let body = batch(json!([{ "body": "never" }, second]));
        http.post("T/batch", body).await.is(400, words);
    }
    let too_many = batch(vec![json!({ "body": "x" }); 4097].into());
    http.post("T/batch", too_many).await.is(400, "at most 4096");
    let body = batch(json!([
        { "body": "again", "dedupId": "a" },
        { "bodyBase64": "dHdv", "tags": "B", "keys": ["k"], "properties": { "p": "v" } },
    ]));
    keyed
        .post("T/batch", &body)
        .await
        .is(400, "idempotency-key");
    // With a byte order mark and CRLF, as a Windows editor saves it.
    let results = http.post("T/batch", format!("\u{FEFF}{body}\r\n")).await;
    let results = results.ok();
    assert_eq!(results["messages"][0]["duplicate"], true);
    assert_eq!(results["messages"][1]["queueOffset"], 1);
    lab.stored("T", 2);
    let got = http.receive(GROUP, "max=32").await;
    assert_eq!(
        Vec::from_iter(got.iter().map(|m| &m["body"])),
        ["one", "two"]
    );
    assert_eq!(got[1]["properties"], json!({ "p": "v" }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_acknowledged_extended_retried_or_rejected() {
    let (_lab, http) = with_topic().await;
    let settle =
        async |verb: &str, message: &Value| http.settle(&format!("{GROUP}/{verb}"), message).await;
    http.post("T/messages", "job").await.ok();
    let first = http.next(GROUP, "invisible=1h").await;
    let receipt = first["receipt"].as_str().unwrap();
    let is_url_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    assert!(receipt.bytes().all(is_url_safe), "{receipt}");
    // The new time replaces the hour.
    settle("extend?invisible=1s", &first).await.ok();
    let second = http.next(GROUP, "invisible=1h").await;
    assert_eq!(second["attempt"], 2);
    let stale = settle("extend", &first).await;
    stale.is(409, "no effect");
    assert_eq!(stale.json["stale"], json!([receipt]));
    settle("retry?after=0s", &second).await.ok();
    let third = http.next(GROUP, "invisible=1h").await;
    assert_eq!(third["attempt"], 3);
    settle("reject", &third).await.ok();

    let unescaped = http.post("%DLQ%G/groups/repair/receive", "").await;
    unescaped.is(400, "%25DLQ%25");
    let dead = WAIT.until_async("the dead letter", async || {
        let answer = http.post("%25DLQ%25G/groups/repair/receive", "").await;
        answer.json["messages"].get(0).cloned()
    });
    let dead = dead.await;
    assert_eq!(
        json!([dead["body"], dead["originalTopic"], dead["attempt"]]),
        json!(["job", "T", 1])
    );

    http.post("T/messages", "done").await.ok();
    let done = http.next(GROUP, "invisible=1h").await;
    let mixed = json!({ "receipts": [done["receipt"], "nonsense"] }).to_string();
    http.post("T/groups/G/ack", mixed).await.is(400, "damaged");
    settle("extend", &done).await.ok();
    settle("ack", &done).await.ok();
    settle("extend", &done).await.is(409, "no effect");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_set_gets_its_turn_under_a_backlog() {
    let (lab, _) = start(cluster().brokers(2)).await;
    lab.topic("T", 1);
    let http = Http::of(&lab);
    for _ in 0..200 {
        http.post("T/messages", "job").await.ok();
    }
    let mut brokers = Vec::new();
    for _ in 0..40 {
        brokers.push(http.next(GROUP, "invisible=1h").await["broker"].take());
    }
    assert!(brokers.iter().any(|broker| *broker != brokers[0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn from_the_end_leaves_out_the_messages_of_a_young_topic_which_an_sdk_gets() {
    let (lab, sdk) = start(cluster().brokers(2)).await;
    lab.topic("T", 1);
    let http = Http::of(&lab);
    for set in ["broker-a", "broker-b"] {
        lab.send("T", "old", &format!("-b {set} -i 0"));
    }
    lab.stored("T", 2);
    assert!(http.receive(GROUP, "from=end&wait=0s").await.is_empty());
    sdk.receive(&receive_request("Sdk", "T"), 2).await;

    lab.topic("T", 2);
    for place in ["-b broker-a -i 0", "-b broker-b -i 0", "-b broker-a -i 1"] {
        lab.send("T", "new", place);
    }
    for _ in 0..3 {
        assert_eq!(http.next(GROUP, "from=end").await["body"], "new");
    }
    assert!(http.receive(GROUP, "from=end&wait=0s").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn delays_priorities_order_and_the_start_of_a_group_are_honoured() {
    let (lab, _) = start(cluster()).await;
    lab.topic("T", 1);
    let http = Http::of(&lab);
    http.post("T/messages?after=1h", "never").await.ok();
    let far = "T/messages?at=2999-01-01T00:00:00Z";
    assert_eq!(http.post(far, "never").await.status, 400);
    http.post("T/messages?after=300ms", "later").await.ok();
    let later = http.next(GROUP, "").await;
    assert_eq!(later["body"], "later");
    assert!(later["stored"].as_i64() >= later["due"].as_i64() && later["due"].is_i64());

    let ordered = "T/groups/ordered";
    assert!(
        http.receive(ordered, "from=end&ordered=true&wait=0s")
            .await
            .is_empty()
    );
    for body in ["first", "second"] {
        http.post("T/messages?messageGroup=m", body).await.ok();
    }
    lab.stored("T", 3);
    let first = http.next(ordered, "ordered=true").await;
    assert_eq!(first["body"], "first");
    assert!(
        http.receive(ordered, "ordered=true&wait=0s")
            .await
            .is_empty()
    );
    http.settle("T/groups/ordered/ack", &first).await.ok();
    assert_eq!(http.next(ordered, "ordered=true").await["body"], "second");

    http.post("T/messages?priority=1", "x")
        .await
        .is(400, "no priorities");
    lab.ok("topic create P --set message.type=PRIORITY");
    http.post("P/messages?priority=2", "urgent").await.ok();
    assert_eq!(http.next("P/groups/G", "").await["priority"], 2);
}

#[cfg(feature = "filters")]
#[tokio::test(flavor = "multi_thread")]
async fn the_filters_of_a_request_and_of_its_group_apply() {
    let (lab, _) = start(cluster().filter_servers(1)).await;
    lab.topic("T", 1);
    let http = Http::of(&lab);
    let module = concat!(env!("CARGO_MANIFEST_DIR"), "/filtersrv/examples/limit.wat");
    lab.ok(&format!("filter deploy affordable {module}"));
    lab.ok("filter attach affordable -g module -t T --param limit=100");
    lab.ok("filter attach -g where -t T --where $.total<100");
    for (price, tag) in [(250, "Dear"), (20, "Cheap")] {
        let path = format!("T/messages?tags={tag}&property.price={price}&property.ce-type={tag}");
        http.post(&path, json!({ "total": price }).to_string())
            .await
            .ok();
    }
    for (group, query) in [
        ("module", ""),
        ("where", ""),
        ("tags", "tags=Cheap||Free"),
        ("sql", "sql=price+%3C+100"),
        ("quoted", "sql=%22ce-type%22+=+'Cheap'"),
    ] {
        let got = http.next(&format!("T/groups/{group}"), query).await;
        assert_eq!(got["tags"], "Cheap", "{group}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_request_is_refused_by_name_and_stores_nothing() {
    let (_lab, http) = with_topic().await;
    for (path, body, status, words) in [
        ("T/messages?tag=A", "x", 400, "takes tags, key,"),
        ("T/messages?tags=A&tags=B", "x", 400, "more than once"),
        ("T/messages?dedupId=", "x", 400, "is empty"),
        (
            "T/messages?property.a=1&property.a=2",
            "x",
            400,
            "two values",
        ),
        ("T/messages?property.TAGS=1", "x", 400, "reserved"),
        ("T/messages?key=%FF", "x", 400, "UTF-8"),
        ("T/messages?after=5", "x", 400, "such as 500ms"),
        ("T/messages?at=1799000000", "x", 400, "milliseconds"),
        ("T/messages?at=1799000000000&after=1s", "x", 400, "not both"),
        ("T/messages", "", 400, "empty"),
        ("a.b/messages", "x", 400, "illegal characters"),
        (
            "SCHEDULE_TOPIC_XXXX/messages",
            "x",
            400,
            "SCHEDULE_TOPIC_XXXX",
        ),
        ("T/batch", "[", 400, "must be JSON"),
        ("T/batch", "{}", 400, "missing field"),
        ("T/messages?key=a+b", "x", 400, "has a space"),
        (
            "T/batch",
            r#"{"messages":[{"body":"x","keys":["a b"]}]}"#,
            400,
            "has a space",
        ),
        ("T/recall", r#"{"recallHandle":"x"}"#, 400, "recall handle"),
        ("T/groups/G/receive?max=257", "", 400, "from 1 to 256"),
        ("T/groups/G/receive?wait=21s", "", 400, "to 20s"),
        ("T/groups/G/receive?tags=A&sql=a", "", 400, "not both"),
        ("T/groups/G/receive", r#"{"max":2}"#, 400, "in the URL"),
        (
            "T/groups/G/receive?from=1799000000",
            "",
            400,
            "milliseconds",
        ),
        (
            "T/groups/G/receive?from=2999-01-01T00:00:00Z",
            "",
            400,
            "future",
        ),
        ("T/groups/G/receive?worker=a%0Ab", "", 400, "characters of"),
        ("T/groups/G/status?max=1", "", 400, "takes none"),
        ("Missing/groups/G/status", "", 404, "does not exist"),
        ("T/groups/G/ack?after=1s", "", 400, "takes worker"),
        ("T/groups/G/ack", "{}", 400, "missing field"),
        ("T/message", "x", 404, "/v1/topics/TOPIC/messages"),
    ] {
        http.post(path, body).await.is(status, words);
    }
    let packed = http.with("Content-Encoding", "gzip");
    packed
        .post("T/messages", "x")
        .await
        .is(400, "Content-Encoding");
    // A web page can send a GET without `Origin`, so a GET must not receive messages.
    http.ask("GET /v1/topics/T/groups/G/receive", b"")
        .await
        .is(405, "POST");
    let page = http
        .with("Origin", "http://mq")
        .post("T/messages", "x")
        .await;
    page.is(403, "Origin");
    assert!(!page.head.contains("access-control"), "{page:?}");

    // The refusal reaches a client that writes its whole body before it reads, and one that waits for `100 Continue`.
    let oversized = vec![b'x'; 20 << 20];
    http.post("T/messages", &oversized)
        .await
        .is(413, "maxMessageSize");
    let asking = http.with("Expect", "100-continue");
    let stream = asking
        .begin("POST /v1/topics/T/messages", 1 << 40, b"")
        .await;
    answer_on(stream).await.is(413, "maxMessageSize");
    let largest = http.post("T/messages", &oversized[..4 << 20]).await;
    assert_eq!(largest.ok()["queueOffset"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_is_not_valid_http_is_refused_in_json() {
    let (_lab, http) = with_topic().await;
    for path in ["T/groups/G/receive?where=a>1", "T/messages?key=a b"] {
        http.post(path, "").await.is(400, "percent-encode");
    }
    let long = "x".repeat(70_000);
    for (http, path) in [
        (http.with("a b", "c"), "T/messages"),
        (http.with("Content-Length", "x"), "T/messages"),
    ] {
        http.post(path, "").await.is(400, "not valid HTTP");
    }
    let many_headers = (0..101).fold(http.clone(), |http, _| http.with("a", "b"));
    for answer in [
        http.post(&format!("T/messages?key={long}"), "").await,
        http.with("a", &long).post("T/messages", "").await,
        many_headers.post("T/messages", "").await,
    ] {
        answer.is(413, "64 KiB");
    }
    let lower_case = http.ask("post /v1/topics/T/messages", b"").await;
    lower_case.is(405, "POST");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_request_needs_its_own_password_and_right() {
    let folder = tempfile::tempdir().unwrap();
    let (lab, _) = guarded(&folder).await;
    lab.topic("T", 1);
    let nobody = Http::of(&lab);
    let seller = nobody.user("the-seller:seller-secret");
    let reader = nobody.user("the-reader:reader-secret");
    seller.post("T/messages", "x").await.ok();
    let got = reader.next(GROUP, "").await;
    // The last two use the sessions that the seller and the reader have just opened, which must not let them in.
    for stranger in [
        nobody.clone(),
        nobody.with("Authorization", "Bearer token"),
        nobody.user("unknown:x"),
        nobody.user("the-seller:wrong"),
        nobody.user("the-reader:wrong"),
    ] {
        for answer in [
            stranger.post("T/messages", "x").await,
            stranger.post("T/messages?dedupId=a", "x").await,
            stranger.post("T/groups/G/receive", "").await,
            stranger.post("T/groups/G/status", "").await,
            stranger.post("Missing/groups/G/status", "").await,
            stranger.settle("T/groups/G/ack", &got).await,
        ] {
            answer.is(401, "curl -u");
            assert!(answer.head.contains("www-authenticate: Basic"));
        }
    }
    let mistyped = nobody
        .user("the-seller:wrong")
        .post("T/messages", "x")
        .await;
    mistyped.is(401, "Wrong password for the-seller. Give");
    for answer in [
        reader.post("T/messages", "x").await,
        reader.post("T/groups/Other/receive", "").await,
        seller.post("T/groups/G/receive", "").await,
        seller.post("T/groups/G/status", "").await,
        reader.post("T/groups/Other/status", "").await,
        seller.settle("T/groups/G/reject", &got).await,
    ] {
        answer.is(403, "permission");
    }
    assert_eq!(
        reader.post("T/groups/G/status", "").await.ok()["inFlight"],
        1
    );
    reader.settle("T/groups/G/ack", &got).await.ok();

    lab.ok("quota set user the-seller send.bytes=1 -c DefaultCluster");
    // This send passes, and leaves a debt of hours at one byte per second.
    seller.post("T/messages", "x".repeat(10_000)).await.ok();
    let limited = seller.post("T/messages", "x").await;
    limited.is(429, "send.bytes=1");
    assert!(limited.head.contains("retry-after"), "{limited:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_turn_http_off_and_allow_passwords_without_tls() {
    let (lab, _) = with_topic().await;
    let remote = |key: &str, value: &str| {
        let keys = Keys::proxy()
            .set("namesrvAddr", lab.name_server())
            .set("grpcProxyProtocolFrom", "127.0.0.1")
            .set(key, value);
        let proxy = minimq_proxy::Proxy::start(&keys.config()).unwrap();
        Http {
            proxy_header: "PROXY TCP4 10.1.2.3 10.0.0.1 4000 8081\r\n",
            ..Http::at(&proxy.local_addr().to_string())
        }
    };
    let usual = remote("httpEnable", "true");
    usual.post("T/messages", "x").await.ok();
    let with_password = usual.user("a:b").post("T/messages", "x").await;
    with_password.is(403, "httpAllowPasswordsWithoutTls");
    let allowing = remote("httpAllowPasswordsWithoutTls", "true");
    allowing.user("a:b").post("T/messages", "x").await.ok();

    let (closed, sdk) = start(cluster().set("httpEnable", "false")).await;
    let refused = Http::of(&closed).post("T/messages", "x").await;
    refused.is(403, "httpEnable=true");
    sdk.send(message("T", "x")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_long_poll_uses_no_attempt() {
    let (lab, http) = with_topic().await;
    let waiting = http
        .begin("POST /v1/topics/T/groups/G/receive?invisible=1h", 0, b"")
        .await;
    WAIT.until("the member", || {
        lab.line("consumerConnection -g G")
            .out
            .contains("127.0.0.1@http-G")
    });
    // The proxy closes its end once it has given up the request.
    let (mut reading, mut writing) = waiting.into_split();
    writing.shutdown().await.unwrap();
    assert_eq!(reading.read(&mut [0]).await.unwrap(), 0);
    http.post("T/messages", "x").await.ok();
    assert_eq!(http.next(GROUP, "").await["attempt"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_client_is_registered_again() {
    let (lab, _) = with_topic().await;
    let timings = Timings {
        http_heartbeat: Duration::ZERO,
        ..Timings::default()
    };
    let keys = Keys::proxy().set("namesrvAddr", lab.name_server());
    let proxy = Proxy::start_embedded(&keys.config(), timings, &Host::default()).unwrap();
    let http = Http::at(&proxy.local_addr().to_string());
    http.post("T/messages", "x").await.ok();

    let got = http.next(GROUP, "invisible=1h").await;
    // A restarted broker has forgotten its clients.
    let broker = minimq::Role::Broker(0);
    lab.cluster.stop_role(broker).await.unwrap();
    lab.cluster.start_role(broker).await.unwrap();
    WAIT.until_async("the member", async || {
        http.post("T/groups/G/receive?wait=0s", "").await;
        lab.line("consumerConnection -g G")
            .out
            .contains("127.0.0.1@http-G")
    })
    .await;
    // The receipt works at another proxy.
    Http::of(&lab).settle("T/groups/G/ack", &got).await.ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trickling_request_ends_and_an_outage_says_that_nothing_is_stored() {
    let timings = Timings {
        request_read_timeout: Duration::from_millis(300),
        http_idle: Duration::from_millis(300),
        http_timeout: Duration::from_millis(300),
        // A client must see the end of its connection without waiting for this.
        drain: 2 * WAIT.0,
        ..Timings::default()
    };
    let (proxy, _name_server) = proxy_with_silent_name_server(timings);
    let http = Http::at(&proxy);
    let slow_body = http.begin("POST /v1/topics/T/messages", 2, b"x").await;
    answer_on(slow_body).await.is(408, "Content-Length");
    let mut slow_head = TcpStream::connect(&proxy).await.unwrap();
    slow_head.write_all(b"POST /v1/topics").await.unwrap();
    answer_on(slow_head).await.is(408, "empty line");
    // An idle connection is closed without a 408, which a client would take for the answer to its next request.
    let mut idle = TcpStream::connect(&proxy).await.unwrap();
    idle.write_all(b"GET /none HTTP/1.1\r\n\r\n").await.unwrap();
    assert_eq!(answer_on(idle).await.status, 404);
    http.post("T/messages", "x").await.is(503, "cluster health");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_that_no_slave_confirms_may_have_been_stored() {
    let builder = cluster().set("brokerRole", "SYNC_MASTER");
    let (lab, _) = start(builder.set("minInSyncReplicas", "1")).await;
    let answer = Http::of(&lab).post("T/messages", "x").await;
    answer.is(504, "dedupId");
    lab.stored("T", 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_site_says_so() {
    let (lab, _) = start(cluster().catalog()).await;
    lab.topic("T", 1);
    let http = Http::of(&lab);
    http.post("T/messages", "x").await.ok();
    lab.ok("cluster fence --yes");
    for (path, body) in [("T/messages", "x"), ("T/groups/G/receive", "")] {
        // The refusal must come without retries, because the nodes of a fenced site give a request only a few seconds.
        let answer =
            tokio::time::timeout(Timings::default().http_timeout / 2, http.post(path, body));
        answer
            .await
            .expect("it is not retried")
            .is(503, "this site is fenced");
    }
}
