//! Admin requests for the progress of consumer groups, and for broker statistics.
//!
//! To *track* a message is to find out whether a group has consumed it.

use std::collections::BTreeMap;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::{
    BrokerData, BrokerStatsData, ConsumeStats, ConsumeStatsList, ConsumeType, GroupList,
    QueryConsumeTimeSpanBody, QueueTimeSpan,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::filter::subscription::TagExpression;
use minimq_protocol::header::{
    GetConsumeStatsInBroker, GetConsumeStatsRequest, QueryConsumeTimeSpanRequest,
    QueryTopicConsumeByWhoRequest, ViewBrokerStatsDataRequest,
};
use minimq_protocol::name::{TIMER_TOPIC, TOOLS_CONSUMER_GROUP};

use super::{Admin, Expression, PullRequest};
use crate::error::{Error, Result};
use crate::message::delivery::Delivery;

/// The broker set that stores a message. A failed lookup does not end the tracking at once, because some `TrackState`s
/// can be determined without the set.
pub(super) type BrokerSetLookup = Result<Option<BrokerData>>;

/// Whether a group has consumed a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TrackState {
    /// The group's offset is past the message.
    Consumed,
    /// The group's offset is past the message, but the group's tag expression, SQL expression or attached filter does
    /// not match it.
    ConsumedButFiltered,
    /// The group's application pulls in its own loop and manages its own offsets, so the offsets do not show what it
    /// has consumed.
    Pull,
    /// The group's offset is at or before the message.
    NotConsumedYet,
    /// No member is connected.
    NotOnline,
    /// The state could not be determined.
    Unknown,
}

/// A group, and whether it has consumed a message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MessageTrack {
    /// The group.
    pub group: String,
    /// Whether the group has consumed the message.
    pub state: TrackState,
    /// Explanatory text, not always an error: why the state is unknown, or what the group's attached filter does with
    /// the message.
    pub error: Option<String>,
}

impl Admin {
    /// Progress of a group at one broker (208), in one topic or all.
    pub async fn consume_stats_at(
        &self,
        addr: &str,
        group: &str,
        topic: Option<&str>,
    ) -> Result<ConsumeStats> {
        let header = GetConsumeStatsRequest {
            consumer_group: group,
            topic,
            topic_list: None,
        };
        let request = Command::request_with(request::GET_CONSUME_STATS, &header);
        self.fetch_with_long_timeout(addr, request, ConsumeStats::from_json)
            .await
    }

    /// Progress of a group at all its brokers. Fails with `CONSUMER_NOT_ONLINE` (206) if none reports any offsets.
    pub async fn consume_stats(&self, group: &str, topic: Option<&str>) -> Result<ConsumeStats> {
        let mut all = ConsumeStats::default();
        for (_, addr) in self.brokers_of_group(group).await? {
            let part = self.consume_stats_at(&addr, group, topic).await?;
            all.consume_tps += part.consume_tps;
            all.offset_table.extend(part.offset_table);
        }
        if all.offset_table.is_empty() {
            return Err(Error::Refused {
                addr: "the cluster".to_owned(),
                code: response::CONSUMER_NOT_ONLINE,
                remark: "Not found the consumer group consume stats, because return offset table is empty, maybe the \
                         consumer not consume any message".to_owned(),
                kind: None,
            });
        }
        Ok(all)
    }

    /// Progress of all groups of a broker (317). With `ordered`, only in topics whose `order` flag is set.
    pub async fn broker_consume_stats(
        &self,
        addr: &str,
        ordered: bool,
    ) -> Result<ConsumeStatsList> {
        let header = GetConsumeStatsInBroker { is_order: ordered };
        let request = Command::request_with(request::GET_BROKER_CONSUME_STATS, &header);
        self.fetch_with_long_timeout(addr, request, ConsumeStatsList::from_json)
            .await
    }

    /// A statistic of a broker (315), for example `TOPIC_PUT_NUMS` of a topic.
    pub async fn broker_stats(&self, addr: &str, kind: &str, key: &str) -> Result<BrokerStatsData> {
        let header = ViewBrokerStatsDataRequest {
            stats_name: kind,
            stats_key: key,
        };
        let request = Command::request_with(request::VIEW_BROKER_STATS_DATA, &header);
        self.fetch(addr, request, BrokerStatsData::from_json).await
    }

    /// For each queue of a topic, when three messages were stored: the oldest, the newest, and the one at the group's
    /// position (303).
    pub async fn consume_time_span(&self, topic: &str, group: &str) -> Result<Vec<QueueTimeSpan>> {
        let mut all = Vec::new();
        for (_, addr) in self.brokers_of(topic).await? {
            let header = QueryConsumeTimeSpanRequest { topic, group };
            let request = Command::request_with(request::QUERY_CONSUME_TIME_SPAN, &header);
            let part = self
                .fetch_with_long_timeout(&addr, request, QueryConsumeTimeSpanBody::from_json)
                .await?;
            all.extend(part.consume_time_span_set);
        }
        Ok(all)
    }

    /// Groups that consume a topic (300).
    pub async fn groups_of_topic(&self, topic: &str) -> Result<Vec<String>> {
        // Timed messages wait in a topic that has no route.
        if topic == TIMER_TOPIC {
            return Ok(Vec::new());
        }
        let addr = self.first_broker_of(topic).await?;
        let header = QueryTopicConsumeByWhoRequest { topic };
        let request = Command::request_with(request::QUERY_TOPIC_CONSUME_BY_WHO, &header);
        let found = self.fetch(&addr, request, GroupList::from_json).await?;
        Ok(found.group_list)
    }

