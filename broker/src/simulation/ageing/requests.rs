//! The requests of the ageing phase.

use futures_util::future::join_all;
use minimq_protocol::body::{ArchiveStatus, TopicRetention};
use minimq_protocol::code::request;
use minimq_protocol::header::{
    CreateTopicRequest, PullMessageRequest, PullMessageResponse, SendMessageRequest,
    SendMessageRequestV2, SendMessageResponse,
};
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::split_records;
use minimq_protocol::message::sys_flag::pull as pull_flag;
use minimq_protocol::{Command, name, perm};

use super::model::{Position, ReadOutcome};
use crate::simulation::actors::INSPECTOR_GROUP;
use crate::simulation::client::{Answer, Client};

pub(super) const TOPIC: &str = "Ageing";
/// Messages per batch: enough for several archive segments, and about one commit log file.
const BATCH_SIZE: usize = 7;

pub(super) fn create_topic_request(queues: i32, retention_hours: i64) -> Command {
    let attributes = format!("+reserve.time={retention_hours}");
    let header = CreateTopicRequest {
        topic: TOPIC,
        default_topic: name::AUTO_CREATE_TOPIC,
        read_queue_nums: queues,
        write_queue_nums: queues,
        perm: perm::READ | perm::WRITE,
        topic_filter_type: "SINGLE_TAG",
        attributes: Some(&attributes),
        ..Default::default()
    };
    Command::request_with(request::UPDATE_AND_CREATE_TOPIC, &header)
}

pub(super) fn recover_expired_request(hours: i64) -> Command {
    Command::request(request::RECOVER_EXPIRED_MESSAGES)
        .with_ext("topic", TOPIC)
        .with_ext("hours", &hours.to_string())
}

pub(super) async fn status(client: Client) -> Option<TopicRetention> {
    let request = Command::request(request::GET_ARCHIVE_STATUS).with_ext("topic", TOPIC);
    let answer = client.call(request).await.ok()?;
    ArchiveStatus::from_json(&answer.body).unwrap().topics.pop()
}

/// Sends a batch of messages concurrently. Returns each message's position, or `None` where its send failed.
pub(super) async fn send_batch(mut client: Client) -> Option<Vec<Option<Position>>> {
    Some(join_all((0..BATCH_SIZE).map(|_| send(client.fork()))).await)
}

async fn send(mut client: Client) -> Option<Position> {
    let header = SendMessageRequestV2(SendMessageRequest {
        producer_group: "Producers",
        topic: TOPIC,
        default_topic: name::AUTO_CREATE_TOPIC,
        queue_id: client.rng.i32(0..client.scenario.initial_queues),
        ..SendMessageRequest::default()
    });
    let body = vec![b'.'; client.rng.usize(1_000..3_500)];
    let request = Command::request_with(request::SEND_MESSAGE_V2, &header).with_body(body);
    let answer = client.call(request).await.ok()?;
    let header: SendMessageResponse<'_> = answer.header().unwrap();
    Some(Position {
        queue_id: header.queue_id,
        queue_offset: header.queue_offset,
        log_offset: header.msg_id.parse::<OffsetId>().unwrap().physical_offset,
    })
}

/// Pulls at each position. Returns `None` if the connection is lost or the broker is no longer master.
pub(super) async fn read_all(client: Client, positions: Vec<Position>) -> Option<Vec<ReadOutcome>> {
    let outcomes = join_all(
        positions
            .into_iter()
            .map(|position| read(&client, position)),
    )
    .await;
    if !client.is_at_master() {
        return None;
    }
    outcomes.into_iter().collect()
}

async fn read(client: &Client, position: Position) -> Option<ReadOutcome> {
    let header = PullMessageRequest {
        consumer_group: INSPECTOR_GROUP,
        topic: TOPIC,
        queue_id: position.queue_id,
        queue_offset: position.queue_offset,
        max_msg_nums: 1,
        sys_flag: pull_flag::SUBSCRIPTION,
        subscription: Some("*"),
        ..PullMessageRequest::default()
    };
    let Answer(answer_if_connected) = client
        .call_with_header(request::PULL_MESSAGE, &header)
        .await;
    let answer = answer_if_connected?;
    let mut records = split_records(answer.body.clone());
    if records.any(|record| record.unwrap().physical_offset() == position.log_offset) {
        return Some(ReadOutcome::Found);
    }
    Some(match answer.header::<PullMessageResponse>() {
        Ok(header) if header.next_begin_offset > position.queue_offset => ReadOutcome::Skipped,
        _ => ReadOutcome::Stopped,
    })
}
