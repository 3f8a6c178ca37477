//! Lists the contents of an archive before `mqbroker --restore-archive` opens the store.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;

use futures_util::TryStreamExt;
use minimq_archive::{Segment, Storage, TopicManifest};

use crate::base::Refusal;

/// What the archive has of each topic, by topic name.
pub(crate) struct Inventory(pub(super) BTreeMap<String, StoredTopic>);

#[derive(Default)]
pub(super) struct StoredTopic {
    /// Only the fields that follow from an object's name and length are set.
    pub(super) objects: Vec<Segment>,
    /// `None` if the manifest is missing or damaged.
    pub(super) manifest: Option<TopicManifest>,
}

impl Inventory {
    /// Fails if the archive has no topic.
    pub(crate) async fn load(storage: &Storage) -> Result<Self, Refusal> {
        let to_refusal = |error: io::Error| Refusal::error(error.to_string());
        let mut topics = BTreeMap::<_, StoredTopic>::new();
        let mut objects = pin!(storage.objects());
        while let Some(object) = objects.try_next().await.map_err(to_refusal)? {
            if let Some((topic, segment)) = Segment::of_object(&object) {
                let stored = topics.entry(topic.to_owned()).or_default();
                stored.objects.push(segment);
            } else if let Some(topic) = TopicManifest::topic_of(&object.name)
                && let Some(bytes) = storage.get(&object.name).await.map_err(to_refusal)?
                && let Some(manifest) = TopicManifest::parse(&bytes)
            {
                topics.entry(topic.to_owned()).or_default().manifest = Some(manifest);
            }
        }
        topics.retain(|topic, _| minimq_protocol::name::validate_topic(topic).is_ok());
        if topics.is_empty() {
            return Err(Refusal::error(format!(
                "{storage} has no segments: check archiveLocation, brokerClusterName and brokerName"
            )));
        }
        Ok(Self(topics))
    }

    /// The highest commit log offset that any segment or manifest refers to.
    pub(crate) fn log_end(&self) -> i64 {
        let topic_log_end = |stored: &StoredTopic| {
            let manifest_end = stored.manifest.as_ref().map_or(0, |manifest| {
                // A manifest can refer to offsets beyond the existing objects.
                let last_segment_end = manifest.boundary_segments.last().map_or(0, |last| last.to);
                last_segment_end
                    .max(manifest.low_watermark.below)
                    .max(manifest.gone_below)
                    .max(manifest.skipped_to)
            });
            stored
                .objects
                .iter()
                .map(|object| object.to)
                .fold(manifest_end, i64::max)
        };
        self.0.values().map(topic_log_end).max().unwrap_or(0)
    }
}
