//! What tools of RocketMQ 5.x ask for beyond those of 4.x.

use std::sync::{Arc, Mutex};

use minimq_protocol::Command;
use minimq_protocol::body::{ConsumeProgress, SubscriptionGroupConfig, TopicConfig};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    GetConsumeStatsRequest, GetSubscriptionGroupConfigRequest, GetTopicConfigRequest,
};
use minimq_testkit::wait::until_async;

use minimq_protocol::json::Flavour;
use minimq_remoting::{Answers, Connection, Server, ServerConfig, Service};
use serde_json::{Value, json};

use super::journal::{delete_topic, done, set_group};
use super::promotion::elect;
use super::replication::{NameServer, SLAVE, has_all};
use super::support::Harness;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_settings_of_a_topic_are_returned_or_an_error_if_it_does_not_exist() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("Asked", 3).await;
    let ask = async |topic: &str| {
        let header = GetTopicConfigRequest { topic };
        let ask = Command::request_with(request::GET_TOPIC_CONFIG, &header);
        broker.call(ask).await
    };
    let answer = ask("Asked").await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    let told = TopicConfig::from_json(&answer.body).unwrap();
    assert_eq!(told, *broker.broker.topics.get("Asked").unwrap());
    assert_eq!(
        (told.topic_name.as_str(), told.write_queue_nums),
        ("Asked", 3)
    );

    let none = ask("Missing").await;
    assert_eq!(none.code, response::TOPIC_NOT_EXIST);
    assert!(none.remark().contains("Missing"), "{}", none.remark());
    assert!(broker.broker.topics.get("Missing").is_none());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_settings_of_a_group_are_returned_or_an_error_if_it_does_not_exist() {
    let broker = Harness::start(&[]).await;
    let group = SubscriptionGroupConfig {
        retry_max_times: 3,
        ..SubscriptionGroupConfig::new("GAsked")
    };
    let make = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    let made = broker.call(make.with_body(group.to_wire())).await;
    assert_eq!(made.code, 0, "{}", made.remark());
    let ask = async |group: &str| {
        let header = GetSubscriptionGroupConfigRequest { group };
        let ask = Command::request_with(request::GET_SUBSCRIPTIONGROUP_CONFIG, &header);
        broker.call(ask).await
    };
    let answer = ask("GAsked").await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    let told = SubscriptionGroupConfig::from_json(&answer.body).unwrap();
    assert_eq!(told, group);

    let none = ask("GMissing").await;
    assert_eq!(none.code, response::SUBSCRIPTION_GROUP_NOT_EXIST);
    assert!(none.remark().contains("GMissing"), "{}", none.remark());
    assert!(broker.broker.groups.get("GMissing").is_none());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_pull_progress_of_a_group_is_returned_while_it_has_members() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("T", 1).await;
    broker.register_consumer("G", "T", ("TAG", "*"), 1).await;
    for _ in 0..5 {
        broker.send("T", &[], "x").await;
    }
    until_async("the messages pulled", async || {
        broker.messages("T", 0).await.len() == 5
    })
    .await;
    broker.broker.offsets.commit("G", "T", 0, 2);
    let header = GetConsumeStatsRequest {
        consumer_group: "G",
        topic: None,
        topic_list: None,
    };
    let progress = async || {
        let ask = Command::request_with(request::GET_CONSUME_STATS, &header);
        let stats = ConsumeProgress::from_json(&broker.call(ask).await.body).unwrap();
        let mut queues = stats.offset_table.into_values();
        let queue = queues.next().unwrap();
        (queue.consumer_offset, queue.pull_offset)
    };
    assert_eq!(progress().await, (2, 5));
    // Without members, the pull offset falls back to the committed offset.
    broker.client.close_all();
    until_async("the member is gone", async || progress().await == (2, 2)).await;
    broker.stop().await;
}

/// Creates a topic as a tool of 4.x does, without attributes.
fn plain_topic(topic: &str) -> Command {
    let fields = [
        ("topic", topic),
        ("defaultTopic", "TBW102"),
        ("readQueueNums", "2"),
        ("writeQueueNums", "2"),
        ("perm", "6"),
        ("topicFilterType", "SINGLE_TAG"),
    ];
    let request = Command::request(request::UPDATE_AND_CREATE_TOPIC);
    fields.into_iter().fold(request, |request, (name, value)| {
        request.with_ext(name, value)
    })
}

