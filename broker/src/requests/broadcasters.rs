//! Asks the connected members of broadcasting consumer groups for their offsets. Such consumers store offsets locally,
//! not at the broker.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::{GetConsumerStatusBody, MessageModel, MessageQueue};
use minimq_protocol::code::request;
use minimq_protocol::header::GetConsumerStatusRequest;
use minimq_remoting::Connection;

use crate::base::block_on;
use crate::services::Broker;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

struct MemberProgress {
    topic: String,
    group: String,
    /// Empty if the member has not answered, so that all messages count as unread.
    offsets: BTreeMap<MessageQueue, i64>,
}

pub(super) struct BroadcastOffsets(Vec<MemberProgress>);

impl BroadcastOffsets {
    /// Blocks until all members have answered or timed out.
    pub(super) fn ask(broker: &Broker, includes_topic: impl Fn(&str) -> bool) -> Self {
        let mut queries = Vec::new();
        for group_name in broker.clients.consumer_groups() {
            let group = broker.clients.group(&group_name);
            let Some(group) = group.filter(|group| group.model == Some(MessageModel::Broadcasting))
            else {
                continue;
            };
            for topic in group
                .subscriptions
                .keys()
                .filter(|topic| includes_topic(topic))
            {
                queries.extend(group.members.iter().map(|member| {
                    ask_member(member.connection.clone(), topic.clone(), group_name.clone())
                }));
            }
        }
        Self(block_on(join_all(queries)))
    }

    /// The broadcasting groups that read `topic`. A group is repeated for each of its members.
    pub(super) fn groups_of(&self, topic: &str) -> impl Iterator<Item = &String> {
        self.0
            .iter()
            .filter(move |member| member.topic == topic)
            .map(|member| &member.group)
    }

    /// The offset of the group's slowest member in `queue`. `None` if no broadcasting member reads the queue's topic.
    pub(super) fn min_offset(&self, group: &str, queue: &MessageQueue) -> Option<i64> {
        self.0
            .iter()
            .filter(|member| member.group == group && member.topic == queue.topic)
            .map(|member| member.offsets.get(queue).copied().unwrap_or(0))
            .min()
    }
}

async fn ask_member(connection: Connection, topic: String, group: String) -> MemberProgress {
    let header = GetConsumerStatusRequest {
        topic: &topic,
        group: &group,
        client_addr: None,
    };
    let status_request = Command::request_with(request::GET_CONSUMER_STATUS_FROM_CLIENT, &header)
        .with_serialize(connection.peer_serialize());
    let answer = connection.call(status_request, ANSWER_TIMEOUT).await.ok();
    let status = answer.and_then(|answer| GetConsumerStatusBody::from_json(&answer.body).ok());
    MemberProgress {
        topic,
        group,
        offsets: status.unwrap_or_default().message_queue_table,
    }
}