    /// For each group that consumes the message's topic, whether it has consumed the message.
    pub async fn message_tracks(&self, message: &Delivery) -> Result<Vec<MessageTrack>> {
        let topic = message.record().topic();
        let groups = self.groups_of_topic(topic).await?;
        let set = self.broker_set_of(message).await;
        let mut tracks = Vec::new();
        for group in groups {
            tracks.push(self.track_with_attached_filter(message, &set, &group).await);
        }
        Ok(tracks)
    }

    /// Whether this group has consumed the message.
    pub async fn message_track(&self, message: &Delivery, group: &str) -> MessageTrack {
        let set = self.broker_set_of(message).await;
        self.track_with_attached_filter(message, &set, group).await
    }

    async fn track_with_attached_filter(
        &self,
        message: &Delivery,
        set: &BrokerSetLookup,
        group: &str,
    ) -> MessageTrack {
        let (mut state, mut error) = match self.track_by_offsets(message, set, group).await {
            Ok(found) => found,
            Err(error) if error.code() == Some(response::CONSUMER_NOT_ONLINE) => {
                (TrackState::NotOnline, None)
            }
            Err(error) => (TrackState::Unknown, Some(error.to_string())),
        };
        // The group's attached filter may have dropped a message that counts as consumed by its offset.
        if state != TrackState::ConsumedButFiltered
            && let Some(verdict) = self.filter_verdict(message, set, group).await
        {
            state = match (state, verdict.is_delivered) {
                (TrackState::Consumed, Some(false)) => TrackState::ConsumedButFiltered,
                (TrackState::Consumed, None) => TrackState::Unknown,
                _ => state,
            };
            error = Some(match error {
                Some(error) => format!("{error}; {}", verdict.explanation),
                None => verdict.explanation,
            });
        }
        MessageTrack {
            group: group.to_owned(),
            state,
            error,
        }
    }

    async fn broker_set_of(&self, message: &Delivery) -> BrokerSetLookup {
        let mut sets = self.cluster_info().await?.broker_addr_table;
        if let Some(named) = sets.remove(&message.queue().broker_name) {
            return Ok(Some(named));
        }
        if sets.len() == 1 {
            return Ok(sets.into_values().next());
        }
        let addr = self.broker_of_id(message.record().message_id()).await;
        Ok(sets
            .into_values()
            .find(|set| set.broker_addrs.values().any(|member| *member == addr)))
    }

    /// The returned text explains an `Unknown` state.
    async fn track_by_offsets(
        &self,
        message: &Delivery,
        set: &BrokerSetLookup,
        group: &str,
    ) -> Result<(TrackState, Option<String>)> {
        let connections = self.consumer_connections(group, None).await?;
        let receive_mode_queues = self.received_queues(group).await?;
        // Only push consumers (`ConsumePassively`) and groups in receive mode can be tracked. The gRPC SDKs' simple
        // consumers use receive mode without reporting `ConsumePop`, so they are recognised by their queues.
        if receive_mode_queues.is_empty()
            && !matches!(
                connections.consume_type,
                Some(ConsumeType::ConsumePassively | ConsumeType::ConsumePop)
            )
        {
            return Ok((TrackState::Pull, None));
        }
        let record = message.record();
        let stats = self.consume_stats(group, Some(record.topic())).await?;
        let set = set.clone()?;
        let stores_message =
            |broker: &str| set.as_ref().is_some_and(|set| set.broker_name == broker);
        let offset_table: BTreeMap<_, _> = stats.offset_table;
        let entry = offset_table.iter().find(|(queue, _)| {
            queue.topic == record.topic()
                && queue.queue_id == record.queue_id()
                && stores_message(&queue.broker_name)
        });
        let Some((queue, offsets)) = entry else {
            return Ok((TrackState::Unknown, None));
        };
        // All messages before `in_flight_range` are consumed. In receive mode the range extends from the oldest
        // unacknowledged message to the next undelivered one. In pull mode it is empty, and lies at the committed
        // offset.
        let in_flight_range = match receive_mode_queues
            .iter()
            .find(|progress| progress.queue == *queue)
        {
            Some(progress) => progress.oldest_offset..progress.cursor,
            None => offsets.consumer_offset..offsets.consumer_offset,
        };
        let message_offset = record.queue_offset();
        // The first message of the range is known to be unacknowledged. For a later one, the offsets do not show
        // whether it was acknowledged.
        if in_flight_range.contains(&message_offset) && in_flight_range.start < message_offset {
            let why = "the group receives single messages, and has not acknowledged an earlier one";
            return Ok((TrackState::Unknown, Some(why.to_owned())));
        }
        if in_flight_range.start <= message_offset {
            return Ok((TrackState::NotConsumedYet, None));
        }
        let matches_filter = match connections.subscription_table.get(record.topic()) {
            None => true,
            Some(subscription) if subscription.class_filter_mode => {
                let why = "the group has passed the message, but its WebAssembly filter may have dropped it";
                return Ok((TrackState::Unknown, Some(why.to_owned())));
            }
            Some(subscription) if subscription.expression_type == "SQL92" => {
                // Let the broker evaluate the expression, by pulling at the message's offset.
                let pull = PullRequest {
                    queue,
                    expression: Expression::Sql(&subscription.sub_string),
                    offset: record.queue_offset(),
                    max: 1,
                    hold: Duration::ZERO,
                    group: TOOLS_CONSUMER_GROUP,
                };
                let matches = self.pull_as(pull).await?.messages;
                matches
                    .first()
                    .is_some_and(|first| first.queue_offset() == record.queue_offset())
            }
            Some(subscription) => TagExpression::parse(Some(&subscription.sub_string))
                .is_ok_and(|tags| tags.matches(record.tags())),
        };
        Ok((
            if matches_filter {
                TrackState::Consumed
            } else {
                TrackState::ConsumedButFiltered
            },
            None,
        ))
    }
}
