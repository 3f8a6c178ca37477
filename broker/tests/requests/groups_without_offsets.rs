//! Where a group is that has stored no offset yet: what tools show of it, and moving it.

use minimq_protocol::Command;
use minimq_protocol::body::{ConsumeStats, MessageModel, ResetOffsetBody};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    GetConsumeStatsRequest, QueryConsumerOffsetRequest, ResetOffsetRequest,
};
use minimq_protocol::message::sys_flag::pull;
use minimq_testkit::wait::until_async;

use super::journal::{commit, delete_topic, done};
use super::support::{Harness, consumer, new_client, pull_request};

async fn reset(broker: &Harness, group: &str, timestamp: i64) -> Command {
    let header = ResetOffsetRequest {
        topic: "T",
        group,
        timestamp,
        is_force: true,
        queue_id: None,
        offset: None,
    };
    let reset = Command::request_with(request::INVOKE_BROKER_TO_RESET_OFFSET, &header);
    broker.call(reset).await
}

/// End and position of the group in each queue of its topics.
async fn progress(broker: &Harness) -> Vec<(i64, i64)> {
    let header = GetConsumeStatsRequest {
        consumer_group: "G",
        topic: None,
        topic_list: None,
    };
    let asked = Command::request_with(request::GET_CONSUME_STATS, &header);
    let answer = broker.call(asked).await;
    let stats = ConsumeStats::from_json(&answer.body).unwrap();
    let queues = stats.offset_table.into_values();
    queues
        .map(|queue| (queue.broker_offset, queue.consumer_offset))
        .collect()
}

/// Asks for G's offset as a member does before it pulls, and returns the answer's code.
async fn ask_offset(client: &minimq_remoting::Client, addr: &str) -> i32 {
    let header = QueryConsumerOffsetRequest {
        consumer_group: "G",
        topic: "T",
        queue_id: 0,
        set_zero_if_not_found: None,
        bname: None,
    };
    let asked = Command::request_with(request::QUERY_CONSUMER_OFFSET, &header);
    let answer = client.call(addr, asked, super::support::TIMEOUT).await;
    answer.unwrap().code
}

/// Sends `count` messages, and waits until their queue ends at `end`.
async fn send(broker: &Harness, count: usize, end: i64) {
    for _ in 0..count {
        broker.send("T", &[], "x").await;
    }
    until_async("the messages in their queue", async || {
        broker.broker.store.reader().max_offset("T", 0).get() == end
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_without_offsets_is_shown_and_can_be_moved() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("T", 2).await;
    send(&broker, 5, 5).await;
    let answer = reset(&broker, "G", -1).await;
    assert_eq!(answer.remark(), "THe consumer group <G> not exist");
    assert_eq!(progress(&broker).await, []);

    broker.register_consumer("G", "T", ("TAG", "*"), 1).await;
    assert_eq!(progress(&broker).await, [(5, 0), (0, 0)]);
    let answer = reset(&broker, "G", -1).await;
    assert_eq!(answer.code, 0, "{}", answer.remark());
    let moved = ResetOffsetBody::from_json(&answer.body).unwrap();
    assert_eq!(Vec::from_iter(moved.offset_table.into_values()), [5, 0]);
    until_async("the member to be told", async || {
        !broker
            .received
            .of_code(request::RESET_CONSUMER_CLIENT_OFFSET)
            .is_empty()
    })
    .await;

    // Members that broadcast keep their offsets themselves.
    let mut data = consumer("G", "T", ("TAG", "*"), 2);
    data.consumer_data_set[0].message_model = Some(MessageModel::Broadcasting);
    broker.heartbeat(&data).await;
    assert_eq!(progress(&broker).await, []);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lag_of_a_member_without_offsets_counts_from_its_start() {
    // No queue counts as being in memory: new groups begin at its end.
    let broker = Harness::start(&["accessMessageInMemoryMaxRatio=0"]).await;
    broker.create_topic("T", 1).await;
    send(&broker, 5, 5).await;
    broker.register_consumer("G", "T", ("TAG", "*"), 1).await;
    assert_eq!(progress(&broker).await, [(5, 5)]);
    // A tool that looks at the offset is no member that begins.
    let (tool, _) = new_client();
    for client in [&tool, &broker.client] {
        assert_eq!(
            ask_offset(client, &broker.addr).await,
            response::QUERY_NOT_FOUND
        );
    }
    let end = Command::request(request::GET_MAX_OFFSET).with_ext("topic", "T");
    done(&broker, end.with_ext("queueId", "0")).await;
    broker.pull("T", 5, ("TAG", "*")).await;
    send(&broker, 3, 8).await;
    assert_eq!(progress(&broker).await, [(8, 5)]);
    // A stored offset replaces the start.
    broker.broker.offsets.commit("G", "T", 0, 7);
    assert_eq!(progress(&broker).await, [(8, 7)]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offset_behind_the_end_gives_no_negative_lag() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("T", 1).await;
    send(&broker, 2, 2).await;
    done(&broker, commit("G", "T", 9)).await;
    assert_eq!(progress(&broker).await, [(2, 2)]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_of_a_deleted_topic_lead_to_the_beginning_of_the_new_one() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("T", 1).await;
    send(&broker, 3, 3).await;
    broker.register_consumer("G", "T", ("TAG", "*"), 1).await;
    done(&broker, delete_topic("T")).await;
    broker.create_topic("T", 1).await;
    send(&broker, 5, 5).await;
    done(&broker, commit("G", "T", 3)).await;
    assert_eq!(progress(&broker).await, [(5, 0)]);
    let moved = response::PULL_OFFSET_MOVED;
    for (offset, code, next) in [
        (3, moved, "0"),
        (0, response::SUCCESS, "5"),
        (3, response::SUCCESS, "5"),
    ] {
        let answer = broker.pull("T", offset, ("TAG", "*")).await;
        assert_eq!(
            (answer.code, answer.ext.get("nextBeginOffset")),
            (code, Some(next)),
            "{offset}"
        );
    }
    // A restarted broker does not know who was connected, but this offset cannot be one of the new topic.
    let broker = broker.restart().await;
    let answer = broker.pull("T", 9, ("TAG", "*")).await;
    assert_eq!(
        (answer.code, answer.ext.get("nextBeginOffset")),
        (moved, Some("0"))
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_pull_is_answered_when_its_topic_is_deleted() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("T", 1).await;
    send(&broker, 3, 3).await;
    let mut request = pull_request("G", "T", 3, ("TAG", "*"));
    for (field, value) in [
        ("sysFlag", pull::SUBSCRIPTION | pull::SUSPEND),
        ("suspendTimeoutMillis", 600_000),
    ] {
        request.ext.remove(field);
        request.ext.push(field, &value.to_string());
    }
    let delete = async {
        until_async("it is held", async || broker.broker.held.len() == 1).await;
        done(&broker, delete_topic("T")).await;
    };
    let (answer, ()) = tokio::join!(broker.call(request), delete);
    assert_eq!(answer.code, response::TOPIC_NOT_EXIST);
    broker.stop().await;
}
