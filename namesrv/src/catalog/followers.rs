//! Tracks how far each broker set has applied its cluster's catalog.
//!
//! A set reports its progress in every poll of the catalog. The reports are kept only in the leader's memory.

use std::collections::BTreeMap;

use minimq_protocol::catalog::map::{Follower, Progress, Reason, Refusal, Version};
use tokio::time::Instant;

/// If a cluster has more sets than this, the oldest report is dropped.
pub(super) const MAX_SETS: usize = 1024;
/// Limits on `Progress::pending`, the lines of text in which a set tells operators what it could not apply.
const MAX_PENDING_LINES: usize = 8;
const MAX_LINE_CHARS: usize = 500;

#[derive(Debug, Default)]
pub(super) struct Followers {
    /// The last report, by cluster name and then by set name.
    by_cluster: BTreeMap<String, BTreeMap<String, Report>>,
}

#[derive(Debug)]
struct Report {
    progress: Progress,
    received_at: Instant,
}

impl Followers {
    pub(super) fn record(&mut self, cluster: &str, mut progress: Progress) {
        let lines = progress.pending.iter().take(MAX_PENDING_LINES);
        progress.pending = lines
            .map(|line| line.chars().take(MAX_LINE_CHARS).collect())
            .collect();
        let sets = self.by_cluster.entry(cluster.to_owned()).or_default();
        sets.insert(
            progress.set.clone(),
            Report {
                progress,
                received_at: Instant::now(),
            },
        );
        if sets.len() > MAX_SETS
            && let Some(oldest) = sets.values().min_by_key(|report| report.received_at)
        {
            let name = oldest.progress.set.clone();
            sets.remove(&name);
        }
    }

    fn reports(&self, cluster: &str) -> impl Iterator<Item = &Report> {
        self.by_cluster
            .get(cluster)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    pub(super) fn list(&self, cluster: &str) -> BTreeMap<String, Follower> {
        let follower = |report: &Report| {
            Follower::new(
                report.progress.clone(),
                i64::try_from(report.received_at.elapsed().as_millis()).unwrap_or(i64::MAX),
            )
        };
        self.reports(cluster)
            .map(|report| (report.progress.set.clone(), follower(report)))
            .collect()
    }

    pub(super) fn has_applied(&self, cluster: &str, set: &str, version: &Version) -> bool {
        let report = self.by_cluster.get(cluster).and_then(|sets| sets.get(set));
        let applied = report.map(|report| &report.progress.applied);
        applied
            .is_some_and(|applied| applied.id == version.id && applied.revision >= version.revision)
    }

    /// Fails if a set has applied a later revision than `version`, the name servers' current one. That happens if the
    /// name servers were restored from an old backup. New changes would then reuse revision numbers that the set has
    /// already applied.
    pub(super) fn check_none_is_ahead(
        &self,
        cluster: &str,
        version: &Version,
    ) -> Result<(), Refusal> {
        for Progress { set, applied, .. } in self.reports(cluster).map(|report| &report.progress) {
            if applied.id == version.id && applied.revision > version.revision {
                let remark = format!(
                    "the name servers have revision {} of the catalog, but {set} has {}; rebuild it with `mqadmin \
                     cluster init`",
                    version.revision, applied.revision
                );
                return Err(Refusal::new(Reason::Lost, remark));
            }
        }
        Ok(())
    }
}
