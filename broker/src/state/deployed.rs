//! The table of deployed filters and their attachments.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use minimq_journal::Change;
use minimq_protocol::body::{
    AttachedFilter, DeployedFilters, FilterAttachment, FilterNote, FilterVersion,
};
use minimq_protocol::filter::on_error::OnError;

use super::mismatches::Mismatches;
use crate::base::{Mutex, RwLock};

/// Maximum number of failures, and of log lines, that are kept for an attachment.
const MAX_NOTES: usize = 20;

/// An attachment with its module and its state at run time.
#[derive(Debug)]
pub(crate) struct ActiveAttachment {
    pub(crate) attachment: FilterAttachment,
    pub(crate) on_error: OnError,
    /// The module's code. Empty if the attachment is an expression, or if the module is missing.
    pub(crate) module: Bytes,
    /// Runtime stats. `stats.attachment` and `stats.mismatches` stay empty here; `to_body` fills them in.
    pub(crate) stats: Mutex<AttachedFilter>,
    pub(crate) mismatches: Mutex<Mismatches>,
    /// How many messages the filter read for each one that it kept, in its last batch. At least 1.
    pub(crate) read_per_kept: AtomicUsize,
    /// Whether a filter server has reported that the module does not read message bodies.
    pub(crate) ignores_bodies: AtomicBool,
    /// The locks of `load_lock`, by the connection id of the filter server.
    load_locks: Mutex<BTreeMap<u64, Weak<tokio::sync::Mutex<()>>>>,
}

impl ActiveAttachment {
    /// Whether the module is missing, so that the group cannot consume. Either it has not been copied from another
    /// master yet, or its journal record is damaged.
    pub(crate) fn lacks_module(&self) -> bool {
        self.module.is_empty() && self.attachment.expression().is_none()
    }

    /// The lock that a pull holds while it sends the module to a filter server, so that concurrent pulls send it only
    /// once.
    pub(crate) fn load_lock(&self, connection: u64) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.load_locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks
            .get(&connection)
            .and_then(Weak::upgrade)
            .unwrap_or_default();
        locks.insert(connection, Arc::downgrade(&lock));
        lock
    }
}

/// Appends a failure or log line to a bounded list. An older entry with the same text is removed.
pub(crate) fn push_filter_note(notes: &mut Vec<FilterNote>, text: &str, now_ms: i64) {
    notes.retain(|note| note.text != text);
    notes.drain(..notes.len().saturating_sub(MAX_NOTES - 1));
    let mut note = FilterNote::default();
    note.text = text.to_owned();
    note.timestamp = now_ms;
    notes.push(note);
}

#[derive(Debug, Default)]
struct Content {
    /// Each version with its module, by filter name and version number.
    versions: BTreeMap<(String, i32), (FilterVersion, Bytes)>,
    /// The attachments, by group and topic.
    attached: BTreeMap<String, BTreeMap<String, Arc<ActiveAttachment>>>,
    /// The bytes received so far of the module that is being deployed.
    pending_module: Vec<u8>,
}

#[derive(Debug, Default)]
pub(crate) struct DeployedFilterTable {
    content: RwLock<Content>,
    /// Lets pulls skip the lock while nothing is attached.
    has_attachments: AtomicBool,
}

impl DeployedFilterTable {
    fn change(&self, update: impl FnOnce(&mut Content)) {
        let mut content = self.content.write();
        update(&mut content);
        self.has_attachments
            .store(!content.attached.is_empty(), Ordering::SeqCst);
    }

    /// Adds the bytes at offset `at` of the module being deployed. A part at offset 0 discards the parts of an
    /// unfinished deployment.
    pub(crate) fn add_part(&self, at: usize, bytes: &[u8]) {
        self.change(|content| {
            content.pending_module.truncate(at);
            content.pending_module.extend_from_slice(bytes);
        });
    }

    /// Stores the parts received so far as the module of `version`, and activates the attachments that lacked this
    /// module.
    pub(crate) fn deploy(&self, version: FilterVersion) {
        let mut awaiting_module = self.all_attached();
        awaiting_module
            .retain(|attached| attached.lacks_module() && attached.attachment.hash == version.hash);
        self.change(|content| {
            let module = std::mem::take(&mut content.pending_module).into_boxed_slice();
            // Discard an incomplete module. A part is missing if its record is damaged, which the journal reports.
            if module.len() as i64 == version.size {
                let key = (version.name.clone(), version.version);
                content.versions.insert(key, (version, module.into()));
            }
        });
        for attached in awaiting_module {
            self.attach(attached.attachment.clone());
        }
    }

