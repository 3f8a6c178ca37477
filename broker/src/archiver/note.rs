//! The master keeps each topic's [`TopicManifest`] up to date.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_archive::TopicManifest;
use minimq_protocol::body::DataVersion;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::state::Tables;

use super::{Archiver, SHORT_CALL};

/// The notes that this master has read, by topic.
#[derive(Default)]
pub(crate) struct Notes(pub(super) BTreeMap<String, OpenNote>);

pub(super) struct OpenNote {
    pub(super) note: TopicManifest,
    /// What the archive has; `None` after a failed write.
    stored: Option<TopicManifest>,
    /// Up to when `note.expired` is counted.
    pub(super) counted_at: Instant,
    /// The tables that `stored` reflects.
    saved_for: Option<Revisions>,
}

/// The revisions of the tables that notes are made from.
#[derive(Clone, Copy, PartialEq)]
struct Revisions {
    topics: DataVersion,
    floors: u64,
    archived: u64,
}

impl Revisions {
    fn of(tables: &Tables) -> Self {
        Self {
            topics: tables.topics.version(),
            floors: tables.floors.revision(),
            archived: tables.archived.revision(),
        }
    }
}

impl OpenNote {
    /// Whether neither the tables nor the grace periods have changed since it was saved.
    pub(super) fn is_current(&self, tables: &Tables) -> bool {
        self.saved_for == Some(Revisions::of(tables))
            && self
                .stored
                .as_ref()
                .is_some_and(|stored| stored.expired == self.note.expired)
    }
}

impl Archiver {
    /// Stores a topic's note now, so that a restore does not undo a purge or a deletion. After a failure, expiry keeps trying.
    pub(crate) async fn note_removal(
        self: &Arc<Self>,
        topic: &str,
        limit: Duration,
    ) -> Result<(), Refusal> {
        let has_objects = self.archived.look(topic, |entry| {
            !entry.segments.is_empty() || !entry.retired.is_empty()
        });
        // An owner may be uploading the first one.
        if !has_objects.is_some_and(|has_objects| has_objects || self.has_seen_own_marker()) {
            return Ok(());
        }
        let save = async {
            let mut notes = self.notes.lock().await;
            self.log.refuse_on_slave()?;
            self.save_note(topic, self.open_note(&mut notes, topic).await?)
                .await
        };
        let timed_out = |_| Refusal::error("the archive is busy or does not answer");
        tokio::time::timeout(limit, save).await.map_err(timed_out)?
    }

    /// Opens the notes that still have the settings of a deleted topic, so that expiry brings them up to date.
    pub(super) async fn open_stray_notes(&self) {
        let topics = self.findings.lock().stray_notes.clone();
        for topic in topics {
            let mut notes = self.notes.lock().await;
            if !notes.0.contains_key(&topic) {
                match self.open_note(&mut notes, &topic).await {
                    Ok(open) if open.note.settings.is_some() => {}
                    Ok(_) => _ = notes.0.remove(&topic),
                    Err(_) if self.read_marker().await.is_err() => return,
                    // The next audit finds it again.
                    Err(_) => {}
                }
            }
            self.findings.lock().stray_notes.remove(&topic);
        }
    }

    /// An empty note stands for one that is missing or damaged.
    pub(super) async fn open_note<'n>(
        &self,
        notes: &'n mut Notes,
        topic: &str,
    ) -> Result<&'n mut OpenNote, Refusal> {
        let open = match notes.0.remove(topic) {
            Some(open) => open,
            None => {
                let name = TopicManifest::name(topic);
                let bytes = self.call(SHORT_CALL, self.place()?.get(&name)).await?;
                let stored = bytes.and_then(|bytes| TopicManifest::parse(&bytes));
                OpenNote {
                    note: stored.clone().unwrap_or_default(),
                    stored,
                    counted_at: Instant::now(),
                    saved_for: None,
                }
            }
        };
        Ok(notes.0.entry(topic.to_owned()).or_insert(open))
    }

    /// Brings a note up to date with the tables, and stores it if it has changed.
    pub(super) async fn save_note(
        self: &Arc<Self>,
        topic: &str,
        open: &mut OpenNote,
    ) -> Result<(), Refusal> {
        open.saved_for = None;
        self.find_unknown_starts(topic, &open.note).await?;
        let revisions = Revisions::of(self.log.tables());
        self.update_note(topic, &mut open.note);
        if open.stored.as_ref() != Some(&open.note) {
            self.check_owner().await?;
            let text = open.note.encode().expect("a string takes any text");
            let name = TopicManifest::name(topic);
            open.stored = None;
            self.call(SHORT_CALL, self.place()?.put(&name, text.into()))
                .await?;
            // The folder may have been unmounted or replaced during the write.
            self.check_owner().await?;
            open.stored = Some(open.note.clone());
        }
        open.saved_for = Some(revisions);
        Ok(())
    }

    pub(super) fn update_note(&self, topic: &str, note: &mut TopicManifest) {
        let tables = self.log.tables();
        note.low_watermark = tables.floors.get(topic).unwrap_or_default();
        note.settings = tables.topics.entry(topic);
        let entry = self.entry(topic);
        note.purged = entry.purged.unwrap_or_else(|| note.low_watermark.clone());
        let first_listed = entry
            .segments
            .first()
            .map_or(self.log.end(), |first| first.from);
        let ends = entry.retired.values().map(|segment| segment.to);
        let gone = ends
            .filter(|end| *end <= first_listed)
            .fold(note.gone_below, i64::max);
        // The note may come from a former owner, whose log went further.
        note.gone_below = gone.max(note.purged.below).min(first_listed);
        let live = self.reads.unexpired(topic, &entry.segments).segments;
        note.boundary_segments = live
            .first()
            .into_iter()
            .chain(live.last())
            .copied()
            .collect();
        note.boundary_segments.dedup();
        note.queues = entry.queues;
        note.hours = entry.hours;
        note.skipped_to = entry.skipped_to;
        note.lost = entry.lost;
        note.losses = entry.losses;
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
            let open = OpenNote {
                note: TopicManifest::default(),
                stored: Some(TopicManifest::default()),
                counted_at: Instant::now(),
                saved_for: Some(Revisions::of(&tables)),
            };
            tables.apply(change);
            !open.is_current(&tables)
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
        assert!(outdates(Change::FloorLowered(
            topic(),
            LowWatermark::default()
        )));
        assert!(outdates(Change::Archive {
            topic: topic(),
            edit: ArchiveEdit::Hours(1)
        }));
    }
}
