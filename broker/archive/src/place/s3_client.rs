//! The S3 client of archives and backups, and what its errors mean.

use std::error::Error as _;
use std::io;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{HttpClient, HttpConnector, HttpError, ReqwestConnector};
use object_store::{Certificate, ClientConfigKey, ClientOptions, Error, RetryConfig};

/// Why the client refuses a path.
pub const WRONG_PATH: &str = "a path must have no control character, and no part `.` or `..`";
/// The limit for one request. The parts of a backup that are under way at once get through in it at 140 kB/s.
const TIMEOUT: &str = "120s";
/// The statuses with which S3 asks to try again later.
const BUSY: [u16; 6] = [408, 429, 500, 502, 503, 504];

/// The remedies that depend on what the bucket is used for.
pub struct Advice {
    /// If S3 asks to try again later.
    pub busy: &'static str,
    /// If the provider has no conditional writes.
    pub unconditional: &'static str,
    /// If access is denied.
    pub permissions: &'static str,
}

/// An error with its cause and its remedy.
pub fn advised(error: &Error, bucket: &str, advice: &Advice) -> io::Error {
    if lacks_bucket(error) {
        let text = format!(
            "the bucket {bucket} does not exist. Create it, or check its name and AWS_ENDPOINT"
        );
        return io::Error::new(io::ErrorKind::NotFound, text);
    }
    let advice = if is_busy(error) {
        advice.busy
    } else if has_status(error, 501) {
        &format!(
            "If this provider has no conditional writes, {}",
            advice.unconditional
        )
    } else if matches!(error, Error::PermissionDenied { .. }) {
        &format!(
            "Check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. {}",
            advice.permissions
        )
    } else {
        "Check the bucket, and AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT; an endpoint without TLS needs \
         AWS_ALLOW_HTTP=true, and one with an authority of its own SSL_CERT_FILE"
    };
    // The client's text leaves out why a connection has failed.
    let cause = causes(error).last().filter(|_| is_unanswered(error));
    let cause = cause.map_or_else(String::new, |cause| format!(": {cause}"));
    io::Error::other(format!("{error}{cause}. {advice}"))
}

fn causes(error: &Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}

/// Whether the connection has failed.
pub fn is_unanswered(error: &Error) -> bool {
    causes(error).any(<dyn std::error::Error>::is::<HttpError>)
}

/// The client tells the status and the body of an answer only in its text.
pub(super) fn has_status(error: &Error, status: u16) -> bool {
    error
        .to_string()
        .contains(&format!("status code: {status}"))
}

/// Whether S3 asks to try again later.
pub fn is_busy(error: &Error) -> bool {
    BUSY.into_iter().any(|status| has_status(error, status))
}

/// Whether the whole bucket is missing, and not only an object.
pub fn lacks_bucket(error: &Error) -> bool {
    error.to_string().contains("<Code>NoSuchBucket</Code>")
}

/// A client with the settings of the variables `AWS_…`. The error names the setting that is wrong.
pub fn client(bucket: &str) -> Result<AmazonS3, String> {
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
