//! Makes the S3 client from the variables `AWS_…`.

use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{Certificate, ClientConfigKey, ClientOptions, Error, RetryConfig};

/// The limit for one request. The parts of a backup that are under way at once get through in it at 140 kB/s.
const TIMEOUT: &str = "120s";

/// `AWS_TIMEOUT`, read as the client reads it.
pub(super) fn configured_timeout() -> Result<Option<Duration>, String> {
    let Ok(text) = std::env::var("AWS_TIMEOUT") else {
        return Ok(None);
    };
    match humantime::parse_duration(&text) {
        Ok(timeout) if !timeout.is_zero() => Ok(Some(timeout)),
        _ => Err("AWS_TIMEOUT must be a time with its unit, such as 600s".to_owned()),
    }
}

/// The error names the setting that is wrong.
pub(super) fn client(bucket: &str) -> Result<AmazonS3, String> {
    // The HTTP client has no ciphers of its own. If this fails, it has them already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let retry = RetryConfig {
        max_retries: 2,
        ..Default::default()
    };
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_retry(retry)
        // Objects are deleted one by one, and not every provider has DeleteObjects.
        .with_disable_bulk_delete(true)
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
