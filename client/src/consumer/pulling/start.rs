//! Where a consumer starts in a queue (`RebalancePushImpl` of RocketMQ 4.9.8).
//!
//! A queue may be taken long after the subscription. So the consumer notes at the subscription where the queues end.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::name;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::offset_store::{CommitKind, OffsetStore, TIMEOUT};
use crate::clock::now_ms;
use crate::consumer::membership::Membership;
use crate::consumer::settings::StartFrom;
use crate::core::Core;
use crate::error::Result;
use crate::queue_offsets::Source;

/// How long one broker may delay the start at the others.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);
/// If a broker did not say where a queue ends, the time of the subscription counts. The broker's clock may be so far behind.
const CLOCK_MARGIN_MS: i64 = 60_000;

#[derive(Clone, Copy)]
pub(super) enum Start {
    Stored(i64),
    /// It must be committed. Otherwise the next start would count as the first, and could begin after new messages.
    Chosen(i64),
}

impl Start {
    pub(super) fn offset(self) -> i64 {
        match self {
            Self::Stored(offset) | Self::Chosen(offset) => offset,
        }
    }
}

/// Where to start if no offset is stored.
#[derive(Clone, Copy)]
enum Fallback {
    Offset(i64),
    Time(i64),
    /// The group had no offset in the topic, so the time also counts where a broker proposes the beginning.
    TimeOfNewGroup(i64),
}

pub(super) struct Starts {
    membership: Arc<Membership>,
    store: OffsetStore,
    surveys: Mutex<HashMap<String, Arc<OnceCell<()>>>>,
    /// A queue without an entry is read from its beginning: it came later, or it has lost an offset that this consumer saw.
    fallbacks: Mutex<BTreeMap<MessageQueue, Fallback>>,
}

impl Starts {
    pub(super) fn new(membership: Arc<Membership>, store: OffsetStore) -> Self {
        Self {
            membership,
            store,
            surveys: Mutex::default(),
            fallbacks: Mutex::default(),
        }
    }

    /// Notes where to start in the present queues of a topic. Only the first call for a topic does so.
    pub(super) async fn survey(&self, topic: &str) {
        let survey = self
            .surveys
            .lock()
            .entry(topic.to_owned())
            .or_default()
            .clone();
        survey.get_or_init(|| self.note_fallbacks(topic)).await;
    }

    async fn note_fallbacks(&self, topic: &str) {
        let Membership { core, settings, .. } = &*self.membership;
        let was_read = matches!(&self.store, OffsetStore::File(file) if file.has_topic(topic));
        // Retries must all be consumed, even if the group starts at the end of its topics.
        if was_read || topic.starts_with(name::RETRY_PREFIX) {
            return;
        }
        let Some(route) = core.routes.get(topic) else {
            return;
        };
        let queues = &route.readable;
        let fallbacks = match settings.from {
            StartFrom::Beginning => return,
            StartFrom::End => {
                let by_time = Fallback::Time(now_ms() - CLOCK_MARGIN_MS);
                let ends = queues
                    .iter()
                    .map(|queue| core.max_offset(Source::Master, queue, SURVEY_TIMEOUT));
                join_all(ends)
                    .await
                    .into_iter()
                    .map(|end| end.map_or(by_time, Fallback::Offset))
                    .collect()
            }
            StartFrom::Time(time) => {
                let stored = join_all(queues.iter().map(|queue| self.has_offset(queue))).await;
                let is_new = !stored.iter().any(|stored| matches!(stored, Ok(true)));
                let fallback = if is_new {
                    Fallback::TimeOfNewGroup(time)
                } else {
                    Fallback::Time(time)
                };
                vec![fallback; queues.len()]
            }
        };
        self.fallbacks
            .lock()
            .extend(queues.iter().cloned().zip(fallbacks));
    }

    async fn has_offset(&self, queue: &MessageQueue) -> Result<bool> {
        match &self.store {
            OffsetStore::Broker { core, group } => {
                core.has_stored_offset(group, queue, SURVEY_TIMEOUT).await
            }
            OffsetStore::File(file) => Ok(file.read(queue).is_some()),
        }
    }

    pub(super) async fn find(&self, queue: &MessageQueue) -> Result<Start> {
        // The application may have assigned a queue of a new topic.
        let route = self.membership.core.route(&queue.topic).await;
        self.survey(&queue.topic).await;
        route?;
        let start = self.choose(queue, self.store.read(queue).await?).await?;
        self.fallbacks.lock().remove(queue);
        Ok(start)
    }

