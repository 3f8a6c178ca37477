//! The S3 backend.

use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use object_store::aws::AmazonS3;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{Error, MultipartId, ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};

use super::threads::ArchiveRuntime;
use super::{
    Backend, IfExists, IoFuture, MultipartUpload, Object, ObjectLookup, Page, PageRequest, Purpose,
    StoredObject, s3_client, s3_error,
};

/// How long a command-line tool retries a request while S3 is busy or unreachable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(180);
const INITIAL_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(8);
const CONDITIONAL_PUT_HINT: &str = "If it has no conditional writes, set AWS_CONDITIONAL_PUT=disabled, and never let \
    two writers use this path at once";

#[derive(Clone)]
pub(super) struct Bucket {
    client: AmazonS3,
    name: String,
    /// Empty, or ends with a slash.
    prefix: String,
    purpose: Purpose,
    timeout: Option<Duration>,
    /// Whether S3 has ever answered. Until it has, a failed connection suggests a wrong setting, and is not retried.
    has_answered: Arc<AtomicBool>,
    threads: Arc<ArchiveRuntime>,
}

impl Bucket {
    pub(super) fn open(
        name: &str,
        path: &str,
        purpose: Purpose,
        threads: Arc<ArchiveRuntime>,
    ) -> Result<Self, String> {
        let parts = path.split('/').filter(|part| !part.is_empty());
        let prefix: String = parts.flat_map(|part| [part, "/"]).collect();
        Path::parse(&prefix)
            .map_err(|_| "a path must have no control character, and no part `.` or `..`")?;
        Ok(Self {
            timeout: s3_client::configured_timeout()?,
            client: s3_client::client(name)?,
            name: name.to_owned(),
            prefix,
            purpose,
            has_answered: Arc::default(),
            threads,
        })
    }

    async fn request<T, F>(
        &self,
        name: String,
        send: impl FnOnce(AmazonS3, Path) -> F + Clone,
    ) -> io::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        // Use `parse`, because `Path::from` would percent-encode the `%` in topic names such as `%DLQ%group`.
        let path = Path::parse(format!("{}{name}", self.prefix)).map_err(io::Error::other)?;
        let started = Instant::now();
        let mut backoff = INITIAL_BACKOFF;
        loop {
            let attempt = send.clone()(self.client.clone(), path.clone());
            let answer = self.threads.run(attempt).await?;
            if !answer.as_ref().is_err_and(s3_error::is_connection_error) {
                self.has_answered.store(true, Ordering::Relaxed);
            }
            match answer {
                Ok(answer) => return Ok(answer),
                Err(error) if self.should_retry(&error) && started.elapsed() < RETRY_TIMEOUT => {}
                Err(error) => return Err(s3_error::explain(&error, &self.name, self.purpose)),
            }
            tokio::time::sleep(backoff).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    /// Only command-line tools retry here, because a broker retries at a higher level.
    ///
    /// The S3 library's own retries are not enough. They are limited to two, so that a mistyped endpoint fails quickly,
    /// and they do not cover a conditional write whose connection breaks.
    fn should_retry(&self, error: &Error) -> bool {
        let is_outage =
            s3_error::is_connection_error(error) && self.has_answered.load(Ordering::Relaxed);
        let is_tool = self.purpose != Purpose::Archive;
        is_tool && (is_outage || s3_error::is_busy(error))
    }
}

impl Backend for Bucket {
    fn read(&self, name: String, range: Range<u64>) -> IoFuture<'_, Bytes> {
        Box::pin(self.request(name, |client, path| async move {
            match client.get_range(&path, range).await {
                // The object ends before the range.
                Err(error) if s3_error::status(&error) == Some(416) => Ok(Bytes::new()),
                read => read,
            }
        }))
    }

