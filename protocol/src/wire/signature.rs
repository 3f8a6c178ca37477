//! HMAC signatures for access control (`AclUtils` of RocketMQ 4.9.8). Clients sign requests, and servers verify them.
//! An account's secret has two more uses. gRPC clients sign the current date instead of the request. Brokers use the
//! secret to make the *proofs* with which they authenticate to each other.
//!
//! A request's signature covers the values of its ext fields except `Signature`, sorted by name, and then its body. It
//! does not cover the fixed header fields `code`, `opaque`, `flag` and `remark`.

use std::cmp::Ordering;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, Mac};
use sha1::Sha1;
use sha2::Sha256;
use smallvec::SmallVec;

/// Ext field with the access key of the account.
pub const ACCESS_KEY: &str = "AccessKey";
/// Ext field with the signature.
pub const SIGNATURE: &str = "Signature";
/// Ext field with the token of a temporary account; optional.
pub const SECURITY_TOKEN: &str = "SecurityToken";
/// Ext field that clients up to 4.9.3 add after signing.
pub const UNIQUE_KEY_QUERY: &str = "_UNIQUE_KEY_QUERY";

/// Bytes of a signature before Base64.
const SIGNATURE_LEN: usize = 20;

/// Holds up to 24 fields without allocating, which is enough for ordinary requests.
type SortedFields<'a> = SmallVec<[(&'a str, &'a str); 24]>;

/// The bytes that the signature covers.
#[must_use]
pub fn content<'a>(fields: impl IntoIterator<Item = (&'a str, &'a str)>, body: &[u8]) -> Vec<u8> {
    let mut content = Vec::new();
    for (_, value) in sorted(fields) {
        content.extend_from_slice(value.as_bytes());
    }
    content.extend_from_slice(body);
    content
}

/// A secret, prepared for signing.
#[derive(Clone)]
pub struct SigningKey {
    request_mac: Hmac<Sha1>,
    /// Uses a different hash function, so that a proof is never valid as a request signature.
    proof_mac: Hmac<Sha256>,
}

/// Shows that its sender knows a secret: see [`SigningKey::prove`].
pub type Proof = [u8; 32];

impl SigningKey {
    #[must_use]
    pub fn new(secret: &str) -> Self {
        let secret = secret.as_bytes();
        Self {
            request_mac: Hmac::new_from_slice(secret).expect("HMAC takes a key of any length"),
            proof_mac: Hmac::new_from_slice(secret).expect("HMAC takes a key of any length"),
        }
    }

    /// Signs data other than a request. Brokers authenticate to each other by signing a challenge together with a
    /// description of the signing broker.
    #[must_use]
    pub fn prove(&self, content: &[u8]) -> Proof {
        let mac = self.proof_mac.clone().chain_update(content);
        mac.finalize().into_bytes().into()
    }

    /// Whether `proof` is the correct proof for `content`. Compares in constant time.
    #[must_use]
    pub fn proves(&self, content: &[u8], proof: &Proof) -> bool {
        let mac = self.proof_mac.clone().chain_update(content);
        mac.verify_slice(proof).is_ok()
    }

