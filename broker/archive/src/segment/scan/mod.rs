//! Scans all messages of an archive from its objects alone, without asking a broker. Memory use does not grow with the
//! number of segments.

mod merge;
mod source;
mod tally;

use std::collections::BTreeSet;
use std::future::ready;
use std::io;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};

use self::merge::Merge;
use self::source::SegmentCursor;
pub use self::tally::Summary;
use super::Segment;
use crate::manifest::TopicManifest;
use crate::storage::{Object, Storage};

/// Maximum number of segment indexes that are read concurrently.
const MAX_OPENING: usize = 8;

/// The folder with one topic's segments from one broker set.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicFolder {
    /// The broker set's folder, relative to the storage's root. Empty if it is the root.
    pub set: String,
    /// The topic's name.
    pub topic: String,
}

impl TopicFolder {
    fn of_manifest(object: &Object) -> Option<Self> {
        let path = TopicManifest::topic_of(&object.name)?;
        let (set, topic) = path.rsplit_once('/').unwrap_or(("", path));
        Some(Self {
            set: set.to_owned(),
            topic: topic.to_owned(),
        })
    }

    fn storage_of_set(&self, root: &Storage) -> Storage {
        match self.set.as_str() {
            "" => root.clone(),
            set => root.within(set),
        }
    }

    /// Returns the default manifest if there is none.
    async fn read_manifest(&self, root: &Storage) -> io::Result<TopicManifest> {
        let storage = self.storage_of_set(root);
        let name = TopicManifest::name(&self.topic);
        let Some(bytes) = storage.get(&name).await? else {
            return Ok(TopicManifest::default());
        };
        TopicManifest::parse(&bytes).ok_or_else(|| {
            storage.damage_error(&name, "purged messages cannot be told from others")
        })
    }
}

/// An object whose name identifies it as a segment. Its content has not been read.
pub struct ListedSegment {
    /// The folder that contains the object.
    pub folder: TopicFolder,
    /// Only what the listing reveals is set: the range of log offsets, the upload id and the length.
    pub segment: Segment,
}

impl ListedSegment {
    fn from_object(object: &Object) -> Option<Self> {
        let (folder, _) = object.name.rsplit_once('/')?;
        let (set, name) = object
            .name
            .split_at(folder.rfind('/').map_or(0, |at| at + 1));
        let (topic, mut segment) = Segment::of_name(name)?;
        segment.length = object.length;
        let folder = TopicFolder {
            set: set.trim_end_matches('/').to_owned(),
            topic: topic.to_owned(),
        };
        Some(Self { folder, segment })
    }
}

/// A problem that a scan reports before it continues.
#[derive(Debug)]
pub enum Fault {
    /// No segment has an intact message at these offsets.
    Hole {
        /// The queue.
        queue_id: i32,
        /// The missing offsets, never empty.
        offsets: Range<i64>,
    },
    /// An object or one of its blocks is damaged, or cannot be read.
    Unreadable(io::Error),
}

/// Receives the messages, faults and progress of a scan.
pub trait Visitor {
    /// Whether the visitor wants any message with these store times. Unwanted blocks are counted from the index if
    /// possible, without reading them.
    fn wants(&self, stored_ms: RangeInclusive<i64>) -> bool;
    /// Called for each wanted message, in order within each queue. An error ends the scan.
    fn message(&mut self, folder: &TopicFolder, record: Bytes) -> io::Result<()>;
    /// Called when data is missing or damaged.
    fn fault(&mut self, folder: &TopicFolder, fault: Fault);
    /// Reports progress: a segment of this length has been scanned.
    fn advance(&mut self, bytes: u64);
}

/// Streams the segments at any depth of the storage, ordered by folder and log offset.
pub fn segments(
    storage: &Storage,
    topic: Option<&str>,
) -> impl Stream<Item = io::Result<ListedSegment>> {
    segments_among(storage.objects(), topic)
}

fn segments_among(
    objects: impl Stream<Item = io::Result<Object>>,
    topic: Option<&str>,
) -> impl Stream<Item = io::Result<ListedSegment>> {
    let matches_topic =
        move |listed: &ListedSegment| topic.is_none_or(|topic| topic == listed.folder.topic);
    objects.try_filter_map(move |object| {
        ready(Ok(ListedSegment::from_object(&object).filter(matches_topic)))
    })
}

/// Visits the messages of all topics, or only of `topic`. Skips messages that the manifest marks as permanently
/// removed. Returns the summaries of the topic folders.
pub async fn scan(
    storage: &Storage,
    topic: Option<&str>,
    visitor: &mut impl Visitor,
) -> io::Result<Vec<Summary>> {
    let open = async |listed: ListedSegment| {
        let cursor = SegmentCursor::open(storage, &listed).await;
        Ok((listed, cursor))
    };
    // List the storage once: collect the topics that have a manifest, and open a few segments ahead of the merge.
    let mut with_manifest = BTreeSet::new();
    let objects = storage.objects().inspect_ok(|object| {
        let folder = TopicFolder::of_manifest(object);
        with_manifest
            .extend(folder.filter(|folder| topic.is_none_or(|topic| topic == folder.topic)));
    });
    let mut opened = Box::pin(
        segments_among(objects, topic)
            .map_ok(open)
            .try_buffered(MAX_OPENING),
    );
    let mut summaries = Vec::new();
    let mut next = opened.try_next().await?;
    // The listing is sorted, so a folder's segments are adjacent. Merge one folder at a time.
    while let Some((first, _)) = &next {
        let folder = first.folder.clone();
        let mut merge = Merge::begin(storage, folder.clone(), visitor).await?;
        while let Some((listed, cursor)) = next.take_if(|(listed, _)| listed.folder == folder) {
            merge.add(&listed.segment, cursor).await?;
            next = opened.try_next().await?;
        }
        summaries.push(merge.finish().await?);
    }
    drop(opened);
    for summary in &summaries {
        with_manifest.remove(&summary.folder);
    }
    // The remaining topics have a manifest but no segment. Such a topic gets a summary only if it has holes.
    for folder in with_manifest {
        let summary = Merge::begin(storage, folder, visitor)
            .await?
            .finish()
            .await?;
        summaries.extend((summary.missing > 0).then_some(summary));
    }
    Ok(summaries)
}
