//! Where a backup is: in a folder, or in S3. A file appears there whole or not at all.

use std::collections::HashMap;
use std::fmt;
use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::failure::Failure;

pub(super) struct Place {
    given: String,
    kind: Kind,
}

enum Kind {
    Folder(PathBuf),
    #[cfg(feature = "s3")]
    S3(s3::Prefix),
}

impl fmt::Display for Place {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.given)
    }
}

impl Place {
    pub(super) fn of(given: &str) -> Result<Self, Failure> {
        let kind = match given.split_once("://") {
            None => Kind::Folder(given.into()),
            #[cfg(feature = "s3")]
            Some(("s3", rest)) => Kind::S3(
                s3::Prefix::of(rest).map_err(|why| Failure::Usage(format!("{given}: {why}")))?,
            ),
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

    /// Refuses a folder with files that no backup has made.
    pub(super) fn check_unused(&self) -> Result<(), Failure> {
        let folder = match &self.kind {
            Kind::Folder(folder) => folder,
            #[cfg(feature = "s3")]
            Kind::S3(_) => return Ok(()),
        };
        match other_entry(folder, &["log", "queues", "manifest.tmp"])? {
            Some(name) => Err(Failure::Refused(format!(
                "{self} has no backup, but other files such as {name}: choose an empty folder"
            ))),
            None => Ok(()),
        }
    }

    /// `None` if there is no such file.
    pub(super) async fn get(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        let read = match &self.kind {
            Kind::Folder(folder) => {
                let path = folder.join(name);
                blocking(move || std::fs::read(path).map(Bytes::from)).await
            }
            #[cfg(feature = "s3")]
            Kind::S3(prefix) => prefix.get(name).await,
        };
        match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read
                .map(Some)
                .map_err(|error| Failure::io(format!("cannot read {self}/{name}"), error)),
        }
    }

    /// The length of each file in one of its folders, by its whole name.
    pub(super) async fn lengths(&self, inner: &str) -> Result<HashMap<String, u64>, Failure> {
        let listed = match &self.kind {
            Kind::Folder(folder) => std::fs::read_dir(folder.join(inner)).map(|entries| {
                let length = |entry: std::fs::DirEntry| {
                    Some((
                        entry.file_name().into_string().ok()?,
                        entry.metadata().ok()?.len(),
                    ))
                };
                entries.flatten().filter_map(length).collect()
            }),
            #[cfg(feature = "s3")]
            Kind::S3(prefix) => prefix.lengths(inner).await,
        };
        let listed: Vec<(String, u64)> = match listed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => {
                listed.map_err(|error| Failure::io(format!("cannot list {self}/{inner}"), error))?
            }
        };
        Ok(listed
            .into_iter()
            .map(|(name, length)| (format!("{inner}/{name}"), length))
            .collect())
    }

    /// A file that the manifest lists with this checksum.
    pub(super) async fn get_sound(&self, name: &str, sum: u32) -> Result<Bytes, Failure> {
        match self.get(name).await? {
            None => Err(self.damaged(name, "is missing")),
            Some(bytes) if crc32fast::hash(&bytes) != sum => {
                Err(self.damaged(name, "does not match its checksum"))
            }
            Some(bytes) => Ok(bytes),
        }
    }

    pub(super) fn damaged(&self, name: &str, how: &str) -> Failure {
        Failure::Refused(format!(
            "the backup is damaged: {self}/{name} {how}. Take that file from a copy, or use another backup"
        ))
    }

    /// Returns when the file is durable.
    pub(super) async fn put(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        let written = match &self.kind {
            Kind::Folder(folder) => {
                let path = folder.join(name);
                blocking(move || write_whole(&path, &bytes)).await
            }
            #[cfg(feature = "s3")]
            Kind::S3(prefix) => prefix.put(name, bytes).await,
        };
        written.map_err(|error| Failure::io(format!("cannot write {self}/{name}"), error))
    }
}

/// The name of an entry of a folder beside those that are expected. A missing folder has none.
pub(super) fn other_entry(folder: &Path, expected: &[&str]) -> Result<Option<String>, Failure> {
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries
            .map_err(|error| Failure::io(format!("cannot read {}", folder.display()), error))?,
    };
    let mut names = entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned());
    // The root of a new file system has that folder.
    Ok(names.find(|name| name != "lost+found" && !expected.contains(&&**name)))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

fn write_whole(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let (folder, unfinished) = (
        path.parent().unwrap_or(Path::new(".")),
        path.with_extension("tmp"),
    );
    // Only their owner may read the messages.
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)?;
    let written = File::create(&unfinished).and_then(|mut file| {
        file.write_all(bytes)?;
        file.sync_data()?;
        std::fs::rename(&unfinished, path)
    });
    written.inspect_err(|_| _ = std::fs::remove_file(&unfinished))?;
    File::open(folder)?.sync_all()
}

#[cfg(feature = "s3")]
mod s3 {
    use std::io;
    use std::time::Duration;

    use bytes::Bytes;
    use futures_util::TryStreamExt;
    use object_store::aws::{AmazonS3, AmazonS3Builder};
    use object_store::path::Path;
    use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};

    pub(super) struct Prefix {
        bucket: AmazonS3,
        path: String,
    }

    impl Prefix {
        /// Of `BUCKET/PATH`, with the settings of the variables `AWS_…`.
        pub(super) fn of(text: &str) -> Result<Self, String> {
            let (bucket, path) = text.split_once('/').unwrap_or((text, ""));
            if bucket.is_empty() {
                return Err("it names no bucket".to_owned());
            }
            // The HTTP client has no ciphers of its own. If this fails, it has them already.
            let _ = rustls::crypto::ring::default_provider().install_default();
            let retry = RetryConfig {
                max_retries: 5,
                retry_timeout: Duration::from_secs(60),
                ..Default::default()
            };
            let builder = AmazonS3Builder::from_env()
                .with_bucket_name(bucket)
                .with_retry(retry);
            Ok(Self {
                bucket: builder.build().map_err(|error| error.to_string())?,
                path: path.to_owned(),
            })
        }

        fn object(&self, name: &str) -> Path {
            Path::from(format!("{}/{name}", self.path))
        }

        pub(super) async fn get(&self, name: &str) -> io::Result<Bytes> {
            match self.bucket.get(&self.object(name)).await {
                Err(object_store::Error::NotFound { .. }) => Err(io::ErrorKind::NotFound.into()),
                found => found.map_err(advised)?.bytes().await.map_err(advised),
            }
        }

        pub(super) async fn lengths(&self, inner: &str) -> io::Result<Vec<(String, u64)>> {
            let objects = self.bucket.list(Some(&self.object(inner)));
            let lengths = objects.map_ok(|object| {
                (
                    object.location.filename().unwrap_or_default().to_owned(),
                    object.size,
                )
            });
            lengths.try_collect().await.map_err(advised)
        }

        pub(super) async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
            self.bucket
                .put(&self.object(name), bytes.into())
                .await
                .map(drop)
                .map_err(advised)
        }
    }

    fn advised(error: object_store::Error) -> io::Error {
        io::Error::other(format!(
            "{error}. Check the bucket, and AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT; an endpoint without TLS needs AWS_ALLOW_HTTP=true"
        ))
    }
}
