//! Test fixtures: stores that RocketMQ 4.9.8 wrote (tests/golden/store), each with a JSON manifest of what the Java
//! code read from it.

use std::path::{Path, PathBuf};
use std::process::Command;

use minimq_protocol::message::RecordRef;
use serde_json::Value;

use crate::config::StoreConfig;

pub(crate) struct GoldenStore {
    folder: tempfile::TempDir,
    pub(crate) manifest: Value,
}

fn golden_file(name: &str) -> PathBuf {
    Path::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/golden/store"
    ))
    .join(name)
}

pub(crate) fn manifest(name: &str) -> Value {
    let path = golden_file(&format!("{name}.manifest.json"));
    let text = std::fs::read(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    serde_json::from_slice(&text).expect("a manifest is JSON")
}

impl GoldenStore {
    pub(crate) fn unpack(name: &str) -> Self {
        let folder = tempfile::tempdir().expect("a folder for the store");
        let archive = golden_file(&format!("{name}.tar.gz"));
        let status = Command::new("tar")
            .arg("xzf")
            .arg(&archive)
            .arg("-C")
            .arg(folder.path())
            .status()
            .expect("tar runs");
        assert!(status.success(), "{} unpacks", archive.display());
        Self {
            folder,
            manifest: manifest(name),
        }
    }

    pub(crate) fn root(&self) -> PathBuf {
        self.folder.path().join("store")
    }

    /// Settings with the file sizes of the recorded store.
    pub(crate) fn config(&self) -> StoreConfig {
        let recorded_config = &self.manifest["configUsed"];
        let number = |key: &str| recorded_config[key].as_u64();
        let mut config = StoreConfig::new(self.root());
        // The test must not depend on how full this machine's disk is.
        config.disk_space_clean_forcibly_ratio = 100;
        config.disk_space_warning_level_ratio = 100;
        config.mapped_file_size_commit_log = number("mappedFileSizeCommitLog").expect("a size");
        config.mapped_file_size_consume_queue =
            number("mappedFileSizeConsumeQueue").expect("a size");
        config.max_hash_slot_num = number("maxHashSlotNum").expect("a number") as u32;
        config.max_index_num = number("maxIndexNum").expect("a number") as u32;
        if let Some(len) = number("mappedFileSizeConsumeQueueExt") {
            config.enable_consume_queue_ext = true;
            config.mapped_file_size_consume_queue_ext = len;
        }
        config
    }

    pub(crate) fn records(&self) -> Vec<Vec<u8>> {
        const END_OF_FILE_MAGIC: [u8; 4] = [0xcb, 0xd4, 0x31, 0x94];
        let mut paths: Vec<_> = std::fs::read_dir(self.root().join("commitlog"))
            .expect("a log")
            .map(|e| e.expect("an entry").path())
            .collect();
        paths.sort();
        let mut records = Vec::new();
        for path in paths {
            let bytes = std::fs::read(path).expect("a log file");
            let mut rest = &bytes[..];
            while let Ok(record) = RecordRef::parse_slice(rest) {
                if rest[4..8] == END_OF_FILE_MAGIC {
                    break;
                }
                records.push(record.raw().to_vec());
                rest = &rest[record.size()..];
            }
        }
        assert_eq!(
            records.len() as u64,
            self.manifest["messages"].as_u64().expect("a number")
        );
        records
    }

    /// The store time of each record, by log offset.
    pub(crate) fn store_times(&self) -> std::collections::HashMap<i64, i64> {
        rows(&self.manifest["commitLog"])
            .filter_map(|r| Some((r["physicalOffset"].as_i64()?, r["storeTimestamp"].as_i64()?)))
            .collect()
    }
}

/// The elements of a JSON list. Fails if it is missing or empty.
pub(crate) fn rows(list: &Value) -> impl Iterator<Item = &Value> {
    let rows = list.as_array().expect("a list in the manifest");
    assert!(!rows.is_empty());
    rows.iter()
}
