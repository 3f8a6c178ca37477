//! Determines the offset at which a consumer starts in a queue (`RebalancePushImpl` of RocketMQ 4.9.8).
//!
//! A consumer normally starts at the group's stored offset. Without one it uses the queue's *fallback*, which follows
//! from `StartFrom`. A rebalance may assign a queue long after the subscription, and starting at the queue's end at
//! that time would skip the messages sent in between. So there are three steps:
//!
//! 1. At subscription, `record_fallbacks_once` records each queue's fallback, such as its current end.
//! 2. Once the group is registered, `commit_end_offsets` stores those ends, so that other members start there too.
//! 3. When a queue is assigned, `resolve` chooses between the stored offset and the fallback.
//!
//! A stored offset of 0 is ambiguous: a broker also answers 0 for a recently created queue in which the group has
//! committed nothing. A consumer that starts at the end asks the broker not to do that. RocketMQ's brokers ignore the
//! request, so there the group reads such a queue from its beginning.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::name;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::offset_store::{CommitKind, OFFSET_TIMEOUT, OffsetStore};
use crate::connection::core::Core;
use crate::connection::queue_offsets::{OffsetSource, QueueEdge};
use crate::consumer::membership::Membership;
use crate::consumer::settings::StartFrom;
use crate::error::Result;
use crate::system::clock::now_ms;

/// Limits how long an unresponsive broker can delay consumption from the other brokers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// If a queue's end offset is unavailable, the consumer starts this long before the time of its subscription. The
/// margin allows for a broker whose clock is slow.
const CLOCK_MARGIN_MS: i64 = 60_000;

#[derive(Clone, Copy)]
pub(super) enum StartOffset {
    Stored(i64),
    /// An offset that still has to be committed. Otherwise a restart would choose again, and could skip new messages.
    Chosen(i64),
}

impl StartOffset {
    pub(super) fn offset(self) -> i64 {
        match self {
            Self::Stored(offset) | Self::Chosen(offset) => offset,
        }
    }
}

/// Where to start in a queue without a stored offset. Times are in ms since 1970.
#[derive(Clone, Copy)]
enum Fallback {
    Offset(i64),
    Time(i64),
    /// As `Time`, but the group has no offset in any queue of the topic, so this fallback also overrides the broker's
    /// ambiguous 0.
    TimeOfNewGroup(i64),
}

pub(super) struct StartOffsets {
    membership: Arc<Membership>,
    store: OffsetStore,
    recorded_topics: Mutex<HashMap<String, Arc<OnceCell<()>>>>,
    /// A queue with neither a stored offset nor a fallback is read from its beginning. Such a queue was added after the
    /// subscription, or its broker has lost an offset that this consumer had seen.
    fallbacks: Mutex<BTreeMap<MessageQueue, Fallback>>,
}

impl StartOffsets {
    pub(super) fn new(membership: Arc<Membership>, store: OffsetStore) -> Self {
        Self {
            membership,
            store,
            recorded_topics: Mutex::default(),
            fallbacks: Mutex::default(),
        }
    }

    pub(super) async fn record_fallbacks_once(&self, topic: &str) {
        let once = self
            .recorded_topics
            .lock()
            .entry(topic.to_owned())
            .or_default()
            .clone();
        once.get_or_init(|| self.record_fallbacks(topic)).await;
    }

