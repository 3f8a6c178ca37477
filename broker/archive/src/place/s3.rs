//! Objects in S3.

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

use super::threads::Threads;
use super::{
    Answer, Existing, Found, Object, Objects, Page, PageRequest, Parts, Purpose, Stored, s3_client,
    s3_error,
};

/// How long a tool repeats a request while S3 is busy or away.
const RETRY_TIMEOUT: Duration = Duration::from_secs(180);
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const MAX_PAUSE: Duration = Duration::from_secs(8);
const WITHOUT_CONDITIONS: &str = "If it has no conditional writes, set AWS_CONDITIONAL_PUT=disabled, and never let two writers use this path at once";

#[derive(Clone)]
pub(super) struct Bucket {
    client: AmazonS3,
    name: String,
    /// Empty, or ends with a slash.
    prefix: String,
    purpose: Purpose,
    timeout: Option<Duration>,
    /// Until then, a connection that fails points to a wrong setting, which no waiting mends.
    has_answered: Arc<AtomicBool>,
    threads: Arc<Threads>,
}

impl Bucket {
    pub(super) fn open(
        name: &str,
        path: &str,
        purpose: Purpose,
        threads: Arc<Threads>,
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

    /// Sends a request about an object, from the threads of the place.
    async fn request<T, F>(
        &self,
        name: String,
        send: impl FnOnce(AmazonS3, Path) -> F + Clone,
    ) -> io::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        // `Path::from` would encode the `%` of a topic's name.
        let path = Path::parse(format!("{}{name}", self.prefix)).map_err(io::Error::other)?;
        let begun = Instant::now();
        let mut pause = FIRST_PAUSE;
        loop {
            let attempt = send.clone()(self.client.clone(), path.clone());
            let answer = self.threads.run(attempt).await?;
            if !answer.as_ref().is_err_and(s3_error::is_unanswered) {
                self.has_answered.store(true, Ordering::Relaxed);
            }
            match answer {
                Ok(answer) => return Ok(answer),
                Err(error) if self.retries(&error) && begun.elapsed() < RETRY_TIMEOUT => {}
                Err(error) => return Err(s3_error::explain(&error, &self.name, self.purpose)),
            }
            tokio::time::sleep(pause).await;
            pause = MAX_PAUSE.min(pause * 2);
        }
    }

    /// The client's own retries would wait as long for a wrong endpoint, and leave out a conditional write whose connection breaks.
    fn retries(&self, error: &Error) -> bool {
        let is_away = s3_error::is_unanswered(error) && self.has_answered.load(Ordering::Relaxed);
        self.purpose != Purpose::Archive && (is_away || s3_error::is_busy(error))
    }
}

impl Objects for Bucket {
    fn read(&self, name: String, range: Range<u64>) -> Answer<'_, Bytes> {
        Box::pin(self.request(name, |client, path| async move {
            match client.get_range(&path, range).await {
                // The object ends before the range.
                Err(error) if s3_error::status(&error) == Some(416) => Ok(Bytes::new()),
                read => read,
            }
        }))
    }

    fn read_whole(&self, name: String, lengths: RangeInclusive<u64>) -> Answer<'_, Found> {
        Box::pin(self.request(name, |client, path| async move {
            let answer = client.get(&path).await?;
            if !lengths.contains(&answer.meta.size) {
                return Ok(Found::OtherLength(answer.meta.size));
            }
            let e_tag = answer.meta.e_tag.clone();
            let bytes = answer.bytes().await?;
            Ok(Found::Whole(Stored { bytes, e_tag }))
        }))
    }

    fn write(&self, name: String, bytes: Bytes, existing: Existing) -> Answer<'_, ()> {
        let is_conditional = existing != Existing::Replace;
        let written = self.request(name, |client, path| put(client, path, bytes, existing));
        Box::pin(async move {
            match written.await {
                Err(error) if is_conditional && error.kind() == io::ErrorKind::Unsupported => {
                    Err(io::Error::other(format!("{error}. {WITHOUT_CONDITIONS}")))
                }
                written => written,
            }
        })
    }

    fn write_in_parts(&self, name: String) -> Answer<'_, Box<dyn Parts>> {
        Box::pin(async move {
            let begun = self.request(name.clone(), |client, path| async move {
                client.create_multipart(&path).await
            });
            let parts = Multipart {
                id: begun.await?,
                bucket: self.clone(),
                name,
                parts: Vec::new(),
                is_finished: false,
            };
            Ok(Box::new(parts) as Box<dyn Parts>)
        })
    }

    fn delete(&self, name: String) -> Answer<'_, ()> {
        Box::pin(self.request(
            name,
            |client, path| async move { client.delete(&path).await },
        ))
    }

    fn list(&self, request: PageRequest) -> Answer<'_, Page> {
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

async fn put(client: AmazonS3, path: Path, bytes: Bytes, existing: Existing) -> Result<(), Error> {
    let mode = match existing.clone() {
        Existing::Replace => PutMode::Overwrite,
        Existing::Keep => PutMode::Create,
        Existing::ReplaceVersion(e_tag) => PutMode::Update(UpdateVersion {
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
    if existing == Existing::Keep {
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

impl Parts for Multipart {
    fn add(&mut self, part: Vec<Bytes>) -> Answer<'_, ()> {
        let id = self.id.clone();
        let number = self.parts.len();
        Box::pin(async move {
            let sent = self
                .bucket
                .request(self.name.clone(), move |client, path| async move {
                    client
                        .put_part(&path, &id, number, part.into_iter().collect())
                        .await
                });
            self.parts.push(sent.await?);
            Ok(())
        })
    }

    fn finish(&mut self) -> Answer<'_, ()> {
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
    /// S3 charges for the parts of an unfinished upload, and no listing of objects shows them.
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
