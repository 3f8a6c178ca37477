//! Where a backup is: in a folder, or in S3. A file appears there whole or not at all.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use bytes::Bytes;

use super::folder::{self, Lock};
#[cfg(feature = "s3")]
use super::s3;
use crate::failure::Failure;

/// What a file may have whose length the manifest does not tell. A manifest of that length lists 20 TiB.
pub(super) const ANY_LENGTH: RangeInclusive<u64> = 0..=256 << 20;

/// What runs make in a folder.
const ENTRIES: [&str; 7] = [
    "log",
    "queues",
    "manifest",
    "manifest.tmp",
    "progress",
    "progress.tmp",
    folder::LOCK,
];

pub(super) struct Place {
    given: String,
    kind: Kind,
}

enum Kind {
    Folder(PathBuf),
    #[cfg(feature = "s3")]
    S3(s3::Prefix),
}

/// What a place has under a name.
pub(super) enum Found {
    Nothing,
    /// A file of a length that was not asked for. It was not read.
    OtherLength(u64),
    File(Stored),
}

pub(super) struct Stored {
    pub(super) bytes: Bytes,
    /// The ETag of these bytes.
    #[cfg(feature = "s3")]
    pub(super) tag: Option<String>,
}

impl fmt::Display for Place {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.given)
    }
}

impl Place {
    #[cfg_attr(not(feature = "s3"), allow(clippy::unused_async))]
    pub(super) async fn open(given: &str) -> Result<Self, Failure> {
        let kind = match given.split_once("://") {
            None => Kind::Folder(given.into()),
            #[cfg(feature = "s3")]
            Some(("s3", rest)) => Kind::S3(s3::Prefix::open(rest).await?),
            #[cfg(not(feature = "s3"))]
            Some(("s3", _)) => {
                return Err(Failure::Usage(
                    "this mqadmin was built without its feature `s3`".to_owned(),
                ));
            }
            Some(_) => {
                return Err(Failure::Usage(format!(
                    "{given} is neither a folder nor s3://BUCKET/PATH"
                )));
            }
        };
        Ok(Self {
            given: given.trim_end_matches('/').to_owned(),
            kind,
        })
    }

    fn folder(&self) -> Option<&PathBuf> {
        match &self.kind {
            Kind::Folder(folder) => Some(folder),
            #[cfg(feature = "s3")]
            Kind::S3(_) => None,
        }
    }

    /// Refuses a folder with files that no backup has made.
    pub(super) fn check_unused(&self) -> Result<(), Failure> {
        let Some(folder) = self.folder() else {
            return Ok(());
        };
        match folder::other_entry(folder, &ENTRIES)? {
            Some(name) => Err(Failure::Refused(format!(
                "{self} has no backup, but other files such as {name}: choose an empty folder"
            ))),
            None => Ok(()),
        }
    }

    /// Makes [`Self::put_if`] atomic in a folder. In S3 it is so without a lock.
    pub(super) fn lock(&self) -> Result<Option<Lock>, Failure> {
        let Some(folder) = self.folder() else {
            return Ok(None);
        };
        minimq_archive::folder::create(&folder.join("log"))
            .map_err(|error| self.failed("write", "log/", error))?;
        match Lock::take(folder).map_err(|error| self.failed("lock", folder::LOCK, error))? {
            None => Err(Failure::Refused(format!(
                "another run is writing to {self}: try again when it has ended"
            ))),
            lock => Ok(lock),
        }
    }

    /// Reads a file if it has one of these lengths.
    pub(super) async fn find(
        &self,
        name: &str,
        lengths: RangeInclusive<u64>,
    ) -> Result<Found, Failure> {
        let found = match &self.kind {
            Kind::Folder(folder) => {
                let path = folder.join(name);
                blocking(move || folder::read(&path, lengths)).await
            }
            #[cfg(feature = "s3")]
            Kind::S3(prefix) => prefix.read(name, lengths).await,
        };
        found.map_err(|error| self.failed("read", name, error))
    }

    /// As [`Self::find`], for a file that is damaged if it has another length.
    pub(super) async fn get(
        &self,
        name: &str,
        lengths: RangeInclusive<u64>,
    ) -> Result<Option<Stored>, Failure> {
        match self.find(name, lengths.clone()).await? {
            Found::Nothing => Ok(None),
            Found::File(stored) => Ok(Some(stored)),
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
        Ok(matches!(found, Found::File(stored) if stored.bytes == bytes))
    }

    /// The length of each file in one of its folders, by its whole name.
    pub(super) async fn lengths(&self, inner: &str) -> Result<BTreeMap<String, u64>, Failure> {
        let listed = match &self.kind {
            Kind::Folder(folder) => folder::lengths(&folder.join(inner)),
            #[cfg(feature = "s3")]
            Kind::S3(prefix) => prefix.lengths(inner).await,
        };
        Ok(listed
            .map_err(|error| self.failed("list", inner, error))?
            .into_iter()
            .map(|(name, length)| (format!("{inner}/{name}"), length))
            .collect())
    }

    /// Returns when the file is durable.
    pub(super) async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        let written = match &self.kind {
            Kind::Folder(folder) => {
                let path = folder.join(name);
                blocking(move || folder::write(&path, &bytes)).await
            }
            #[cfg(feature = "s3")]
            Kind::S3(prefix) => prefix.write(name, bytes).await,
        };
        written.map_err(|error| self.failed("write", name, error))
    }

    /// Writes a file unless another run has written it since it was read as `before`, or was missing. Returns whether the file has
    /// these bytes now.
    pub(super) async fn put_if(
        &self,
        name: &str,
        bytes: Bytes,
        before: Option<&Stored>,
    ) -> Result<bool, Failure> {
        let is_written = match &self.kind {
            Kind::Folder(folder) if before.is_none() && folder.join(name).exists() => false,
            Kind::Folder(_) => self.put(name, bytes.clone()).await.map(|()| true)?,
            #[cfg(feature = "s3")]
            Kind::S3(prefix) => prefix
                .write_if(name, bytes.clone(), before)
                .await
                .map_err(|error| self.failed("write", name, error))?,
        };
        // If the answer to a write is lost, its repetition finds the condition broken.
        Ok(is_written || self.has(name, &bytes).await?)
    }

    /// Removes a file. In S3 it is emptied, so that a run needs no permission to delete.
    pub(super) async fn discard(&self, name: &str) -> Result<(), Failure> {
        match self.folder() {
            Some(folder) => std::fs::remove_file(folder.join(name))
                .map_err(|error| self.failed("remove", name, error)),
            None => self.put(name, Bytes::new()).await,
        }
    }

    pub(super) fn damaged(&self, name: &str, how: &str) -> Failure {
        Failure::Refused(format!(
            "the backup is damaged: {self}/{name} {how}. Take that file from a copy, or use another backup"
        ))
    }

    fn failed(&self, verb: &str, name: &str, error: io::Error) -> Failure {
        Failure::io(format!("cannot {verb} {self}/{name}"), error)
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
