//! Sorts the objects that the list lacks. An orphan is one of our own that has no message which is needed and exists nowhere else.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;

use minimq_archive::{Block, Description, Object, Reader, Segment, Topic, TopicManifest};
use minimq_protocol::body::{ArchiveObject, ArchiveOrphans};

use crate::base::Refusal;

use super::marker::MARKER;
use super::note::Notes;
use super::relist::with_messages;
use super::verify::fault;
use super::{Archiver, CHECK_CACHE_BYTES, LONG_CALL, SHORT_CALL};

/// The most orphans that an answer names, so that it fits into a frame.
const MOST_LISTED: usize = 10_000;

fn is_marker_or_note(name: &str) -> bool {
    name == MARKER || TopicManifest::topic_of(name).is_some() && !name.contains('/')
}

/// Whether this is what a crash leaves of a write to a folder.
fn is_unfinished(name: &str) -> bool {
    let parts = name
        .strip_suffix(".tmp")
        .and_then(|name| name.rsplit_once('.'));
    parts.is_some_and(|(name, random)| {
        u64::from_str_radix(random, 16).is_ok()
            && (is_marker_or_note(name) || Segment::of_name(name).is_some())
    })
}

impl Archiver {
    /// Only the owner may `remove` the orphans. One that cannot be removed is an error, after the others are gone.
    pub(crate) async fn orphans(self: &Arc<Self>, remove: bool) -> Result<ArchiveOrphans, Refusal> {
        let place = self.place()?;
        let _turn = self.turn.lock().await;
        let _no_expiry = self.notes.lock().await;
        let known = self.known_names();
        let mut objects = self.call(LONG_CALL, place.list("")).await?;
        if remove && !objects.is_empty() {
            self.check_owner().await?;
            self.confirm_leading().await?;
        }
        objects.retain(|object| !known.contains(&object.name) && !is_marker_or_note(&object.name));
        let mut notes = Notes::default();
        let mut found = ArchiveOrphans::default();
        for object in objects {
            match self.check_orphan(&object, &mut notes).await {
                Ok(()) => {
                    let mut orphan = ArchiveObject::default();
                    orphan.name = object.name;
                    orphan.bytes = object.length as i64;
                    found.objects.push(orphan);
                }
                Err(refusal) => found.kept.push(fault(object.name, refusal.remark.into())),
            }
        }
        let mut outcome = Ok(());
        if remove {
            for orphan in &found.objects {
                match self.call(SHORT_CALL, place.delete(&orphan.name)).await {
                    Ok(()) => tracing::info!(
                        object = orphan.name,
                        "orphan deleted from the archive on request"
                    ),
                    Err(refusal) => {
                        self.check_owner().await?;
                        outcome = Err(refusal);
                    }
                }
            }
        }
        found.count = found.objects.len() as i64;
        found.bytes = found.objects.iter().map(|orphan| orphan.bytes).sum();
        found.objects.truncate(MOST_LISTED);
        found.kept.truncate(MOST_LISTED);
        outcome.map(|()| found)
    }

    fn known_names(&self) -> HashSet<String> {
        let mut known = HashSet::new();
        for topic in self.archived.topics() {
            let entry = self.entry(&topic);
            let segments = entry.segments.iter().chain(entry.retired.values());
            known.extend(segments.map(|segment| segment.name(&topic)));
        }
        known
    }

    /// The error says why an unlisted object has to stay.
    async fn check_orphan(&self, object: &Object, notes: &mut Notes) -> Result<(), Refusal> {
        if is_unfinished(&object.name) {
            return Ok(());
        }
        let (topic, segment) =
            Segment::of_object(object).ok_or_else(|| Refusal::error("no broker has written it"))?;
        let note = &mut self.open_note(notes, topic).await?.note;
        self.update_note(topic, note);
        if segment.to <= note.gone_below {
            return Ok(());
        }
        let description = self.describe(topic, &segment).await?;
        let description = description
            .ok_or_else(|| Refusal::error("it is damaged, incomplete, or of a later release"))?;
        let reader = Reader::new(self.place()?.clone(), CHECK_CACHE_BYTES);
        if self
            .call(
                LONG_CALL,
                self.is_copy(&reader, &description, note.purged.below),
            )
            .await?
        {
            return Ok(());
        }
        Err(Refusal::error("it has messages that no listed segment has"))
    }

    /// Whether the listed segments have every record of an unlisted one, from a log offset on.
    async fn is_copy(
        &self,
        reader: &Reader,
        unlisted: &Description,
        from: i64,
    ) -> io::Result<bool> {
        let name = &unlisted.topic;
        let own = Topic {
            name,
            segments: &[unlisted.segment],
        };
        let listed = Topic {
            name,
            segments: &self.archived.segments(name),
        };
        let record_at =
            |block: &Block, offset| Some(block.record(block.entries_from(offset).first()?));
        for (queue_id, mut offsets) in with_messages(unlisted) {
            while let Some(block) = reader.block_from(own, queue_id, offsets.start).await? {
                for entry in block.entries_from(offsets.start) {
                    offsets.start = entry.offset + 1;
                    if entry.log_offset < from {
                        continue;
                    }
                    let other = reader.block_from(listed, queue_id, entry.offset).await?;
                    if other.and_then(|other| record_at(&other, entry.offset))
                        != Some(block.record(entry))
                    {
                        return Ok(false);
                    }
                }
            }
        }
        Ok(true)
    }
}
