//! Messages that go unread show as lost for their group, and not as lag.

use minimq_protocol::Command;
use minimq_protocol::body::MessageModel;
use minimq_protocol::code::request;
use minimq_protocol::header::LOST_MESSAGES;

use super::journal::{commit, done};
use super::low_watermarks::{lag, purge};
use super::receiving::pop;
use super::support::{Harness, WITH_METRICS, consumer, new_client, pull_request, records};
use super::timers::{DAY, RETENTION, Time, clean, fill};

const ALL: (&str, &str) = ("TAG", "*");

/// How many messages of T a group has lost.
pub(super) async fn lost(broker: &Harness, group: &str) -> i64 {
    let key = format!("{LOST_MESSAGES}T@{group}");
    broker
        .figures()
        .await
        .get(&key)
        .map_or(0, |count| count.parse().unwrap())
}

/// T has five messages. The group G has consumed two, and R has one in flight.
async fn with_readers(time: &Time) -> Harness {
    let broker = time.broker(&[&RETENTION, WITH_METRICS].concat()).await;
    broker.create_topic("T", 1).await;
    broker.send("T", &[], "first").await;
    broker.broker.settle().await;
    assert_eq!(records(&broker.call(pop("R", "T", &[])).await).len(), 1);
    broker.pull("T", 0, ALL).await;
    for _ in 0..4 {
        broker.send("T", &[], "later").await;
    }
    done(&broker, commit("G", "T", 2)).await;
    broker.broker.settle().await;
    broker
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_deleted_files_are_counted_once_and_are_no_lag() {
    let time = Time::new();
    let broker = with_readers(&time).await;
    fill(&broker).await;
    broker.send("T", &[], "kept").await;
    time.manual.set_ms(time.start + 4 * DAY);
    clean(&broker, 0).await;
    let broker = broker.restart().await;
    for (group, count) in [("G", 3), ("R", 5)] {
        assert_eq!(lag(&broker, group).await, 1, "{group}");
        assert_eq!(lost(&broker, group).await, count, "{group}");
    }

    broker.pull("T", 2, ALL).await;
    done(&broker, commit("G", "T", 5)).await;
    broker.call(pop("R", "T", &[])).await;
    assert_eq!(broker.metric("minimq_consumer_lost_messages_total"), 8);
    assert_eq!(broker.metric("minimq_group_lost_messages_total"), 3);
    time.manual.set_ms(time.start + 5 * DAY);
    assert_eq!(lost(&broker, "G").await, 0, "tools warn for a day");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_passes_purged_messages_has_lost_them_but_a_new_one_has_not() {
    let broker = with_readers(&Time::new()).await;
    done(&broker, purge("T")).await;
    broker.send("T", &[], "kept").await;
    broker.broker.settle().await;
    broker.pull("T", 2, ALL).await;
    done(&broker, commit("G", "T", 6)).await;
    broker.call(pop("R", "T", &[])).await;
    done(&broker, commit("New", "T", 0)).await;
    broker.call(pull_request("New", "T", 0, ALL)).await;
    for (group, count) in [("G", 3), ("R", 5), ("New", 0)] {
        assert_eq!(lost(&broker, group).await, count, "{group}");
    }
    broker.stop().await;
}

/// How many messages of T a group has lost, after a tool has looked at the group.
async fn lost_by_now(broker: &Harness, group: &str) -> i64 {
    let stats = Command::request(request::GET_CONSUME_STATS).with_ext("consumerGroup", group);
    done(broker, stats).await;
    lost(broker, group).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_loses_nothing_of_a_dropped_topic_until_it_returns_there() {
    let broker = with_readers(&Time::new()).await;
    for group in ["G", "R"] {
        broker.register_consumer(group, "New", ALL, 1).await;
    }
    done(&broker, purge("T")).await;
    let broker = broker.restart().await;
    for group in ["G", "R"] {
        assert_eq!(lost_by_now(&broker, group).await, 0, "{group}");
    }

    // G consumes without a heartbeat.
    done(&broker, commit("G", "T", 3)).await;
    broker.register_consumer("R", "T", ALL, 2).await;
    let broker = broker.restart().await;
    for (group, count) in [("G", 2), ("R", 5)] {
        assert_eq!(lost_by_now(&broker, group).await, count, "{group}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_changes_to_broadcasting_has_neither_lag_nor_loss() {
    let broker = with_readers(&Time::new()).await;
    let mut heartbeat = consumer("G", "T", ALL, 1);
    heartbeat.consumer_data_set[0].message_model = Some(MessageModel::Broadcasting);
    broker.heartbeat(&heartbeat).await;
    assert_eq!(
        broker.metric("rocketmq_consumer_lag_messages"),
        5,
        "only the lag of R"
    );
    done(&broker, purge("T")).await;
    let broker = broker.restart().await;
    assert_eq!(lost_by_now(&broker, "G").await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_one_of_two_members_nor_a_reader_of_dead_letters_drops_a_topic() {
    let broker = with_readers(&Time::new()).await;
    let (other, _) = new_client();
    let beat =
        Command::request(request::HEART_BEAT).with_body(consumer("G", "T", ALL, 1).to_wire());
    other
        .call(&broker.addr, beat, std::time::Duration::from_secs(20))
        .await
        .unwrap();
    broker.register_consumer("G", "New", ALL, 2).await;
    broker.register_consumer("R", "%DLQ%R", ALL, 1).await;
    let broker = broker.restart().await;
    done(&broker, purge("T")).await;
    for (group, count) in [("G", 3), ("R", 5)] {
        assert_eq!(lost_by_now(&broker, group).await, count, "{group}");
    }
    broker.stop().await;
}
