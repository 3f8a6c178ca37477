//! The master compares the list with the objects, and repairs what it can without giving anything up. It does so when it begins to lead,
//! when a new fault is known, and often enough that the log still has the messages of a young segment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use minimq_archive::Segment;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::state::Tenure;

use super::Archiver;
use super::rounds::{Backoff, Job};

const INTERVAL: Duration = Duration::from_secs(3600);
/// The pause after a failure is at least this long, and so many times as long as the audit, during which nothing is uploaded.
const RETRY: Duration = Duration::from_secs(1);
const RETRY_FACTOR: u32 = 10;
/// Stands for the topic in a failure of the listing.
const ALL_TOPICS: &str = "";

#[derive(Default)]
pub(super) struct Audit {
    next: Option<Instant>,
    /// The damaged objects, and the topics with holes, that the last audit knew of.
    known: BTreeSet<String>,
    /// These two are for [`Archiver::audit_unused`].
    has_listed: bool,
    backoff: Backoff,
}

impl Archiver {
    pub(super) async fn audit_if_due(self: &Arc<Self>, audit: &mut Audit) -> Result<(), Refusal> {
        let mut faults = BTreeSet::from_iter(self.reads.holes().into_keys());
        faults.extend(self.findings.lock().damaged.keys().cloned());
        let is_due =
            audit.next.is_none_or(|next| next <= Instant::now()) || !faults.is_subset(&audit.known);
        audit.known.retain(|fault| faults.contains(fault));
        if !is_due || self.log.awaits_messages() {
            return Ok(());
        }
        let _turn = self.turn.lock().await;
        self.check_owner().await?;
        let begun = Instant::now();
        let mut failures = BTreeMap::new();
        match self.list_objects().await {
            Ok(topics) => {
                self.find_stray_notes(&topics);
                for (topic, objects) in topics {
                    if self.is_in_use(&topic)
                        && let Err(refusal) = self.audit_topic(&topic, &objects).await
                    {
                        failures.insert(topic, refusal);
                    }
                }
            }
            Err(refusal) => _ = failures.insert(ALL_TOPICS.to_owned(), refusal),
        }
        let pause = if failures.is_empty() {
            INTERVAL
        } else {
            // After an outage, the next round audits at once.
            self.check_owner().await?;
            (begun.elapsed() * RETRY_FACTOR).clamp(RETRY, INTERVAL)
        };
        *audit = Audit {
            next: Some(Instant::now() + pause),
            known: faults,
            ..Audit::default()
        };
        self.retain_faults(Job::Audit, |topic| failures.contains_key(topic));
        for (topic, refusal) in failures {
            self.show_outcome(Job::Audit, &topic, Err(refusal));
        }
        Ok(())
    }

    /// With no topic archived, only stray notes are of interest, and a failure is no trouble.
    pub(super) async fn audit_unused(&self, audit: &mut Audit) {
        audit.next = None;
        let is_owner = self
            .archived
            .owner()
            .is_some_and(|owner| owner.tenure == Tenure::Marked);
        if audit.has_listed || !audit.backoff.is_over() || !is_owner || !self.is_leading() {
            return;
        }
        if self.check_owner().await.is_ok()
            && let Ok(topics) = self.list_objects().await
        {
            self.find_stray_notes(&topics);
            audit.has_listed = true;
        } else {
            audit.backoff.fail();
        }
    }

    /// A topic with segments may be one that a restored store has never known.
    fn find_stray_notes(&self, topics: &BTreeMap<String, Vec<Segment>>) {
        for (topic, objects) in topics {
            if objects.is_empty() && !self.log.tables().topics.contains(topic) {
                self.findings.lock().stray_notes.insert(topic.clone());
            }
        }
    }

    async fn audit_topic(
        self: &Arc<Self>,
        topic: &str,
        objects: &[Segment],
    ) -> Result<(), Refusal> {
        let _no_expiry = self.notes.lock().await;
        let repair = self.plan_repair(topic, objects).await?;
        let missing = self
            .blocking(move |archiver| archiver.write_repair(repair))
            .await?;
        let lost = {
            let damaged = &mut self.findings.lock().damaged;
            damaged.extend(
                missing
                    .into_iter()
                    .map(|segment| (segment.name(topic), (topic.to_owned(), segment))),
            );
            Vec::from_iter(
                damaged
                    .values()
                    .filter(|(of, _)| of == topic)
                    .map(|(_, segment)| *segment),
            )
        };
        self.refill(topic, &lost).await
    }

    /// Never waits: the reads go on, and a later round finds their results in the cache.
    pub(super) fn forget_closed_holes(&self) {
        for (topic, hole) in self.reads.holes() {
            let _ = self.reads.is_hole(&topic, hole).now_or_never();
        }
    }
}
