//! Reads and selects the dead letters of a group, sends them again, or discards them.

use std::cmp::Reverse;
use std::ops::Range;

use clap::Args;
use indicatif::ProgressBar;
use minimq_client::{Delivery, Error, MessageQueue};
use minimq_protocol::body::FullGroup;
use minimq_protocol::name;
use minimq_protocol::properties::name as property;

use super::answers::is_foreign;
use super::by_name::find;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::period::{Period, TimeRange};

use crate::options::values::List;
use crate::output::{terminal, text};

/// The most dead letters that are listed.
pub(crate) const MOST_LISTED: usize = 100_000;
/// Messages in one pull.
const PULLED: i32 = 32;

/// Which dead letters are meant. All conditions must hold.
#[derive(Args)]
#[command(mut_arg("begin", |arg| arg.help("Only those that became dead letters at this time or later, as yesterday, \"2026-12-23 13:00\" or -2h")))]
#[command(mut_arg("end", |arg| arg.help("Only those before this time")))]
pub(crate) struct Selection {
    #[command(flatten)]
    pub(crate) period: Period,
    /// Only those with this tag, or with one of "A || B"
    #[arg(long)]
    pub(crate) tag: Option<String>,
    /// Only those with this key
    #[arg(short, long)]
    pub(crate) key: Option<String>,
    /// Only those with these ids, the producer's or the broker's, separated by commas
    #[arg(short, long)]
    pub(crate) id: Option<List>,
}

impl Selection {
    pub(crate) fn is_all(&self) -> bool {
        self.period.range() == TimeRange::default()
            && self.tag.is_none()
            && self.key.is_none()
            && self.id.is_none()
    }

    fn matches(&self, message: &Delivery) -> bool {
        let range = self.period.range();
        let has_id =
            |List(ids): &List| ids.contains(&message.id()) || ids.contains(&message.offset_id());
        range.begin_ms.is_none_or(|ms| message.stored_ms() >= ms)
            && range.end_ms.is_none_or(|ms| message.stored_ms() < ms)
            && self.tag.as_deref().is_none_or(|tags| {
                tags.split("||")
                    .any(|tag| message.tag() == Some(tag.trim()))
            })
            && self
                .key
                .as_deref()
                .is_none_or(|key| message.keys().any(|own| own == key))
            && self.id.as_ref().is_none_or(has_id)
    }
}

/// The dead letters of a group at one broker that are not handled.
pub(crate) struct Pile {
    pub(crate) addr: String,
    pub(crate) queue: MessageQueue,
    pub(crate) open: Vec<Range<i64>>,
}

impl Pile {
    pub(crate) fn count(&self) -> i64 {
        self.open.iter().map(|one| one.end - one.start).sum()
    }