pub(super) fn topic_with(topic: &str, changes: &str) -> Command {
    plain_topic(topic).with_ext("attributes", changes)
}

fn with_json(code: i32, body: &Value) -> Command {
    Command::request(code).with_body(body.to_string())
}

async fn json_of(broker: &Harness, request: Command) -> Value {
    let answer = broker.call(request).await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    serde_json::from_slice(&answer.body).unwrap()
}

/// The attributes of a topic. Asserts that the request for one topic and that for all agree.
async fn attributes(broker: &Harness, topic: &str) -> Value {
    let one = json_of(
        broker,
        Command::request(request::GET_TOPIC_CONFIG).with_ext("topic", topic),
    )
    .await;
    let all = json_of(broker, Command::request(request::GET_ALL_TOPIC_CONFIG)).await;
    assert_eq!(all["topicConfigTable"][topic], one);
    one["attributes"].clone()
}

/// The settings of a group. Asserts that the request for one group and that for all agree.
async fn group(broker: &Harness, name: &str) -> Value {
    let one = json_of(
        broker,
        Command::request(request::GET_SUBSCRIPTIONGROUP_CONFIG).with_ext("group", name),
    )
    .await;
    let all = json_of(
        broker,
        Command::request(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG),
    )
    .await;
    assert_eq!(all["subscriptionGroupTable"][name], one);
    one
}

/// A group with every field of 5.x but attributes.
fn new_group(name: &str) -> Value {
    let mut group: Value =
        serde_json::from_slice(&SubscriptionGroupConfig::new(name).to_wire()).unwrap();
    group["consumeMessageOrderly"] = true.into();
    group["consumeTimeoutMinute"] = 20.into();
    group["groupSysFlag"] = 1.into();
    group["groupRetryPolicy"] = json!({
        "type": "EXPONENTIAL",
        "exponentialRetryPolicy": { "initial": 100, "multiplier": 3 },
        "customizedRetryPolicy": { "next": [1, 2] },
    });
    group["subscriptionDataSet"] =
        json!([{ "topic": "T", "expression": "*", "expressionType": "TAG", "version": 7 }]);
    group
}

