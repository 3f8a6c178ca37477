//! Tells this broker's own exports in `config/` from *foreign* files, which an operator, RocketMQ or an earlier release
//! has written. At startup, a foreign file may be imported, and then replaces its table. An export is not imported,
//! since the journal has the same data.
//!
//! `config/exported.properties` lists the CRC-32 of each export. Before an export is written, both its old and its new
//! checksum are listed, so that a crash in between does not make it look foreign.
//!
//! The files are *covered* while the journal has all their data. Only then are checksums listed. The checksum file
//! has three states:
//!
//! * Missing: this release has never run on the store. Every file is foreign.
//! * With checksums (`mark_covered_by_journal`): the normal state, entered once the journal's copy of the tables is on
//!   disk.
//! * Empty (`mark_for_import`): this broker is a slave that polls its tables from a master without a journal. The files
//!   are then the only copy of the tables on disk, so even its own exports must look foreign.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use minimq_common::atomic_file;
use minimq_common::atomic_file::AtomicFileError;
use minimq_common::properties_file::{PropertiesFile, append_pair};

use crate::base::{Mutex, rank};
use crate::migrate::table_changes;

pub(crate) const TOPICS: &str = "topics.json";
pub(crate) const GROUPS: &str = "subscriptionGroup.json";
pub(crate) const OFFSETS: &str = "consumerOffset.json";
pub(crate) const DELAYS: &str = "delayOffset.json";
const FILES: [&str; 4] = [TOPICS, GROUPS, OFFSETS, DELAYS];

const CHECKSUM_FILE: &str = "exported.properties";
const CHECKSUM_FILE_HEADER: &str = "# Checksums of the files that the broker exported. A file with another checksum \
    replaces its table at the next start.\n";

/// For each file, the checksums of the contents that this broker has exported.
type Checksums = BTreeMap<&'static str, Vec<u32>>;

#[derive(Debug)]
pub(crate) struct Exports {
    folder: PathBuf,
    /// `None` if there is no checksum file.
    checksums: Mutex<Option<Checksums>, { rank::FILE }>,
    is_covered_by_journal: AtomicBool,
}

impl Exports {
    pub(crate) fn open(root: &Path) -> Result<Self, AtomicFileError> {
        let folder = root.join("config");
        let checksum_file =
            atomic_file::read_with_fallback(&folder.join(CHECKSUM_FILE), PropertiesFile::parse)?;
        let checksums_in = |file: &PropertiesFile, name| {
            let checksums = file.get(name).unwrap_or_default().split(',');
            checksums
                .filter_map(|checksum| checksum.parse().ok())
                .collect()
        };
        let checksums = checksum_file.map(|file| {
            FILES
                .map(|name| (name, checksums_in(&file.value, name)))
                .into()
        });
        Ok(Self {
            folder,
            checksums: Mutex::new(checksums),
            is_covered_by_journal: AtomicBool::new(false),
        })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    pub(crate) fn has_checksum_file(&self) -> bool {
        self.checksums.lock().is_some()
    }

    pub(crate) fn has_checksums(&self) -> bool {
        let checksums = self.checksums.lock();
        checksums
            .iter()
            .flat_map(Checksums::values)
            .any(|known| !known.is_empty())
    }

    /// Whether the file has an unlisted checksum, or a change log of a release up to 0.1.1 lies beside it. A missing
    /// file is not in itself foreign.
    pub(crate) fn is_foreign(&self, name: &str) -> Result<bool, AtomicFileError> {
        let checksums = self.checksums.lock();
        let known = checksums.as_ref().and_then(|checksums| checksums.get(name));
        let is_unknown = |checksum| known.is_none_or(|known| !known.contains(&checksum));
        Ok(self.checksum_of(name)?.is_some_and(is_unknown)
            || table_changes::exists(&self.path(name))?)
    }

    /// Whether this broker has exported here before, and no file has become foreign since.
    pub(crate) fn are_all_exported(&self) -> Result<bool, AtomicFileError> {
        for name in FILES {
            if self.is_foreign(name)? {
                return Ok(false);
            }
        }
        Ok(self.path(TOPICS).exists())
    }

    fn checksum_of(&self, name: &str) -> Result<Option<u32>, AtomicFileError> {
        let path = self.path(name);
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Some(crc32fast::hash(&bytes))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(table_changes::io_error("read", &path, error)),
        }
    }

