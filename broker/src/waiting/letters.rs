//! Finds the dead-letter topics whose letters the commit log has to keep.

use std::sync::Arc;

use minimq_protocol::body::DataVersion;
use minimq_protocol::name;

use super::Waiting;

/// The names of all dead-letter topics, cached because retention asks for them ten times a second.
#[derive(Clone, Debug)]
pub(super) struct LetterTopics {
    topics_version: DataVersion,
    names: Arc<[String]>,
}

impl Waiting {
    /// The dead-letter topics, except those that the archive keeps.
    pub(crate) fn letter_topics(&self) -> Vec<String> {
        let tables = self.log.tables();
        let is_archived = |topic: &str| {
            tables
                .archived
                .with_entry(topic, |entry| entry.hours > 0 || !entry.segments.is_empty())
                .unwrap_or(false)
        };
        let names = self.all_letter_topics();
        let in_log = names.iter().filter(|topic| !is_archived(topic));
        in_log.cloned().collect()
    }

    fn all_letter_topics(&self) -> Arc<[String]> {
        let topics_version = self.topics.version();
        let cached = self.state.letter_topics.lock().clone();
        if let Some(cached) = cached.filter(|cached| cached.topics_version == topics_version) {
            return cached.names;
        }
        let mut names = self
            .topics
            .names_where(|topic| topic.topic_name.starts_with(name::DLQ_PREFIX));
        names.sort_unstable();
        let names: Arc<[String]> = names.into();
        *self.state.letter_topics.lock() = Some(LetterTopics {
            topics_version,
            names: names.clone(),
        });
        names
    }
}
