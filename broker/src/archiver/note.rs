//! The master keeps each topic's [`Note`] up to date.

use std::collections::BTreeMap;
use std::time::Duration;

use minimq_archive::Note;
use tokio::time::Instant;

use crate::base::Refusal;

use super::{Archiver, SHORT_CALL};

/// The notes that this master has read, by topic.
#[derive(Default)]
pub(crate) struct Notes(pub(super) BTreeMap<String, OpenNote>);

pub(super) struct OpenNote {
    pub(super) note: Note,
    /// What the archive has; `None` after a failed write.
    stored: Option<Note>,
    /// Up to when `note.expired` is counted.
    pub(super) counted_at: Instant,
}

impl Archiver {
    /// Stores a topic's note now, so that a restore does not undo a purge or a deletion. After a failure, expiry keeps trying.
    pub(crate) async fn note_removal(&self, topic: &str, limit: Duration) -> Result<(), Refusal> {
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

    /// An empty note stands for one that is missing or damaged.
    pub(super) async fn open_note<'n>(
        &self,
        notes: &'n mut Notes,
        topic: &str,
    ) -> Result<&'n mut OpenNote, Refusal> {
        let open = match notes.0.remove(topic) {
            Some(open) => open,
            None => {
                let name = Note::name(topic);
                let bytes = self.call(SHORT_CALL, self.place()?.get(&name)).await?;
                let stored = bytes.and_then(|bytes| Note::parse(&bytes));
                OpenNote {
                    note: stored.clone().unwrap_or_default(),
                    stored,
                    counted_at: Instant::now(),
                }
            }
        };
        Ok(notes.0.entry(topic.to_owned()).or_insert(open))
    }

    /// Brings a note up to date with the tables, and stores it if it has changed.
    pub(super) async fn save_note(&self, topic: &str, open: &mut OpenNote) -> Result<(), Refusal> {
        self.update_note(topic, &mut open.note);
        if open.stored.as_ref() == Some(&open.note) {
            return Ok(());
        }
        self.check_owner().await?;
        let text = open.note.encode().expect("a string takes any text");
        let name = Note::name(topic);
        open.stored = None;
        self.call(SHORT_CALL, self.place()?.put(&name, text.into()))
            .await?;
        open.stored = Some(open.note.clone());
        Ok(())
    }

    pub(super) fn update_note(&self, topic: &str, note: &mut Note) {
        let tables = self.log.tables();
        note.floor = tables.floors.get(topic).unwrap_or_default();
        note.settings = tables.topics.entry(topic);
        let entry = self.entry(topic);
        note.purged = entry.purged.unwrap_or_else(|| note.floor.clone());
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
        let live = self.reads.live(topic, &entry.segments).segments;
        note.outer = live
            .first()
            .into_iter()
            .chain(live.last())
            .copied()
            .collect();
        note.outer.dedup();
        note.queues = entry.queues;
        note.hours = entry.hours;
        note.skipped_to = entry.skipped_to;
        note.lost = entry.lost;
        note.losses = entry.losses;
    }
}
