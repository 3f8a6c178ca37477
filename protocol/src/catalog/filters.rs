//! The catalog's entries for deployed filters. They omit the filter's module, which is too large, and timestamps, which
//! differ between brokers.

use std::collections::BTreeMap;

use super::setting::setting;
use crate::body::{FilterAttachment, FilterVersion};

setting! {
    /// A version of a deployed filter.
    pub struct FilterEntry: Filter {
        /// SHA-256 of the module, hexadecimal.
        hash: String = "hash";
        /// The module's size in bytes.
        size: i64 = "size";
    }
}

impl FilterEntry {
    pub fn name(filter: &str, version: i32) -> String {
        format!("{filter}@{version}")
    }

    pub fn of(version: &FilterVersion) -> Self {
        Self {
            hash: version.hash.clone(),
            size: version.size,
            ..Self::default()
        }
    }

    /// Converts this entry, whose name is `name`. Returns `None` if the name is malformed.
    pub fn into_version(self, name: &str) -> Option<FilterVersion> {
        let (filter, number) = name.split_once('@')?;
        Some(FilterVersion {
            name: filter.to_owned(),
            version: number.parse().ok()?,
            hash: self.hash,
            size: self.size,
            deployed_timestamp: 0,
        })
    }
}

setting! {
    /// Attaches a filter version to a consumer group and topic.
    pub struct AttachmentEntry: Attachment {
        filter: String = "filter";
        /// SHA-256 of the filter's module.
        hash: String = "hash";
        /// What to do with a message on which the filter fails: one of [`FilterAttachment::ON_ERROR`].
        on_error: String = "onError";
        /// The filter's parameters, which may hold a secret.
        parameters: BTreeMap<String, String> = "parameters";
        version: i32 = "version";
    }
}

impl AttachmentEntry {
    pub fn name(group: &str, topic: &str) -> String {
        format!("{topic}@{group}")
    }

    pub fn of(attachment: &FilterAttachment) -> Self {
        Self {
            filter: attachment.name.clone(),
            hash: attachment.hash.clone(),
            on_error: attachment.on_error.clone(),
            parameters: attachment.parameters.clone(),
            version: attachment.version,
            ..Self::default()
        }
    }

    /// Converts this entry, whose name is `name`. The result has no id or timestamp. Returns `None` if the name is
    /// malformed.
    pub fn into_attachment(self, name: &str) -> Option<FilterAttachment> {
        let (topic, group) = name.split_once('@')?;
        Some(FilterAttachment {
            hash: self.hash,
            on_error: self.on_error,
            parameters: self.parameters,
            version: self.version,
            ..FilterAttachment::new(&self.filter, group, topic)
        })
    }
}