    pub(crate) fn delete(&self, name: String, version: i32) {
        self.change(|content| _ = content.versions.remove(&(name, version)));
    }

    pub(crate) fn attach(&self, attachment: FilterAttachment) {
        let module = self.module(&attachment.hash).unwrap_or_default();
        let group = attachment.group.clone();
        let topic = attachment.topic.clone();
        let attached = Arc::new(ActiveAttachment {
            on_error: OnError::parse(&attachment.on_error),
            attachment,
            module,
            stats: Mutex::default(),
            mismatches: Mutex::default(),
            read_per_kept: AtomicUsize::new(1),
            ignores_bodies: AtomicBool::new(false),
            load_locks: Default::default(),
        });
        self.change(|content| {
            _ = content
                .attached
                .entry(group)
                .or_default()
                .insert(topic, attached)
        });
    }

    pub(crate) fn detach(&self, group: &str, topic: &str) {
        self.change(|content| {
            if let Some(topics) = content.attached.get_mut(group) {
                topics.remove(topic);
            }
            content.attached.retain(|_, topics| !topics.is_empty());
        });
    }

    /// Replaces this table's content with that of `other`, which is left empty and must not be in use.
    pub(crate) fn swap(&self, other: &Self) {
        let new = std::mem::take(&mut *other.content.write());
        let mut old = Content::default();
        self.change(|content| old = std::mem::replace(content, new));
        // Drop the old content outside the lock, since that may take a while.
        drop(old);
    }

    pub(crate) fn has_attachment_for(&self, group: &str) -> bool {
        self.has_attachments.load(Ordering::SeqCst)
            && self.content.read().attached.contains_key(group)
    }

    pub(crate) fn attached(&self, group: &str, topic: &str) -> Option<Arc<ActiveAttachment>> {
        self.content.read().attached.get(group)?.get(topic).cloned()
    }

    pub(crate) fn all_attached(&self) -> Vec<Arc<ActiveAttachment>> {
        let content = self.content.read();
        content
            .attached
            .values()
            .flat_map(BTreeMap::values)
            .cloned()
            .collect()
    }

    pub(crate) fn version(&self, name: &str, version: i32) -> Option<(FilterVersion, Bytes)> {
        self.content
            .read()
            .versions
            .get(&(name.to_owned(), version))
            .cloned()
    }

    pub(crate) fn module(&self, hash: &str) -> Option<Bytes> {
        let content = self.content.read();
        let (_, module) = content
            .versions
            .values()
            .find(|(version, _)| version.hash == hash)?;
        Some(module.clone())
    }

    pub(crate) fn versions(&self) -> Vec<FilterVersion> {
        let content = self.content.read();
        content
            .versions
            .values()
            .map(|(version, _)| version.clone())
            .collect()
    }

    pub(crate) fn to_body(&self) -> DeployedFilters {
        let with_stats = |active: Arc<ActiveAttachment>| {
            let mut stats = active.stats.lock().clone();
            stats.attachment = active.attachment.clone();
            stats.mismatches = active.mismatches.lock().total.clone();
            stats
        };
        let mut body = DeployedFilters::default();
        body.attached = self.all_attached().into_iter().map(with_stats).collect();
        body.versions = self.versions();
        body
    }

    /// The changes that rebuild this table, with modules in parts of at most `max_part_len` bytes.
    pub(crate) fn changes(&self, max_part_len: usize) -> impl Iterator<Item = Change> + use<> {
        let versions: Vec<_> = self.content.read().versions.values().cloned().collect();
        let versions = versions
            .into_iter()
            .flat_map(move |(version, module)| module_changes(version, module, max_part_len));
        let attached = self.all_attached().into_iter();
        versions
            .chain(attached.map(|active| Change::FilterAttached(active.attachment.clone().into())))
    }
}

pub(crate) fn module_changes(
    version: FilterVersion,
    module: Bytes,
    max_part_len: usize,
) -> impl Iterator<Item = Change> {
    let parts = (0..module.len())
        .step_by(max_part_len)
        .map(move |at| Change::ModulePart {
            at,
            bytes: module.slice(at..module.len().min(at + max_part_len)),
        });
    parts.chain([Change::FilterDeployed(version)])
}
