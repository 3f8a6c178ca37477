//! Amazon's Signature Version 4, with which clients of SQS sign their requests.
//!
//! The *canonical request* is a normal form of an HTTP request, and ends with the hash of its body. The *text to sign*
//! has the algorithm, the time, the *scope* and the hash of the canonical request, each on a line. A proxy can build
//! both without a secret, so that only brokers need to know it.

use hmac::{Hmac, Mac};
use sha2::{Digest, Sha256};

use crate::hex;

pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// The end of a scope, after the day and the region. A signature for another service is worthless here.
pub const SCOPE_SUFFIX: &str = "/sqs/aws4_request";
/// The header that names a request's action.
pub const TARGET_HEADER: &str = "x-amz-target";
/// What precedes the action's name in that header.
pub const TARGET_PREFIX: &str = "AmazonSQS.";
/// How far a signature's time may be from the broker's clock.
const MAX_SKEW_MS: u64 = 15 * 60_000;

/// SHA-256 in lower-case hex.
pub fn hash(bytes: &[u8]) -> String {
    hex::encode_lower(&Sha256::digest(bytes))
}

/// `time` is the value of the header `X-Amz-Date`, such as `20270131T080000Z`.
pub fn text_to_sign(time: &str, scope: &str, canonical_request: &str) -> String {
    let request_hash = hash(canonical_request.as_bytes());
    [ALGORITHM, time, scope, &request_hash].join("\n")
}

/// A `POST /` as a client signs it. Applications have Amazon's SDKs for this, so it serves benchmarks and tests.
pub struct SignedPost {
    pub canonical_request: String,
    pub text: String,
    pub signature: String,
    /// The headers with the action, the time and the signature, each with its line end.
    pub header_lines: String,
}

impl SignedPost {
    pub fn new(
        (user, secret): (&str, &str),
        host: &str,
        action: &str,
        body: &[u8],
        now_ms: i64,
    ) -> Self {
        let now = jiff::Timestamp::from_millisecond(now_ms).unwrap_or_default();
        let time = now.strftime("%Y%m%dT%H%M%SZ");
        let scope = format!("{}/us-east-1{SCOPE_SUFFIX}", now.strftime("%Y%m%d"));
        let (names, target) = (
            format!("host;x-amz-date;{TARGET_HEADER}"),
            format!("{TARGET_HEADER}:{TARGET_PREFIX}{action}"),
        );
        let canonical_request = format!(
            "POST\n/\n\nhost:{host}\nx-amz-date:{time}\n{target}\n\n{names}\n{}",
            hash(body)
        );
        let text = text_to_sign(&time.to_string(), &scope, &canonical_request);
        let signature = sign(secret, &scope, &text);
        let authorization = format!(
            "{ALGORITHM} Credential={user}/{scope}, SignedHeaders={names}, Signature={signature}"
        );
        Self {
            header_lines: format!(
                "{target}\r\nx-amz-date: {time}\r\nauthorization: {authorization}\r\n"
            ),
            canonical_request,
            text,
            signature,
        }
    }
}

fn sign(secret: &str, scope: &str, text: &str) -> String {
    hex::encode_lower(&mac(secret, scope, text).finalize().into_bytes())
}

/// Whether `signature` is correct for `text`, and `text` is recent and meant for SQS. Compares in constant time.
pub fn verify(secret: &str, text: &str, signature: &str, now_ms: i64) -> bool {
    let mut lines = text.split('\n');
    let (Some(ALGORITHM), Some(time), Some(scope)) = (lines.next(), lines.next(), lines.next())
    else {
        return false;
    };
    let is_recent = |time: jiff::Timestamp| time.as_millisecond().abs_diff(now_ms) <= MAX_SKEW_MS;
    // The key is derived from the scope's day. Were that day free, a derived key would be valid for ever.
    let is_of_that_day = scope.split('/').next() == time.split('T').next();
    let mut decoded = [0; 32];
    time.parse().is_ok_and(is_recent)
        && is_of_that_day
        && scope.ends_with(SCOPE_SUFFIX)
        && hex::decode_into(signature, &mut decoded).is_some()
        && mac(secret, scope, text).verify_slice(&decoded).is_ok()
}

/// Whether whoever signed `text` has asked for this action with this body.
pub fn covers(text: &str, canonical_request: &str, action: &str, body: &[u8]) -> bool {
    let ends_with_hash_of = |lines: &str, bytes| lines.rsplit('\n').next() == Some(&hash(bytes));
    ends_with_hash_of(text, canonical_request.as_bytes())
        && ends_with_hash_of(canonical_request, body)
        && canonical_request.contains(&format!("\n{TARGET_HEADER}:{TARGET_PREFIX}{action}\n"))
}

fn mac(secret: &str, scope: &str, text: &str) -> Hmac<Sha256> {
    let with_key =
        |key: &[u8]| Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    let first = with_key(format!("AWS4{secret}").as_bytes());
    let derive =
        |mac: Hmac<Sha256>, part| with_key(&mac.chain_update(part).finalize().into_bytes());
    scope.split('/').fold(first, derive).chain_update(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: &str = "20270131T080000Z";
    const SCOPE: &str = "20270131/anywhere/sqs/aws4_request";
    const TIME_MS: i64 = 1_801_382_400_000;

    fn is_accepted(time: &str, scope: &str, now_ms: i64) -> bool {
        let text = text_to_sign(time, scope, "request");
        verify("secret", &text, &sign("secret", scope, &text), now_ms)
    }

    #[test]
    fn a_signature_is_valid_for_sqs_within_fifteen_minutes() {
        for (minutes, is_valid) in [(-16, false), (-15, true), (15, true), (16, false)] {
            assert_eq!(
                is_accepted(TIME, SCOPE, TIME_MS + minutes * 60_000),
                is_valid
            );
        }
        assert!(!is_accepted(
            TIME,
            "20270131/anywhere/s3/aws4_request",
            TIME_MS
        ));
        assert!(!is_accepted(
            TIME,
            "20270130/anywhere/sqs/aws4_request",
            TIME_MS
        ));
        let text = text_to_sign(TIME, SCOPE, "request");
        assert!(!verify(
            "secret",
            &text,
            &sign("guess", SCOPE, &text),
            TIME_MS
        ));
    }

    #[test]
    fn a_signature_covers_only_its_own_action_and_body() {
        let canonical = |action: &str| {
            format!(
                "POST\n/\n\nx-amz-target:AmazonSQS.{action}\n\nx-amz-target\n{}",
                hash(b"body")
            )
        };
        let signed = canonical("ReceiveMessage");
        let text = text_to_sign(TIME, SCOPE, &signed);
        assert!(covers(&text, &signed, "ReceiveMessage", b"body"));
        assert!(!covers(&text, &signed, "ReceiveMessage", b"other"));
        assert!(!covers(&text, &signed, "PurgeQueue", b"body"));
        assert!(!covers(
            &text,
            &canonical("PurgeQueue"),
            "PurgeQueue",
            b"body"
        ));
    }
}