    /// The value of `Signature` for a request with these ext fields, which must include `AccessKey`. An existing
    /// `Signature` is ignored.
    #[must_use]
    pub fn sign<'a>(
        &self,
        fields: impl IntoIterator<Item = (&'a str, &'a str)>,
        body: &[u8],
    ) -> String {
        STANDARD.encode(
            self.mac(&sorted(fields), None, body)
                .finalize()
                .into_bytes(),
        )
    }

    /// Whether `signature` is correct for a request with these ext fields. Compares in constant time.
    ///
    /// Clients up to 4.9.3 do not sign `_UNIQUE_KEY_QUERY`, but later ones do. Both forms are accepted.
    #[must_use]
    pub fn verify<'a>(
        &self,
        fields: impl IntoIterator<Item = (&'a str, &'a str)>,
        body: &[u8],
        signature: &str,
    ) -> bool {
        // The Base64 decoder may need a few more bytes of room than it writes.
        let mut decoded = [0; SIGNATURE_LEN + 4];
        let Ok(len) = STANDARD.decode_slice(signature, &mut decoded) else {
            return false;
        };
        let decoded = decoded.get(..len).unwrap_or_default();
        let fields = sorted(fields);
        if self.mac(&fields, None, body).verify_slice(decoded).is_ok() {
            return true;
        }
        fields.iter().any(|(name, _)| *name == UNIQUE_KEY_QUERY)
            && self
                .mac(&fields, Some(UNIQUE_KEY_QUERY), body)
                .verify_slice(decoded)
                .is_ok()
    }

    /// Whether `signature` is the hex HMAC of `date`, which is how a gRPC SDK signs. Compares in constant time.
    ///
    /// `date` must look like a date, because requests are signed with the same HMAC. Otherwise an attacker could
    /// present the signed bytes of any captured request as the "date", and use that request's signature as a permanent
    /// credential.
    #[must_use]
    pub fn verify_date(&self, date: &str, signature: &str) -> bool {
        let is_date_char = |byte: u8| byte.is_ascii_digit() || b"TZ:+-. ".contains(&byte);
        let mut decoded = [0; SIGNATURE_LEN];
        let mac = self.date_mac(date);
        (1..=40).contains(&date.len())
            && date.bytes().all(is_date_char)
            && crate::hex::decode_into(signature, &mut decoded).is_some()
            && mac.verify_slice(&decoded).is_ok()
    }

    pub(crate) fn sign_date(&self, date: &str) -> String {
        crate::hex::encode(&self.date_mac(date).finalize().into_bytes())
    }

    fn date_mac(&self, date: &str) -> Hmac<Sha1> {
        self.request_mac.clone().chain_update(date)
    }

    fn mac(&self, fields: &SortedFields<'_>, excluded: Option<&str>, body: &[u8]) -> Hmac<Sha1> {
        let mut mac = self.request_mac.clone();
        for (name, value) in fields {
            if Some(*name) != excluded {
                mac.update(value.as_bytes());
            }
        }
        mac.update(body);
        mac
    }
}

impl std::fmt::Debug for SigningKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("SigningKey(secret)")
    }
}

/// As [`SigningKey::sign`], for a single use.
#[must_use]
pub fn sign<'a>(
    secret: &str,
    fields: impl IntoIterator<Item = (&'a str, &'a str)>,
    body: &[u8],
) -> String {
    SigningKey::new(secret).sign(fields, body)
}

/// As [`SigningKey::verify`], for a single use.
#[must_use]
pub fn verify<'a>(
    secret: &str,
    fields: impl IntoIterator<Item = (&'a str, &'a str)>,
    body: &[u8],
    signature: &str,
) -> bool {
    SigningKey::new(secret).verify(fields, body, signature)
}

/// The signed fields, sorted by name as Java sorts strings. If a name occurs twice, the last value counts.
fn sorted<'a>(fields: impl IntoIterator<Item = (&'a str, &'a str)>) -> SortedFields<'a> {
    let mut sorted: SortedFields<'a> = fields
        .into_iter()
        .filter(|(name, _)| *name != SIGNATURE)
        .collect();
    // The sort is stable, so the last of equal names stays last.
    sorted.sort_by(|(left, _), (right, _)| java_order(left, right));
    sorted.dedup_by(|(later_name, later_value), (kept_name, kept_value)| {
        let is_repeated = *later_name == *kept_name;
        if is_repeated {
            *kept_value = *later_value;
        }
        is_repeated
    });
    sorted
}

/// Java compares UTF-16 code units, which differs from the order of bytes for characters beyond U+FFFF.
fn java_order(left: &str, right: &str) -> Ordering {
    if left.is_ascii() || right.is_ascii() {
        return left.as_bytes().cmp(right.as_bytes());
    }
    left.encode_utf16().cmp(right.encode_utf16())
}

/// Signs `date` as a gRPC SDK does.
pub fn sign_date(secret: &str, date: &str) -> String {
    SigningKey::new(secret).sign_date(date)
}
