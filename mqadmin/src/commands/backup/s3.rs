//! The files of a backup in S3.

use std::cell::Cell;
use std::io;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::TryStreamExt;
use minimq_archive::s3_client::{
    Advice, WRONG_PATH, advised, client, is_busy, is_unanswered, lacks_bucket,
};
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};

use super::manifest;
use super::place::{Found, Stored};
use crate::failure::Failure;

/// How long a request is repeated while S3 is busy or away.
const PATIENCE: Duration = Duration::from_secs(180);
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(8);

const ADVICE: Advice = Advice {
    busy: "S3 stays busy: run the command again later",
    unconditional: "set AWS_CONDITIONAL_PUT=disabled, and never start two runs at once",
    permissions: "A backup needs s3:GetObject, s3:PutObject and s3:ListBucket",
};

pub(super) struct Prefix {
    client: AmazonS3,
    bucket: String,
    path: Path,
    /// Until then, a connection that fails points to a wrong setting, which no waiting mends.
    has_answered: Cell<bool>,
}

impl Prefix {
    /// Of `BUCKET/PATH`, with the settings of the variables `AWS_…`.
    pub(super) async fn open(text: &str) -> Result<Self, Failure> {
        let wrong = |why: String| Failure::Usage(format!("s3://{text}: {why}"));
        let (bucket, path) = text.split_once('/').unwrap_or((text, ""));
        let mut prefix = Self {
            client: client(bucket).map_err(wrong)?,
            bucket: bucket.to_owned(),
            path: Path::from(path),
            has_answered: Cell::new(false),
        };
        let segments: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        let literal = Path::parse(segments.join("/"));
        // Earlier releases wrote to the percent-encoded path. Such a backup is used where it is.
        if literal.as_ref().is_ok_and(|path| *path == prefix.path) {
            return Ok(prefix);
        }
        let failed = |error| Failure::io(format!("cannot read s3://{text}"), error);
        let is_at_literal = match &literal {
            Ok(literal) => prefix.has_backup(literal).await.map_err(failed)?,
            Err(_) => false,
        };
        if is_at_literal || !prefix.has_backup(&prefix.path).await.map_err(failed)? {
            prefix.path = literal.map_err(|_| wrong(WRONG_PATH.to_owned()))?;
        }
        Ok(prefix)
    }

    async fn has_backup(&self, path: &Path) -> io::Result<bool> {
        let object = path.clone().join(manifest::NAME);
        match self.patiently(|| self.client.get(&object)).await {
            Ok(_) => Ok(true),
            // An account may be limited to one of the two paths.
            Err(Error::NotFound { .. } | Error::PermissionDenied { .. }) => Ok(false),
            Err(error) => Err(self.advised(&error)),
        }
    }

    fn object(&self, name: &str) -> Path {
        name.split('/').fold(self.path.clone(), Path::join)
    }

    pub(super) async fn read(&self, name: &str, lengths: RangeInclusive<u64>) -> io::Result<Found> {
        let object = self.object(name);
        let read = || async {
            let answer = self.client.get(&object).await?;
            if !lengths.contains(&answer.meta.size) {
                return Ok(Found::OtherLength(answer.meta.size));
            }
            let tag = answer.meta.e_tag.clone();
            let bytes = answer.bytes().await?;
            Ok(Found::File(Stored { bytes, tag }))
        };
        match self.patiently(read).await {
            Err(error @ Error::NotFound { .. }) if !lacks_bucket(&error) => Ok(Found::Nothing),
            found => found.map_err(|error| self.advised(&error)),
        }
    }

    /// The names and lengths of the files in a folder.
    pub(super) async fn lengths(&self, inner: &str) -> io::Result<Vec<(String, u64)>> {
        let folder = self.object(inner);
        let list = || {
            let lengths = self.client.list(Some(&folder)).map_ok(|object| {
                let name = object.location.filename().unwrap_or_default();
                (name.to_owned(), object.size)
            });
            lengths.try_collect()
        };
        let listed = self.patiently(list).await;
        listed.map_err(|error| self.advised(&error))
    }

    pub(super) async fn write(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        let written = self.put(name, bytes, PutMode::Overwrite).await;
        written.map_err(|error| self.advised(&error))
    }

    /// Writes only if the object is still as `before`, or still missing. Returns whether it was.
    pub(super) async fn write_if(
        &self,
        name: &str,
        bytes: Bytes,
        before: Option<&Stored>,
    ) -> io::Result<bool> {
        let mode = before.map_or(PutMode::Create, |before| {
            PutMode::Update(UpdateVersion {
                e_tag: before.tag.clone(),
                version: None,
            })
        });
        match self.put(name, bytes.clone(), mode).await {
            Ok(()) => Ok(true),
            Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(false),
            // The user has set AWS_CONDITIONAL_PUT=disabled.
            Err(Error::NotImplemented { .. }) => self.write(name, bytes).await.map(|()| true),
            Err(error) => Err(self.advised(&error)),
        }
    }

    async fn put(&self, name: &str, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        let object = self.object(name);
        let put = || {
            self.client
                .put_opts(&object, bytes.clone().into(), mode.clone().into())
        };
        self.patiently(put).await.map(drop)
    }

    /// Repeats a request while its failure may pass. The client's own retries would wait as long for a wrong endpoint, and leave out
    /// a conditional write whose connection breaks.
    async fn patiently<T, F>(&self, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (begun, mut pause) = (Instant::now(), FIRST_PAUSE);
        loop {
            let result = request().await;
            let may_pass = match &result {
                Err(error) if is_unanswered(error) => self.has_answered.get(),
                answer => {
                    self.has_answered.set(true);
                    answer.as_ref().is_err_and(is_busy)
                }
            };
            if !may_pass || begun.elapsed() >= PATIENCE {
                return result;
            }
            tokio::time::sleep(pause).await;
            pause = LONGEST_PAUSE.min(pause * 2);
        }
    }

    fn advised(&self, error: &Error) -> io::Error {
        advised(error, &self.bucket, &ADVICE)
    }
}
