//! The attachments that other broker sets have and this one lacks, because it was away or has joined later. Their groups wait here.
//! A copy would be unsafe: the other set may be the one that has missed a detachment, and its filter would then drop wanted messages.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use minimq_protocol::body::FilterAttachment;

use crate::base::RwLock;

use super::Filters;

/// By the name of the broker set that has them.
type BySet = BTreeMap<String, Vec<FilterAttachment>>;

#[derive(Default)]
pub(crate) struct MissingAttachments {
    by_set: RwLock<BySet>,
    /// Spares pulls the lock.
    has_any: AtomicBool,
}

impl MissingAttachments {
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::SeqCst)
    }

    fn change(&self, change: impl FnOnce(&mut BySet)) {
        let mut by_set = self.by_set.write();
        change(&mut by_set);
        by_set.retain(|_, attachments| !attachments.is_empty());
        self.has_any.store(!by_set.is_empty(), Ordering::SeqCst);
    }

    /// An operator has said what holds for this group and topic.
    pub(super) fn forget(&self, group: &str, topic: &str) {
        self.change(|by_set| {
            for attachments in by_set.values_mut() {
                attachments.retain(|one| one.group != group || one.topic != topic);
            }
        });
    }

    pub(super) fn concerns(&self, group: &str) -> bool {
        self.has_any()
            && self
                .by_set
                .read()
                .values()
                .flatten()
                .any(|one| one.group == group)
    }

    /// Cause and remedy for the first attachment that `is_meant`. That must take no lock.
    pub(super) fn explain(&self, is_meant: impl Fn(&FilterAttachment) -> bool) -> Option<String> {
        self.by_set.read().iter().find_map(|(set, attachments)| {
            let attachment = attachments.iter().find(|one| is_meant(one))?;
            let FilterAttachment { group, topic, .. } = attachment;
            let filter = attachment.filter();
            Some(format!(
                "group {group} gets nothing of topic {topic} here, because this broker lacks the filter {filter} that {set} applies. \
                 Run `mqadmin filterAttach {filter} -g {group} -t {topic}`, or `mqadmin filterDetach -g {group} -t {topic}`"
            ))
        })
    }
}

impl Filters {
    /// Notes the attachments of another broker set. Returns whether this broker has one for each of their groups and topics.
    pub(crate) fn compare_with(&self, set: &str, mut attachments: Vec<FilterAttachment>) -> bool {
        attachments.retain(|one| self.deployed.attached(&one.group, &one.topic).is_none());
        let has_all = attachments.is_empty();
        self.missing
            .change(|by_set| _ = by_set.insert(set.to_owned(), attachments));
        has_all
    }
}
