//! Tracks the attachments that other broker sets have and this one lacks, because this set was down when the
//! operator attached the filter, or joined the cluster later.
//!
//! To avoid delivering unfiltered messages, this broker gives the group nothing from that topic until an operator
//! repeats the attach or detach. It cannot just copy the attachment, because the other set may instead have missed a
//! detach. The filter would then drop messages that the group needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use minimq_protocol::body::FilterAttachment;

use crate::base::RwLock;

use super::Filters;

type BySet = BTreeMap<String, Vec<FilterAttachment>>;

#[derive(Default)]
pub(crate) struct MissingAttachments {
    by_set: RwLock<BySet>,
    /// Whether `by_set` is non-empty, so that pulls can skip the lock.
    has_any: AtomicBool,
    /// The sets with attachments that this broker lacks and is not authorized to see.
    sets_with_hidden_attachments: RwLock<BTreeSet<String>>,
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

    /// Once the catalog has taken over the attachments, sets need not be compared.
    pub(crate) fn forget_all(&self) {
        self.change(BySet::clear);
        self.sets_with_hidden_attachments.write().clear();
    }

    pub(super) fn forget(&self, group: &str, topic: &str) {
        self.change(|by_set| {
            for attachments in by_set.values_mut() {
                attachments
                    .retain(|attachment| attachment.group != group || attachment.topic != topic);
            }
        });
    }

    pub(super) fn topics(&self) -> BTreeSet<String> {
        let by_set = self.by_set.read();
        by_set
            .values()
            .flatten()
            .map(|attachment| attachment.topic.clone())
            .collect()
    }

    pub(super) fn affects_group(&self, group: &str) -> bool {
        self.has_any()
            && self
                .by_set
                .read()
                .values()
                .flatten()
                .any(|attachment| attachment.group == group)
    }

    /// Describes cause and remedy for the first missing attachment that matches `predicate`, which must not take a
    /// lock.
    pub(super) fn explain(&self, predicate: impl Fn(&FilterAttachment) -> bool) -> Option<String> {
        if !self.has_any() {
            return None;
        }
        self.by_set.read().iter().find_map(|(set, attachments)| {
            let attachment = attachments.iter().find(|attachment| predicate(attachment))?;
            let FilterAttachment { group, topic, .. } = attachment;
            // This text appears in health reports, so omit the expression, which may contain a secret.
            let filter = match attachment.expression() {
                Some(_) => "--where EXPRESSION".to_owned(),
                None => attachment.filter(),
            };
            Some(format!(
                "group {group} gets nothing of topic {topic} here, because this broker lacks the filter {filter} that \
                 {set} applies. Run `mqadmin filter attach {filter} -g {group} -t {topic}`, or `mqadmin filter detach \
                 -g {group} -t {topic}`"
            ))
        })
    }

    /// Describes cause and remedy if this broker lacks an attachment that it may not see. The broker cannot block the
    /// affected group then, because it does not know the group's name.
    pub(super) fn explain_unknown_attachments(&self) -> Option<String> {
        self.sets_with_hidden_attachments.read().first().map(|set| {
            format!(
                "a filtered group may get unfiltered messages here, because {set} applies filters that this broker \
                 lacks and may not see. Repeat `mqadmin filter attach`, and give this broker an admin account in \
                 accessKey and secretKey"
            )
        })
    }
}

impl Filters {
    /// Records which attachments of another set are missing here, and returns `true` if none is. `hidden_count` is the
    /// number of that set's attachments that this broker's account may not see.
    pub(crate) fn compare_with(
        &self,
        set: &str,
        mut attachments: Vec<FilterAttachment>,
        hidden_count: usize,
    ) -> bool {
        let visible_count = attachments.len();
        attachments.retain(|attachment| {
            self.deployed
                .attached(&attachment.group, &attachment.topic)
                .is_none()
        });
        let shared_count = visible_count - attachments.len();
        // Any local attachment that is not among the other set's visible ones could be one of its hidden ones. If there
        // are fewer such attachments than `hidden_count`, a hidden one must be missing here.
        let local_count = self.deployed.all_attached().len();
        let lacks_hidden = local_count.saturating_sub(shared_count) < hidden_count;
        if lacks_hidden {
            self.missing
                .sets_with_hidden_attachments
                .write()
                .insert(set.to_owned());
        } else {
            self.missing
                .sets_with_hidden_attachments
                .write()
                .remove(set);
        }
        self.missing
            .change(|by_set| _ = by_set.insert(set.to_owned(), attachments));
        shared_count == visible_count && !lacks_hidden
    }
}
