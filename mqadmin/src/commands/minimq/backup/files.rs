//! The files of a backup in their place: what may be there, and what counts as damage.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::{fmt, io};

use bytes::Bytes;
use minimq_archive::{Found, Location, Place, Purpose, Stored};

use super::folder::{self, Lock};
use super::{manifest, users};
use crate::failure::Failure;

/// What a file may have whose length the manifest does not tell. A manifest of that length lists 20 TiB.
pub(super) const ANY_LENGTH: RangeInclusive<u64> = 0..=256 << 20;

/// What runs make in a folder.
const ENTRIES: [&str; 6] = [
    "log",
    "queues",
    users::FOLDER,
    manifest::NAME,
    manifest::PROGRESS,
    folder::LOCK,
];

pub(super) struct Files {
    place: Place,
    /// `None` in S3.
    folder: Option<PathBuf>,
}

impl fmt::Display for Files {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.place.fmt(out)
    }
}

impl Files {
    pub(super) async fn open(given: &str) -> Result<Self, Failure> {
        let location = Location::parse(given).map_err(Failure::of_place)?;
        let literal = Self::at(given);
        // Earlier releases wrote to the percent-encoded path. Such a backup is used where it is.
        let Some(encoded) = location.percent_encoded() else {
            return literal;
        };
        if let Ok(files) = &literal
            && files.has_manifest().await?
        {
            return literal;
        }
        let encoded = Self::at(&encoded)?;
        if encoded.has_manifest().await? {
            Ok(encoded)
        } else {
            literal
        }
    }

    fn at(given: &str) -> Result<Self, Failure> {
        let is_folder = matches!(Location::parse(given), Ok(Location::Folder(_)));
        Ok(Self {
            place: Place::open_for(given, Purpose::Backup).map_err(Failure::of_place)?,
            folder: is_folder.then(|| given.into()),
        })
    }

    async fn has_manifest(&self) -> Result<bool, Failure> {
        match self.place.find(manifest::NAME, 0..=0).await {
            Ok(found) => Ok(!matches!(found, Found::Nothing)),
            // An account may be limited to one of the two paths.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(false),
            Err(error) => Err(Failure::of_place(error)),
        }
    }

    /// Refuses a folder with files that no backup has made.
    pub(super) fn check_unused(&self) -> Result<(), Failure> {
        let Some(folder) = &self.folder else {
            return Ok(());
        };
        match folder::other_entry(folder, &ENTRIES)? {
            Some(name) => Err(Failure::Refused(format!(
                "{self} has no backup, but other files such as {name}: choose an empty folder"
            ))),
            None => Ok(()),
        }
    }

    /// Refuses a folder on the file system of `data`. That includes a mount point whose disk is not mounted.
    pub(super) fn check_apart_from(&self, data: &str) -> Result<(), Failure> {
        match &self.folder {
            Some(folder) if folder::shares_file_system(folder, data.as_ref())? => {
                Err(Failure::Refused(format!(
                    "{self} is on the same file system as {data}, which the backup would fill: mount another disk there, or back up to S3"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Makes [`Self::put_if`] atomic in a folder. In S3 it is so without a lock.
    pub(super) fn lock(&self) -> Result<Option<Lock>, Failure> {
        let Some(folder) = &self.folder else {
            return Ok(None);
        };
        let log = folder.join("log");
        minimq_archive::folder::create(&log)
            .map_err(|error| Failure::io(format!("cannot write {self}/log/"), error))?;
        let lock = Lock::take(folder)
            .map_err(|error| Failure::io(format!("cannot lock {self}/{}", folder::LOCK), error))?;
        if lock.is_none() {
            return Err(Failure::Refused(format!(
                "another run is writing to {self}: try again when it has ended"
            )));
        }
        folder::remove_temporary_files(&log);
        Ok(lock)
    }

    /// Reads a file if it has one of these lengths.
    pub(super) async fn find(
        &self,
        name: &str,
        lengths: RangeInclusive<u64>,
    ) -> Result<Found, Failure> {
        let found = self.place.find(name, lengths).await;
        found.map_err(Failure::of_place)
    }

    /// As [`Self::find`], for a file that is damaged if it has another length.
    pub(super) async fn get(
        &self,
        name: &str,
        lengths: RangeInclusive<u64>,
    ) -> Result<Option<Stored>, Failure> {
        match self.find(name, lengths.clone()).await? {
            Found::Nothing => Ok(None),
            Found::Whole(stored) => Ok(Some(stored)),
            Found::OtherLength(length) => {
                let nearest = length.clamp(*lengths.start(), *lengths.end());
                let than = if length > nearest { "more" } else { "fewer" };
                Err(self.damaged(name, &format!("has {length} bytes, {than} than {nearest}")))
            }
        }
    }

    /// A file that the manifest lists with this checksum.
    pub(super) async fn get_sound(
        &self,
        name: &str,
        lengths: RangeInclusive<u64>,
        sum: u32,
    ) -> Result<Bytes, Failure> {
        match self.get(name, lengths).await? {
            None => Err(self.damaged(name, "is missing")),
            Some(stored) if crc32fast::hash(&stored.bytes) != sum => {
                Err(self.damaged(name, "does not match its checksum"))
            }
            Some(stored) => Ok(stored.bytes),
        }
    }

    /// Whether there is a file of this name and content.
    pub(super) async fn has(&self, name: &str, bytes: &[u8]) -> Result<bool, Failure> {
        let length = bytes.len() as u64;
        let found = self.find(name, length..=length).await?;
        Ok(matches!(found, Found::Whole(stored) if stored.bytes == bytes))
    }

    /// The length of each file in one of its folders, by its whole name.
    pub(super) async fn lengths(&self, inner: &str) -> Result<BTreeMap<String, u64>, Failure> {
        let objects = self.place.list(inner).await.map_err(Failure::of_place)?;
        Ok(objects
            .into_iter()
            .map(|object| (object.name, object.length))
            .collect())
    }

    /// Returns when the file is durable.
    pub(super) async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        self.place.put(name, bytes).await.map_err(Failure::of_place)
    }

    /// Writes a file unless another run has written it since it was read as `before`, or was missing. Returns whether the file has
    /// these bytes now.
    pub(super) async fn put_if(
        &self,
        name: &str,
        bytes: Bytes,
        before: Option<&Stored>,
    ) -> Result<bool, Failure> {
        let written = self.place.put_if(name, bytes.clone(), before).await;
        // If the answer to a write is lost, its repetition finds the condition broken.
        Ok(written.map_err(Failure::of_place)? || self.has(name, &bytes).await?)
    }

    /// Removes a file. In S3 it is emptied, so that a run needs no permission to delete.
    pub(super) async fn discard(&self, name: &str) -> Result<(), Failure> {
        match self.folder {
            Some(_) => self.place.delete(name).await.map_err(Failure::of_place),
            None => self.put(name, Bytes::new()).await,
        }
    }

    pub(super) fn damaged(&self, name: &str, how: &str) -> Failure {
        Failure::Refused(format!(
            "the backup is damaged: {self}/{name} {how}. Take that file from a copy, or use another backup"
        ))
    }
}
