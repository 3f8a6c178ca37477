//! The files of a backup in S3.

use std::cell::Cell;
use std::error::Error as _;
use std::io;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{HttpClient, HttpConnector, HttpError, ReqwestConnector};
use object_store::path::Path;
use object_store::{
    Certificate, ClientConfigKey, ClientOptions, Error, ObjectStore, ObjectStoreExt, PutMode,
    RetryConfig, UpdateVersion,
};

use super::manifest;
use super::place::{Found, Stored};
use crate::failure::Failure;

/// How long a request is repeated while S3 is busy or away.
const PATIENCE: Duration = Duration::from_secs(180);
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(8);
/// The limit for one request. The parts that are under way at once get through in it at 140 kB/s.
const TIMEOUT: &str = "120s";
/// The statuses with which S3 asks to try again later.
const BUSY: [u16; 6] = [408, 429, 500, 502, 503, 504];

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
            prefix.path = literal.map_err(|_| {
                wrong("a path must have no control character, and no part `.` or `..`".to_owned())
            })?;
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
        if lacks_bucket(error) {
            let text = format!(
                "the bucket {} does not exist. Create it, or check its name and AWS_ENDPOINT",
                self.bucket
            );
            return io::Error::new(io::ErrorKind::NotFound, text);
        }
        let advice = if is_busy(error) {
            "S3 stays busy: run the command again later"
        } else if has_status(error, 501) {
            "If this provider has no conditional writes, set AWS_CONDITIONAL_PUT=disabled, and never start two runs at once"
        } else if matches!(error, Error::PermissionDenied { .. }) {
            "Check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. A backup needs s3:GetObject, s3:PutObject and s3:ListBucket"
        } else {
            "Check the bucket, and AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT; an endpoint without TLS needs \
             AWS_ALLOW_HTTP=true, and one with an authority of its own SSL_CERT_FILE"
        };
        // The client's text leaves out why a connection has failed.
        let cause = causes(error).last().filter(|_| is_unanswered(error));
        let cause = cause.map_or_else(String::new, |cause| format!(": {cause}"));
        io::Error::other(format!("{error}{cause}. {advice}"))
    }
}

fn causes(error: &Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}

fn is_unanswered(error: &Error) -> bool {
    causes(error).any(<dyn std::error::Error>::is::<HttpError>)
}

/// The client tells the status and the body of an answer only in its text.
fn has_status(error: &Error, status: u16) -> bool {
    error
        .to_string()
        .contains(&format!("status code: {status}"))
}

fn is_busy(error: &Error) -> bool {
    BUSY.into_iter().any(|status| has_status(error, status))
}

fn lacks_bucket(error: &Error) -> bool {
    error.to_string().contains("<Code>NoSuchBucket</Code>")
}

fn client(bucket: &str) -> Result<AmazonS3, String> {
    if bucket.is_empty() {
        return Err("it names no bucket".to_owned());
    }
    // The HTTP client has no ciphers of its own. If this fails, it has them already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let retry = RetryConfig {
        max_retries: 2,
        ..Default::default()
    };
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_retry(retry)
        .with_http_connector(Connector);
    if std::env::var_os("AWS_TIMEOUT").is_none() {
        builder = builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), TIMEOUT);
    }
    check_settings(&builder)?;
    builder.build().map_err(|error| error.to_string())
}

/// The client panics on a setting that does not fit into a URL or a header.
fn check_settings(builder: &AmazonS3Builder) -> Result<(), String> {
    let in_url = |value: &str| {
        let fits = |c: char| c.is_ascii_alphanumeric() || "-._:".contains(c);
        value.chars().all(fits)
    };
    let in_header = |value: &str| !value.contains(char::is_control);
    let is_url = |value: &str| {
        value.starts_with("http")
            && value.contains("://")
            && value.chars().all(|c| c.is_ascii_graphic())
            && reqwest::Url::parse(value).is_ok()
    };
    let check = |key, fits: fn(&str) -> bool, fault: &str| match builder.get_config_value(&key) {
        Some(value) if !fits(&value) => Err(fault.to_owned()),
        _ => Ok(()),
    };
    let no_url = "AWS_ENDPOINT must be a URL such as https://HOST:PORT";
    check(AmazonS3ConfigKey::Endpoint, is_url, no_url)?;
    check(AmazonS3ConfigKey::S3Endpoint, is_url, no_url)?;
    let no_bucket = "the name of a bucket has only letters, digits, `-`, `.` and `_`";
    check(AmazonS3ConfigKey::Bucket, in_url, no_bucket)?;
    let no_region = "AWS_REGION must be a name such as us-east-1";
    check(AmazonS3ConfigKey::Region, in_url, no_region)?;
    let line_end = "AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN has a line end in it: remove that";
    check(AmazonS3ConfigKey::AccessKeyId, in_header, line_end)?;
    check(AmazonS3ConfigKey::Token, in_header, line_end)
}

/// Trusts the authorities of the system. If it has none, as in the image, it trusts those of Mozilla's list.
#[derive(Debug)]
struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> Result<HttpClient, Error> {
        let connector = ReqwestConnector::default();
        connector.connect(options).or_else(|_| {
            let mut options = options.clone();
            for authority in webpki_root_certs::TLS_SERVER_ROOT_CERTS {
                options = options.with_root_certificate(Certificate::from_der(authority)?);
            }
            connector.connect(&options)
        })
    }
}