    /// Calls `each` with the selected letters, the oldest first, until it returns false. The bar counts the others too.
    pub(crate) async fn walk(
        &self,
        cx: &Context,
        selection: &Selection,
        bar: &ProgressBar,
        mut each: impl AsyncFnMut(Delivery) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let first_from = |offset: i64| {
            let at = self.open.partition_point(|one| one.end <= offset);
            self.open.get(at).map(|one| one.start.max(offset))
        };
        let mut next = 0;
        while let Some(offset) = first_from(next) {
            let pulled = cx.admin.pull(&self.queue, "*", offset, PULLED).await?;
            for message in pulled.messages {
                if first_from(message.queue_offset()) != Some(message.queue_offset()) {
                    continue;
                }
                bar.inc(1);
                if selection.matches(&message) && !each(message).await? {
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

async fn pile(cx: &Context, group: &str, broker: &str, addr: &str) -> Result<Pile, Error> {
    let queue = MessageQueue::new(name::dlq_topic(group), broker, 0);
    let open = match cx.admin.open_dead_letters(addr, group).await {
        // Such a broker does not remember which are handled.
        Err(error) if is_foreign(&error) => {
            let kept = cx.admin.min_offset(&queue).await?..cx.admin.max_offset(&queue).await?;
            Vec::from_iter(Some(kept).filter(|kept| !kept.is_empty()))
        }
        other => other?,
    };
    let addr = addr.to_owned();
    Ok(Pile { addr, queue, open })
}

/// Fails for an unknown group. One that has never had a member has no route, so its settings are looked for too.
async fn check_group(cx: &Context, group: &str) -> Result<(), Failure> {
    let Err(error) = cx.admin.brokers_of_group(group).await else {
        return Ok(());
    };
    for master in &cx.master_addrs().await? {
        if let Ok(Some(_)) = find::<FullGroup>(cx, master, group).await {
            return Ok(());
        }
    }
    Err(error.into())
}

/// The dead letters of a group that are not handled.
pub(crate) struct DeadLetters {
    pub(crate) piles: Vec<Pile>,
    /// A line for each broker that did not tell.
    pub(crate) missing: Vec<String>,
}

impl DeadLetters {
    pub(crate) async fn of(cx: &Context, group: &str) -> Result<Self, Failure> {
        let brokers = match cx.admin.brokers_of(&name::dlq_topic(group)).await {
            // The topic comes with the first dead letter.
            Err(Error::TopicNotFound { .. }) => {
                check_group(cx, group).await?;
                Vec::new()
            }
            other => other?,
        };
        let answers = cx.map_concurrently(&brokers, |(broker, addr)| pile(cx, group, broker, addr));
        let (mut piles, mut missing) = (Vec::new(), Vec::new());
        for ((_, addr), answer) in brokers.iter().zip(answers.await) {
            match answer {
                Ok(pile) => piles.push(pile),
                Err(error) if missing.len() + 1 == brokers.len() => return Err(error.into()),
                Err(error) => missing.push(Failure::describe_error_at(addr, &error)),
            }
        }
        piles.sort_by(|a, b| a.queue.cmp(&b.queue));
        Ok(Self { piles, missing })
    }

    pub(crate) fn count(&self) -> i64 {
        self.piles.iter().map(Pile::count).sum()
    }

    /// Whether the group has ever had one.
    #[cfg(feature = "console")]
    pub(crate) fn has_topic(&self) -> bool {
        !self.piles.is_empty()
    }

    /// How many of them are selected.
    #[cfg(feature = "console")]
    pub(crate) async fn count_of(
        &self,
        cx: &Context,
        selection: &Selection,
    ) -> Result<i64, Failure> {
        let (mut count, bar) = (0, ProgressBar::hidden());
        for pile in &self.piles {
            let each = async |_| {
                count += 1;
                Ok(true)
            };
            pile.walk(cx, selection, &bar, each).await?;
        }
        Ok(count)
    }

    /// The oldest `max` of the selected ones. `keep` takes what is needed of a letter.
    pub(crate) async fn oldest<T>(
        &self,
        cx: &Context,
        selection: &Selection,
        max: usize,
        bar: &ProgressBar,
        keep: impl Fn(&Delivery) -> T,
    ) -> Result<Vec<T>, Failure> {
        let mut letters = Vec::new();
        for pile in &self.piles {
            let enough = letters.len() + max;
            let each = async |message: Delivery| {
                letters.push((message.stored_ms(), keep(&message)));
                Ok(letters.len() < enough)
            };
            pile.walk(cx, selection, bar, each).await?;
            letters.sort_by_key(|(stored_ms, _)| *stored_ms);
            letters.truncate(max);
        }
        Ok(letters.into_iter().map(|(_, kept)| kept).collect())
    }

    pub(crate) fn none_matches(&self, group: &str) -> Failure {
        Failure::NotFound(format!(
            "group {group} has {}, and none matches: `mqadmin dlq list {group}` shows them",
            text::count(self.count(), "dead letter")
        ))
    }

    pub(crate) fn bar(&self) -> ProgressBar {
        let bar = terminal::bar("{bar:40} {human_pos} of {human_len} dead letters, {eta} left");
        bar.set_length(self.count() as u64);
        bar
    }
}

/// The groups that have dead letters with their number, the largest first, and a line for each problem.
pub(crate) async fn counts(cx: &Context) -> Result<(Vec<(String, i64)>, Vec<String>), Failure> {
    let topics = cx.admin.topics().await?;
    let groups = topics
        .iter()
        .filter_map(|one| name::group_of_dlq_topic(one));
    let groups: Vec<&str> = groups.collect();
    let answers = cx
        .map_concurrently(&groups, |group| DeadLetters::of(cx, group))
        .await;
    let (mut counts, mut missing) = (Vec::new(), Vec::new());
    for (group, answer) in groups.iter().zip(answers) {
        match answer {
            Ok(letters) => {
                counts.push(((*group).to_owned(), letters.count()));
                missing.extend(letters.missing);
            }
            // It was deleted meanwhile.
            Err(Failure::Client(Error::GroupNotFound { .. })) => {}
            Err(failure) => missing.push(failure.describe()),
        }
    }
    counts.retain(|(_, count)| *count > 0);
    counts.sort_by_cached_key(|(group, count)| (Reverse(*count), group.clone()));
    missing.sort();
    missing.dedup();
    Ok((counts, missing))
}

/// A line of the list.
pub(crate) struct Letter {
    pub(crate) stored_ms: i64,
    pub(crate) broker: String,
    pub(crate) offset: i64,
    pub(crate) id: String,
    pub(crate) offset_id: String,
    /// The topic to which the message was sent.
    pub(crate) topic: String,
    pub(crate) tag: Option<String>,
    pub(crate) keys: Vec<String>,
    pub(crate) attempts: i32,
    pub(crate) error: Option<String>,
}

impl Letter {
    pub(crate) fn of(message: &Delivery) -> Self {
        let topic = message.property(property::RETRY_TOPIC);
        Self {
            stored_ms: message.stored_ms(),
            broker: message.queue().broker_name.clone(),
            offset: message.queue_offset(),
            id: message.id(),
            offset_id: message.offset_id(),
            topic: topic.unwrap_or(message.topic()).to_owned(),
            tag: message.tag().map(str::to_owned),
            keys: message.keys().map(str::to_owned).collect(),
            attempts: message.attempts(),
            error: message.property(property::LAST_ERROR).map(str::to_owned),
        }
    }
}
