//! The KV configuration (`KVConfigManager` of RocketMQ 4.9.8). A change is written to the file before readers see it.
//! Reading takes no lock.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use minimq_common::atomic_file::{self, AtomicFileError, Origin};
use minimq_protocol::body::{BodyError, Flavour, KvConfigTable, KvTable};
use parking_lot::Mutex;

/// The namespace of the order configurations, keyed by topic.
pub const ORDER_TOPIC_CONFIG: &str = "ORDER_TOPIC_CONFIG";

/// Namespace → key → value.
type Table = BTreeMap<String, BTreeMap<String, String>>;

/// The table and its file.
#[derive(Debug)]
pub struct KvConfig {
    path: PathBuf,
    max_bytes: usize,
    table: ArcSwap<Table>,
    write_lock: Mutex<()>,
}

/// Why a change was not made.
#[derive(Debug, thiserror::Error)]
pub enum KvError {
    /// The file could not be read or written.
    #[error(transparent)]
    File(#[from] AtomicFileError),
    /// The table would become too large.
    #[error(
        "the KV configuration would have {len} bytes, but {limit} are allowed (maxKvConfigSize)"
    )]
    TooLarge {
        /// Size of names, keys and values.
        len: usize,
        limit: usize,
    },
}

#[derive(Debug, thiserror::Error)]
enum ParseTableError {
    #[error(transparent)]
    Json(#[from] BodyError),
    #[error("it has no configTable")]
    NoTable,
}

impl KvConfig {
    /// Reads the file. If it is missing, the table is empty. If it is broken, its backup is used.
    ///
    /// # Errors
    /// The file and its backup are broken or cannot be read.
    pub fn load(path: PathBuf, max_bytes: usize) -> Result<Self, AtomicFileError> {
        let read = atomic_file::read_with_fallback(&path, |bytes| {
            KvConfigTable::from_json(bytes)?
                .config_table
                .ok_or(ParseTableError::NoTable)
        })?;
        let mut table = Table::default();
        if let Some(read) = read {
            if let Origin::Backup(reason) = read.origin {
                tracing::warn!("{} is broken ({reason}): using its backup", path.display());
            }
            table = read.value;
        }
        Ok(Self {
            path,
            max_bytes,
            table: ArcSwap::from_pointee(table),
            write_lock: Mutex::new(()),
        })
    }

    pub fn get(&self, namespace: &str, key: &str) -> Option<String> {
        let table = self.table.load();
        table.get(namespace)?.get(key).cloned()
    }

    /// Returns a whole namespace, or `None` if it does not exist.
    pub fn list(&self, namespace: &str) -> Option<KvTable> {
        let table = self.table.load();
        let items = table.get(namespace)?;
        Some(KvTable {
            table: items.clone(),
        })
    }

    /// Returns the keys with this value, joined by `;`. `None` if the namespace does not exist.
    pub fn keys_with_value(&self, namespace: &str, value: &str) -> Option<String> {
        let table = self.table.load();
        let items = table.get(namespace)?.iter();
        let keys: Vec<&str> = items
            .filter(|(_, stored)| *stored == value)
            .map(|(key, _)| key.as_str())
            .collect();
        Some(keys.join(";"))
    }

    /// The namespace `ORDER_TOPIC_CONFIG`, encoded as the body of the answer to a broker's registration.
    pub fn order_topics(&self) -> Option<Bytes> {
        Some(self.list(ORDER_TOPIC_CONFIG)?.to_wire().into())
    }

    /// Sets a value. Blocks until it is on disk.
    ///
    /// # Errors
    /// [`KvError`]. The table is unchanged.
    pub fn put(&self, namespace: &str, key: &str, value: &str) -> Result<(), KvError> {
        self.change(|namespaces| {
            let items = namespaces.entry(namespace.to_owned()).or_default();
            items.insert(key.to_owned(), value.to_owned());
        })
    }

    /// Deletes a key. Its namespace remains, even if it is empty. Blocks until the change is on disk.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub fn delete(&self, namespace: &str, key: &str) -> Result<(), KvError> {
        self.change(|namespaces| {
            if let Some(items) = namespaces.get_mut(namespace) {
                items.remove(key);
            }
        })
    }

    /// Deletes all keys of a namespace that have this value.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub fn delete_value(&self, namespace: &str, value: &str) -> Result<(), KvError> {
        self.change(|namespaces| {
            if let Some(items) = namespaces.get_mut(namespace) {
                items.retain(|_, stored| stored != value);
            }
        })
    }

    /// Logs the whole table.
    pub fn log(&self) {
        let table = self.table.load();
        tracing::info!("--------------------------------------------------------");
        tracing::info!("configTable SIZE: {}", table.len());
        for (namespace, items) in table.iter() {
            for (key, value) in items {
                tracing::info!("configTable NS: {namespace} Key: {key} Value: {value}");
            }
        }
    }

    /// A change that does not grow the table is allowed even above the size limit.
    fn change(&self, change: impl FnOnce(&mut Table)) -> Result<(), KvError> {
        let _one_at_a_time = self.write_lock.lock();
        let mut table = (**self.table.load()).clone();
        let len_before = size(&table);
        change(&mut table);
        let len = size(&table);
        if len > self.max_bytes && len > len_before {
            return Err(KvError::TooLarge {
                len,
                limit: self.max_bytes,
            });
        }
        let file = KvConfigTable {
            config_table: Some(table.clone()),
        };
        atomic_file::write_with_backup(&self.path, &file.to_json(Flavour::Fastjson))?;
        self.table.store(Arc::new(table));
        Ok(())
    }
}

