//! The modules and attachments of deployed filters. Only the journal changes them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use minimq_protocol::body::{
    AttachedFilter, DeployedFilters, FilterAttachment, FilterNote, FilterVersion,
};
use minimq_protocol::internal::on_error::OnError;

use crate::base::{Mutex, RwLock};

use super::change::Change;
use super::mismatches::Mismatches;

/// Failures and log lines that are kept for an attachment, each.
const NOTES: usize = 20;

/// An attachment in use.
#[derive(Debug)]
pub(crate) struct Attached {
    pub(crate) attachment: FilterAttachment,
    pub(crate) on_error: OnError,
    /// Empty for an expression.
    pub(crate) module: Bytes,
    /// Its fields `attachment` and `mismatches` stay empty.
    pub(crate) figures: Mutex<AttachedFilter>,
    pub(crate) mismatches: Mutex<Mismatches>,
    /// How many messages its last batch had for each one that it kept. At least 1.
    pub(crate) read_per_kept: AtomicUsize,
    /// Whether a filter server has said that the module needs no bodies.
    pub(crate) ignores_bodies: AtomicBool,
    /// By the connection of a filter server.
    loading: Mutex<BTreeMap<u64, Weak<tokio::sync::Mutex<()>>>>,
}

impl Attached {
    /// Whether its group must wait, because the module has yet to come from another set, or its record is damaged.
    pub(crate) fn lacks_module(&self) -> bool {
        self.module.is_empty() && self.attachment.expression().is_none()
    }

    /// The lock that is held while a filter server gets the module, so that the pulls of many queues send it once.
    pub(crate) fn loading_at(&self, connection: u64) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = self.loading.lock();
        all.retain(|_, lock| lock.strong_count() > 0);
        let lock = all
            .get(&connection)
            .and_then(Weak::upgrade)
            .unwrap_or_default();
        all.insert(connection, Arc::downgrade(&lock));
        lock
    }
}

/// Adds a note. One with the same text makes room for it.
pub(crate) fn note(notes: &mut Vec<FilterNote>, text: &str, now_ms: i64) {
    notes.retain(|note| note.text != text);
    notes.drain(..notes.len().saturating_sub(NOTES - 1));
    let mut note = FilterNote::default();
    note.text = text.to_owned();
    note.timestamp = now_ms;
    notes.push(note);
}

#[derive(Debug, Default)]
struct Content {
    versions: BTreeMap<(String, i32), (FilterVersion, Bytes)>,
    /// By group and topic.
    attached: BTreeMap<String, BTreeMap<String, Arc<Attached>>>,
    /// The parts of the module whose version follows.
    parts: Vec<u8>,
}

/// The table.
#[derive(Debug, Default)]
pub(crate) struct Deployed {
    content: RwLock<Content>,
    /// Spares pulls the lock while nothing is attached.
    has_attachments: AtomicBool,
}

impl Deployed {
    fn change(&self, change: impl FnOnce(&mut Content)) {
        let mut content = self.content.write();
        change(&mut content);
        self.has_attachments
            .store(!content.attached.is_empty(), Ordering::SeqCst);
    }

    pub(crate) fn add_part(&self, at: usize, bytes: &[u8]) {
        self.change(|content| {
            content.parts.truncate(at);
            content.parts.extend_from_slice(bytes);
        });
    }

    pub(crate) fn deploy(&self, version: FilterVersion) {
        let mut waiting = self.all_attached();
        waiting
            .retain(|attached| attached.lacks_module() && attached.attachment.hash == version.hash);
        self.change(|content| {
            let module = std::mem::take(&mut content.parts).into_boxed_slice();
            // A part is missing if its record is damaged. The journal reports that.
            if module.len() as i64 == version.size {
                let key = (version.name.clone(), version.version);
                content.versions.insert(key, (version, module.into()));
            }
        });
        for attached in waiting {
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
        let attached = Arc::new(Attached {
            on_error: OnError::parse(&attachment.on_error),
            attachment,
            module,
            figures: Mutex::default(),
            mismatches: Mutex::default(),
            read_per_kept: AtomicUsize::new(1),
            ignores_bodies: AtomicBool::new(false),
            loading: Default::default(),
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

    /// Takes the content of a table that nobody else uses.
    pub(crate) fn swap(&self, other: &Self) {
        let new = std::mem::take(&mut *other.content.write());
        let mut old = Content::default();
        self.change(|own| old = std::mem::replace(own, new));
        // Not under the lock, since that may take a while.
        drop(old);
    }

    /// Whether the group has an attachment for any topic.
    pub(crate) fn concerns(&self, group: &str) -> bool {
        self.has_attachments.load(Ordering::SeqCst)
            && self.content.read().attached.contains_key(group)
    }

    pub(crate) fn attached(&self, group: &str, topic: &str) -> Option<Arc<Attached>> {
        self.content.read().attached.get(group)?.get(topic).cloned()
    }

    pub(crate) fn all_attached(&self) -> Vec<Arc<Attached>> {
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

    /// The module of any version with this hash.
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
        let with_figures = |one: Arc<Attached>| {
            let mut figures = one.figures.lock().clone();
            figures.attachment = one.attachment.clone();
            figures.mismatches = one.mismatches.lock().total.clone();
            figures
        };
        let mut body = DeployedFilters::default();
        body.attached = self.all_attached().into_iter().map(with_figures).collect();
        body.versions = self.versions();
        body
    }

    /// The changes that make this table. A part of a module has at most `part` bytes.
    pub(crate) fn changes(&self, part: usize) -> impl Iterator<Item = Change> + use<> {
        let versions: Vec<_> = self.content.read().versions.values().cloned().collect();
        let versions = versions
            .into_iter()
            .flat_map(move |(version, module)| module_changes(version, module, part));
        let attached = self.all_attached().into_iter();
        versions.chain(attached.map(|one| Change::FilterAttached(one.attachment.clone().into())))
    }
}

/// The changes that deploy a version, in parts of at most `part` bytes.
pub(crate) fn module_changes(
    version: FilterVersion,
    module: Bytes,
    part: usize,
) -> impl Iterator<Item = Change> {
    let parts = (0..module.len())
        .step_by(part)
        .map(move |at| Change::ModulePart {
            at,
            bytes: module.slice(at..module.len().min(at + part)),
        });
    parts.chain([Change::FilterDeployed(version)])
}