    /// Stores the noted ends of the queues in which the group has no offset. Otherwise a member that starts later, and takes such a
    /// queue first, would begin at a later end. If a broker has not named its ends, this would wait for it again, and so leaves the
    /// work to the owners of the queues.
    pub(super) async fn store_ends(&self, topic: &str) {
        let noted = self.fallbacks_of(topic);
        if !noted
            .values()
            .all(|fallback| matches!(fallback, Fallback::Offset(_)))
        {
            return;
        }
        let stored = join_all(noted.keys().map(|queue| self.store_end(queue))).await;
        if let Some(error) = stored.into_iter().find_map(Result::err) {
            tracing::debug!(topic, %error, "the start is stored only when the queues are taken");
        }
    }

    fn fallbacks_of(&self, topic: &str) -> BTreeMap<MessageQueue, Fallback> {
        // Queues are ordered by their topic first.
        self.fallbacks
            .lock()
            .range(MessageQueue::new(topic, "", 0)..)
            .take_while(|(queue, _)| queue.topic == topic)
            .map(|(queue, fallback)| (queue.clone(), *fallback))
            .collect()
    }

    async fn store_end(&self, queue: &MessageQueue) -> Result<()> {
        if self.store.read(queue).await?.is_some() {
            return Ok(());
        }
        let start = self.choose(queue, None).await?;
        // The choice takes several requests, during which another member may have started.
        if self.store.read(queue).await?.is_none() {
            self.store
                .write(queue, start.offset(), CommitKind::Confirmed)
                .await?;
        }
        Ok(())
    }

    async fn choose(&self, queue: &MessageQueue, stored: Option<i64>) -> Result<Start> {
        let fallback = self.fallbacks.lock().get(queue).copied();
        Ok(match (stored, fallback) {
            (Some(offset @ 1..), _) => Start::Stored(offset),
            (_, Some(Fallback::TimeOfNewGroup(time))) if !self.has_offset(queue).await? => {
                self.at_time(queue, time).await?
            }
            // A broker also answers 0 if it has no offset, and the queue is young.
            (Some(0), _) | (_, None | Some(Fallback::Offset(0))) => Start::Chosen(0),
            _ if self.is_added(queue).await => Start::Chosen(0),
            (_, Some(Fallback::Offset(offset))) => Start::Chosen(offset),
            (_, Some(Fallback::Time(time) | Fallback::TimeOfNewGroup(time))) => {
                self.at_time(queue, time).await?
            }
        })
    }

    async fn at_time(&self, queue: &MessageQueue, time: i64) -> Result<Start> {
        Ok(Start::Chosen(
            self.membership
                .core
                .first_offset_since(queue, time, TIMEOUT)
                .await?,
        ))
    }

    async fn is_added(&self, queue: &MessageQueue) -> bool {
        let OffsetStore::Broker { core, group } = &self.store else {
            return false;
        };
        // Without an answer, it is better to deliver old messages than to pass new ones.
        tokio::time::timeout(SURVEY_TIMEOUT, is_at_added_broker(core, group, queue))
            .await
            .unwrap_or(true)
    }
}

/// Whether the group has offsets of this topic at another broker, and this queue began after what it has consumed there. The
/// offsets alone could be those that another member of a new group has just stored.
async fn is_at_added_broker(core: &Arc<Core>, group: &str, queue: &MessageQueue) -> bool {
    let Ok(route) = core.route(&queue.topic).await else {
        return false;
    };
    let admin = crate::Admin::new(core.clone());
    for (_, addr) in route
        .each_broker()
        .filter(|(broker, _)| *broker != queue.broker_name)
    {
        let is_before = async {
            let stats = admin
                .consume_stats_at(addr, group, Some(&queue.topic))
                .await
                .ok()?;
            let (other, offsets) = stats
                .offset_table
                .iter()
                .max_by_key(|(_, offsets)| offsets.last_timestamp)?;
            core.stored_offset(addr, group, other, TIMEOUT)
                .await
                .ok()?
                .filter(|offset| *offset > 0)?;
            let after = core
                .offset_at(Source::Master, queue, offsets.last_timestamp, None, TIMEOUT)
                .await
                .ok()?;
            Some(after <= core.min_offset(Source::Master, queue, TIMEOUT).await.ok()?)
        };
        if is_before.await == Some(true) {
            return true;
        }
    }
    false
}
