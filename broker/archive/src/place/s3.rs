//! Objects in S3.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::AmazonS3;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{Error, MultipartId, ObjectStore, ObjectStoreExt, PutMode};

use super::s3_client::{self, Advice, has_status, lacks_bucket};
use super::threads::Threads;
use super::{Answer, Existing, Object, Objects, Parts, whole_range};

const ADVICE: Advice = Advice {
    busy: "S3 is busy or out of order: see the provider's status",
    unconditional: "set AWS_CONDITIONAL_PUT=disabled",
    permissions: "An archive needs s3:GetObject, s3:PutObject, s3:DeleteObject, s3:AbortMultipartUpload and s3:ListBucket",
};

#[derive(Clone)]
pub(super) struct Bucket {
    client: AmazonS3,
    name: String,
    /// Empty, or ends with a slash.
    prefix: String,
    threads: Arc<Threads>,
}

impl Bucket {
    /// Of `BUCKET/PATH`.
    pub(super) fn open(text: &str, threads: Arc<Threads>) -> Result<Self, String> {
        let (name, path) = text.split_once('/').unwrap_or((text, ""));
        let parts = path.split('/').filter(|part| !part.is_empty());
        let prefix: String = parts.flat_map(|part| [part, "/"]).collect();
        Path::parse(&prefix).map_err(|_| s3_client::WRONG_PATH)?;
        Ok(Self {
            client: s3_client::client(name)?,
            name: name.to_owned(),
            prefix,
            threads,
        })
    }

    /// Sends a request about an object, from the threads of the place.
    async fn request<T, F>(
        &self,
        name: String,
        send: impl FnOnce(AmazonS3, Path) -> F,
    ) -> io::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        // `Path::from` would encode the `%` of a topic's name.
        let path = Path::parse(format!("{}{name}", self.prefix)).map_err(io::Error::other)?;
        let answer = self.threads.run(send(self.client.clone(), path)).await?;
        answer.map_err(|error| {
            let kind = match error {
                Error::NotFound { .. } if !lacks_bucket(&error) => io::ErrorKind::NotFound,
                Error::AlreadyExists { .. } | Error::Precondition { .. } => {
                    io::ErrorKind::AlreadyExists
                }
                _ => io::ErrorKind::Other,
            };
            io::Error::new(kind, s3_client::advised(&error, &self.name, &ADVICE))
        })
    }
}

impl Objects for Bucket {
    fn read(&self, name: String, range: Option<Range<u64>>) -> Answer<'_, Bytes> {
        let Some(range) = range else {
            let read = self.request(name, |client, path| async move {
                let answer = client.get(&path).await?;
                match whole_range(answer.meta.size) {
                    Ok(_) => answer.bytes().await.map(Ok),
                    Err(too_long) => Ok(Err(too_long)),
                }
            });
            return Box::pin(async { read.await? });
        };
        Box::pin(self.request(name, |client, path| async move {
            match client.get_range(&path, range).await {
                // The object ends before the range.
                Err(error) if has_status(&error, 416) => Ok(Bytes::new()),
                read => read,
            }
        }))
    }

    fn write(&self, name: String, bytes: Bytes, existing: Existing) -> Answer<'_, ()> {
        Box::pin(self.request(name, move |client, path| async move {
            match existing {
                Existing::Replace => client.put(&path, bytes.into()).await.map(drop),
                Existing::Keep => create(&client, &path, bytes).await,
            }
        }))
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

    fn list(&self, folder: String) -> Answer<'_, Vec<Object>> {
        let prefix = self.prefix.clone();
        Box::pin(self.request(folder, |client, path| {
            let objects = client.list(Some(&path)).map_ok(move |object| {
                let whole: &str = object.location.as_ref();
                Object {
                    name: whole.strip_prefix(&prefix).unwrap_or(whole).to_owned(),
                    length: object.size,
                }
            });
            objects.try_collect()
        }))
    }
}

async fn create(client: &AmazonS3, path: &Path, bytes: Bytes) -> Result<(), Error> {
    match client
        .put_opts(path, bytes.clone().into(), PutMode::Create.into())
        .await
    {
        // The user has set AWS_CONDITIONAL_PUT=disabled.
        Err(Error::NotImplemented { .. }) => {}
        written => return written.map(drop),
    }
    match client.head(path).await {
        Ok(_) => Err(Error::AlreadyExists {
            path: path.to_string(),
            source: "it was written before".into(),
        }),
        Err(Error::NotFound { .. }) => client.put(path, bytes.into()).await.map(drop),
        Err(error) => Err(error),
    }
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
