//! Sends transaction checks (`AbstractTransactionalMessageCheckListener` of RocketMQ 4.9.8).

use std::sync::Arc;

use minimq_common::acl::AccessLevel;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::CheckTransactionStateRequest;
use minimq_protocol::message::MessageView;
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::properties::{PropertiesBuf, name as property};
use minimq_store::AppendResult;

use crate::base::Identity;
use crate::clients::{ClientRegistry, Member};
use crate::transaction::{Asker, Producers, real_queue};

/// A check that cannot be sent goes to the next producer. At most this many producers are tried.
const MAX_ATTEMPTS: usize = 3;

pub(crate) struct ConnectedProducers {
    pub(crate) identity: Arc<Identity>,
    pub(crate) clients: Arc<ClientRegistry>,
    pub(crate) asker: Arc<Asker>,
}

impl ConnectedProducers {
    fn reachable_producers(&self, group: &str, topic: &str) -> Vec<Member> {
        let mut members = self.clients.producers_of(group).unwrap_or_default();
        // Any account can join a producer group, so ask only producers that may send to the topic.
        members.retain(|member| {
            member.accepts_requests
                && !member.connection.is_closed()
                && member.rights.allows([AccessLevel::Send.on_topic(topic)])
        });
        members
    }
}

impl Producers for ConnectedProducers {
    fn can_be_asked(&self, half: &MessageView) -> bool {
        let properties = half.properties();
        let group = properties.get(property::PGROUP).unwrap_or_default();
        real_queue(properties)
            .is_some_and(|(topic, _)| !self.reachable_producers(group, topic).is_empty())
    }

    /// Before each check, the caller appends a new copy of the half message to the log; `properties` and `stored`
    /// describe that copy.
    fn ask(&self, message: &MessageView, properties: &PropertiesBuf, stored: &AppendResult) {
        let parsed = properties.properties();
        let group = parsed.get(property::PGROUP).unwrap_or_default();
        let Some((topic, queue_id)) = real_queue(parsed) else {
            tracing::error!(
                at = message.physical_offset(),
                "a half message names no topic and queue it is meant for: nobody can be asked"
            );
            return;
        };
        let members = self.reachable_producers(group, topic);
        // The producer gets the message under its real topic. The offsets are those of the copy, because the producer
        // sends them back to identify what to commit or roll back.
        let mut fields = message.fields();
        fields.topic = topic;
        fields.queue_id = queue_id;
        fields.queue_offset = stored.queue_offset.get();
        fields.physical_offset = stored.physical_offset.get();
        fields.store_timestamp = stored.store_timestamp;
        fields.properties = properties.as_str().as_bytes();
        let body = match fields.encode() {
            Ok(body) => body,
            Err(error) => {
                tracing::error!(at = message.physical_offset(), %error, "a question cannot be written");
                return;
            }
        };
        let offset_id = OffsetId {
            host: message.store_host(),
            physical_offset: stored.physical_offset.get(),
        };
        let offset_id = offset_id.to_string();
        let unique_key = parsed.get(property::UNIQ_KEY);
        let header = CheckTransactionStateRequest {
            tran_state_table_offset: stored.queue_offset.get(),
            commit_log_offset: stored.physical_offset.get(),
            msg_id: unique_key,
            transaction_id: unique_key,
            offset_msg_id: Some(&offset_id),
            bname: Some(&self.identity.name),
        };
        let first_index = self.asker.next_index();
        for n in 0..members.len().min(MAX_ATTEMPTS) {
            let Some(member) = members.get(first_index.wrapping_add(n) % members.len()) else {
                break;
            };
            let check = Command::request_with(request::CHECK_TRANSACTION_STATE, &header)
                .with_body(body.clone())
                .with_serialize(member.connection.peer_serialize());
            match member.connection.oneway(check) {
                Ok(()) => return,
                Err(error) => {
                    tracing::debug!(group, client = %member.client_id, %error, "a question did not go out");
                }
            }
        }
        tracing::warn!(
            group,
            topic,
            key = unique_key.unwrap_or_default(),
            connections = members.len(),
            "a transaction is not decided and no producer of its group can be asked; the next round tries again"
        );
    }
}
