//! Reads, counts and filters the dead letters of consumer groups. A handled letter stays in its topic, but is no longer
//! listed. A broker moves old letters to the end of their queue, so their time and their first id come from
//! `FirstStored`.

use std::cmp::Reverse;
use std::ops::Range;

use clap::Args;
use indicatif::ProgressBar;
use minimq_client::{Delivery, Error, MessageQueue};
use minimq_journal::FirstStored;
use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::filter::subscription;
use minimq_protocol::message::properties::name as property;
use minimq_protocol::name;

use super::answers::is_unsupported_request;
use super::by_name::find;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::period::{Period, TimeRange};
use crate::options::values::List;
use crate::output::{terminal, text};

pub const MAX_LISTED_LETTERS: usize = 100_000;
const PULL_BATCH_SIZE: i32 = 32;

/// Which dead letters are meant. All conditions must hold.
#[derive(Args)]
#[command(mut_arg("begin", |arg| {
    arg.help("Only dead letters stored at this time or later, such as yesterday, \"2026-12-23 13:00\" or -2h")
}))]
#[command(mut_arg("end", |arg| arg.help("Only dead letters stored before this time")))]
pub struct Selection {
    #[command(flatten)]
    pub period: Period,
    /// Only dead letters with these tags, such as "A || B"
    #[arg(long)]
    pub tag: Option<String>,
    /// Only dead letters with this key
    #[arg(short, long)]
    pub key: Option<String>,
    /// Only these message ids, the producer's or the broker's, separated by commas
    #[arg(short, long)]
    pub id: Option<List>,
}

impl Selection {
    pub fn is_all(&self) -> bool {
        self.period.range() == TimeRange::default()
            && self.tag.is_none()
            && self.key.is_none()
            && self.id.is_none()
    }

    fn matches(&self, message: &Delivery) -> bool {
        let range = self.period.range();
        let first = FirstStored::of(message.record());
        let has_id = |List(ids): &List| {
            [
                message.id(),
                message.offset_id(),
                first.offset_id.to_string(),
            ]
            .iter()
            .any(|id| ids.contains(id))
        };
        range.begin_ms.is_none_or(|ms| first.at_ms >= ms)
            && range.end_ms.is_none_or(|ms| first.at_ms < ms)
            && self.tag.as_deref().is_none_or(|tags| {
                tags.split("||")
                    .any(|tag| message.tag() == Some(tag.trim()))
            })
            && self
                .key
                .as_deref()
                .is_none_or(|key| message.keys().any(|message_key| message_key == key))
            && self.id.as_ref().is_none_or(has_id)
    }
}

/// A group's dead-letter queue at one broker.
pub struct DeadLetterQueue {
    pub addr: String,
    pub queue: MessageQueue,
    /// The offset ranges of the unhandled dead letters, in ascending order.
    pub unhandled: Vec<Range<i64>>,
}

impl DeadLetterQueue {
    pub fn count(&self) -> i64 {
        self.unhandled
            .iter()
            .map(|range| range.end - range.start)
            .sum()
    }

    /// The letters that have been added behind these.
    pub async fn added_letters(&self, cx: &Context, group: &str) -> Result<Self, Error> {
        let end = self.unhandled.last().map_or(0, |last| last.end);
        let mut current = read_queue(cx, group, &self.queue.broker_name, &self.addr).await?;
        current.unhandled.retain_mut(|range| {
            range.start = range.start.max(end);
            range.start < range.end
        });
        Ok(current)
    }

