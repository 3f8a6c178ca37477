//! The quotas of a send, and what it costs.

use std::sync::Arc;

use minimq_common::acl::internal::is_retry_or_dlq_topic;
use minimq_protocol::batch;
use minimq_protocol::header::SendMessageRequest;
use tokio::time::Instant;

use super::meter::{Exceeded, Meter, check_all};
use super::{Key, Owner, Quotas};

/// So many bytes of a message's properties are free, because clients add some by themselves.
const FREE_PROPERTY_BYTES: usize = 512;

/// The quotas for the sends of one account to one topic.
pub(crate) struct SendQuotas([Option<Arc<Meter>>; 4]);

impl Quotas {
    /// `None` if nothing limits these sends.
    pub(crate) fn of_sends(&self, topic: &str, account: Option<&str>) -> Option<SendQuotas> {
        let topics = &self.log.tables().topics;
        let has_attributes =
            topics.with_entry(topic, |topic| topic.extras.attributes.is_some()) == Some(true);
        // Consumers send failed messages to the topics of their group.
        if (!has_attributes && account.is_none()) || is_retry_or_dlq_topic(topic) {
            return None;
        }
        let of_topic = |key| has_attributes.then(|| self.meter(Owner::Topic, topic, key))?;
        let of_account = |key| self.meter(Owner::Account, account?, key);
        let meters = [
            of_topic(Key::SendRate),
            of_topic(Key::SendBytes),
            of_account(Key::SendRate),
            of_account(Key::SendBytes),
        ];
        meters
            .iter()
            .any(Option::is_some)
            .then_some(SendQuotas(meters))
    }
}

impl SendQuotas {
    pub(crate) fn check(&self) -> Result<(), Exceeded> {
        check_all(&self.0, Instant::now())
    }

    /// Counts a valid send of `count` messages.
    pub(crate) fn charge(&self, header: &SendMessageRequest<'_>, body: &[u8], count: usize) {
        for meter in self.0.iter().flatten() {
            let amount = if meter.key == Key::SendBytes {
                counted_bytes(header, body)
            } else {
                count
            };
            meter.settle(0, amount);
        }
    }
}

fn counted_bytes(header: &SendMessageRequest<'_>, body: &[u8]) -> usize {
    let of_header = header.properties.map_or(0, str::len);
    let of_message = |body: &[u8], properties: usize| {
        body.len() + properties.saturating_sub(FREE_PROPERTY_BYTES)
    };
    if !header.batch {
        return of_message(body, of_header);
    }
    let records = batch::records(body).map_while(Result::ok);
    records
        .map(|record| of_message(record.body, record.properties.len() + of_header))
        .sum()
}
