//! Reads an archive from its objects alone, without a broker's list. Its memory does not grow with the number of segments.
//!
//! | module | what |
//! |---|---|
//! | `merge` | passes on each message of a topic once, although segments overlap |
//! | `source` | the records of one segment |
//! | `tally` | counts messages, and finds the holes between them |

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
use self::source::Source;
pub use self::tally::Summary;
use super::Segment;
use crate::manifest::TopicManifest;
use crate::storage::{Object, Storage};

/// So many indexes are read at once.
const MAX_OPENING: usize = 8;

/// The folder with the segments that one broker set has of one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicFolder {
    /// The set's folder within the place. Empty if that is the place itself.
    pub set: String,
    /// The topic's name.
    pub topic: String,
}

impl TopicFolder {
    fn of_note(object: &Object) -> Option<Self> {
        let path = TopicManifest::topic_of(&object.name)?;
        let (set, topic) = path.rsplit_once('/').unwrap_or(("", path));
        Some(Self {
            set: set.to_owned(),
            topic: topic.to_owned(),
        })
    }

    fn place_of_set(&self, whole: &Storage) -> Storage {
        match self.set.as_str() {
            "" => whole.clone(),
            set => whole.within(set),
        }
    }

    /// An empty note stands for a missing one.
    async fn note(&self, whole: &Storage) -> io::Result<TopicManifest> {
        let place = self.place_of_set(whole);
        let name = TopicManifest::name(&self.topic);
        let Some(bytes) = place.get(&name).await? else {
            return Ok(TopicManifest::default());
        };
        TopicManifest::parse(&bytes).ok_or_else(|| {
            place.corruption_error(&name, "purged messages cannot be told from others")
        })
    }
}

/// An object with the name of a segment.
pub struct Listed {
    /// Where it is.
    pub folder: TopicFolder,
    /// Only the range, the mark and the length are known.
    pub segment: Segment,
}

impl Listed {
    fn of(object: &Object) -> Option<Self> {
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

/// What a scan reports, and goes past.
#[derive(Debug)]
pub enum Fault {
    /// No segment has a sound message at these offsets.
    Hole {
        /// The queue.
        queue_id: i32,
        /// Not empty.
        offsets: Range<i64>,
    },
    /// An object or one of its blocks is damaged, or cannot be read.
    Unreadable(io::Error),
}

/// Gets what a scan finds.
pub trait Visitor {
    /// Whether it wants any message with these store times. Other blocks are counted from the index if possible.
    fn wants(&self, stored_ms: RangeInclusive<i64>) -> bool;
    /// The messages of a queue come in their order. An error ends the scan.
    fn message(&mut self, folder: &TopicFolder, record: Bytes) -> io::Result<()>;
    /// Something is lost or damaged.
    fn fault(&mut self, folder: &TopicFolder, fault: Fault);
    /// A segment of this length is done.
    fn advance(&mut self, bytes: u64);
}

/// The segments at any depth of a place, by folder and log offset.
pub fn segments(place: &Storage, topic: Option<&str>) -> impl Stream<Item = io::Result<Listed>> {
    segments_among(place.objects(), topic)
}

fn segments_among(
    objects: impl Stream<Item = io::Result<Object>>,
    topic: Option<&str>,
) -> impl Stream<Item = io::Result<Listed>> {
    let is_wanted = move |listed: &Listed| topic.is_none_or(|topic| topic == listed.folder.topic);
    objects.try_filter_map(move |object| ready(Ok(Listed::of(&object).filter(is_wanted))))
}

/// Visits the messages of these [`segments`], except those that were purged, or are gone for good in another way.
pub async fn scan(
    place: &Storage,
    topic: Option<&str>,
    visitor: &mut impl Visitor,
) -> io::Result<Vec<Summary>> {
    let open = async |listed: Listed| {
        let source = Source::open(place, &listed).await;
        Ok((listed, source))
    };
    let mut noted = BTreeSet::new();
    let objects = place.objects().inspect_ok(|object| {
        let folder = TopicFolder::of_note(object);
        noted.extend(folder.filter(|folder| topic.is_none_or(|topic| topic == folder.topic)));
    });
    let mut opened = Box::pin(
        segments_among(objects, topic)
            .map_ok(open)
            .try_buffered(MAX_OPENING),
    );
    let mut summaries = Vec::new();
    let mut next = opened.try_next().await?;
    while let Some((first, _)) = &next {
        let folder = first.folder.clone();
        let mut merge = Merge::begin(place, folder.clone(), visitor).await?;
        while let Some((listed, source)) = next.take_if(|(listed, _)| listed.folder == folder) {
            merge.add(&listed.segment, source).await?;
            next = opened.try_next().await?;
        }
        summaries.push(merge.finish().await?);
    }
    drop(opened);
    for summary in &summaries {
        noted.remove(&summary.folder);
    }
    // These topics may have lost all their segments.
    for folder in noted {
        let summary = Merge::begin(place, folder, visitor).await?.finish().await?;
        summaries.extend((summary.missing > 0).then_some(summary));
    }
    Ok(summaries)
}
