//! The files of a backup, in a local folder or in S3.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::{fmt, io};

use bytes::Bytes;
use minimq_archive::{Location, ObjectLookup, Purpose, Storage, StoredObject};
use minimq_ops::failure::Failure;

use super::folder::{self, Lock};
use super::{manifest, users};

/// The accepted lengths of a file whose exact length is unknown, such as the manifest. 256 MiB is enough for a manifest
/// that lists 20 TiB of commit log.
pub(super) const METADATA_LENGTH_RANGE: RangeInclusive<u64> = 0..=256 << 20;

const EXPECTED_ENTRIES: [&str; 6] = [
    "log",
    "queues",
    users::FOLDER,
    manifest::FILE_NAME,
    manifest::PROGRESS_FILE,
    folder::LOCK_FILE,
];

pub(super) struct BackupStorage {
    storage: Storage,
    /// `None` if the backup is in S3.
    folder: Option<PathBuf>,
}

impl fmt::Display for BackupStorage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.storage.fmt(out)
    }
}

impl BackupStorage {
    pub(super) async fn open(path_or_url: &str) -> Result<Self, Failure> {
        let location = Location::parse(path_or_url).map_err(Failure::from_storage_error)?;
        let literal = Self::open_exact(path_or_url);
        // Earlier releases wrote the backup under a percent-encoded path. Use the encoded path if it has a backup and
        // the literal path has none.
        let Some(encoded) = location.percent_encoded() else {
            return literal;
        };
        if let Ok(files) = &literal
            && files.has_manifest().await?
        {
            return literal;
        }
        let encoded = Self::open_exact(&encoded)?;
        if encoded.has_manifest().await? {
            Ok(encoded)
        } else {
            literal
        }
    }

    fn open_exact(path_or_url: &str) -> Result<Self, Failure> {
        let is_folder = matches!(Location::parse(path_or_url), Ok(Location::Folder(_)));
        Ok(Self {
            storage: Storage::open_for(path_or_url, Purpose::Backup)
                .map_err(Failure::from_storage_error)?,
            folder: is_folder.then(|| path_or_url.into()),
        })
    }

    async fn has_manifest(&self) -> Result<bool, Failure> {
        // `find` reads a file only if its length is in the given range, so `0..=0` just tests that the file exists.
        match self.storage.find(manifest::FILE_NAME, 0..=0).await {
            Ok(found) => Ok(!matches!(found, ObjectLookup::Missing)),
            // The S3 account may have access to only one of the two paths that `open` tries.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(false),
            Err(error) => Err(Failure::from_storage_error(error)),
        }
    }

    pub(super) fn ensure_no_foreign_files(&self) -> Result<(), Failure> {
        let Some(folder) = &self.folder else {
            return Ok(());
        };
        match folder::find_unexpected_entry(folder, &EXPECTED_ENTRIES)? {
            Some(name) => Err(Failure::Refused(format!(
                "{self} has no backup, but other files such as {name}: choose an empty folder"
            ))),
            None => Ok(()),
        }
    }

