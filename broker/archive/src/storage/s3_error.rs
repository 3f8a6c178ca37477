//! Classifies the S3 client's errors, and turns them into messages with a cause and a remedy. The client's own error
//! text is never shown: it contains S3's whole response, which may echo the signed request with its session token.

use std::io::{self, ErrorKind};

use object_store::Error;
use object_store::client::HttpError;

use super::{MISSING_BUCKET, Purpose};

const RETRYABLE_STATUSES: [u16; 6] = [408, 429, 500, 502, 503, 504];
const MAX_SHOWN_CHARS: usize = 300;
const CREDENTIAL_VARIABLES: [&str; 3] = [
    "AWS_SESSION_TOKEN",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_ACCESS_KEY_ID",
];
/// Shorter credentials are not redacted, because they would match ordinary words.
const MIN_REDACTED_LENGTH: usize = 8;
const CHECK_SETTINGS: &str = "Check the bucket, and AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and \
    AWS_ENDPOINT; an endpoint without TLS needs AWS_ALLOW_HTTP=true, one with an authority of its own SSL_CERT_FILE, \
    and a slow link a longer AWS_TIMEOUT";

/// An error response of S3.
struct Refusal {
    status: u16,
    code: String,
    message: String,
}

impl Refusal {
    /// Parses the HTTP status and the XML body out of the error's text, the only form in which the client exposes them.
    fn parse(error: &Error) -> Option<Self> {
        let text = error.to_string();
        let (status, body) = match text.split_once("non-2xx status code: ") {
            Some((_, rest)) => (rest.get(..3)?.parse().ok()?, rest),
            // S3 can also report an error in the body of a response with status 200.
            None => (200, text.split_once("returned error response: ")?.1),
        };
        let element = |name: &str| {
            let (_, rest) = body.split_once(&format!("<{name}>"))?;
            Some(redacted(rest.split_once('<')?.0))
        };
        Some(Self {
            status,
            code: element("Code").unwrap_or_default(),
            message: element("Message").unwrap_or_default(),
        })
    }

    fn advice(&self, purpose: Purpose) -> String {
        if self.code == "InvalidObjectState" {
            return "Restore the object from its cold storage class".to_owned();
        }
        match self.status {
            status if RETRYABLE_STATUSES.contains(&status) => {
                "S3 is busy or out of order: see the provider's status".to_owned()
            }
            403 => format!(
                "Check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. {}",
                required_permissions_text(purpose)
            ),
            501 => "The provider does not support this request".to_owned(),
            _ => CHECK_SETTINGS.to_owned(),
        }
    }
}

fn required_permissions_text(purpose: Purpose) -> &'static str {
    match purpose {
        Purpose::Archive => {
            "An archive needs s3:GetObject, s3:PutObject, s3:DeleteObject, s3:AbortMultipartUpload and s3:ListBucket"
        }
        Purpose::Backup => "A backup needs s3:GetObject, s3:PutObject and s3:ListBucket",
        Purpose::Export => "Reading an archive needs s3:GetObject and s3:ListBucket",
    }
}

pub(super) fn explain(error: &Error, bucket: &str, purpose: Purpose) -> io::Error {
    let refusal = Refusal::parse(error);
    let kind = match (error, refusal.as_ref().map(|refusal| refusal.status)) {
        (Error::NotFound { .. }, _) => ErrorKind::NotFound,
        (Error::AlreadyExists { .. } | Error::Precondition { .. }, _) => ErrorKind::AlreadyExists,
        (_, Some(403)) => ErrorKind::PermissionDenied,
        (_, Some(501)) => ErrorKind::Unsupported,
        _ if is_connection_error(error) => ErrorKind::NotConnected,
        _ => ErrorKind::Other,
    };
    let Some(refusal) = refusal else {
        let cause = redacted(&causes(error).last().unwrap_or(error).to_string());
        return io::Error::new(kind, format!("{cause}. {CHECK_SETTINGS}"));
    };
    if refusal.code == "NoSuchBucket" {
        return io::Error::new(
            MISSING_BUCKET,
            format!(
                "the bucket {bucket} does not exist. Create it, or check its name and AWS_ENDPOINT"
            ),
        );
    }
    let answer = format!("{} {}: {}", refusal.status, refusal.code, refusal.message);
    let answer = answer.trim_end_matches([' ', ':', '.']);
    io::Error::new(
        kind,
        format!("S3 answers {answer}. {}", refusal.advice(purpose)),
    )
}

/// Shortens text to one line and removes credentials, which a provider may quote in its message.
fn redacted(text: &str) -> String {
    // A session token from the instance metadata service is in no environment variable, so the loop below cannot
    // replace it. Instead, cut the text off at the name of the token's HTTP header.
    let header_start = text.to_ascii_lowercase().find("x-amz-security-token");
    let mut text = text[..header_start.unwrap_or(text.len())].to_owned();
    for secret in CREDENTIAL_VARIABLES.into_iter().flat_map(std::env::var) {
        if secret.len() >= MIN_REDACTED_LENGTH {
            text = text.replace(&secret, "******");
        }
    }
    let line = text.replace(char::is_control, " ");
    line.chars().take(MAX_SHOWN_CHARS).collect()
}

fn causes(error: &Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(error), |&cause| cause.source())
}

pub(super) fn is_connection_error(error: &Error) -> bool {
    causes(error).any(<dyn std::error::Error>::is::<HttpError>)
}

pub(super) fn status(error: &Error) -> Option<u16> {
    Refusal::parse(error).map(|refusal| refusal.status)
}

pub(super) fn is_busy(error: &Error) -> bool {
    status(error).is_some_and(|status| RETRYABLE_STATUSES.contains(&status))
}
