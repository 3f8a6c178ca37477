//! Limits for topics, groups and offsets. A new topic or group is on disk before the request is answered.

use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};

use super::support::{Harness, consumer, send_request};

async fn set(broker: &Harness, pair: String) {
    let update = Command::request(request::UPDATE_BROKER_CONFIG).with_body(pair);
    assert_eq!(broker.call(update).await.code, 0);
}

pub(super) fn create(topic: &str) -> Command {
    Command::request(request::UPDATE_AND_CREATE_TOPIC)
        .with_ext("topic", topic)
        .with_ext("defaultTopic", "TBW102")
        .with_ext("readQueueNums", "1")
        .with_ext("writeQueueNums", "1")
        .with_ext("perm", "6")
        .with_ext("topicFilterType", "SINGLE_TAG")
        .with_ext("order", "false")
}

fn commit(group: &str, topic: &str, queue_id: i32, offset: i64) -> Command {
    Command::request(request::UPDATE_CONSUMER_OFFSET)
        .with_ext("consumerGroup", group)
        .with_ext("topic", topic)
        .with_ext("queueId", &queue_id.to_string())
        .with_ext("commitOffset", &offset.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_of_topics_applies_to_every_kind_and_the_refusal_names_it() {
    let broker = Harness::start(&[]).await;
    let limit = broker.broker.topics.len() + 1;
    set(&broker, format!("maxTopics={limit}")).await;
    let sent = broker.send("LAST", &[], "x").await;
    let offset_id = sent.ext.get("msgId").unwrap();
    // The last 16 hex digits of the id are the message's log offset.
    let physical = i64::from_str_radix(&offset_id[offset_id.len() - 16..], 16).unwrap();
    // The consumer can continue. Only messages that it sends back are refused.
    let beat = broker
        .heartbeat(&consumer("G", "LAST", ("TAG", "*"), 1))
        .await;
    assert_eq!(beat.code, 0);
    let back = Command::request(request::CONSUMER_SEND_MSG_BACK)
        .with_ext("group", "G")
        .with_ext("offset", &physical.to_string())
        .with_ext("delayLevel", "0");
    for request in [
        send_request("MORE", &[], "x"),
        send_request("%RETRY%G", &[], "x"),
        create("MORE"),
        back,
    ] {
        let (what, answer) = (request.code, broker.call(request).await);
        let expected = format!("the broker has {limit} topics, no more are allowed (maxTopics)");
        assert_eq!(
            (answer.code, answer.remark()),
            (response::SYSTEM_ERROR, &*expected),
            "{what}"
        );
    }
    assert_eq!(broker.broker.topics.len(), limit);
    broker.send("LAST", &[], "y").await;
    assert_eq!(broker.call(create("LAST")).await.code, 0, "it is changed");
    assert_eq!(broker.messages("LAST", 0).await.len(), 2);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_names_the_limit_of_groups() {
    let broker = Harness::start(&[]).await;
    broker.send("T", &[], "x").await;
    broker.messages("T", 0).await;
    let limit = broker.broker.groups.len();
    set(&broker, format!("maxGroups={limit}")).await;
    let expected = format!("the broker has {limit} groups, no more are allowed (maxGroups)");
    let pull = super::support::pull_request("MORE", "T", 0, ("TAG", "*"));
    let answer = broker.call(pull).await;
    assert_eq!(answer.code, response::SUBSCRIPTION_GROUP_NOT_EXIST);
    assert_eq!(answer.remark(), expected);
    assert_eq!(broker.messages("T", 0).await.len(), 1, "by a group it has");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_of_unknown_groups_are_stored_up_to_a_part_of_the_limit() {
    let broker = Harness::start(&["maxOffsets=30"]).await;
    let code = async |request| broker.call(request).await.code;
    // A tool can set the offsets of a group that has never been started.
    assert_eq!(code(commit("Later", "T", 3, 7)).await, 0);
    assert_eq!(broker.broker.offsets.get("Later", "T", 3), Some(7));
    for (group, topic, queue, part) in [
        ("Later", "T", -1, "queueId is -1"),
        ("Later", "T", 16_384, "queueId is 16384"),
        ("", "T", 0, "group is blank"),
        ("Later", "T@U", 0, "illegal characters"),
    ] {
        let answer = broker.call(commit(group, topic, queue, 0)).await;
        assert!(
            answer.code == response::SYSTEM_ERROR && answer.remark().contains(part),
            "{}",
            answer.remark()
        );
    }
    let mut refused = String::new();
    for number in 0..10 {
        let answer = broker
            .call(commit(&format!("Unknown{number}"), "T", 0, 0))
            .await;
        if answer.code != 0 {
            refused = answer.remark().to_owned();
        }
    }
    // Groups that the broker does not have may use a tenth of the limit.
    assert_eq!(broker.broker.offsets.len(), 3);
    assert!(
        refused.contains("maxOffsets") && refused.contains("create group"),
        "{refused}"
    );

    broker.create_topic("T", 40).await;
    broker.register_consumer("Real", "T", ("TAG", "*"), 1).await;
    for queue in 0..27 {
        assert_eq!(code(commit("Real", "T", queue, 5)).await, 0);
    }
    let answer = broker.call(commit("Real", "T", 27, 5)).await;
    let expected = "the broker has 30 offsets of consumer groups, no more are allowed (maxOffsets)";
    assert_eq!(
        (answer.code, answer.remark()),
        (response::SYSTEM_ERROR, expected)
    );
    assert_eq!(code(commit("Real", "T", 26, 6)).await, 0, "one it has");
    assert_eq!(code(commit("Later", "T", 3, 8)).await, 0, "one it has");
    let delete = Command::request(request::DELETE_SUBSCRIPTIONGROUP).with_ext("groupName", "Later");
    assert_eq!(
        broker
            .call(delete.with_ext("removeOffset", "true"))
            .await
            .code,
        0
    );
    assert_eq!(
        code(commit("Real", "T", 27, 5)).await,
        0,
        "there is room again"
    );
    let broker = broker.restart().await;
    assert_eq!(broker.broker.offsets.len(), 30);
    assert_eq!(broker.broker.offsets.get("Real", "T", 26), Some(6));
    broker.stop().await;
}

/// After a crash, the messages of a topic that is missing in the table could not be read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_topic_or_group_survives_a_crash_right_after_the_answer() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("MADE", 3).await;
    broker.create_topic("GONE", 3).await;
    let gone = Command::request(request::DELETE_TOPIC_IN_BROKER).with_ext("topic", "GONE");
    assert_eq!(broker.call(gone).await.code, 0);
    let group = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
        .with_body(r#"{"groupName":"G","retryMaxTimes":3}"#);
    assert_eq!(broker.call(group).await.code, 0);
    broker.send("BY_SEND", &[], "x").await;
    let end_of_first_log_file = 8_388_608;
    let broker = broker.cut_at(end_of_first_log_file, &[]).await;
    let topics = &broker.broker.topics;
    assert_eq!(topics.get("MADE").unwrap().read_queue_nums, 3);
    assert!(topics.contains("BY_SEND") && !topics.contains("GONE"));
    assert_eq!(broker.broker.groups.get("G").unwrap().retry_max_times, 3);
    assert_eq!(broker.messages("BY_SEND", 0).await.len(), 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_cannot_be_saved_is_not_acknowledged() {
    let broker = Harness::start(&[]).await;
    let config = broker.folder.path().join("store/config");
    let aside = broker.folder.path().join("store/aside");
    std::fs::create_dir_all(&config).unwrap();
    std::fs::rename(&config, &aside).unwrap();
    // With a file in the place of the folder, nothing can be saved in it.
    std::fs::write(&config, "in the way").unwrap();
    for request in [send_request("NEW", &[], "x"), create("MADE")] {
        let answer = broker.call(request).await;
        assert_eq!(answer.code, response::SERVICE_NOT_AVAILABLE);
        assert!(
            answer.remark().contains("store/config"),
            "{}",
            answer.remark()
        );
    }
    // This topic is built in, so nothing has to be saved for it.
    broker.send("BenchmarkTest", &[], "y").await;
    std::fs::remove_file(&config).unwrap();
    std::fs::rename(&aside, &config).unwrap();
    broker.send("NEW", &[], "z").await;
    let broker = broker.restart().await;
    assert!(broker.broker.topics.contains("NEW") && !broker.broker.topics.contains("MADE"));
    broker.stop().await;
}

/// Releases without journals, and RocketMQ's tools, only read these files.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_of_an_older_release_opens_and_the_older_release_can_read_it_after_a_clean_stop() {
    let topic = r#"
		"Old":{
			"order":true,
			"perm":4,
			"readQueueNums":3,
			"topicFilterType":"MULTI_TAG",
			"topicName":"Old",
			"topicSysFlag":1,
			"writeQueueNums":5
		}"#;
    let group = r#"
		"Readers":{
			"brokerId":0,
			"consumeBroadcastEnable":false,
			"consumeEnable":true,
			"consumeFromMinEnable":false,
			"groupName":"Readers",
			"notifyConsumerIdsChangedEnable":true,
			"retryMaxTimes":5,
			"retryQueueNums":2,
			"whichBrokerWhenConsumeSlowly":1
		}"#;
    let files = [
        ("topics.json", "topicConfigTable", topic),
        ("subscriptionGroup.json", "subscriptionGroupTable", group),
    ];
    let folder = TemporaryFolder::new().unwrap();
    let config = folder.path().join("store/config");
    std::fs::create_dir_all(&config).unwrap();
    for (file, table, item) in files {
        let version = r#""dataVersion":{"counter":41,"timestamp":1798061144446}"#;
        let content = format!("{{{version},\n\t\"{table}\":{{{item}\n\t}}\n}}");
        std::fs::write(config.join(file), content).unwrap();
    }

    let broker = Harness::start_in(folder, &[]).await;
    let old = broker.broker.topics.get("Old").unwrap();
    assert_eq!((old.read_queue_nums, old.write_queue_nums), (3, 5));
    assert_eq!(
        broker.broker.groups.get("Readers").unwrap().retry_max_times,
        5
    );
    broker.create_topic("New", 2).await;
    let new = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
        .with_body(r#"{"groupName":"New"}"#);
    assert_eq!(broker.call(new).await.code, 0);
    let folder = broker.folder.clone();
    broker.stop().await;

    for (file, _, item) in files {
        let content = std::fs::read_to_string(config.join(file)).unwrap();
        assert!(content.contains(item), "{content}");
        assert!(content.contains("\t\t\"New\":{"), "{content}");
        assert!(content.contains(r#""counter":42"#), "{content}");
    }
    for entry in std::fs::read_dir(&config).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(!name.contains("journal"), "{name}");
    }
    drop(folder);
}
