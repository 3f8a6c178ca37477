//! Measures the lag of consumer groups. Each measurement is also added to the lag history, from which the recent rates
//! of arrival and consumption are derived.

mod age;

use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) use age::fill_oldest_message_ages;
use minimq_protocol::report::lag::Flow;

use crate::consume::positions::{Backlog, LagSample};
use crate::selector::PullFilter;
use crate::services::Broker;
use crate::state::MAX_QUEUES;

/// The topics in which a group has offsets or to which its members subscribe now, and its retry topic if that has
/// unfinished messages.
pub(crate) fn topics_of(broker: &Broker, group: &str) -> BTreeSet<String> {
    let mut topics: BTreeSet<_> = broker.offsets.topics_of(group).into_iter().collect();
    topics.extend(broker.clients.topics_of(group));
    topics.extend(broker.receives.unfinished_retry_topic(group));
    topics
}

/// Whether the group is online, and either broadcasts or no longer subscribes to `topic`. A retry topic with unfinished
/// messages still counts as subscribed, since receiving consumers need not name it.
pub(crate) fn has_unsubscribed(broker: &Broker, group: &str, topic: &str) -> bool {
    broker.clients.commits_in(group, topic) == Some(false)
        && broker.receives.unfinished_retry_topic(group).as_deref() != Some(topic)
}

/// Whether the group is offline, and had unsubscribed from `topic` while it was last online.
pub(crate) fn is_offline_and_unsubscribed(broker: &Broker, group: &str, topic: &str) -> bool {
    broker.clients.subscribes(group, topic).is_none()
        && broker.positions.has_unsubscribed(group, topic)
}

/// The lag of one consumer group, summed over all queues of a topic.
pub(crate) struct Measurement<'g> {
    pub(crate) group: &'g str,
    pub(crate) topic: String,
    pub(crate) queues: i32,
    /// The lag, in messages.
    pub(crate) messages: i64,
    /// The recent rates of arrival and consumption.
    pub(crate) flow: Option<Flow>,
    /// How long the group has been inactive, as far as this master has seen.
    pub(crate) idle_ms: Option<i64>,
    /// The age of the oldest unconsumed message, once [`fill_oldest_message_ages`] has found it.
    pub(crate) age_ms: Option<i64>,
    /// The backlog of each queue that has a lag.
    backlogs: Vec<Backlog>,
    filter: Option<Arc<PullFilter>>,
}

impl<'g> Measurement<'g> {
    /// `None` if the topic is deleted or the group has unsubscribed.
    pub(crate) fn measure_and_record(
        broker: &Broker,
        group: &'g str,
        topic: String,
    ) -> Option<Self> {
        if !broker.topics.contains(&topic) || has_unsubscribed(broker, group, &topic) {
            return None;
        }
        let queues = broker.topics.queue_count(&topic).min(MAX_QUEUES);
        let mut backlogs =
            Vec::from_iter((0..queues).map(|id| broker.positions.backlog(group, &topic, id)));
        let sample = LagSample {
            at_ms: broker.clock.now_ms(),
            total_messages: backlogs.iter().map(|backlog| backlog.end).sum(),
            lag: backlogs.iter().map(|backlog| backlog.messages).sum(),
            expired: backlogs.iter().map(|backlog| backlog.expired).sum(),
        };
        backlogs.retain(|backlog| backlog.messages > 0);
        let filter = broker.positions.last_filter(group, &topic);
        let history = &broker.positions.lag_history;
        let (flow, active_ms) = history.update(group, &topic, |series| {
            (series.add_sample(sample), series.active_ms)
        });
        Some(Self {
            group,
            topic,
            queues,
            messages: sample.lag,
            flow,
            idle_ms: active_ms.map(|active_ms| (sample.at_ms - active_ms).max(0)),
            age_ms: backlogs.is_empty().then_some(0),
            backlogs,
            filter,
        })
    }
}

/// On a master, adds a sample for each group and topic to the lag history. Then forgets the groups and topics that got
/// no sample.
pub(crate) fn sample_all(broker: &Broker) {
    let round_ms = broker.clock.now_ms();
    if !broker.config.get().is_slave() {
        let (_version, groups) = broker.groups.snapshot();
        for group in groups {
            for topic in topics_of(broker, &group.group_name) {
                Measurement::measure_and_record(broker, &group.group_name, topic);
            }
        }
    }
    broker.positions.lag_history.forget_unsampled(round_ms);
}
