//! Collects the size, message rate and consumer lag of topics from all broker sets, and sorts lists of topics or groups
//! by these stats.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use minimq_client::Error;
use minimq_protocol::body::TopicStatsTable;
use minimq_protocol::report::usage::{TopicUsage, UsageQuery};
use tokio::time::timeout;

use super::answers::may_be_unsupported;
use super::lag::{self, Lag, Scope};
use super::statistics::incoming_rate;
use super::topics::is_broker_topic;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::values::choice;
use crate::output::text;

/// Maximum number of routes that are read to find the topics affected by a failed broker set. With more topics, a
/// notice only says that the totals leave out that set.
const MAX_ROUTE_LOOKUPS: usize = 200;

pub const SIZE_NOTE: &str = "Sizes are estimates, for one copy and without the archive.";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    Name,
    Size,
    Rate,
    Lag,
}

impl Order {
    pub const ALL: [(&str, Self); 4] = [
        ("name", Self::Name),
        ("size", Self::Size),
        ("rate", Self::Rate),
        ("lag", Self::Lag),
    ];

    /// Sorts a list, already ordered by name, with the largest first. `sort_keys` returns an item's size, rate and lag.
    pub fn sort<T>(self, list: &mut [T], sort_keys: impl Fn(&T) -> (i64, f64, i64)) {
        list.sort_by(|a, b| {
            let (a_size, a_rate, a_lag) = sort_keys(a);
            let (b_size, b_rate, b_lag) = sort_keys(b);
            match self {
                Self::Name => std::cmp::Ordering::Equal,
                Self::Size => b_size.cmp(&a_size),
                Self::Rate => b_rate.total_cmp(&a_rate),
                Self::Lag => b_lag.cmp(&a_lag),
            }
        });
    }
}

impl FromStr for Order {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        choice(text, &Self::ALL).map_err(|_| {
            Failure::Usage(format!(
                "a list cannot be sorted by \"{text}\": choose name, size, rate or lag"
            ))
        })
    }
}

/// The stats of a topic, summed over its queues.
#[derive(Default, Clone, Copy)]
pub struct TopicTotal {
    pub queues: usize,
    pub messages: i64,
    /// The store time of the newest message.
    pub last_ms: i64,
    /// Estimated bytes of the readable messages on disk. `None` if a broker does not report them.
    pub bytes: Option<u64>,
    /// Estimated bytes of purged or expired messages that are still on disk.
    pub purged_bytes: u64,
    /// Messages sent to the topic per second.
    pub rate: f64,
}

impl TopicTotal {
    pub fn of(stats: &TopicStatsTable) -> Self {
        let queues = || stats.offset_table.values();
        let message_counts =
            queues().map(|queue| queue.max_offset.saturating_sub(queue.min_offset));
        let times = queues().map(|queue| queue.last_update_timestamp);
        Self {
            queues: queues().count(),
            messages: message_counts.fold(0, i64::saturating_add),
            last_ms: times.max().unwrap_or(0),
            ..Self::default()
        }
    }

    /// Fetches a topic's stats from one broker. Falls back to RocketMQ's request, which reports no bytes or rate.
    pub async fn fetch(cx: &Context, addr: &str, topic: &str) -> Result<Self, Error> {
        let mut query = UsageQuery::default();
        query.topic = Some(topic.to_owned());
        let usage = match cx.admin.topic_usage(addr, &query).await {
            Err(error) if may_be_unsupported(&error) => None,
            answer => answer?.topics.remove(topic),
        };
        let Some(usage) = usage else {
            return Ok(Self::of(&cx.admin.topic_stats_at(addr, topic).await?));
        };
        let mut total = Self::default();
        total.add(&usage);
        Ok(total)
    }

    fn add(&mut self, usage: &TopicUsage) {
        self.queues += usize::try_from(usage.queues).unwrap_or(0);
        self.messages = self.messages.saturating_add(usage.messages);
        self.last_ms = self.last_ms.max(usage.last_ms);
        self.bytes = Some(
            self.bytes
                .unwrap_or(0)
                .saturating_add(usage.bytes.unsigned_abs()),
        );
        self.purged_bytes = self
            .purged_bytes
            .saturating_add(usage.purged_bytes.unsigned_abs());
        self.rate += usage.rate;
    }