    /// Refuses a backup folder on the same file system as the broker's data. This also catches a mount point whose
    /// backup disk is not mounted.
    pub(super) fn ensure_other_file_system(&self, data_folder: &str) -> Result<(), Failure> {
        match &self.folder {
            Some(folder) if folder::shares_file_system(folder, data_folder.as_ref())? => {
                Err(Failure::Refused(format!(
                    "{self} is on the same file system as {data_folder}, which the backup would fill: mount another \
                     disk there, or back up to S3"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Locks a local folder against other runs, which makes [`Self::put_if`] atomic there. Also creates `log/` and
    /// removes leftover temporary files. Returns `None` for S3, whose conditional writes need no lock.
    pub(super) fn lock_folder(&self) -> Result<Option<Lock>, Failure> {
        let Some(folder) = &self.folder else {
            return Ok(None);
        };
        let log = folder.join("log");
        minimq_archive::folder::create(&log)
            .map_err(|error| Failure::io(format!("cannot write {self}/log/"), error))?;
        let lock = Lock::try_acquire(folder).map_err(|error| {
            Failure::io(format!("cannot lock {self}/{}", folder::LOCK_FILE), error)
        })?;
        if lock.is_none() {
            return Err(Failure::Refused(format!(
                "another run is writing to {self}: try again when it has ended"
            )));
        }
        folder::remove_temporary_files(&log);
        Ok(lock)
    }

    pub(super) async fn find(
        &self,
        name: &str,
        lengths: RangeInclusive<u64>,
    ) -> Result<ObjectLookup, Failure> {
        let found = self.storage.find(name, lengths).await;
        found.map_err(Failure::from_storage_error)
    }

    /// Like [`Self::find`], but a length outside of `lengths` is damage. Returns `None` if the file is missing.
    pub(super) async fn get(
        &self,
        name: &str,
        lengths: RangeInclusive<u64>,
    ) -> Result<Option<StoredObject>, Failure> {
        match self.find(name, lengths.clone()).await? {
            ObjectLookup::Missing => Ok(None),
            ObjectLookup::Whole(stored) => Ok(Some(stored)),
            ObjectLookup::UnexpectedLength(length) => {
                let nearest = length.clamp(*lengths.start(), *lengths.end());
                let comparison = if length > nearest { "more" } else { "fewer" };
                Err(self.damage_error(
                    name,
                    &format!("has {length} bytes, {comparison} than {nearest}"),
                ))
            }
        }
    }

    pub(super) async fn get_verified(
        &self,
        name: &str,
        lengths: RangeInclusive<u64>,
        checksum: u32,
    ) -> Result<Bytes, Failure> {
        match self.get(name, lengths).await? {
            None => Err(self.damage_error(name, "is missing")),
            Some(stored) if crc32fast::hash(&stored.bytes) != checksum => {
                Err(self.damage_error(name, "does not match its checksum"))
            }
            Some(stored) => Ok(stored.bytes),
        }
    }

    pub(super) async fn has_content(&self, name: &str, bytes: &[u8]) -> Result<bool, Failure> {
        let length = bytes.len() as u64;
        let found = self.find(name, length..=length).await?;
        Ok(matches!(found, ObjectLookup::Whole(stored) if stored.bytes == bytes))
    }

    /// The keys are paths within the backup.
    pub(super) async fn list_lengths(
        &self,
        subfolder: &str,
    ) -> Result<BTreeMap<String, u64>, Failure> {
        let objects = self
            .storage
            .list(subfolder)
            .await
            .map_err(Failure::from_storage_error)?;
        Ok(objects
            .into_iter()
            .map(|object| (object.name, object.length))
            .collect())
    }

    /// Returns when the file is durable.
    pub(super) async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        self.storage
            .put(name, bytes)
            .await
            .map_err(Failure::from_storage_error)
    }

    /// Compare-and-swap: writes the file only if it is still `expected` (`None`: still missing). Returns whether the
    /// file holds `bytes` afterwards.
    pub(super) async fn put_if(
        &self,
        name: &str,
        bytes: Bytes,
        expected: Option<&StoredObject>,
    ) -> Result<bool, Failure> {
        let written = self.storage.put_if(name, bytes.clone(), expected).await;
        // If the answer to a successful write is lost, the retry fails its precondition. So compare the content too.
        Ok(written.map_err(Failure::from_storage_error)? || self.has_content(name, &bytes).await?)
    }

    /// Removes a file. In S3 the file is only emptied, so that a run needs no permission to delete.
    pub(super) async fn discard(&self, name: &str) -> Result<(), Failure> {
        match self.folder {
            Some(_) => self
                .storage
                .delete(name)
                .await
                .map_err(Failure::from_storage_error),
            None => self.put(name, Bytes::new()).await,
        }
    }

    pub(super) fn damage_error(&self, name: &str, problem: &str) -> Failure {
        Failure::Refused(format!(
            "the backup is damaged: {self}/{name} {problem}. Take that file from a copy, or use another backup"
        ))
    }
}
