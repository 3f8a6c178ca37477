//! Tells the files that this broker exported from those that an operator, RocketMQ or an earlier release wrote.
//!
//! `config/exported.properties` lists the CRC-32 of each export. It is written before the file, and names both the old and the
//! new content, so that a crash in between does not make the file look foreign.

pub(crate) mod legacy;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use minimq_common::atomic_file;
use minimq_common::atomic_file::AtomicFileError;
use minimq_common::properties_file::{PropertiesFile, append_pair};

use crate::base::{Mutex, rank};

pub(crate) const TOPICS: &str = "topics.json";
pub(crate) const GROUPS: &str = "subscriptionGroup.json";
pub(crate) const OFFSETS: &str = "consumerOffset.json";
pub(crate) const DELAYS: &str = "delayOffset.json";
const FILES: [&str; 4] = [TOPICS, GROUPS, OFFSETS, DELAYS];

const LIST: &str = "exported.properties";
const HEAD: &str = "# Checksums of the files that the broker exported. A file with another checksum replaces its table at the next start.\n";

/// For each file, the checksums that it may have if it is an export.
type Sums = BTreeMap<&'static str, Vec<u32>>;

/// The exported files of a store.
#[derive(Debug)]
pub(crate) struct Exports {
    folder: PathBuf,
    /// `None`: there is no list, so this release has never had the store.
    sums: Mutex<Option<Sums>, { rank::FILE }>,
    /// Whether the journal has all that the files have. Otherwise the next start has to take them.
    is_claimed: AtomicBool,
}

impl Exports {
    pub(crate) fn open(root: &Path) -> Result<Self, AtomicFileError> {
        let folder = root.join("config");
        let list = atomic_file::read_with_fallback(&folder.join(LIST), PropertiesFile::parse)?;
        let sums_in = |list: &PropertiesFile, name| {
            let sums = list.get(name).unwrap_or_default().split(',');
            sums.filter_map(|sum| sum.parse().ok()).collect()
        };
        let sums = list.map(|list| FILES.map(|name| (name, sums_in(&list.value, name))).into());
        Ok(Self {
            folder,
            sums: Mutex::new(sums),
            is_claimed: AtomicBool::new(false),
        })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// Whether this release has had the store before.
    pub(crate) fn has_list(&self) -> bool {
        self.sums.lock().is_some()
    }

    /// Whether the list has checksums, so that the journal had all that the files had. See [`Exports::release`].
    pub(crate) fn has_sums(&self) -> bool {
        let sums = self.sums.lock();
        sums.iter()
            .flat_map(Sums::values)
            .any(|known| !known.is_empty())
    }

    /// Whether somebody else has written the file. A missing file is not foreign.
    pub(crate) fn is_foreign(&self, name: &str) -> Result<bool, AtomicFileError> {
        let sums = self.sums.lock();
        let known = sums.as_ref().and_then(|sums| sums.get(name));
        let is_unknown = |sum| known.is_none_or(|known| !known.contains(&sum));
        Ok(self.sum_of(name)?.is_some_and(is_unknown) || legacy::exists(&self.path(name))?)
    }

    /// Whether there are files, and this broker has exported all of them from its journal.
    pub(crate) fn are_own(&self) -> Result<bool, AtomicFileError> {
        for name in FILES {
            if self.is_foreign(name)? {
                return Ok(false);
            }
        }
        Ok(self.path(TOPICS).exists())
    }

    fn sum_of(&self, name: &str) -> Result<Option<u32>, AtomicFileError> {
        let path = self.path(name);
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Some(crc32fast::hash(&bytes))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(legacy::failed("read", &path, error)),
        }
    }

    pub(crate) fn is_claimed(&self) -> bool {
        self.is_claimed.load(Ordering::Acquire)
    }

    /// The journal has all that the files have: no start takes them unless they change.
    pub(crate) fn claim(&self) -> Result<(), AtomicFileError> {
        let mut sums = self.sums.lock();
        let mut now = Sums::new();
        for name in FILES {
            now.insert(name, self.sum_of(name)?.into_iter().collect::<Vec<_>>());
        }
        let is_listed = |(name, sum): (&&str, &Vec<u32>)| {
            let known = sums.as_ref().and_then(|sums| sums.get(name));
            known.is_some_and(|known| sum.iter().all(|sum| known.contains(sum)))
        };
        if !now.iter().all(is_listed) {
            self.write_list(&now)?;
        }
        *sums = Some(now);
        for name in [TOPICS, GROUPS] {
            legacy::remove(&self.path(name))?;
        }
        self.is_claimed.store(true, Ordering::Release);
        Ok(())
    }

    /// The tables are about to differ from the journal: the next start takes the files.
    pub(crate) fn release(&self) -> Result<(), AtomicFileError> {
        let mut sums = self.sums.lock();
        self.is_claimed.store(false, Ordering::Release);
        if sums.as_ref().is_none_or(|sums| !sums.is_empty()) {
            self.write_list(&Sums::new())?;
            *sums = Some(Sums::new());
        }
        Ok(())
    }

    /// Writes a file unless it has this content. `content` is called under a lock, so that an older state never replaces a
    /// newer one.
    pub(crate) fn write(
        &self,
        name: &'static str,
        content: impl FnOnce() -> Vec<u8>,
    ) -> Result<(), AtomicFileError> {
        let mut sums = self.sums.lock();
        let content = content();
        let old = self.sum_of(name)?;
        let new = crc32fast::hash(&content);
        if old == Some(new) {
            return Ok(());
        }
        if let Some(sums) = sums.as_mut().filter(|_| self.is_claimed()) {
            sums.insert(name, old.into_iter().chain([new]).collect());
            self.write_list(sums)?;
        }
        atomic_file::write_with_backup(&self.path(name), &content)
    }

    /// Forgets the old content of the files, so that an operator can go back to it. Called after the last export of a stop.
    pub(crate) fn finish(&self) -> Result<(), AtomicFileError> {
        let mut sums = self.sums.lock();
        let Some(sums) = sums.as_mut().filter(|_| self.is_claimed()) else {
            return Ok(());
        };
        if sums.values().all(|known| known.len() <= 1) {
            return Ok(());
        }
        for (name, known) in sums.iter_mut() {
            let now = self.sum_of(name)?;
            known.retain(|sum| Some(*sum) == now);
        }
        self.write_list(sums)
    }

    fn write_list(&self, sums: &Sums) -> Result<(), AtomicFileError> {
        let mut text = HEAD.to_owned();
        for (name, sums) in sums {
            let sums: Vec<String> = sums.iter().map(u32::to_string).collect();
            append_pair(&mut text, name, &sums.join(","));
        }
        atomic_file::write_with_backup(&self.path(LIST), text.as_bytes())
    }
}