    /// Calls `visit` with the selected letters, in queue order, until it returns false. The progress bar counts
    /// unselected letters too.
    pub async fn scan(
        &self,
        cx: &Context,
        selection: &Selection,
        bar: &ProgressBar,
        mut visit: impl AsyncFnMut(Delivery) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let first_unhandled_from = |offset: i64| {
            let at = self.unhandled.partition_point(|range| range.end <= offset);
            self.unhandled.get(at).map(|range| range.start.max(offset))
        };
        let mut next = 0;
        while let Some(offset) = first_unhandled_from(next) {
            let pulled = cx
                .admin
                .pull(&self.queue, subscription::ALL, offset, PULL_BATCH_SIZE)
                .await?;
            for message in pulled.messages {
                // A pull also returns the handled letters between two ranges. Skip them.
                if first_unhandled_from(message.queue_offset()) != Some(message.queue_offset()) {
                    continue;
                }
                bar.inc(1);
                if selection.matches(&message) && !visit(message).await? {
                    return Ok(());
                }
            }
            if pulled.next_offset <= offset {
                break;
            }
            next = pulled.next_offset;
        }
        Ok(())
    }
}

async fn read_queue(
    cx: &Context,
    group: &str,
    broker: &str,
    addr: &str,
) -> Result<DeadLetterQueue, Error> {
    let queue = MessageQueue::new(name::dlq_topic(group), broker, 0);
    let unhandled = match cx.admin.open_dead_letters(addr, group).await {
        // A broker that does not support this request does not track handled letters, so all stored letters count as
        // unhandled.
        Err(error) if is_unsupported_request(&error) => {
            let stored = cx.admin.min_offset(&queue).await?..cx.admin.max_offset(&queue).await?;
            Vec::from_iter(Some(stored).filter(|offsets| !offsets.is_empty()))
        }
        other => other?,
    };
    let addr = addr.to_owned();
    Ok(DeadLetterQueue {
        addr,
        queue,
        unhandled,
    })
}

/// Fails for an unknown group. A group that has never had a member is in no route, so the masters' group tables are
/// checked too.
async fn check_group_exists(cx: &Context, group: &str) -> Result<(), Failure> {
    let Err(error) = cx.admin.brokers_of_group(group).await else {
        return Ok(());
    };
    for master in &cx.master_addrs().await? {
        if let Ok(Some(_)) = find::<SubscriptionGroupConfig>(cx, master, group).await {
            return Ok(());
        }
    }
    Err(error.into())
}

/// A group's unhandled dead letters.
pub struct DeadLetters {
    pub queues: Vec<DeadLetterQueue>,
    /// An error message for each broker that could not be read.
    pub failures: Vec<String>,
}

impl DeadLetters {
    pub async fn fetch(cx: &Context, group: &str) -> Result<Self, Failure> {
        let brokers = match cx.admin.brokers_of(&name::dlq_topic(group)).await {
            // The topic is created with the first dead letter.
            Err(Error::TopicNotFound { .. }) => {
                check_group_exists(cx, group).await?;
                Vec::new()
            }
            other => other?,
        };
        let answers = cx.map_concurrently(&brokers, |(broker, addr)| {
            read_queue(cx, group, broker, addr)
        });
        let (mut queues, mut failures) = (Vec::new(), Vec::new());
        for ((_, addr), answer) in brokers.iter().zip(answers.await) {
            match answer {
                Ok(dlq) => queues.push(dlq),
                // Fail only if every broker has failed.
                Err(error) if failures.len() + 1 == brokers.len() => return Err(error.into()),
                Err(error) => failures.push(Failure::describe_error_at(addr, &error)),
            }
        }
        queues.sort_by(|a, b| a.queue.cmp(&b.queue));
        Ok(Self { queues, failures })
    }

    pub fn count(&self) -> i64 {
        self.queues.iter().map(DeadLetterQueue::count).sum()
    }

    /// Whether the group has ever had a dead letter.
    pub fn has_topic(&self) -> bool {
        !self.queues.is_empty()
    }

    pub async fn count_selected(
        &self,
        cx: &Context,
        selection: &Selection,
    ) -> Result<i64, Failure> {
        let (mut count, bar) = (0, ProgressBar::hidden());
        for dlq in &self.queues {
            let visit = async |_| {
                count += 1;
                Ok(true)
            };
            dlq.scan(cx, selection, &bar, visit).await?;
        }
        Ok(count)
    }

