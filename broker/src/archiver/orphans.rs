//! Implements `mqadmin archive orphans`, which finds and optionally deletes unneeded objects in the archive.
//!
//! An *orphan* is an unlisted object that is safe to delete: a broker's leftover temporary file, or a segment without
//! needed messages. A message is not needed if it can no longer be recovered, or is also in a listed segment.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;

use minimq_archive::{Block, Description, Object, Reader, Segment, Topic, TopicManifest};
use minimq_protocol::body::{ArchiveObject, ArchiveOrphans};

use crate::base::Refusal;

use super::manifest::ManifestCache;
use super::marker::MARKER;
use super::relist::nonempty_queues;
use super::verify::fault;
use super::{Archiver, CHECK_CACHE_BYTES, LONG_TIMEOUT, SHORT_TIMEOUT};

/// Maximum number of objects named in a response, so that it fits into a frame.
const MAX_REPORTED: usize = 10_000;

fn is_marker_or_manifest(name: &str) -> bool {
    name == MARKER || TopicManifest::topic_of(name).is_some() && !name.contains('/')
}

/// Whether this is the name of a temporary file that a crash has left in a folder archive.
fn is_temporary_file(name: &str) -> bool {
    let name_and_random = name
        .strip_suffix(".tmp")
        .and_then(|name| name.rsplit_once('.'));
    name_and_random.is_some_and(|(name, random)| {
        u64::from_str_radix(random, 16).is_ok()
            && (is_marker_or_manifest(name) || Segment::of_name(name).is_some())
    })
}

impl Archiver {
    /// Lists the orphans, and deletes them if `remove` is set, which only the archive's owner may do. A failed deletion
    /// is returned as an error after the other orphans have been deleted.
    pub(crate) async fn orphans(self: &Arc<Self>, remove: bool) -> Result<ArchiveOrphans, Refusal> {
        let storage = self.storage()?;
        // Keep uploads and expiry from changing the archive meanwhile.
        let _write_guard = self.write_lock.lock().await;
        let _expiry_guard = self.manifests.lock().await;
        let known_names = self.known_object_names();
        let mut objects = self.with_timeout(LONG_TIMEOUT, storage.list("")).await?;
        if remove && !objects.is_empty() {
            // An outdated segment list would make segments in use look like orphans, so check that this broker is still
            // the owner and the master.
            self.check_owner().await?;
            self.confirm_leading().await?;
        }
        objects.retain(|object| {
            !known_names.contains(&object.name) && !is_marker_or_manifest(&object.name)
        });
        let mut manifests = ManifestCache::default();
        let mut report = ArchiveOrphans::default();
        for object in objects {
            match self.check_orphan(&object, &mut manifests).await {
                Ok(()) => {
                    let mut orphan = ArchiveObject::default();
                    orphan.name = object.name;
                    orphan.bytes = object.length as i64;
                    report.objects.push(orphan);
                }
                Err(refusal) => report.kept.push(fault(object.name, refusal.remark.into())),
            }
        }
        let mut deletion_result = Ok(());
        if remove {
            for orphan in &report.objects {
                match self
                    .with_timeout(SHORT_TIMEOUT, storage.delete(&orphan.name))
                    .await
                {
                    Ok(()) => tracing::info!(
                        object = orphan.name,
                        "orphan deleted from the archive on request"
                    ),
                    Err(refusal) => {
                        // Continue only if the failure is limited to this object. `check_owner` fails if the storage is
                        // down or no longer ours.
                        self.check_owner().await?;
                        deletion_result = Err(refusal);
                    }
                }
            }
        }
        report.count = report.objects.len() as i64;
        report.bytes = report.objects.iter().map(|orphan| orphan.bytes).sum();
        report.objects.truncate(MAX_REPORTED);
        report.kept.truncate(MAX_REPORTED);
        deletion_result.map(|()| report)
    }

    /// The object names of the listed and the retired segments.
    fn known_object_names(&self) -> HashSet<String> {
        let mut known = HashSet::new();
        for topic in self.archived.topics() {
            let entry = self.entry(&topic);
            let segments = entry.segments.iter().chain(entry.retired.values());
            known.extend(segments.map(|segment| segment.name(&topic)));
        }
        known
    }

    /// Succeeds if an unlisted object is an orphan. Otherwise the error says why it must be kept.
    async fn check_orphan(
        &self,
        object: &Object,
        manifests: &mut ManifestCache,
    ) -> Result<(), Refusal> {
        if is_temporary_file(&object.name) {
            return Ok(());
        }
        let (topic, segment) =
            Segment::of_object(object).ok_or_else(|| Refusal::error("no broker has written it"))?;
        // A segment that ends at or below `gone_below` is an orphan, because even a restore ignores it. The manifest is
        // brought up to date in memory only.
        let manifest = &mut self.load_manifest(manifests, topic).await?.manifest;
        self.update_manifest(topic, manifest);
        if segment.to <= manifest.gone_below {
            return Ok(());
        }
        // Any other segment is an orphan if all its messages are also in listed segments. Purged messages need no copy,
        // because a purge, unlike expiry, cannot be undone.
        let description = self.describe(topic, &segment).await?;
        let description = description
            .ok_or_else(|| Refusal::error("it is damaged, incomplete, or of a later release"))?;
        let reader = Reader::new(self.storage()?.clone(), CHECK_CACHE_BYTES);
        if self
            .with_timeout(
                LONG_TIMEOUT,
                self.is_redundant(&reader, &description, manifest.purged.below),
            )
            .await?
        {
            return Ok(());
        }
        Err(Refusal::error("it has messages that no listed segment has"))
    }

    /// Whether the listed segments have a byte-identical copy of every record in `unlisted`. Records below the log
    /// offset `purged_below` are ignored.
    async fn is_redundant(
        &self,
        reader: &Reader,
        unlisted: &Description,
        purged_below: i64,
    ) -> io::Result<bool> {
        let name = &unlisted.topic;
        let candidate = Topic {
            name,
            segments: &[unlisted.segment],
        };
        let listed = Topic {
            name,
            segments: &self.archived.segments(name),
        };
        let record_at =
            |block: &Block, offset| Some(block.record(block.entries_from(offset).first()?));
        for (queue_id, mut offsets) in nonempty_queues(unlisted) {
            while let Some(block) = reader
                .block_from(candidate, queue_id, offsets.start)
                .await?
            {
                for entry in block.entries_from(offsets.start) {
                    offsets.start = entry.offset + 1;
                    if entry.log_offset < purged_below {
                        continue;
                    }
                    let listed_block = reader.block_from(listed, queue_id, entry.offset).await?;
                    if listed_block.and_then(|other| record_at(&other, entry.offset))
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