/// Bytes of all names, keys and values.
fn size(table: &Table) -> usize {
    let item_len = |(key, value): (&String, &String)| key.len() + value.len();
    let namespaces = table.iter();
    namespaces
        .map(|(name, items)| name.len() + items.iter().map(item_len).sum::<usize>())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(folder: &tempfile::TempDir) -> KvConfig {
        KvConfig::load(folder.path().join("ns/kvConfig.json"), 1000).unwrap()
    }

    #[test]
    fn values_and_empty_namespaces_survive_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let kv = open(&folder);
        kv.put("NS", "ключ", "väl;=\u{1F600}").unwrap();
        kv.put("NS", "b", "2").unwrap();
        kv.put("EMPTY", "x", "1").unwrap();
        kv.delete("EMPTY", "x").unwrap();
        kv.delete("NEVER", "x").unwrap();
        let kv = open(&folder);
        assert_eq!(kv.get("NS", "ключ").as_deref(), Some("väl;=\u{1F600}"));
        assert_eq!(kv.list("NS").unwrap().table.len(), 2);
        assert!(kv.list("EMPTY").unwrap().table.is_empty());
        assert!(kv.list("NEVER").is_none());
        assert_eq!(kv.get("NS", "none"), None);
    }

    #[test]
    fn keys_can_be_found_and_deleted_by_value() {
        let folder = tempfile::tempdir().unwrap();
        let kv = open(&folder);
        for (key, value) in [("10.0.0.1", "p1"), ("10.0.0.2", "p2"), ("10.0.0.3", "p1")] {
            kv.put("PROJECT_CONFIG", key, value).unwrap();
        }
        let keys = |value| kv.keys_with_value("PROJECT_CONFIG", value);
        assert_eq!(keys("p1").as_deref(), Some("10.0.0.1;10.0.0.3"));
        assert_eq!(keys("p3").as_deref(), Some(""));
        assert_eq!(kv.keys_with_value("OTHER", "p1"), None);
        kv.delete_value("PROJECT_CONFIG", "p1").unwrap();
        assert_eq!(kv.list("PROJECT_CONFIG").unwrap().table.len(), 1);
    }

    #[test]
    fn the_order_configurations_are_sent_while_their_namespace_exists() {
        let folder = tempfile::tempdir().unwrap();
        let kv = open(&folder);
        assert_eq!(kv.order_topics(), None);
        kv.put(ORDER_TOPIC_CONFIG, "T", "a:4;b:4").unwrap();
        let body = kv.order_topics().unwrap();
        assert_eq!(&body[..], br#"{"table":{"T":"a:4;b:4"}}"#);
        assert_eq!(open(&folder).order_topics(), Some(body));
        kv.delete(ORDER_TOPIC_CONFIG, "T").unwrap();
        assert_eq!(&kv.order_topics().unwrap()[..], br#"{"table":{}}"#);
    }

    #[test]
    fn a_change_that_fails_or_exceeds_the_limit_has_no_effect() {
        let folder = tempfile::tempdir().unwrap();
        let kv = open(&folder);
        kv.put("NS", "k", "1").unwrap();
        let error = kv.put("NS", "big", &"x".repeat(1000)).unwrap_err();
        assert!(
            matches!(error, KvError::TooLarge { limit: 1000, .. }),
            "{error}"
        );
        std::fs::remove_dir_all(folder.path().join("ns")).unwrap();
        std::fs::write(folder.path().join("ns"), "a file where the folder was").unwrap();
        let error = kv.put("NS", "k", "2").unwrap_err();
        assert!(matches!(error, KvError::File(_)), "{error}");
        assert_eq!(kv.get("NS", "k").as_deref(), Some("1"));
        assert_eq!(kv.get("NS", "big"), None);
    }

    #[test]
    fn a_broken_file_is_an_error_unless_its_backup_is_valid() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("kvConfig.json");
        for broken in ["{", "{}", "[1]", "\u{1}"] {
            std::fs::write(&path, broken).unwrap();
            let error = KvConfig::load(path.clone(), 1000).unwrap_err();
            assert!(error.to_string().contains("kvConfig.json"), "{error}");
            assert_eq!(std::fs::read_to_string(&path).unwrap(), broken);
        }
        std::fs::write(
            folder.path().join("kvConfig.json.bak"),
            r#"{"configTable":{"N":{"k":"v"}}}"#,
        )
        .unwrap();
        let kv = KvConfig::load(path, 1000).unwrap();
        assert_eq!(kv.get("N", "k").as_deref(), Some("v"));
    }
}