    pub fn bytes_on_disk(&self) -> Option<u64> {
        Some(self.bytes?.saturating_add(self.purged_bytes))
    }

    /// The sort key for size: the bytes on disk, or the number of messages if the bytes are unknown.
    pub fn rank_by_size(&self) -> i64 {
        self.bytes_on_disk()
            .map_or(self.messages, |bytes| bytes as i64)
    }

    /// `~28.6 MiB`, or `0 B + ~1.0 GiB removed` while purged or expired messages take space.
    pub fn size_text(&self) -> String {
        let readable = match self.bytes {
            None => "?".to_owned(),
            Some(0) => text::size(0),
            Some(bytes) => format!("~{}", text::size(bytes)),
        };
        match self.purged_bytes {
            0 => readable,
            purged => format!("{readable} + ~{} removed", text::size(purged)),
        }
    }
}

pub struct TopicSummary<'t> {
    pub topic: &'t str,
    /// `None` if a broker has not answered, or the user may not see the topic.
    pub total: Option<TopicTotal>,
    /// The largest lag of any group, in messages.
    pub lag: i64,
    /// The lag of the group whose oldest message has waited longest.
    pub slowest: Lag,
}

impl TopicSummary<'_> {
    pub fn rate(&self) -> f64 {
        self.total.map_or(0.0, |total| total.rate)
    }
}

/// The lags of each topic's groups, and the errors of failed requests.
async fn lags(
    cx: &Context,
    topics: &[String],
) -> Result<(BTreeMap<String, Vec<Lag>>, Vec<String>), Failure> {
    let scope = match topics {
        [topic] => Scope::Topic(topic),
        _ => Scope::All,
    };
    let (groups, failures) = lag::read(cx, &cx.master_addrs().await?, scope).await?;
    let mut lags: BTreeMap<String, Vec<Lag>> = BTreeMap::new();
    for (topic, lag) in groups.into_iter().flat_map(|group| group.topics) {
        lags.entry(topic).or_default().push(lag);
    }
    Ok((lags, failures))
}

/// The totals by topic, and the errors of failed requests.
type Totals = (BTreeMap<String, TopicTotal>, Vec<String>);

/// Reads the totals with one request to each broker set. The result may include topics that are not in `topics`, such
/// as internal ones without a route.
pub async fn totals(cx: &Context, topics: &[String]) -> Result<Totals, Failure> {
    let mut query = UsageQuery::default();
    // The query takes one topic, or none for all.
    query.topic = topics.first().filter(|_| topics.len() == 1).cloned();
    // Keep one broker of each set. The list is sorted by id, so that is the master if there is one.
    let mut sets = cx.list_brokers(None).await?;
    sets.dedup_by(|next, first| next.broker_name == first.broker_name);
    let answers = cx
        .map_concurrently(&sets, |set| cx.admin.topic_usage(&set.addr, &query))
        .await;
    let (mut totals, mut failures) = Totals::default();
    let mut failed_sets = Vec::new();
    for (set, answer) in sets.iter().zip(answers) {
        match answer {
            Ok(report) => {
                for (topic, usage) in report.topics {
                    totals.entry(topic).or_default().add(&usage);
                }
            }
            Err(error) if may_be_unsupported(&error) => {
                return Ok(totals_one_by_one(cx, topics).await);
            }
            Err(error) => {
                failures.push(cx.reach.describe(&set.addr, &error.into()));
                failed_sets.push(set.broker_name.as_str());
            }
        }
    }
    // Name servers also list cluster and broker names as topics, even if no broker has such a topic. Show those as
    // empty instead of unknown.
    for topic in topics.iter().filter(|topic| is_broker_topic(topic, &sets)) {
        totals.entry(topic.clone()).or_default();
    }
    if failed_sets.is_empty() {
        return Ok((totals, failures));
    }
    if totals.len() > MAX_ROUTE_LOOKUPS {
        failures.push(format!(
            "the topics' totals leave out {}",
            failed_sets.join(", ")
        ));
    } else {
        // Drop the topics that have queues at a failed set, so that a partial sum is not shown as a total.
        let reported = Vec::from_iter(totals.keys().cloned());
        let routes = cx
            .map_concurrently(&reported, |topic| cx.admin.topic_route(topic))
            .await;
        for (topic, route) in reported.iter().zip(routes) {
            if route.is_ok_and(|route| {
                route
                    .each_broker()
                    .any(|(set, _)| failed_sets.contains(&set))
            }) {
                totals.remove(topic);
            }
        }
    }
    Ok((totals, failures))
}