async fn refused(broker: &Harness, request: Command, words: &str) {
    let answer = broker.call(request).await;
    assert!(
        answer.code == response::SYSTEM_ERROR && answer.remark().contains(words),
        "{words}: {} {}",
        answer.code,
        answer.remark()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attributes_stay_until_a_request_names_them_or_the_topic_is_deleted() {
    let broker = Harness::start(&[]).await;
    let both = json!({ "message.type": "FIFO", "reserve.time": "-1" });
    for (request, expected) in [
        (
            topic_with("T", "+message.type=FIFO,+reserve.time=-1"),
            &both,
        ),
        (plain_topic("T"), &both),
        (topic_with("T", ""), &both),
        (
            topic_with("T", "+message.type=MIXED,-reserve.time"),
            &json!({ "message.type": "MIXED" }),
        ),
        (topic_with("T", "-message.type"), &Value::Null),
        (
            topic_with("T", "+queue.type=SimpleCQ"),
            &json!({ "queue.type": "SimpleCQ" }),
        ),
    ] {
        done(&broker, request).await;
        assert_eq!(&attributes(&broker, "T").await, expected);
    }
    done(&broker, delete_topic("T")).await;
    done(&broker, plain_topic("T")).await;
    assert_eq!(attributes(&broker, "T").await, Value::Null);

    // The broker changes a retry topic by itself.
    done(&broker, topic_with("%RETRY%G", "+message.type=NORMAL")).await;
    let more_queues = json!({ "groupName": "G", "retryQueueNums": 5 });
    done(
        &broker,
        with_json(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &more_queues),
    )
    .await;
    assert_eq!(
        broker
            .broker
            .topics
            .get("%RETRY%G")
            .unwrap()
            .read_queue_nums,
        5
    );
    assert_eq!(
        attributes(&broker, "%RETRY%G").await["message.type"],
        "NORMAL"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_broker_cannot_honour_is_refused_by_name_and_changes_nothing() {
    let broker = Harness::start(&[]).await;
    done(&broker, topic_with("T", "+cleanup.policy=DELETE")).await;
    for (changes, words) in [
        ("+queue.type=RocksDBCQ", "RocksDBCQ"),
        (
            "+message.type=FIFO,+cleanup.policy=COMPACTION",
            "COMPACTION",
        ),
        ("+message.type=LITE", "LITE"),
        ("+reserve.time=-2", "reserve.time is -2"),
        ("+colour=red", "colour"),
        ("message.type=FIFO", "must be +key=value or -key"),
        ("+message.type", "must be +key=value or -key"),
        ("+message.type=FIFO,+message.type=DELAY", "twice"),
        ("+message.type=FIFO,-message.type", "twice"),
        ("-message.type", "does not have it"),
        ("-cleanup.policy", "cannot be removed"),
    ] {
        for topic in ["T", "New"] {
            refused(&broker, topic_with(topic, changes), words).await;
        }
    }
    assert_eq!(
        attributes(&broker, "T").await,
        json!({ "cleanup.policy": "DELETE" })
    );
    assert!(!broker.broker.topics.contains("New"));
    for (field, value, words) in [
        (
            "attributes",
            json!({ "+priority.factor": "101" }),
            "priority.factor",
        ),
        ("groupRetryPolicy", json!({ "type": "RANDOM" }), "RANDOM"),
        (
            "subscriptionDataSet",
            json!([{ "expression": "x".repeat(40_000) }]),
            "at most 32768",
        ),
        (
            "groupRetryPolicy",
            json!({ "customizedRetryPolicy": { "next": [] } }),
            "next",
        ),
        (
            "groupRetryPolicy",
            json!({ "customizedRetryPolicy": { "next": [-1] } }),
            "next",
        ),
        (
            "groupRetryPolicy",
            json!({ "exponentialRetryPolicy": { "multiplier": 0 } }),
            "multiplier is 0",
        ),
    ] {
        let body = json!({ "groupName": "G", field: value });
        refused(
            &broker,
            with_json(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &body),
            words,
        )
        .await;
    }
    assert!(!broker.broker.groups.contains("G"));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_of_topics_or_groups_is_checked_before_any_is_set() {
    let broker = Harness::start(&[]).await;
    let topics = |second: &str| {
        let list = [("A", "FIFO"), ("B", second)].map(
            |(name, kind)| json!({ "topicName": name, "attributes": { "+message.type": kind } }),
        );
        with_json(
            request::UPDATE_AND_CREATE_TOPIC_LIST,
            &json!({ "topicConfigList": list }),
        )
    };
    let groups = |second: &str| {
        let list = json!({ "groupConfigList": [new_group("G"), new_group(second)] });
        with_json(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST, &list)
    };
    for code in [
        request::UPDATE_AND_CREATE_TOPIC_LIST,
        request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST,
    ] {
        done(&broker, with_json(code, &json!({}))).await;
    }
    refused(&broker, topics("LITE"), "topic B").await;
    refused(&broker, groups(""), "groupName").await;
    assert!(!broker.broker.topics.contains("A") && !broker.broker.groups.contains("G"));
    done(&broker, topics("DELAY")).await;
    done(&broker, groups("H")).await;
    for (topic, kind, name) in [("A", "FIFO", "G"), ("B", "DELAY", "H")] {
        assert_eq!(attributes(&broker, topic).await["message.type"], kind);
        assert_eq!(group(&broker, name).await, new_group(name));
    }
    // A request replaces all settings of a group.
    done(&broker, set_group("G")).await;
    assert_eq!(
        group(&broker, "G").await["consumeMessageOrderly"],
        Value::Null
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attributes_and_group_settings_survive_a_crash_a_failover_and_an_edited_file() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    done(&master, topic_with("T", "+message.type=FIFO")).await;
    done(
        &master,
        with_json(
            request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP,
            &new_group("G"),
        ),
    )
    .await;
    let has_both = async |broker: &Harness| {
        assert_eq!(
            attributes(broker, "T").await,
            json!({ "message.type": "FIFO" })
        );
        assert_eq!(group(broker, "G").await, new_group("G"));
    };
    let crashed = Harness::start_in(master.copy_of_store(), &[]).await;
    has_both(&crashed).await;
    crashed.stop().await;

    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    has_all(&slave, &master).await;
    master.stop().await;
    assert_eq!(elect(&slave, false).await.code, 0);
    has_both(&slave).await;

    // An edited file replaces its table, without the attributes that the broker cannot honour. The next start reads the
    // snapshot of that table.
    let edited = slave.restart_after(|config| {
        for (file, mark, more) in [
            (
                "topics.json",
                r#""message.type":"FIFO""#,
                r#","queue.type":"RocksDBCQ""#,
            ),
            (
                "subscriptionGroup.json",
                r#""groupSysFlag":1"#,
                r#","attributes":{"lite.bind.topic":"A"}"#,
            ),
        ] {
            let text = std::fs::read_to_string(config.join(file)).unwrap();
            assert!(text.contains(mark), "{text}");
            std::fs::write(
                config.join(file),
                text.replace(mark, &format!("{mark}{more}")),
            )
            .unwrap();
        }
    });
    let edited = edited.await;
    has_both(&edited).await;
    let again = edited.restart().await;
    has_both(&again).await;
    again.stop().await;
}

/// RocketMQ 4.9.8 reads these files.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_without_the_new_settings_are_written_as_rocketmq_4_writes_them() {
    let broker = Harness::start(&[]).await;
    done(&broker, topic_with("T", "+message.type=FIFO")).await;
    done(&broker, topic_with("T", "-message.type")).await;
    let body = json!({ "groupName": "G", "attributes": {} });
    done(
        &broker,
        with_json(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &body),
    )
    .await;
    let (topics, groups) = (
        broker.broker.topics.to_body(),
        broker.broker.groups.to_body(),
    );
    for (code, body) in [
        (request::GET_ALL_TOPIC_CONFIG, topics.to_wire()),
        (request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG, groups.to_wire()),
    ] {
        assert!(!String::from_utf8_lossy(&body).contains("attributes"));
        assert_eq!(broker.call(Command::request(code)).await.body, body);
    }
    let broker = broker.restart_after(|config| {
        let file = |name| std::fs::read(config.join(name)).unwrap();
        assert_eq!(
            file("topics.json"),
            topics.to_json_pretty(Flavour::Fastjson)
        );
        assert_eq!(
            file("subscriptionGroup.json"),
            groups.to_json_pretty(Flavour::Fastjson)
        );
    });
    broker.await.stop().await;
}

/// A name server that keeps the last topic `T` that was registered, and says that it is ordered.
#[derive(Default)]
struct Orders(Mutex<Value>);

impl Service for Orders {
    type Session = ();

    fn open(&self, _connection: &Connection) {}

    fn request(&self, _session: &mut (), request: Command, answers: &mut Answers<'_>) {
        if request.code == request::REGISTER_BROKER {
            let body: Value = serde_json::from_slice(&request.body).unwrap();
            *self.0.lock().unwrap() =
                body["topicConfigSerializeWrapper"]["topicConfigTable"]["T"].clone();
        }
        let answer = Command::response_to(&request, 0).with_body(r#"{"table":{"T":"b0:2"}}"#);
        answers.answer(request.id(), answer);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attributes_are_registered_and_stay_when_a_name_server_makes_the_topic_ordered() {
    let names = Arc::new(Orders::default());
    let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
    let server = Server::bind(config, names.clone()).unwrap().spawn();
    let broker = Harness::start(&[&format!("namesrvAddr={}", server.local_addr())]).await;
    done(&broker, topic_with("T", "+message.type=FIFO")).await;
    until_async("the registration", async || {
        names.0.lock().unwrap()["attributes"]["message.type"] == "FIFO"
    })
    .await;
    until_async("the order", async || {
        broker.broker.topics.get("T").unwrap().order
    })
    .await;
    assert_eq!(attributes(&broker, "T").await["message.type"], "FIFO");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_with_batch_queues_works_and_gets_a_warning() {
    let warnings = super::support::warnings();
    let broker = Harness::start(&["autoCreateTopicEnable=false"]).await;
    assert_eq!(
        broker
            .call(topic_with("T", "+queue.type=BatchCQ"))
            .await
            .code,
        0
    );
    assert_eq!(broker.send("T", &[], "body").await.code, 0);
    assert!(
        warnings
            .lock()
            .unwrap()
            .iter()
            .any(|line| line.contains("BatchCQ has no effect"))
    );
    broker.stop().await;
}
