//! Encodes the answer to a read of a catalog: the changes since the reader's version. If those changes are no longer
//! known, the answer is the whole catalog.

use std::sync::Arc;

use bytes::Bytes;
use minimq_protocol::catalog::map::{Entry, Opaque, Read, Reason, Refusal, Update, Version};
use tokio::sync::{Mutex, watch};

use super::state::{Catalog, Catalogs};
use crate::blocking::in_thread;

/// An answer whose values exceed this size is encoded on a blocking thread.
const MAX_INLINE_BYTES: usize = 64 << 10;

/// Encodes one answer at a time, so that catalog reads use at most one CPU core and do not delay elections.
#[derive(Debug)]
pub(super) struct UpdateEncoder {
    /// Whether this name server uses access control. Each answer includes this flag.
    checks_access: bool,
    /// The last full catalog encoded. When a cluster starts, all its masters request the same one.
    cache: Mutex<Option<CachedFullCatalog>>,
}

#[derive(Debug)]
struct CachedFullCatalog {
    cluster: String,
    version: Version,
    body: Bytes,
}

impl CachedFullCatalog {
    fn is_at_least(&self, cluster: &str, version: &Version) -> bool {
        self.cluster == cluster
            && self.version.id == version.id
            && self.version.revision >= version.revision
    }
}

impl UpdateEncoder {
    pub(super) fn new(checks_access: bool) -> Self {
        Self {
            checks_access,
            cache: Mutex::default(),
        }
    }

    pub(super) async fn encode(
        &self,
        catalogs: &watch::Sender<Catalogs>,
        cluster: &str,
        read: &Read,
    ) -> Result<Bytes, Refusal> {
        // Read the version before waiting for the lock. The answer needs only the changes made before this request
        // arrived, so it can reuse a catalog that another request caches during the wait.
        let version_at_arrival = catalogs.borrow().version(cluster);
        let mut cache = self.cache.lock().await;
        let catalog = catalogs.borrow().get(cluster).map(Arc::clone);
        let mut update = Update::default();
        update.checks_access = self.checks_access;
        let (Some(catalog), Some(version_at_arrival)) = (catalog, version_at_arrival) else {
            return Ok(update.to_wire().into());
        };
        let changed_keys = read
            .known
            .as_ref()
            .and_then(|reader_version| catalog.changed_since(reader_version));
        update.is_whole = changed_keys.is_none();
        let is_cacheable = update.is_whole && read.keys.is_none();
        if is_cacheable
            && let Some(cached) = &*cache
            && cached.is_at_least(cluster, &version_at_arrival)
        {
            return Ok(cached.body.clone());
        }
        match (changed_keys, &read.keys) {
            (Some(changed), None) => add_entries(&mut update, &catalog, changed),
            (Some(changed), Some(requested)) => add_entries(
                &mut update,
                &catalog,
                changed.into_iter().filter(|key| requested.contains(*key)),
            ),
            (None, Some(requested)) => {
                add_entries(&mut update, &catalog, requested.iter().map(String::as_str))
            }
            (None, None) => add_entries(
                &mut update,
                &catalog,
                catalog.entries.keys().map(|key| &**key),
            ),
        }
        let version = catalog.version();
        // Release the `Arc` before encoding: while it is held, a change has to clone the catalog.
        drop(catalog);
        let body = to_wire(update).await?;
        if is_cacheable {
            *cache = Some(CachedFullCatalog {
                cluster: cluster.to_owned(),
                version,
                body: body.clone(),
            });
        }
        Ok(body)
    }
}

/// In an incremental update, a key that the catalog lacks is listed as removed.
fn add_entries<'a>(
    update: &mut Update,
    catalog: &Catalog,
    keys: impl IntoIterator<Item = &'a str>,
) {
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
    if bytes <= MAX_INLINE_BYTES {
        return Ok(update.to_wire().into());
    }
    let encoded = in_thread(move || update.to_wire().into()).await;
    encoded.map_err(|error| Refusal::new(Reason::Busy, error.to_string()))
}
