//! A reset moves exactly what it names, and fewer queues hide no message.

use minimq_protocol::Command;
use minimq_protocol::body::{ResetOffsetBody, TopicStatsTable};
use minimq_protocol::code::request;

use super::journal::{commit, done};
use super::receiving::pop;
use super::resource_limits::refused;
use super::retries::queues;
use super::support::{Harness, records, send_request};

/// A broker whose topic T has two queues with three messages each.
async fn filled() -> Harness {
    let broker = Harness::start(&[]).await;
    broker.create_topic("T", 2).await;
    for queue_id in ["0", "1"].repeat(3) {
        let mut send = send_request("T", &[], "x");
        send.ext.set("queueId", queue_id);
        done(&broker, send).await;
    }
    broker.broker.settle().await;
    broker
}

/// Moves group G in a queue of T to `offset`, or to `time_ms` if `offset` is -1. A `queue_id` of -1 means all queues.
fn reset(time_ms: i64, queue_id: i32, offset: i64) -> Command {
    Command::request(request::INVOKE_BROKER_TO_RESET_OFFSET)
        .with_ext("topic", "T")
        .with_ext("group", "G")
        .with_ext("timestamp", &time_ms.to_string())
        .with_ext("queueId", &queue_id.to_string())
        .with_ext("offset", &offset.to_string())
}

/// Queue and offset of each message that group G receives now.
async fn receive(broker: &Harness) -> Vec<(i32, i64)> {
    let answer = broker
        .call(pop("G", "T", &[("invisibleTime", "600000")]))
        .await;
    records(&answer)
        .iter()
        .map(|message| (message.queue_id(), message.queue_offset()))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_of_one_queue_leaves_the_others() {
    let broker = filled().await;
    assert_eq!(receive(&broker).await.len(), 6);
    done(&broker, reset(0, 1, 2)).await;
    assert_eq!(receive(&broker).await, [(1, 2)]);
    done(&broker, reset(0, 0, -1)).await;
    assert_eq!(receive(&broker).await, [(0, 0), (0, 1), (0, 2)]);
    refused(&broker, reset(0, 2, 0), "has no queue 2").await;
    refused(&broker, reset(0, 0, 4), "from 0 to 3").await;
    refused(&broker, reset(0, -1, 1), "queueId").await;
    assert_eq!(receive(&broker).await, []);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_pulls_is_reset_in_one_queue_with_or_without_members() {
    let broker = filled().await;
    done(&broker, commit("G", "T", 1)).await;
    done(&broker, reset(0, 1, 2)).await;
    let broker = broker.restart().await;
    assert_eq!(
        broker.broker.offsets.queues("G", "T"),
        [(0, 1), (1, 2)].into()
    );
    broker.register_consumer("G", "T", ("TAG", "*"), 1).await;
    let told = ResetOffsetBody::from_json(&broker.call(reset(0, 0, 3)).await.body).unwrap();
    let told: Vec<_> = told
        .offset_table
        .iter()
        .map(|(queue, offset)| (queue.queue_id, *offset))
        .collect();
    assert_eq!(told, [(0, 3)]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_after_the_last_message_is_the_end_of_the_queue() {
    let broker = filled().await;
    let times: Vec<_> = broker
        .messages("T", 0)
        .await
        .iter()
        .map(|message| message.store_timestamp())
        .collect();
    let search = |time_ms: i64, boundary| {
        Command::request(request::SEARCH_OFFSET_BY_TIMESTAMP)
            .with_ext("topic", "T")
            .with_ext("queueId", "0")
            .with_ext("timestamp", &time_ms.to_string())
            .with_ext("boundaryType", boundary)
    };
    for time_ms in times.iter().flat_map(|time| [time - 1, *time, time + 1]) {
        let lower = times.partition_point(|stored| *stored < time_ms);
        let upper = times
            .partition_point(|stored| *stored <= time_ms)
            .saturating_sub(1);
        for (boundary, expected) in [("LOWER", lower), ("UPPER", upper)] {
            let answer = broker.call(search(time_ms, boundary)).await;
            assert_eq!(
                answer.ext.get("offset"),
                Some(&*expected.to_string()),
                "{boundary}"
            );
        }
    }
    refused(&broker, search(0, "middle"), "LOWER or UPPER").await;
    assert_eq!(receive(&broker).await.len(), 6);
    done(
        &broker,
        reset(times[2] + 600_000, -1, -1).with_ext("isForce", "true"),
    )
    .await;
    assert_eq!(receive(&broker).await, []);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_keeps_a_queue_until_every_group_has_consumed_it() {
    let broker = filled().await;
    let fewer = || queues("T", 1, 1);
    done(&broker, queues("T", 2, 1)).await;
    let stats = broker
        .call(Command::request(request::GET_TOPIC_STATS_INFO).with_ext("topic", "T"))
        .await;
    assert_eq!(
        TopicStatsTable::from_json(&stats.body)
            .unwrap()
            .offset_table
            .len(),
        2
    );
    // Messages in flight are not consumed yet, because they may have to be delivered again.
    assert_eq!(receive(&broker).await.len(), 6);
    refused(&broker, fewer(), "G has not consumed").await;
    done(&broker, reset(0, 1, 3)).await;
    broker.register_consumer("H", "T", ("TAG", "*"), 1).await;
    refused(&broker, fewer(), "H has not consumed").await;
    let mut to_the_end = commit("H", "T", 3);
    to_the_end.ext.set("queueId", "1");
    done(&broker, to_the_end).await;
    done(&broker, fewer()).await;
    broker.stop().await;
}
