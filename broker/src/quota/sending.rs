//! Applies the send quotas of topics and accounts, and the limits on the sizes of topics.

use std::sync::Arc;

use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_protocol::header::SendMessageRequest;
use minimq_protocol::message::batch;
use tokio::time::Instant;

use super::meter::{Exceeded, Meter, check_all};
use super::{Owner, QuotaKind, Quotas};

/// Bytes of each message's properties that are not charged, because client libraries add some properties automatically.
const FREE_PROPERTY_BYTES: usize = 512;

/// The size of a record's fixed fields, with IPv4 addresses.
const RECORD_HEADER_BYTES: usize = 91;

/// The quotas for the sends of one account to one topic.
pub(crate) struct SendQuotas([Option<Arc<Meter>>; 5]);

impl Quotas {
    pub(crate) fn of_sends(&self, topic: &str, account: Option<&str>) -> Option<SendQuotas> {
        let topics = &self.log.tables().topics;
        let may_have_quota = topics.with_entry(topic, |topic| topic.attributes.is_some())
            == Some(true)
            || self.disk_share_of(topic).is_some();
        // Retry and dead-letter topics are exempt: consumers send failed messages there.
        if (!may_have_quota && account.is_none()) || is_retry_or_dlq_topic(topic) {
            return None;
        }
        let topic_meter = |kind| may_have_quota.then(|| self.meter(Owner::Topic, topic, kind))?;
        let account_meter = |kind| self.meter(Owner::Account, account?, kind);
        let meters = [
            topic_meter(QuotaKind::SendRate),
            topic_meter(QuotaKind::SendBytes),
            topic_meter(QuotaKind::LogBytes),
            account_meter(QuotaKind::SendRate),
            account_meter(QuotaKind::SendBytes),
        ];
        meters
            .iter()
            .any(Option::is_some)
            .then_some(SendQuotas(meters))
    }
}

impl SendQuotas {
    pub(crate) fn limits_rate(&self) -> bool {
        let mut meters = self.0.iter().flatten();
        meters.any(|meter| !matches!(meter.key, QuotaKind::LogBytes))
    }

    pub(crate) fn check(&self) -> Result<(), Exceeded> {
        check_all(&self.0, Instant::now())
    }

    pub(crate) fn charge(&self, header: &SendMessageRequest<'_>, body: &[u8], count: usize) {
        for meter in self.0.iter().flatten() {
            let amount = match meter.key {
                QuotaKind::SendBytes => charged_bytes(header, body),
                QuotaKind::LogBytes => stored_bytes(header, body, count),
                QuotaKind::SendRate | QuotaKind::ConsumeRate => count,
            };
            let reserved = 0;
            meter.settle(reserved, amount);
        }
    }
}

/// The approximate size of a send's records.
fn stored_bytes(header: &SendMessageRequest<'_>, body: &[u8], count: usize) -> usize {
    let property_bytes = header.properties.map_or(0, str::len);
    body.len() + count * (RECORD_HEADER_BYTES + header.topic.len() + property_bytes)
}

fn charged_bytes(header: &SendMessageRequest<'_>, body: &[u8]) -> usize {
    let header_property_bytes = header.properties.map_or(0, str::len);
    let message_bytes = |body: &[u8], properties: usize| {
        body.len() + properties.saturating_sub(FREE_PROPERTY_BYTES)
    };
    if !header.batch {
        return message_bytes(body, header_property_bytes);
    }
    let records = batch::records(body).map_while(Result::ok);
    records
        .map(|record| message_bytes(record.body, record.properties.len() + header_property_bytes))
        .sum()
}
