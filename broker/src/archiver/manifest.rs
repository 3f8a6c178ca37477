//! Keeps each topic's manifest in step with the master's tables.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_archive::TopicManifest;
use minimq_protocol::body::DataVersion;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::state::Tables;

use super::{Archiver, SHORT_TIMEOUT};

#[derive(Default)]
pub(crate) struct ManifestCache(pub(super) BTreeMap<String, CachedManifest>);

pub(super) struct CachedManifest {
    pub(super) manifest: TopicManifest,
    /// The version that the archive has. `None` if it is missing or damaged, or after a failed write.
    stored: Option<TopicManifest>,
    /// When `manifest.expired`, the elapsed part of the grace periods, was last updated.
    pub(super) grace_counted_at: Instant,
    /// The table revisions that `stored` reflects.
    saved_revisions: Option<Revisions>,
}

#[derive(Clone, Copy, PartialEq)]
struct Revisions {
    topics: DataVersion,
    low_watermarks: u64,
    archived: u64,
}

impl Revisions {
    fn of(tables: &Tables) -> Self {
        Self {
            topics: tables.topics.version(),
            low_watermarks: tables.low_watermarks.revision(),
            archived: tables.archived.revision(),
        }
    }
}

impl CachedManifest {
    /// Whether neither the tables nor the grace periods have changed since the manifest was saved.
    pub(super) fn is_current(&self, tables: &Tables) -> bool {
        self.saved_revisions == Some(Revisions::of(tables))
            && self
                .stored
                .as_ref()
                .is_some_and(|stored| stored.expired == self.manifest.expired)
    }
}

impl Archiver {
    /// Saves a topic's manifest at once after a purge or a deletion, so that a restore does not undo it. After a
    /// failure, the expiry task keeps trying.
    pub(crate) async fn persist_removal(
        self: &Arc<Self>,
        topic: &str,
        timeout: Duration,
    ) -> Result<(), Refusal> {
        // `None` if the topic is not archived.
        let has_objects = self.archived.with_entry(topic, |entry| {
            !entry.segments.is_empty() || !entry.retired.is_empty()
        });
        // The set that owns the archive saves the manifest even if the topic has no objects, since the first segment
        // may be uploading.
        if !has_objects.is_some_and(|has_objects| has_objects || self.has_seen_own_marker()) {
            return Ok(());
        }
        let save = async {
            let mut manifests = self.manifests.lock().await;
            self.log.refuse_on_slave()?;
            self.save_manifest(topic, self.load_manifest(&mut manifests, topic).await?)
                .await
        };
        let timed_out = |_| Refusal::error("the archive is busy or does not answer");
        tokio::time::timeout(timeout, save)
            .await
            .map_err(timed_out)?
    }

    /// Loads the *stray* manifests that the audit has found, which belong to deleted topics without segments. A
    /// manifest that still has the topic's settings does not record the deletion yet, so it stays in the cache for the
    /// expiry task to update.
    pub(super) async fn load_stray_manifests(&self) {
        let topics = self.state.lock().stray_manifests.clone();
        for topic in topics {
            let mut manifests = self.manifests.lock().await;
            if !manifests.0.contains_key(&topic) {
                match self.load_manifest(&mut manifests, &topic).await {
                    Ok(cached) if cached.manifest.settings.is_some() => {}
                    Ok(_) => _ = manifests.0.remove(&topic),
                    // The marker cannot be read either, so the storage is down. Try again in the next round.
                    Err(_) if self.read_marker().await.is_err() => return,
                    // Give up for now. The next periodic audit of the archive finds this manifest again.
                    Err(_) => {}
                }
            }
            self.state.lock().stray_manifests.remove(&topic);
        }
    }

