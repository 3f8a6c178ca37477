//! Encodes what readers get: the changes since their version, or a whole catalog.

use std::sync::Arc;

use bytes::Bytes;
use minimq_protocol::internal::catalog::map::{
    Entry, Opaque, Read, Reason, Refusal, Update, Version,
};
use tokio::sync::{Mutex, watch};

use super::state::{Catalog, Catalogs};

/// An answer with more bytes of values is encoded on another thread.
const LARGE_ANSWER: usize = 64 << 10;

/// Encodes one answer at a time, so that readers leave the other cores to elections.
#[derive(Debug)]
pub(super) struct Updates {
    checks_access: bool,
    /// When a cluster starts, all its sets ask for the same.
    last_whole: Mutex<Option<Whole>>,
}

#[derive(Debug)]
struct Whole {
    cluster: String,
    version: Version,
    body: Bytes,
}

impl Whole {
    fn includes(&self, cluster: &str, version: &Version) -> bool {
        self.cluster == cluster
            && self.version.id == version.id
            && self.version.revision >= version.revision
    }
}

impl Updates {
    pub(super) fn new(checks_access: bool) -> Self {
        Self {
            checks_access,
            last_whole: Mutex::default(),
        }
    }

    pub(super) async fn encode(
        &self,
        catalogs: &watch::Sender<Catalogs>,
        cluster: &str,
        read: &Read,
    ) -> Result<Bytes, Refusal> {
        let at_arrival = catalogs.borrow().version(cluster);
        let mut last_whole = self.last_whole.lock().await;
        let catalog = catalogs.borrow().get(cluster).map(Arc::clone);
        let mut update = Update::default();
        update.checks_access = self.checks_access;
        let (Some(catalog), Some(at_arrival)) = (catalog, at_arrival) else {
            return Ok(update.to_wire().into());
        };
        let changed = read
            .known
            .as_ref()
            .and_then(|known| catalog.changed_since(known));
        update.is_whole = changed.is_none();
        let is_shared = update.is_whole && read.keys.is_none();
        if is_shared
            && let Some(whole) = &*last_whole
            && whole.includes(cluster, &at_arrival)
        {
            return Ok(whole.body.clone());
        }
        match (changed, &read.keys) {
            (Some(changed), None) => fill(&mut update, &catalog, changed),
            (Some(changed), Some(wanted)) => fill(
                &mut update,
                &catalog,
                changed.into_iter().filter(|key| wanted.contains(*key)),
            ),
            (None, Some(wanted)) => fill(&mut update, &catalog, wanted.iter().map(String::as_str)),
            (None, None) => fill(
                &mut update,
                &catalog,
                catalog.entries.keys().map(|key| &**key),
            ),
        }
        let version = catalog.version();
        // While it is shared, a change has to copy it.
        drop(catalog);
        let body = to_wire(update).await?;
        if is_shared {
            *last_whole = Some(Whole {
                cluster: cluster.to_owned(),
                version,
                body: body.clone(),
            });
        }
        Ok(body)
    }
}

fn fill<'a>(update: &mut Update, catalog: &Catalog, keys: impl IntoIterator<Item = &'a str>) {
    update.version = Some(catalog.version());
    for key in keys {
        match catalog.entries.get(key) {
            Some(stored) => update.entries.push(Entry::new(
                key.to_owned(),
                stored.revision,
                Opaque(stored.value.to_string()),
            )),
            None if update.is_whole => {}
            None => update.removed.push(key.to_owned()),
        }
    }
}

async fn to_wire(update: Update) -> Result<Bytes, Refusal> {
    let bytes: usize = update.entries.iter().map(|entry| entry.value.0.len()).sum();
    if bytes <= LARGE_ANSWER {
        return Ok(update.to_wire().into());
    }
    let encoded = tokio::task::spawn_blocking(move || update.to_wire().into()).await;
    encoded.map_err(|error| Refusal::new(Reason::Busy, error.to_string()))
}