/// The fallback for RocketMQ brokers and older mini-MQ ones: queries each topic separately, and gets no sizes in bytes.
async fn totals_one_by_one(cx: &Context, topics: &[String]) -> Totals {
    let of_topic = async |topic: &str| match cx.admin.topic_stats(topic).await {
        Ok(stats) => incoming_rate(cx, topic).await.map(|rate| TopicTotal {
            rate,
            ..TopicTotal::of(&stats)
        }),
        Err(Error::TopicNotFound { .. } | Error::NoQueue { .. }) => Ok(TopicTotal::default()),
        Err(error) => Err(error),
    };
    let (mut totals, mut failures) = Totals::default();
    for (topic, answer) in topics
        .iter()
        .zip(cx.map_concurrently(topics, |topic| of_topic(topic)).await)
    {
        match answer {
            Ok(total) => _ = totals.insert(topic.clone(), total),
            Err(error) => failures.push(Failure::from(error).describe()),
        }
    }
    (totals, failures)
}

/// Turns a failure or a timeout into an empty result with a notice.
async fn with_timeout<T: Default>(
    wait: Duration,
    query: impl Future<Output = Result<(T, Vec<String>), Failure>>,
) -> (T, Vec<String>) {
    let notice = match timeout(wait, query).await {
        Ok(Ok(found)) => return found,
        Ok(Err(failure)) => failure.describe(),
        Err(_) => format!(
            "the brokers did not send all figures within {} s",
            wait.as_secs()
        ),
    };
    (T::default(), vec![notice])
}

/// Summarizes `topics`, which must be sorted by name, and returns them in `order`. Also returns a message for each
/// query that failed or took longer than `wait`.
pub async fn topics<'t>(
    cx: &Context,
    topics: &'t [String],
    order: Order,
    wait: Duration,
) -> (Vec<TopicSummary<'t>>, Vec<String>) {
    let ((lags, mut failures), (totals, total_failures)) = tokio::join!(
        with_timeout(wait, lags(cx, topics)),
        with_timeout(wait, totals(cx, topics))
    );
    failures.extend(total_failures);
    failures.dedup();
    let mut list = Vec::from_iter(topics.iter().map(|topic| {
        let total = totals.get(topic).copied();
        let group_lags = || lags.get(topic).into_iter().flatten().copied();
        TopicSummary {
            topic,
            total,
            lag: group_lags().map(|lag| lag.messages).fold(0, i64::max),
            slowest: group_lags()
                .max_by_key(|lag| (lag.waiting > 0, lag.oldest_age))
                .unwrap_or_default(),
        }
    }));
    // A topic of unknown size gets -1, and so comes after the empty ones.
    order.sort(&mut list, |topic| {
        (
            topic.total.map_or(-1, |total| total.rank_by_size()),
            topic.rate(),
            topic.lag,
        )
    });
    (list, failures)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_come_first_and_equal_ones_stay_in_the_order_of_their_names() {
        let sorted = Order::ALL.map(|(_, order)| {
            let mut list = [('a', (1, 0.0, 0)), ('b', (9, 0.5, 0)), ('c', (1, 2.5, 4))];
            order.sort(&mut list, |(_, sort_keys)| *sort_keys);
            String::from_iter(list.map(|(name, _)| name))
        });
        assert_eq!(sorted, ["abc", "bac", "cba", "cab"]);
    }
}
