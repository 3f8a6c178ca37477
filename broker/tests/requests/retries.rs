//! What the broker puts into a queue itself can be read, however the queues of the topic have changed meanwhile.

use std::collections::BTreeSet;

use minimq_protocol::Command;
use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{ConsumerSendMsgBackRequest, LAST_ERROR, TRANSACTION_COMMIT};
use minimq_protocol::message::MessageView;
use minimq_protocol::message::properties::MAX_PROPERTIES_LEN;
use minimq_testkit::wait::until_async;

use super::support::{Harness, pull_request, records, send_request};
use super::transactions::{GROUP, Half, TX, end, start};

const RETRY: &str = "%RETRY%G";
const MESSAGES: usize = 12;

pub(super) fn queues(topic: &str, read: i32, write: i32) -> Command {
    Command::request(request::UPDATE_AND_CREATE_TOPIC)
        .with_ext("topic", topic)
        .with_ext("defaultTopic", "TBW102")
        .with_ext("readQueueNums", &read.to_string())
        .with_ext("writeQueueNums", &write.to_string())
        .with_ext("perm", "6")
        .with_ext("topicFilterType", "SINGLE_TAG")
}

fn retry_queues(count: i32) -> Command {
    let group = SubscriptionGroupConfig {
        retry_queue_nums: count,
        ..SubscriptionGroupConfig::new("G")
    };
    Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(group.to_wire())
}

async fn done(broker: &Harness, command: Command) {
    let answer = broker.call(command).await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
}

/// A topic `T` with messages and group `G` that subscribes it, which has a retry topic then.
async fn with_messages() -> Harness {
    let broker = Harness::start(&[]).await;
    broker.create_topic("T", 1).await;
    broker.register_consumer("G", "T", ("TAG", "*"), 1).await;
    for n in 0..MESSAGES {
        broker.send("T", &[], &format!("m{n}")).await;
    }
    until_async("the messages", async || {
        broker.messages("T", 0).await.len() == MESSAGES
    })
    .await;
    broker
}

/// The group gives all messages back, to have them again after a second.
async fn give_back(broker: &Harness) {
    for message in broker.messages("T", 0).await {
        let header = ConsumerSendMsgBackRequest {
            offset: message.physical_offset(),
            group: "G",
            delay_level: 1,
            origin_msg_id: None,
            origin_topic: Some("T"),
            unit_mode: false,
            max_reconsume_times: Some(16),
            bname: None,
        };
        let back = Command::request_with(request::CONSUMER_SEND_MSG_BACK, &header);
        done(broker, back).await;
    }
}

/// Bodies in all queues that consumers read.
async fn readable(broker: &Harness, topic: &str) -> BTreeSet<Vec<u8>> {
    let mut bodies = BTreeSet::new();
    for queue_id in 0..broker.broker.topics.get(topic).unwrap().read_queue_nums {
        let mut pull = pull_request("G", topic, 0, ("TAG", "*"));
        pull.ext.set("queueId", &queue_id.to_string());
        let answer = broker.call(pull).await;
        bodies.extend(
            records(&answer)
                .iter()
                .map(|message| message.body().to_vec()),
        );
    }
    bodies
}

async fn until_all_are_retried(broker: &Harness) {
    until_async("every message given back", async || {
        readable(broker, RETRY).await.len() == MESSAGES
    })
    .await;
}

