//! What an archive has, as far as names and notes tell. It needs no store.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;

use futures_util::TryStreamExt;
use minimq_archive::{Segment, Storage, TopicManifest};

use crate::base::Refusal;

pub(crate) struct Inventory(pub(super) BTreeMap<String, StoredTopic>);

#[derive(Default)]
pub(super) struct StoredTopic {
    pub(super) objects: Vec<Segment>,
    /// `None` if it is missing or damaged.
    pub(super) note: Option<TopicManifest>,
}

impl Inventory {
    pub(crate) async fn take(place: &Storage) -> Result<Self, Refusal> {
        let failed = |error: io::Error| Refusal::error(error.to_string());
        let mut topics = BTreeMap::<_, StoredTopic>::new();
        let mut objects = pin!(place.objects());
        while let Some(object) = objects.try_next().await.map_err(failed)? {
            if let Some((topic, segment)) = Segment::of_object(&object) {
                let stored = topics.entry(topic.to_owned()).or_default();
                stored.objects.push(segment);
            } else if let Some(topic) = TopicManifest::topic_of(&object.name)
                && let Some(bytes) = place.get(&object.name).await.map_err(failed)?
                && let Some(note) = TopicManifest::parse(&bytes)
            {
                topics.entry(topic.to_owned()).or_default().note = Some(note);
            }
        }
        topics.retain(|topic, _| minimq_protocol::name::validate_topic(topic).is_ok());
        if topics.is_empty() {
            return Err(Refusal::error(format!(
                "{place} has no segments: check archiveLocation, brokerClusterName and brokerName"
            )));
        }
        Ok(Self(topics))
    }

    /// The highest log offset that the archive names.
    pub(crate) fn log_end(&self) -> i64 {
        let end = |stored: &StoredTopic| {
            let noted = stored.note.as_ref().map_or(0, |note| {
                let last = note.boundary_segments.last().map_or(0, |last| last.to);
                last.max(note.low_watermark.below)
                    .max(note.gone_below)
                    .max(note.skipped_to)
            });
            stored
                .objects
                .iter()
                .map(|object| object.to)
                .fold(noted, i64::max)
        };
        self.0.values().map(end).max().unwrap_or(0)
    }
}