    /// A missing or damaged object yields the default manifest.
    pub(super) async fn load_manifest<'n>(
        &self,
        manifests: &'n mut ManifestCache,
        topic: &str,
    ) -> Result<&'n mut CachedManifest, Refusal> {
        let cached = match manifests.0.remove(topic) {
            Some(cached) => cached,
            None => {
                let name = TopicManifest::name(topic);
                let bytes = self
                    .with_timeout(SHORT_TIMEOUT, self.storage()?.get(&name))
                    .await?;
                let stored = bytes.and_then(|bytes| TopicManifest::parse(&bytes));
                CachedManifest {
                    manifest: stored.clone().unwrap_or_default(),
                    stored,
                    grace_counted_at: Instant::now(),
                    saved_revisions: None,
                }
            }
        };
        Ok(manifests.0.entry(topic.to_owned()).or_insert(cached))
    }

    pub(super) async fn save_manifest(
        self: &Arc<Self>,
        topic: &str,
        cached: &mut CachedManifest,
    ) -> Result<(), Refusal> {
        cached.saved_revisions = None;
        // If the queues' first archived offsets were lost with journal records, recover them from the manifest before
        // it is overwritten.
        self.find_unknown_starts(topic, &cached.manifest).await?;
        let revisions = Revisions::of(self.log.tables());
        self.update_manifest(topic, &mut cached.manifest);
        if cached.stored.as_ref() != Some(&cached.manifest) {
            self.check_owner().await?;
            let text = cached.manifest.encode().expect("a string takes any text");
            let name = TopicManifest::name(topic);
            cached.stored = None;
            self.with_timeout(SHORT_TIMEOUT, self.storage()?.put(&name, text.into()))
                .await?;
            // Check again: an archive in a folder may have been unmounted or replaced during the write.
            self.check_owner().await?;
            cached.stored = Some(cached.manifest.clone());
        }
        cached.saved_revisions = Some(revisions);
        Ok(())
    }

    pub(super) fn update_manifest(&self, topic: &str, manifest: &mut TopicManifest) {
        let tables = self.log.tables();
        manifest.low_watermark = tables.low_watermarks.get(topic).unwrap_or_default();
        manifest.settings = tables.topics.get(topic).as_deref().cloned();
        let entry = self.entry(topic);
        // If it is unknown how far purges have reached, treat everything below the low watermark as purged.
        manifest.purged = entry
            .purged
            .unwrap_or_else(|| manifest.low_watermark.clone());
        // A restore ignores segments below `gone_below`. Raise it past the retired segments that precede the first
        // listed segment.
        let first_listed = entry
            .segments
            .first()
            .map_or(self.log.end(), |first| first.from);
        let retired_ends = entry.retired.values().map(|segment| segment.to);
        let gone_below = retired_ends
            .filter(|end| *end <= first_listed)
            .fold(manifest.gone_below, i64::max);
        // Raise `gone_below` past the purged messages too. Cap it at the first listed segment, because the stored value
        // may come from a previous owner of the archive, whose log went further.
        manifest.gone_below = gone_below.max(manifest.purged.below).min(first_listed);
        let unexpired = self.reads.unexpired(topic, &entry.segments).segments;
        // Record the first and the last segment. If one of them is lost, no gap between two others would show it.
        manifest.boundary_segments = unexpired
            .first()
            .into_iter()
            .chain(unexpired.last())
            .copied()
            .collect();
        manifest.boundary_segments.dedup();
        manifest.queues = entry.queues;
        manifest.hours = entry.hours;
        manifest.skipped_to = entry.skipped_to;
        manifest.lost = entry.lost;
        manifest.losses = entry.losses;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::selector::registered::RegisteredFilters;
    use crate::state::{ArchiveEdit, Change, LowWatermark};

    #[test]
    fn only_a_change_of_what_it_holds_outdates_a_note() {
        let tables = Tables::empty(RegisteredFilters::unsaved().into());
        let outdates = |change| {
            let cached = CachedManifest {
                manifest: TopicManifest::default(),
                stored: Some(TopicManifest::default()),
                grace_counted_at: Instant::now(),
                saved_revisions: Some(Revisions::of(&tables)),
            };
            tables.apply(change);
            !cached.is_current(&tables)
        };
        let topic = || "T".to_owned();
        assert!(!outdates(Change::Offsets {
            group: "G".into(),
            topic: topic(),
            queues: vec![(0, 1)]
        }));
        assert!(outdates(Change::TopicsVersion(
            tables.topics.version().next(1)
        )));
        assert!(outdates(Change::LowWatermarkLowered(
            topic(),
            LowWatermark::default()
        )));
        assert!(outdates(Change::Archive {
            topic: topic(),
            edit: ArchiveEdit::RetentionHours(1)
        }));
    }
}