    async fn record_fallbacks(&self, topic: &str) {
        let Membership { core, settings, .. } = &*self.membership;
        let has_local_offsets =
            matches!(&self.store, OffsetStore::File(file) if file.has_topic(topic));
        // Without fallbacks, queues that have no offset are read from the beginning. The retry topic's messages must
        // all be consumed. And if a broadcasting consumer has read the topic before, a queue that is missing from its
        // offset file is new.
        if has_local_offsets || topic.starts_with(name::RETRY_PREFIX) {
            return;
        }
        let Some(route) = core.routes.get(topic) else {
            return;
        };
        let queues = &route.readable;
        let fallbacks = match settings.start_from() {
            StartFrom::Beginning => return,
            StartFrom::End => {
                let by_time = Fallback::Time(now_ms() - CLOCK_MARGIN_MS);
                let ends = queues
                    .iter()
                    .map(|queue| core.max_offset(OffsetSource::Master, queue, LOOKUP_TIMEOUT));
                join_all(ends)
                    .await
                    .into_iter()
                    .map(|end| end.map_or(by_time, Fallback::Offset))
                    .collect()
            }
            StartFrom::Time(time) => {
                let stored = join_all(queues.iter().map(|queue| self.has_offset(queue))).await;
                let is_new_group = !stored.iter().any(|stored| matches!(stored, Ok(true)));
                let fallback = if is_new_group {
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

    /// Whether the group has really committed an offset. `store.read` cannot tell, because of the ambiguous 0.
    async fn has_offset(&self, queue: &MessageQueue) -> Result<bool> {
        match &self.store {
            OffsetStore::Broker { core, group } => {
                core.has_stored_offset(group, queue, LOOKUP_TIMEOUT).await
            }
            OffsetStore::File(file) => Ok(file.read(queue).is_some()),
        }
    }

    /// The group's offset, or the one at which the broker makes it start. `None` lets the consumer choose.
    async fn read(&self, queue: &MessageQueue) -> Result<Option<i64>> {
        let start = match (
            self.fallbacks.lock().get(queue),
            self.membership.settings.start_from(),
        ) {
            (None, _) => Some(QueueEdge::Beginning),
            (Some(_), StartFrom::End) => Some(QueueEdge::End),
            (Some(_), _) => None,
        };
        match (&self.store, start) {
            (OffsetStore::Broker { core, group }, Some(start)) => {
                core.offset_before_start(start, group, queue, OFFSET_TIMEOUT)
                    .await
            }
            (store, _) => store.read(queue).await,
        }
    }

    /// Chooses the queue's start offset, and then discards its fallback, which applies only once.
    pub(super) async fn resolve(&self, queue: &MessageQueue) -> Result<StartOffset> {
        // The application may have assigned this queue without subscribing, so its topic may have no fallbacks yet. If
        // there is no route, the topic is recorded without fallbacks, and is read from its beginning once it appears.
        let route = self.membership.core.route(&queue.topic).await;
        self.record_fallbacks_once(&queue.topic).await;
        route?;
        let start = self.choose(queue, self.read(queue).await?).await?;
        self.fallbacks.lock().remove(queue);
        Ok(start)
    }

    /// Commits the recorded end offsets of the queues in which the group has no offset. Otherwise a member that
    /// subscribes later could get such a queue, start at a later end, and skip messages.
    ///
    /// Does nothing if any fallback is a time. Each offset is then committed when its queue is assigned. With
    /// `StartFrom::End`, a time means that a broker did not return a queue's end, and a commit would wait for that
    /// broker again.
    pub(super) async fn commit_end_offsets(&self, topic: &str) {
        let fallbacks = self.fallbacks_of(topic);
        if !fallbacks
            .values()
            .all(|fallback| matches!(fallback, Fallback::Offset(_)))
        {
            return;
        }
        // Choose in all queues before the first commit. Otherwise `is_at_added_broker` could take this consumer's own
        // commits for the offsets of an older group, and start the other brokers' queues at their beginning.
        let starts = join_all(fallbacks.keys().map(|queue| self.choose_if_new(queue))).await;
        let commits = fallbacks
            .keys()
            .zip(starts)
            .map(async |(queue, start)| match start? {
                Some(start) => self.commit_if_new(queue, start).await,
                None => Ok(()),
            });
        let results = join_all(commits).await;
        if let Some(error) = results.into_iter().find_map(Result::err) {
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

    /// `None` if the group has an offset in the queue.
    async fn choose_if_new(&self, queue: &MessageQueue) -> Result<Option<StartOffset>> {
        match self.read(queue).await? {
            Some(_) => Ok(None),
            None => self.choose(queue, None).await.map(Some),
        }
    }

    async fn commit_if_new(&self, queue: &MessageQueue, start: StartOffset) -> Result<()> {
        // Another member may have stored an offset since `start` was chosen, so read again.
        if self.read(queue).await?.is_none() {
            self.store
                .write(queue, start.offset(), CommitKind::Confirmed)
                .await?;
        }
        Ok(())
    }

    async fn choose(&self, queue: &MessageQueue, stored: Option<i64>) -> Result<StartOffset> {
        let fallback = self.fallbacks.lock().get(queue).copied();
        Ok(match (stored, fallback) {
            (Some(offset @ 1..), _) => StartOffset::Stored(offset),
            (_, Some(Fallback::TimeOfNewGroup(time))) if !self.has_offset(queue).await? => {
                self.at_time(queue, time).await?
            }
            // A stored 0 may be only the broker's default answer, so it is `Chosen` too, and will be committed.
            (Some(0), _) | (_, None | Some(Fallback::Offset(0))) => StartOffset::Chosen(0),
            // All messages of a broker that joined later are new to the group, so ignore the fallback.
            _ if self.is_broker_newer_than_group(queue).await => StartOffset::Chosen(0),
            (_, Some(Fallback::Offset(offset))) => StartOffset::Chosen(offset),
            (_, Some(Fallback::Time(time) | Fallback::TimeOfNewGroup(time))) => {
                self.at_time(queue, time).await?
            }
        })
    }

    async fn at_time(&self, queue: &MessageQueue, time: i64) -> Result<StartOffset> {
        Ok(StartOffset::Chosen(
            self.membership
                .core
                .first_offset_since(queue, time, OFFSET_TIMEOUT)
                .await?,
        ))
    }

    async fn is_broker_newer_than_group(&self, queue: &MessageQueue) -> bool {
        let OffsetStore::Broker { core, group } = &self.store else {
            return false;
        };
        // On a timeout, prefer delivering old messages to skipping new ones.
        tokio::time::timeout(LOOKUP_TIMEOUT, is_at_added_broker(core, group, queue))
            .await
            .unwrap_or(true)
    }
}

/// Whether the queue's broker was added after the group began to consume the topic. It was if the group has offsets at
/// another broker, and this queue's messages begin after the last message consumed there. The offsets alone prove
/// nothing, because another member of a new group may have just stored them.
async fn is_at_added_broker(core: &Arc<Core>, group: &str, queue: &MessageQueue) -> bool {
    let Ok(route) = core.route(&queue.topic).await else {
        return false;
    };
    let admin = crate::admin::Admin::new(core.clone());
    for (_, addr) in route
        .each_broker()
        .filter(|(broker, _)| *broker != queue.broker_name)
    {
        let begins_after_last_consumed = async {
            let stats = admin
                .consume_stats_at(addr, group, Some(&queue.topic))
                .await
                .ok()?;
            let (other_queue, offsets) = stats
                .offset_table
                .iter()
                .max_by_key(|(_, offsets)| offsets.last_timestamp)?;
            // Require that the group has really consumed something there.
            core.stored_offset(addr, group, other_queue, OFFSET_TIMEOUT)
                .await
                .ok()?
                .filter(|offset| *offset > 0)?;
            // If a search for the last consumed message's time returns the first offset of `queue`, assume that the
            // queue began after that message.
            let boundary_type = None;
            let nearest_offset = core
                .offset_at(
                    OffsetSource::Master,
                    queue,
                    offsets.last_timestamp,
                    boundary_type,
                    OFFSET_TIMEOUT,
                )
                .await
                .ok()?;
            Some(
                nearest_offset
                    <= core
                        .min_offset(OffsetSource::Master, queue, OFFSET_TIMEOUT)
                        .await
                        .ok()?,
            )
        };
        if begins_after_last_consumed.await == Some(true) {
            return true;
        }
    }
    false
}