    pub(crate) fn is_covered_by_journal(&self) -> bool {
        self.is_covered_by_journal.load(Ordering::Acquire)
    }

    /// Records that the journal has all data of the files, so that no start imports them unless they change.
    pub(crate) fn mark_covered_by_journal(&self) -> Result<(), AtomicFileError> {
        let mut checksums = self.checksums.lock();
        let mut current = Checksums::new();
        for name in FILES {
            current.insert(
                name,
                self.checksum_of(name)?.into_iter().collect::<Vec<_>>(),
            );
        }
        let is_listed = |(name, on_disk): (&&str, &Vec<u32>)| {
            let known = checksums.as_ref().and_then(|checksums| checksums.get(name));
            known.is_some_and(|known| on_disk.iter().all(|checksum| known.contains(checksum)))
        };
        if !current.iter().all(is_listed) {
            self.write_checksum_file(&current)?;
        }
        *checksums = Some(current);
        for name in [TOPICS, GROUPS] {
            table_changes::remove(&self.path(name))?;
        }
        self.is_covered_by_journal.store(true, Ordering::Release);
        Ok(())
    }

    /// Makes the next start import the files. Called before the tables get content that the journal lacks.
    pub(crate) fn mark_for_import(&self) -> Result<(), AtomicFileError> {
        let mut checksums = self.checksums.lock();
        self.is_covered_by_journal.store(false, Ordering::Release);
        if checksums
            .as_ref()
            .is_none_or(|checksums| !checksums.is_empty())
        {
            self.write_checksum_file(&Checksums::new())?;
            *checksums = Some(Checksums::new());
        }
        Ok(())
    }

    /// Writes a file, unless it already has this content. `content` is called under a lock, so that an older state
    /// never replaces a newer one.
    pub(crate) fn write(
        &self,
        name: &'static str,
        content: impl FnOnce() -> Vec<u8>,
    ) -> Result<(), AtomicFileError> {
        let mut checksums = self.checksums.lock();
        let content = content();
        let old = self.checksum_of(name)?;
        let new = crc32fast::hash(&content);
        if old == Some(new) {
            return Ok(());
        }
        if let Some(checksums) = checksums.as_mut().filter(|_| self.is_covered_by_journal()) {
            checksums.insert(name, old.into_iter().chain([new]).collect());
            self.write_checksum_file(checksums)?;
        }
        atomic_file::write_with_backup(&self.path(name), &content)
    }

    /// Drops the checksums of the files' previous content, so that a previous file is imported if an operator puts it
    /// back. Called after the last export at shutdown.
    pub(crate) fn forget_previous_checksums(&self) -> Result<(), AtomicFileError> {
        let mut checksums = self.checksums.lock();
        let Some(checksums) = checksums.as_mut().filter(|_| self.is_covered_by_journal()) else {
            return Ok(());
        };
        if checksums.values().all(|known| known.len() <= 1) {
            return Ok(());
        }
        for (name, known) in checksums.iter_mut() {
            let current = self.checksum_of(name)?;
            known.retain(|checksum| Some(*checksum) == current);
        }
        self.write_checksum_file(checksums)
    }

    fn write_checksum_file(&self, checksums: &Checksums) -> Result<(), AtomicFileError> {
        let mut text = CHECKSUM_FILE_HEADER.to_owned();
        for (name, checksums) in checksums {
            let checksums: Vec<String> = checksums.iter().map(u32::to_string).collect();
            append_pair(&mut text, name, &checksums.join(","));
        }
        atomic_file::write_with_backup(&self.path(CHECKSUM_FILE), text.as_bytes())
    }
}