    /// The oldest `max` among each queue's first `max` selected letters, each converted by `extract`.
    pub async fn oldest<T>(
        &self,
        cx: &Context,
        selection: &Selection,
        max: usize,
        bar: &ProgressBar,
        extract: impl Fn(&Delivery) -> T,
    ) -> Result<Vec<T>, Failure> {
        let mut letters = Vec::new();
        for dlq in &self.queues {
            // Any queue may hold all of the oldest letters, so read up to `max` from each.
            let enough = letters.len() + max;
            let visit = async |message: Delivery| {
                letters.push((FirstStored::of(message.record()).at_ms, extract(&message)));
                Ok(letters.len() < enough)
            };
            dlq.scan(cx, selection, bar, visit).await?;
            letters.sort_by_key(|(stored_ms, _)| *stored_ms);
            letters.truncate(max);
        }
        Ok(letters.into_iter().map(|(_, letter)| letter).collect())
    }

    pub fn no_match_error(&self, group: &str) -> Failure {
        Failure::NotFound(format!(
            "group {group} has {}, and none matches: `mqadmin dlq list {group}` shows them",
            text::count(self.count(), "dead letter")
        ))
    }

    pub fn progress_bar(&self) -> ProgressBar {
        let bar = terminal::bar("{bar:40} {human_pos} of {human_len} dead letters, {eta} left");
        bar.set_length(self.count() as u64);
        bar
    }
}

/// Returns each group that has dead letters with their count, the largest first, and error messages for what could not
/// be read.
pub async fn counts_by_group(cx: &Context) -> Result<(Vec<(String, i64)>, Vec<String>), Failure> {
    let topics = cx.admin.topics().await?;
    let groups = topics
        .iter()
        .filter_map(|topic| name::group_of_dlq_topic(topic));
    let groups: Vec<&str> = groups.collect();
    let answers = cx
        .map_concurrently(&groups, |group| DeadLetters::fetch(cx, group))
        .await;
    let (mut counts, mut failures) = (Vec::new(), Vec::new());
    for (group, answer) in groups.iter().zip(answers) {
        match answer {
            Ok(letters) => {
                counts.push(((*group).to_owned(), letters.count()));
                failures.extend(letters.failures);
            }
            // The group was deleted meanwhile.
            Err(Failure::Client(Error::GroupNotFound { .. })) => {}
            // The name servers list the topics of all groups, including groups that the user may not see. Skip those.
            Err(failure) if failure.is_denied() => {}
            Err(failure) => failures.push(failure.describe()),
        }
    }
    counts.retain(|(_, count)| *count > 0);
    counts.sort_by_cached_key(|(group, count)| (Reverse(*count), group.clone()));
    failures.sort();
    failures.dedup();
    Ok((counts, failures))
}

/// What a list shows of a dead letter.
pub struct Letter {
    pub stored_ms: i64,
    pub broker: String,
    pub offset: i64,
    pub id: String,
    pub offset_id: String,
    /// The topic to which the message was sent.
    pub topic: String,
    pub tag: Option<String>,
    pub keys: Vec<String>,
    pub attempts: i32,
    pub error: Option<String>,
}

impl Letter {
    pub fn of(message: &Delivery) -> Self {
        let topic = message.property(property::RETRY_TOPIC);
        let first = FirstStored::of(message.record());
        let producer_id = message.record().unique_key();
        Self {
            stored_ms: first.at_ms,
            broker: message.queue().broker_name.clone(),
            offset: message.queue_offset(),
            id: producer_id.map_or_else(|| first.offset_id.to_string(), str::to_owned),
            offset_id: message.offset_id(),
            topic: topic.unwrap_or(message.topic()).to_owned(),
            tag: message.tag().map(str::to_owned),
            keys: message.keys().map(str::to_owned).collect(),
            attempts: message.attempts(),
            error: message.property(property::LAST_ERROR).map(str::to_owned),
        }
    }
}