    fn read_whole(&self, name: String, lengths: RangeInclusive<u64>) -> IoFuture<'_, ObjectLookup> {
        Box::pin(self.request(name, |client, path| async move {
            let answer = client.get(&path).await?;
            if !lengths.contains(&answer.meta.size) {
                return Ok(ObjectLookup::UnexpectedLength(answer.meta.size));
            }
            let e_tag = answer.meta.e_tag.clone();
            let bytes = answer.bytes().await?;
            Ok(ObjectLookup::Whole(StoredObject { bytes, e_tag }))
        }))
    }

    fn write(&self, name: String, bytes: Bytes, if_exists: IfExists) -> IoFuture<'_, ()> {
        let is_conditional = if_exists != IfExists::Replace;
        let written = self.request(name, |client, path| put(client, path, bytes, if_exists));
        Box::pin(async move {
            match written.await {
                Err(error) if is_conditional && error.kind() == io::ErrorKind::Unsupported => {
                    Err(io::Error::other(format!("{error}. {CONDITIONAL_PUT_HINT}")))
                }
                written => written,
            }
        })
    }

    fn start_multipart(&self, name: String) -> IoFuture<'_, Box<dyn MultipartUpload>> {
        Box::pin(async move {
            let started = self.request(name.clone(), |client, path| async move {
                client.create_multipart(&path).await
            });
            let upload = Multipart {
                id: started.await?,
                bucket: self.clone(),
                name,
                parts: Vec::new(),
                is_finished: false,
            };
            Ok(Box::new(upload) as Box<dyn MultipartUpload>)
        })
    }

    fn delete(&self, name: String) -> IoFuture<'_, ()> {
        Box::pin(self.request(
            name,
            |client, path| async move { client.delete(&path).await },
        ))
    }

    fn list(&self, request: PageRequest) -> IoFuture<'_, Page> {
        let prefix = self.prefix.clone();
        let folder = format!("{prefix}{}", request.folder);
        let options = PaginatedListOptions {
            page_token: request.token,
            ..PaginatedListOptions::default()
        };
        Box::pin(self.request(request.folder, |client, _| async move {
            let page = client.list_paginated(Some(&folder), options).await?;
            let objects = page.result.objects.into_iter().filter_map(|object| {
                let name = object.location.as_ref().strip_prefix(&prefix)?.to_owned();
                Some(Object {
                    name,
                    length: object.size,
                })
            });
            Ok(Page {
                objects: objects.collect(),
                next: page.page_token.filter(|token| !token.is_empty()),
            })
        }))
    }

    fn timeout(&self) -> Option<Duration> {
        self.timeout
    }
}

/// If conditional PUTs are disabled, `IfExists::Fail` falls back to a non-atomic existence check, and
/// `IfExists::ReplaceVersion` overwrites unconditionally.
async fn put(client: AmazonS3, path: Path, bytes: Bytes, if_exists: IfExists) -> Result<(), Error> {
    let mode = match if_exists.clone() {
        IfExists::Replace => PutMode::Overwrite,
        IfExists::Fail => PutMode::Create,
        IfExists::ReplaceVersion(e_tag) => PutMode::Update(UpdateVersion {
            e_tag,
            version: None,
        }),
    };
    match client
        .put_opts(&path, bytes.clone().into(), mode.into())
        .await
    {
        // The user has set AWS_CONDITIONAL_PUT=disabled.
        Err(Error::NotImplemented { .. }) => {}
        written => return written.map(drop),
    }
    if if_exists == IfExists::Fail {
        match client.head(&path).await {
            Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(error),
            Ok(_) => {
                return Err(Error::AlreadyExists {
                    path: path.to_string(),
                    source: "it was written before".into(),
                });
            }
        }
    }
    client.put(&path, bytes.into()).await.map(drop)
}

struct Multipart {
    bucket: Bucket,
    name: String,
    id: MultipartId,
    parts: Vec<PartId>,
    is_finished: bool,
}

impl MultipartUpload for Multipart {
    fn add(&mut self, part: Vec<Bytes>) -> IoFuture<'_, ()> {
        let id = self.id.clone();
        let part_index = self.parts.len();
        Box::pin(async move {
            let sent = self
                .bucket
                .request(self.name.clone(), move |client, path| async move {
                    client
                        .put_part(&path, &id, part_index, part.into_iter().collect())
                        .await
                });
            self.parts.push(sent.await?);
            Ok(())
        })
    }

    fn finish(&mut self) -> IoFuture<'_, ()> {
        let id = self.id.clone();
        let parts = self.parts.clone();
        Box::pin(async move {
            let completed = self
                .bucket
                .request(self.name.clone(), |client, path| async move {
                    client.complete_multipart(&path, &id, parts).await
                });
            completed.await?;
            self.is_finished = true;
            Ok(())
        })
    }
}

impl Drop for Multipart {
    /// Aborts an unfinished upload: S3 charges for its parts, and no object listing shows them.
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        let bucket = self.bucket.clone();
        let name = self.name.clone();
        let id = self.id.clone();
        if let Ok(handle) = self.bucket.threads.handle() {
            handle.spawn(async move {
                let aborted = bucket.request(name, |client, path| async move {
                    client.abort_multipart(&path, &id).await
                });
                aborted.await
            });
        }
    }
}
