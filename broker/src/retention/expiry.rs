//! Periodically expires the messages of topics that have their own retention time (the `reserve.time` attribute), on
//! the local disk and in the archive.
//!
//! Each round computes a topic's *cutoff*, the current time minus its retention, and raises the topic's low watermark
//! to the first message stored at or after the cutoff. Only a master does this. Its slaves get each new watermark
//! through the journal.
//!
//! If an archived topic's recorded retention is longer than its `reserve.time`, the recorded retention applies until an
//! admin request shortens it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::DataVersion;
use minimq_store::backup::RESTORED;

use crate::base::{Refusal, in_thread};
use crate::log::Log;
use crate::state::{AgeCalculator, Change, LowWatermark, Ownership, topic_retention_hours};

use super::{Retention, count_below};

/// How soon a changed `reserve.time` or a new role is noticed, and how soon a failed round is retried.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;

/// Where the oldest messages of a topic are. Each tier has its own task, so that a stalled archive does not delay the
/// expiry of local messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    Local,
    Archive,
}

impl Tier {
    /// The interval between two checks of a topic. A check in the archive costs storage requests for each queue.
    fn period_ms(self) -> i64 {
        match self {
            Self::Local => MINUTE_MS,
            Self::Archive => HOUR_MS,
        }
    }
}

#[derive(Clone, Default)]
pub(crate) struct Round {
    at_ms: i64,
    topics_version: DataVersion,
    cutoffs_ms: BTreeMap<String, i64>,
    failure: Option<String>,
}

fn is_same_period(period_ms: i64, first_ms: i64, second_ms: i64) -> bool {
    first_ms.div_euclid(period_ms) == second_ms.div_euclid(period_ms)
}

fn cutoff_for(ages: &AgeCalculator, hours: i64) -> i64 {
    ages.now_ms.saturating_sub(hours.saturating_mul(HOUR_MS))
}

pub(crate) fn log_expiry(log: &Log, topic: &str, count: i64) {
    if count > 0 {
        let config = log.config();
        let hours = log.tables().effective_retention_hours(&config, topic);
        let source = log.tables().retention_source(&config, topic);
        tracing::info!(topic, count, hours, "messages expired: older than {source}");
    }
}

