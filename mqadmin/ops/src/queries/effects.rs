//! Counts what a deletion, a purge or a seek would affect, for the questions that the tool and the console ask first.

use std::collections::BTreeMap;

use minimq_client::{Error, MessageQueue};
use minimq_protocol::body::ConsumeStats;
use minimq_protocol::code::response;
use minimq_protocol::name;
use minimq_protocol::report::remains::{RemainingMessages, RemainsKind, RemainsQuery};

use super::ranking::TopicTotal;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::times;
use crate::output::text;

/// Brokers keep neither the filter of every stopped group, nor the results of filters.
pub const FILTERS_ARE_NOT_APPLIED: &str =
    "Messages that a filter of the group drops are counted too";

/// The remains of these topics at all masters. `None` if a master does not count them, or not for this account.
async fn remains_of(
    cx: &Context,
    masters: &[String],
    topics: &[String],
) -> Option<Vec<RemainingMessages>> {
    let mut query = RemainsQuery::default();
    query.first_queues = Some(BTreeMap::from_iter(
        topics.iter().map(|topic| (topic.clone(), 0)),
    ));
    let answers = cx.map_concurrently(masters, |addr| cx.admin.count_remains(addr, &query));
    let mut items = Vec::new();
    for answer in answers.await {
        items.extend(answer.ok()?.items);
    }
    Some(items)
}

/// As in "5 timed messages", or `None` for none. A broker reads only so many waiting messages, and does not know the
/// topics of the rest.
fn count_text(items: &[RemainingMessages], kinds: &[RemainsKind], noun: &str) -> Option<String> {
    let (mut certain, mut possible) = (0, 0);
    for item in items.iter().filter(|item| kinds.contains(&item.kind)) {
        possible += item.count;
        certain += if item.topic.is_some() { item.count } else { 0 };
    }
    match possible {
        0 => None,
        _ if certain == possible => Some(text::count(certain, noun)),
        _ => Some(format!("{certain} to {}", text::count(possible, noun))),
    }
}

/// The messages that wait for a topic outside its queues, as in "5 timed messages and 1 open transaction".
pub async fn waiting_for(cx: &Context, masters: &[String], topic: &str) -> Option<String> {
    let Some(items) = remains_of(cx, masters, &[topic.to_owned()]).await else {
        return Some("all timed messages and open transactions".to_owned());
    };
    let timed = [RemainsKind::Timers, RemainsKind::Delays];
    let counts = [
        count_text(&items, &timed, "timed message"),
        count_text(&items, &[RemainsKind::Transactions], "open transaction"),
    ];
    let counts = Vec::from_iter(counts.into_iter().flatten());
    (!counts.is_empty()).then(|| counts.join(" and "))
}

/// As in "3 messages, and 5 timed messages".
pub async fn contents_of_topic(
    cx: &Context,
    masters: &[String],
    topic: &str,
) -> Result<String, Failure> {
    let totals = cx.map_concurrently(masters, |addr| TopicTotal::fetch(cx, addr, topic));
    let mut messages = 0;
    for total in totals.await {
        messages += match total {
            Err(error) if error.code() == Some(response::TOPIC_NOT_EXIST) => 0,
            total => total?.messages,
        };
    }
    let messages = text::count(messages, "message");
    Ok(match waiting_for(cx, masters, topic).await {
        Some(waiting) => format!("{messages}, and {waiting}"),
        None => messages,
    })
}

/// The messages that these groups have received singly and not finished.
async fn count_unfinished(cx: &Context, masters: &[String], groups: &[String]) -> i64 {
    let pairs = masters
        .iter()
        .flat_map(|addr| groups.iter().map(move |group| (addr, group)));
    let pairs = Vec::from_iter(pairs);
    let answers = cx.map_concurrently(&pairs, |(addr, group)| {
        cx.admin.received_queues_at(addr, group)
    });
    let queues = answers.await.into_iter().flatten().flatten();
    queues.map(|queue| queue.in_flight).sum()
}

/// As in "2 pending retries and 1 dead letter". In receive mode, a message stays in its topic while it is retried.
pub async fn failures_of_groups(cx: &Context, masters: &[String], groups: &[String]) -> String {
    let topics_of = |group: &String| [name::retry_topic(group), name::dlq_topic(group)];
    let topics = Vec::from_iter(groups.iter().flat_map(topics_of));
    let Some(items) = remains_of(cx, masters, &topics).await else {
        return "all retries and dead letters".to_owned();
    };
    let sum = |kind| -> i64 {
        let of_kind = items.iter().filter(|item| item.kind == kind);
        of_kind.map(|item| item.count).sum()
    };
    let unfinished = match count_unfinished(cx, masters, groups).await {
        0 => String::new(),
        count => format!(
            ", and the attempts of {} in flight or waiting for a retry",
            text::count(count, "message")
        ),
    };
    format!(
        "{} and {}{unfinished}",
        text::count_as(
            sum(RemainsKind::Retries),
            "pending retry",
            "pending retries"
        ),
        text::count(sum(RemainsKind::DeadLetters), "dead letter")
    )
}

/// How many messages of a topic these masters have stored before a time, or at all.
pub async fn count_before(
    cx: &Context,
    masters: &[String],
    topic: &str,
    time_ms: Option<i64>,
) -> Result<i64, Failure> {
    let mut count = 0;
    for addr in masters {
        let queues = cx.admin.topic_stats_at(addr, topic).await?.offset_table;
        let queues = Vec::from_iter(&queues);
        let ends = cx.map_concurrently(&queues, |(queue, offsets)| {
            offset_at(
                cx,
                queue,
                time_ms.unwrap_or(times::LATEST),
                offsets.max_offset,
            )
        });
        for ((_, offsets), end) in queues.iter().zip(ends.await) {
            count += (end? - offsets.min_offset).max(0);
        }
    }
    Ok(count)
}

/// `time` is in ms since 1970, or `times::LATEST` for the queue's `end`.
async fn offset_at(cx: &Context, queue: &MessageQueue, time: i64, end: i64) -> Result<i64, Error> {
    match time {
        times::LATEST => Ok(end),
        _ => cx.admin.search_offset(queue, time).await,
    }
}

#[derive(Default)]
pub struct SeekEffect {
    pub redelivered: i64,
    pub skipped: i64,
}

impl SeekEffect {
    /// Compares a group's offsets with the offsets at `time`, which is in ms since 1970, or `times::LATEST`.
    pub async fn of(cx: &Context, stats: &ConsumeStats, time: i64) -> Result<Self, Failure> {
        let queues = Vec::from_iter(&stats.offset_table);
        let targets = cx.map_concurrently(&queues, |(queue, offsets)| {
            offset_at(cx, queue, time, offsets.broker_offset)
        });
        let mut effect = Self::default();
        for ((_, offsets), target) in queues.iter().zip(targets.await) {
            effect.add_move(offsets.consumer_offset.max(0), target?);
        }
        Ok(effect)
    }

    pub fn add_move(&mut self, from: i64, to: i64) {
        let sum = if to < from {
            &mut self.redelivered
        } else {
            &mut self.skipped
        };
        *sum = sum.saturating_add(to.saturating_sub(from).saturating_abs());
    }

    pub fn sentences(&self) -> String {
        format!(
            "The group will receive {} again, and skip {}. {FILTERS_ARE_NOT_APPLIED}",
            text::count(self.redelivered, "message"),
            text::count(self.skipped, "message")
        )
    }
}
