//! Validates the `AWS_…` environment variables, and builds the S3 client from them.

use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{Certificate, ClientConfigKey, ClientOptions, Error, RetryConfig};

/// Default timeout of one request. It lets the concurrent uploads of a backup finish over a link of 140 kB/s.
const DEFAULT_TIMEOUT: &str = "120s";

/// The value of `AWS_TIMEOUT`, parsed in the same way as by the S3 client. `None` if it is not set.
pub(super) fn configured_timeout() -> Result<Option<Duration>, String> {
    let Ok(text) = std::env::var("AWS_TIMEOUT") else {
        return Ok(None);
    };
    match humantime::parse_duration(&text) {
        Ok(timeout) if !timeout.is_zero() => Ok(Some(timeout)),
        _ => Err("AWS_TIMEOUT must be a time with its unit, such as 600s".to_owned()),
    }
}

/// Builds the client for `bucket`. An error names the setting that is wrong.
pub(super) fn client(bucket: &str) -> Result<AmazonS3, String> {
    // The HTTP client needs a process-wide TLS crypto provider. An error means that one is installed already.
    #[allow(
        deprecated,
        reason = "rustls 0.23.48 deprecates ring for lacking post-quantum algorithms"
    )]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let retry = RetryConfig {
        max_retries: 2,
        ..Default::default()
    };
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_retry(retry)
        // Not every S3 provider supports bulk deletion (`DeleteObjects`), and objects are deleted one by one anyway.
        .with_disable_bulk_delete(true)
        .with_http_connector(Connector);
    if std::env::var_os("AWS_TIMEOUT").is_none() {
        builder = builder.with_config(
            AmazonS3ConfigKey::Client(ClientConfigKey::Timeout),
            DEFAULT_TIMEOUT,
        );
    }
    check_settings(&builder)?;
    builder.build().map_err(|error| error.to_string())
}

/// Rejects settings that are invalid in a URL or an HTTP header, because the client would panic on them.
fn check_settings(builder: &AmazonS3Builder) -> Result<(), String> {
    let is_url_safe = |value: &str| {
        let is_valid = |c: char| c.is_ascii_alphanumeric() || "-._:".contains(c);
        value.chars().all(is_valid)
    };
    let is_header_safe = |value: &str| !value.contains(char::is_control);
    let is_url = |value: &str| {
        value.starts_with("http")
            && value.contains("://")
            && value.chars().all(|c| c.is_ascii_graphic())
            && reqwest::Url::parse(value).is_ok()
    };
    let check =
        |key, is_valid: fn(&str) -> bool, message: &str| match builder.get_config_value(&key) {
            Some(value) if !is_valid(&value) => Err(message.to_owned()),
            _ => Ok(()),
        };
    let endpoint_error = "AWS_ENDPOINT must be a URL such as https://HOST:PORT";
    check(AmazonS3ConfigKey::Endpoint, is_url, endpoint_error)?;
    check(AmazonS3ConfigKey::S3Endpoint, is_url, endpoint_error)?;
    let bucket_error = "the name of a bucket has only letters, digits, `-`, `.` and `_`";
    check(AmazonS3ConfigKey::Bucket, is_url_safe, bucket_error)?;
    let region_error = "AWS_REGION must be a name such as us-east-1";
    check(AmazonS3ConfigKey::Region, is_url_safe, region_error)?;
    let newline_error = "AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN has a line end in it: remove that";
    check(
        AmazonS3ConfigKey::AccessKeyId,
        is_header_safe,
        newline_error,
    )?;
    check(AmazonS3ConfigKey::Token, is_header_safe, newline_error)
}

/// Trusts the system's certificate authorities. If the system has none, as in the container image, falls back to
/// Mozilla's root certificates.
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
