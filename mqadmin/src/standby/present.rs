//! Finds the messages of a lost site's store that the second site has already, so that `standby resend` can be repeated.

use std::collections::{BTreeMap, BTreeSet};

use minimq_client::admin::MessageLookup;
use minimq_client::{Delivery, Error};
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_protocol::message::crc::body_crc;
use minimq_protocol::message::properties::name as property;
use minimq_protocol::message::timer::added;

/// What identifies a message of the lost site.
pub(super) struct Candidate {
    pub(super) log_offset: i64,
    pub(super) topic: String,
    /// The system topic that holds a timer or a delayed message until it is due.
    pub(super) waits_in: Option<&'static str>,
    pub(super) id: String,
    pub(super) born_ms: i64,
    pub(super) body_crc: i32,
}

impl Candidate {
    /// An equal id is not enough: a producer that sends one object several times gives each message the same id.
    fn is_same_as(&self, copy: &Delivery) -> bool {
        let record = copy.record();
        let waits_for = || added(record.properties(), property::REAL_TOPIC);
        (record.topic() == self.topic || waits_for() == Some(&self.topic))
            && copy.born_ms() == self.born_ms
            && body_crc(copy.body()) == self.body_crc
    }

    async fn is_at_any(&self, cx: &Context, brokers: &[(String, String)]) -> Result<bool, Error> {
        for (_, addr) in brokers {
            for topic in self.waits_in.into_iter().chain([self.topic.as_str()]) {
                let lookup = MessageLookup::of_id(topic, &self.id);
                let is_unique_id = true;
                let copies = cx.admin.query_at(addr, lookup, is_unique_id).await?;
                if copies.iter().any(|copy| self.is_same_as(copy)) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// The log offsets of the candidates that this site has stored.
///
/// Fails if the site lacks one of their topics. Otherwise a broker might create it without its settings, or only some
/// topics would get their messages.
pub(super) async fn find_present(
    cx: &Context,
    candidates: &[Candidate],
) -> Result<BTreeSet<i64>, Failure> {
    let (mut brokers_by_topic, mut missing) = (BTreeMap::new(), Vec::new());
    for topic in BTreeSet::from_iter(candidates.iter().map(|candidate| candidate.topic.as_str())) {
        match cx.admin.brokers_of(topic).await {
            Err(Error::TopicNotFound { .. }) => missing.push(topic),
            brokers => _ = brokers_by_topic.insert(topic, brokers?),
        }
    }
    if !missing.is_empty() {
        return Err(Failure::NotFound(format!(
            "nothing is sent, because this site lacks {}: create each with `mqadmin topic create`, or send the others \
             one by one with --topic",
            missing.join(", ")
        )));
    }
    let answers = cx.map_concurrently(candidates, |candidate| {
        candidate.is_at_any(cx, &brokers_by_topic[candidate.topic.as_str()])
    });
    let mut present = BTreeSet::new();
    for (candidate, is_present) in candidates.iter().zip(answers.await) {
        if is_present? {
            present.insert(candidate.log_offset);
        }
    }
    Ok(present)
}
