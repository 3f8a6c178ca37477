//! The producer's part of deduplication. A broker set knows nothing of the messages of other sets. So once a set may
//! have stored a deduplicated message, the retries must go to that set. All messages with the same `DEDUP_ID` must also
//! go to one set, the id's *home*.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::{request, response};
use minimq_protocol::message::dedup::{WINDOW_FIELD, home_set};
use minimq_protocol::{Command, perm};
use tokio::time::{Instant, timeout, timeout_at};

use super::shared::ProducerState;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::message::outgoing::Outgoing;
use crate::routes::route::Route;

const CACHE_TTL: Duration = Duration::from_secs(5);
const MAX_LOOKUP_TIME: Duration = Duration::from_secs(1);
/// How long a set that has left the route remains the home of an id. The proxy uses the same time.
const HOME_GRACE_PERIOD: Duration = Duration::from_secs(600);

impl ProducerState {
    /// Whether the topic has `dedup.window`. If no broker answers, returns the cached value, or else `None`.
    /// Fails if another send is still asking the brokers at `deadline`.
    pub(super) async fn has_dedup_window(
        &self,
        topic: &str,
        deadline: Instant,
    ) -> Result<Option<bool>> {
        let started = Instant::now();
        let cached = self
            .dedup_topics
            .0
            .entry(topic.to_owned())
            .or_default()
            .clone();
        let locked = timeout_at(deadline, cached.lock()).await;
        let mut cached = locked.map_err(|_| Error::Timeout {
            what: format!("no broker said whether topic {topic} deduplicates"),
            after: deadline.saturating_duration_since(started),
        })?;
        if cached.valid_until.is_none_or(|until| until < started) {
            // Leave at least half of the remaining time for the send itself.
            let wait = MAX_LOOKUP_TIME.min(deadline.saturating_duration_since(Instant::now()) / 2);
            if let Ok(Some(has_window)) = timeout(wait, self.query_dedup_window(topic)).await {
                cached.has_window = Some(has_window);
                cached.valid_until = Some(Instant::now() + CACHE_TTL);
            } else {
                // The sends that are waiting for this lock started before now, so they will find the entry valid and
                // not repeat the failed lookup. Later sends try again.
                cached.valid_until = Some(Instant::now());
            }
        }
        Ok(cached.has_window)
    }

    /// Asks all brokers of the topic and takes the first answer, since the send's own broker may have just failed.
    async fn query_dedup_window(&self, topic: &str) -> Option<bool> {
        let route = self.core.routes.get(topic)?;
        let request = Command::request(request::DESCRIBE_FOR_SDK).with_ext("topic", topic);
        let mut calls = FuturesUnordered::new();
        for set in &route.data.broker_datas {
            for addr in set.broker_addrs.values() {
                calls.push(
                    self.core
                        .remoting
                        .call(addr, request.clone(), MAX_LOOKUP_TIME),
                );
            }
        }
        while let Some(answer) = calls.next().await {
            // A broker that does not support this request does not deduplicate either.
            if let Ok(answer) = answer
                && [response::SUCCESS, response::REQUEST_CODE_NOT_SUPPORTED].contains(&answer.code)
            {
                return Some(answer.ext.contains(WINDOW_FIELD));
            }
        }
        None
    }

    /// Also true if the route is unknown, or has recently lost a master.
    pub(super) fn may_reach_several_sets(&self, topic: &str) -> bool {
        let routes = &self.core.routes;
        routes
            .get(topic)
            .is_none_or(|route| route.data.queue_datas.len() > 1)
            || !routes.lost_masters(topic).is_empty()
    }

    /// Whether the message may have to go to the home set of its `DEDUP_ID`. If so, it cannot take the next queue or
    /// join a batch.
    pub(super) fn may_need_dedup_routing(&self, message: &Message) -> bool {
        message.get_dedup_id().is_some()
            && self.may_reach_several_sets(&self.core.add_namespace(&message.topic))
    }

    /// A queue in the home set of the message's `DEDUP_ID`. `None` if any queue will do.
    pub(super) fn dedup_queue(
        &self,
        route: &Route,
        outgoing: &Outgoing,
    ) -> Result<Option<MessageQueue>> {
        let topic = &outgoing.topic;
        let Some(id) = &outgoing.dedup_id else {
            return Ok(None);
        };
        if !self.may_reach_several_sets(topic) {
            return Ok(None);
        }
        // The candidates are the writable sets, and those that are temporarily down. An outage must not move an id to
        // another home.
        let absent_sets = self
            .core
            .routes
            .masters_lost_within(topic, HOME_GRACE_PERIOD);
        let mut candidates: BTreeSet<&str> = absent_sets.iter().map(String::as_str).collect();
        for set in &route.data.queue_datas {
            if perm::is_writable(set.perm) && set.write_queue_nums > 0 {
                candidates.insert(&set.broker_name);
            } else {
                candidates.remove(set.broker_name.as_str());
            }
        }
        let Some(home) = home_set(id, candidates) else {
            return Ok(None);
        };
        let queue = self
            .queue_selector
            .choose_among(topic, &route.writable, |broker| broker == home);
        queue
            .cloned()
            .map(Some)
            .ok_or_else(|| Error::broker_not_found(home))
    }
}
