//! How far consumer groups are behind: in total, and in each queue, so that a single blocked queue is visible. Unlike
//! 5.x, this includes groups without members, because their lag grows most.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use minimq_common::monitoring::Series;
use minimq_protocol::name;
use tokio::time::Instant;

use crate::consume::positions::Losses;
use crate::services::Broker;
use crate::state::MAX_QUEUES;

use super::{flag, is_system};

/// Time limit for finding out when messages were stored, because this may read the disk. The remaining groups are
/// reported without times.
const FOR_TIMES: Duration = Duration::from_millis(300);

/// A group in one queue.
struct Place {
    queue_id: i32,
    /// Offset of the first message that is not consumed.
    consumed: i64,
    /// Offset of the first message that is not pulled.
    pulled: i64,
    max: i64,
    /// For a group that receives: how many messages are in flight, and how many wait.
    received: Option<(i64, i64)>,
}

impl Place {
    fn lag(&self) -> i64 {
        let pulled = (self.max - self.consumed).max(0);
        self.received
            .map_or(pulled, |(in_flight, waiting)| in_flight + waiting)
    }

    fn ready(&self) -> i64 {
        self.received
            .map_or((self.max - self.pulled).max(0), |(_, waiting)| waiting)
    }
}

/// A group in all queues of a topic.
struct Progress {
    group: String,
    topic: String,
    places: Vec<Place>,
    /// How long the first message waits that is not consumed, and the first that is not pulled, ms.
    waits: Option<(i64, i64)>,
}

impl Progress {
    fn labels(&self) -> [(&str, &str); 4] {
        [
            ("topic", &self.topic),
            ("consumer_group", &self.group),
            ("is_retry", flag(self.topic.starts_with(name::RETRY_PREFIX))),
            ("is_system", flag(is_system(&self.topic, &self.group))),
        ]
    }

    fn sum(&self, of: impl Fn(&Place) -> i64) -> i64 {
        self.places.iter().map(of).sum()
    }
}

/// All pairs of topic and consumer group: those with offsets, unless the group was deleted or has dropped the
/// topic, those with subscriptions, and retry topics in which messages wait.
fn pairs(broker: &Broker) -> BTreeSet<(String, String)> {
    let offsets = broker.offsets.to_wrapper().offset_table;
    let mut pairs: BTreeSet<(String, String)> = offsets
        .keys()
        .filter_map(|key| key.split_once('@'))
        .filter(|(_, group)| !name::is_system_group(group))
        .filter(|(topic, group)| {
            let exists = broker.clients.is_online(group) || broker.groups.contains(group);
            exists && !broker.positions.has_dropped(group, topic)
        })
        .map(|(topic, group)| (topic.to_owned(), group.to_owned()))
        .collect();
    for group in broker.clients.consumer_groups() {
        let topics = broker.clients.topics_of(&group).into_iter();
        pairs.extend(topics.map(|topic| (topic, group.clone())));
    }
    for group in broker.groups.snapshot().1 {
        let retry_topic = broker.receives.unfinished_retry_topic(&group.group_name);
        pairs.extend(retry_topic.map(|topic| (topic, group.group_name.clone())));
    }
    pairs
}

/// `timely` is true while there is time to find out where the group would start in queues without an offset.
fn places(broker: &Broker, topic: &str, group: &str, queues: i32, timely: bool) -> Vec<Place> {
    let reader = broker.store.reader();
    let place = |queue_id| {
        let max = reader.max_offset(topic, queue_id).get().max(0);
        let known = broker.positions.known_position(group, topic, queue_id);
        let consumed = known.unwrap_or_else(|| {
            if timely {
                broker.positions.start_offset(group, topic, queue_id)
            } else {
                max
            }
        });
        let received = broker.positions.receive_stats(group, topic, queue_id);
        Place {
            queue_id,
            consumed,
            pulled: received.as_ref().map_or_else(
                || {
                    broker
                        .positions
                        .next_pull_offset(group, topic, queue_id, consumed)
                },
                |figures| figures.cursor,
            ),
            received: received.map(|figures| (figures.in_flight, figures.waiting)),
            max,
        }
    };
    (0..queues.min(MAX_QUEUES)).map(place).collect()
}