impl Retention {
    pub(crate) async fn run_expiry_loop(self: Arc<Self>, tier: Tier) {
        let work = async {
            loop {
                if self.log.config().is_slave() {
                    self.rounds.lock().clear();
                } else if self.is_round_due(tier) {
                    let retention = self.clone();
                    // `in_thread` fails only if the runtime is shutting down.
                    let _ = in_thread(move || retention.expire(tier)).await;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        self.stopping.run_until_cancelled(work).await;
    }

    /// A round is due once a minute, and sooner after a failure or a change of any topic. Most rounds of the archive
    /// tier do nothing, because they skip each topic until `period_ms` has passed.
    fn is_round_due(&self, tier: Tier) -> bool {
        let version = self.topics.version();
        let now_ms = self.clock.now_ms();
        self.rounds.lock().get(&tier).is_none_or(|last| {
            last.failure.is_some()
                || last.topics_version != version
                || !is_same_period(MINUTE_MS, last.at_ms, now_ms)
        })
    }

    /// Reports to the health check why expired messages may still be served: expiry is suspended, or its last round has
    /// failed.
    pub(crate) fn problem(&self) -> Option<String> {
        let failure = || {
            self.rounds
                .lock()
                .values()
                .find_map(|round| round.failure.clone())
        };
        self.log.expiry_clock.suspension_reason().or_else(failure)
    }

    /// The topics that have a `reserve.time`, each with that time in hours, or with its recorded retention if that is
    /// longer.
    pub(crate) fn reserve_times(&self) -> impl Iterator<Item = (String, i64)> {
        let mut names = self
            .topics
            .names_where(|topic| topic_retention_hours(topic).is_some());
        names.sort();
        names.into_iter().filter_map(|name| {
            let hours = self.topics.with_entry(&name, topic_retention_hours)??;
            let recorded_hours = self.log.tables().recorded_retention_hours(&name);
            Some((name, hours.max(recorded_hours)))
        })
    }

    /// How many messages of a topic a retention time of `hours` would remove now. Blocks on the disk or the archive.
    pub(crate) fn count_older(&self, topic: &str, hours: i64) -> Result<i64, Refusal> {
        let ages = self
            .log
            .expiry_clock
            .ages()
            .map_err(|suspension| Refusal::error(suspension.to_string()))?;
        let low_watermark =
            self.watermark_at(topic, cutoff_for(&ages, hours), &ages.corrections)?;
        Ok(count_below(&self.store, topic, &low_watermark))
    }

    /// A store that was restored from a backup may have outdated retention times that are too short. So its archived
    /// topics do not expire until an operator runs `mqadmin archive adopt`.
    fn is_restored(&self) -> bool {
        // A restore leaves a marker file, which is removed once the journal has recorded the restore. Check the file
        // first. Otherwise the restore could be recorded, and the file removed, between the two checks.
        self.log
            .config()
            .store
            .store_path_root_dir
            .join(RESTORED)
            .exists()
            || self
                .log
                .tables()
                .archived
                .owner()
                .is_some_and(|owner| owner.ownership == Ownership::Restored)
    }

    /// Runs one round. Blocks on the disk or the archive.
    pub(crate) fn expire(&self, tier: Tier) {
        // Skip the round if metadata cannot be written. Also skip it while a new master has yet to fetch the end of its
        // log from a slave or to dispatch it, because a search in its incomplete queues would be unreliable.
        if self.log.check_changes_allowed().is_err() || self.log.awaits_messages() {
            return;
        }
        // Skip the round until this broker has caught up with the catalog, which may have longer retention times.
        if !self.log.catch_up.is_current() {
            return;
        }
        // If the wall clock fails its check, expiry is suspended, and `problem` reports why.
        let Ok(ages) = self.log.expiry_clock.ages() else {
            return;
        };
        let is_restored = self.is_restored();
        let last_round = self.rounds.lock().get(&tier).cloned().unwrap_or_default();
        let mut round = Round {
            at_ms: ages.now_ms,
            topics_version: self.topics.version(),
            ..Round::default()
        };
        for (topic, hours) in self
            .reserve_times()
            .filter(|(topic, _)| self.tier_of(topic) == tier)
            .filter(|(topic, _)| {
                // A recorded retention of 0 means that the topic is not archived.
                !is_restored || self.log.tables().recorded_retention_hours(topic) == 0
            })
        {
            if self.stopping.is_cancelled() {
                return;
            }
            let cutoff_ms = cutoff_for(&ages, hours);
            if let Some(&previous_cutoff_ms) = last_round.cutoffs_ms.get(&topic)
                && is_same_period(tier.period_ms(), previous_cutoff_ms, cutoff_ms)
            {
                round.cutoffs_ms.insert(topic, previous_cutoff_ms);
                continue;
            }
            match self.remove(&topic, Some(cutoff_ms), &ages.corrections) {
                Ok((_, count)) => {
                    log_expiry(&self.log, &topic, count);
                    round.cutoffs_ms.insert(topic, cutoff_ms);
                }
                // The broker is handing over the master role, or stopping.
                Err(_) if self.log.writer().is_err() => return,
                Err(refusal) => {
                    round.failure = Some(format!(
                        "topic {topic} may keep messages beyond its reserve.time: {}",
                        refusal.remark
                    ));
                }
            }
        }
        if let (None, Some(failure)) = (&last_round.failure, &round.failure) {
            tracing::error!("{failure}");
        }
        // Ignore a failure: the cleanup only frees memory, and the next round repeats it.
        let _ = self.forget_deleted_topics();
        self.rounds.lock().insert(tier, round);
    }

    /// `Archive` if any queue of the topic begins with messages that are only in the archive.
    fn tier_of(&self, topic: &str) -> Tier {
        let queues = self.store.queues().of_topic(topic);
        if queues
            .iter()
            .any(|queue| self.queue_start(topic, queue.queue_id()) < queue.min_offset())
        {
            Tier::Archive
        } else {
            Tier::Local
        }
    }

    /// Removes the low watermarks of deleted topics once they hide nothing in the log.
    fn forget_deleted_topics(&self) -> Result<(), Refusal> {
        let mut topics = self.low_watermarks.topics();
        let log_start = self.store.log().min_offset().get();
        let mut writer = self.log.writer()?;
        topics.retain(|topic| {
            !self.topics.contains(topic) && self.low_watermarks.log_offset(topic) <= log_start
        });
        // Writing the default watermark removes the topic's entry.
        writer.write(
            topics
                .into_iter()
                .map(|topic| Change::LowWatermarkRaised(topic, LowWatermark::default())),
        )
    }
}