/// apache/rocketmq#3953
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_with_more_retry_queues_reads_them_all() {
    let broker = with_messages().await;
    done(&broker, retry_queues(4)).await;
    let retry = broker.broker.topics.get(RETRY).unwrap();
    assert_eq!((retry.read_queue_nums, retry.write_queue_nums), (4, 4));
    give_back(&broker).await;
    until_all_are_retried(&broker).await;
    // Fewer retry queues in the group remove none from the topic, because messages may wait there.
    done(&broker, retry_queues(1)).await;
    assert_eq!(broker.broker.topics.get(RETRY).unwrap().read_queue_nums, 4);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_sent_back_are_retried_after_the_retry_topic_lost_queues() {
    let broker = with_messages().await;
    done(&broker, retry_queues(8)).await;
    give_back(&broker).await;
    // The topic loses its queues before the retries are due.
    done(&broker, queues(RETRY, 1, 1)).await;
    until_all_are_retried(&broker).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_sent_back_go_to_queues_that_consumers_read() {
    let broker = with_messages().await;
    done(&broker, queues(RETRY, 2, 8)).await;
    give_back(&broker).await;
    until_all_are_retried(&broker).await;
    // A queue with unconsumed messages cannot be removed.
    let answer = broker.call(queues(RETRY, 0, 8)).await;
    assert_eq!(answer.code, response::SYSTEM_ERROR);
    for part in [
        "messages that G has not consumed wait in queue 0",
        "lower writeQueueNums first",
    ] {
        assert!(answer.remark().contains(part), "{}", answer.remark());
    }
    done(&broker, queues(RETRY, 2, 1)).await;
    for queue_id in 0..2 {
        broker
            .broker
            .offsets
            .commit("G", RETRY, queue_id, MESSAGES as i64);
    }
    done(&broker, queues(RETRY, 1, 1)).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_messages_and_messages_without_a_queue_go_to_queues_that_consumers_read() {
    let broker = start(&[]).await;
    let to = |queue_id: i32, properties: &[(&str, &str)], body: &str| {
        let mut send = send_request(TX, properties, body);
        send.ext.set("queueId", &queue_id.to_string());
        send
    };
    done(&broker, queues(TX, 4, 4)).await;
    done(&broker, to(3, &[("DELAY", "1")], "delayed")).await;
    let half = [("TRAN_MSG", "true"), ("PGROUP", GROUP), ("UNIQ_KEY", "U1")];
    let half = Half::of(&broker.call(to(3, &half, "committed")).await);
    done(&broker, queues(TX, 1, 8)).await;
    done(&broker, end(&half, GROUP, TRANSACTION_COMMIT)).await;
    for n in 0..10 {
        done(&broker, to(-1, &[], &format!("any{n}"))).await;
    }
    until_async("all messages", async || {
        readable(&broker, TX).await.len() == 12
    })
    .await;
    broker.stop().await;
}

/// Sends a message whose stored properties are `spare` bytes below their limit. Returns the value of its property `p`.
async fn send_long(broker: &Harness, spare: usize) -> String {
    let long = "k".repeat(MAX_PROPERTIES_LEN - "p=,CLUSTER=C1".len() - spare);
    broker.send("T", &[("p", &long)], "long").await;
    broker.broker.settle().await;
    long
}

async fn letters(broker: &Harness) -> Vec<MessageView> {
    broker.broker.settle().await;
    broker.messages("%DLQ%G", 0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_without_room_for_a_retry_becomes_a_dead_letter_and_is_replayed() {
    let broker = Harness::start(&[]).await;
    let values = [send_long(&broker, 40).await, send_long(&broker, 0).await];
    give_back(&broker).await;
    let letters = letters(&broker).await;
    let kept = letters
        .iter()
        .map(|letter| letter.properties().get("p").unwrap());
    assert!(kept.eq(&values));

    let replay = |offsets| {
        Command::request(request::HANDLE_DEAD_LETTERS)
            .with_ext("group", "G")
            .with_ext("offsets", offsets)
            .with_ext("replay", "true")
    };
    done(&broker, replay("0..1")).await;
    broker.broker.settle().await;
    let again = broker.messages(RETRY, 0).await.remove(0);
    assert_eq!(again.properties().get("RETRY_TOPIC"), Some("T"));
    assert_eq!(again.properties().get("p"), Some(&*values[0]));
    let refused = broker.call(replay("1..2")).await;
    assert!(
        refused.remark().contains("dlq discard"),
        "{}",
        refused.remark()
    );
    broker.stop().await;
}

/// Ordered consumers send such copies, and so do those that choose their own delay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumers_own_copy_without_room_becomes_a_dead_letter() {
    let broker = with_messages().await;
    let long = send_long(&broker, 40).await;
    let copies = [("1", "DELAY"), ("1", "TIMER_DELAY_SEC"), ("16", "DELAY")];
    for (index, (attempts, wait)) in copies.into_iter().enumerate() {
        let properties = [
            ("p", &*long),
            ("RETRY_TOPIC", "T"),
            ("CONSUME_START_TIME", "1800000000000"),
            ("MAX_OFFSET", "13"),
            (wait, "9"),
        ];
        let mut copy = send_request(RETRY, &properties, "long");
        copy.ext.set("reconsumeTimes", attempts);
        done(&broker, copy).await;
        let letter = letters(&broker).await.remove(index);
        assert_eq!(letter.properties().get("p"), Some(&*long));
        assert_eq!(letter.properties().get("RETRY_TOPIC"), Some("T"));
    }
    let too_long = send_request(RETRY, &[("p", &"k".repeat(MAX_PROPERTIES_LEN))], "long");
    assert_eq!(broker.call(too_long).await.code, response::MESSAGE_ILLEGAL);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_retried_after_max_message_size_was_lowered() {
    let broker = Harness::start(&[]).await;
    broker.send("T", &[], &"b".repeat(2000)).await;
    let broker = broker.restart_as(&["maxMessageSize=1000"]).await;
    give_back(&broker).await;
    until_async("the retry", async || {
        readable(&broker, RETRY).await.len() == 1
    })
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_message_for_a_log_file_becomes_a_dead_letter() {
    let broker = Harness::start(&["mappedFileSizeCommitLog=16384"]).await;
    let mut body = "b".repeat(16_300);
    while broker.call(send_request("T", &[], &body)).await.code == response::MESSAGE_ILLEGAL {
        body.pop();
    }
    broker.broker.settle().await;
    let at = broker.messages("T", 0).await[0].physical_offset();
    let group = "g".repeat(120);
    let back = Command::request(request::CONSUMER_SEND_MSG_BACK)
        .with_ext("offset", &at.to_string())
        .with_ext("group", &group)
        .with_ext("delayLevel", "1")
        .with_ext(LAST_ERROR, &"e".repeat(200));
    done(&broker, back).await;
    broker.broker.settle().await;
    let letters = broker.messages(&format!("%DLQ%{group}"), 0).await;
    assert_eq!(letters[0].properties().get("RETRY_TOPIC"), Some("T"));
    broker.stop().await;
}