/// How long the oldest of these messages waits, ms; 0 if there is none.
fn oldest(broker: &Broker, topic: &str, first: impl Iterator<Item = (i32, i64)>) -> i64 {
    let times = first.filter_map(|(queue_id, offset)| {
        broker
            .archive_reads
            .time_for_metrics(&broker.store, topic, queue_id, offset)
    });
    let now_ms = broker.clock.now_ms();
    times.min().map_or(0, |time| (now_ms - time).max(0))
}

fn waits(broker: &Broker, topic: &str, places: &[Place]) -> (i64, i64) {
    let lagging = places.iter().filter(|place| place.lag() > 0);
    let ready = places.iter().filter(|place| place.ready() > 0);
    (
        oldest(broker, topic, lagging.map(|p| (p.queue_id, p.consumed))),
        oldest(broker, topic, ready.map(|p| (p.queue_id, p.pulled))),
    )
}

fn losses(losses: &Losses, series: &mut Series<'_>) -> fmt::Result {
    series.one(
        "minimq_consumer_lost_messages",
        "Messages that were deleted or damaged before a group had consumed them",
        losses.total(),
    )?;
    let mut family = series.family(
        "minimq_group_lost_messages",
        "Lost messages, by group and topic",
    )?;
    losses.list().iter().try_for_each(|loss| {
        family.add(
            [("topic", &loss.topic), ("consumer_group", &loss.group)],
            loss.messages,
        )
    })
}

pub(super) fn figures(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    // The master reports the same lag, and dashboards add up the series of all brokers.
    if broker.config.get().is_slave() && broker.write_problem().is_none() {
        return Ok(());
    }
    losses(&broker.positions.losses, series)?;
    let begun = Instant::now();
    let all: Vec<Progress> = pairs(broker)
        .into_iter()
        .filter_map(|(topic, group)| {
            let queues = broker.topics.get(&topic)?.read_queue_nums;
            let timely = begun.elapsed() < FOR_TIMES;
            let places = places(broker, &topic, &group, queues, timely);
            Some(Progress {
                waits: timely.then(|| waits(broker, &topic, &places)),
                places,
                topic,
                group,
            })
        })
        .collect();

    type Value = fn(&Progress) -> Option<i64>;
    let of_groups: [(&'static str, &str, Value); 5] = [
        (
            "rocketmq_consumer_lag_messages",
            "Messages that a group has not consumed",
            |of| Some(of.sum(Place::lag)),
        ),
        (
            "rocketmq_consumer_lag_latency_milliseconds",
            "How long the oldest of them waits",
            |of| Some(of.waits?.0),
        ),
        (
            "rocketmq_consumer_inflight_messages",
            "Messages that a group has pulled and not consumed",
            |of| Some(of.sum(|place| place.lag() - place.ready())),
        ),
        (
            "rocketmq_consumer_queueing_latency_milliseconds",
            "How long the oldest message waits that a group has not pulled",
            |of| Some(of.waits?.1),
        ),
        (
            "rocketmq_consumer_ready_messages",
            "Messages that a group has not pulled",
            |of| Some(of.sum(Place::ready)),
        ),
    ];
    for (name, help, value) in of_groups {
        let mut family = series.family(name, help)?;
        for of in &all {
            if let Some(value) = value(of) {
                family.add(of.labels(), value)?;
            }
        }
    }
    type OfQueue = fn(&Place) -> i64;
    let of_queues: [(&'static str, &str, OfQueue); 2] = [
        (
            "minimq_consumer_queue_lag_messages",
            "Messages of a queue that a group has not consumed",
            Place::lag,
        ),
        (
            "minimq_consumer_queue_offset",
            "Offset of the first of them",
            |place| place.consumed,
        ),
    ];
    for (name, help, value) in of_queues {
        let mut family = series.family(name, help)?;
        for of in &all {
            for place in &of.places {
                let queue_id = place.queue_id.to_string();
                let labels = [
                    ("topic", of.topic.as_str()),
                    ("consumer_group", &of.group),
                    ("queue_id", &queue_id),
                ];
                family.add(labels, value(place))?;
            }
        }
    }
    Ok(())
}
