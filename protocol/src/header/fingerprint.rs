//! Header fields for broker *fingerprints*: identifiers that distinguish brokers with the same name and advertised
//! address, such as two containers on one machine.
//!
//! A broker registers its fingerprint with the name servers, which pass it on to clients. A client compares it with the
//! fingerprint of the broker that it actually reaches. This guards against mistakes, not against attacks.

use crate::Command;

/// The header field with a broker's fingerprint, in its registration and in the answer to `GET_BROKER_FINGERPRINT`.
pub const FINGERPRINT_FIELD: &str = "fingerprint";

/// The header field with which a route or cluster request asks for the brokers' fingerprints, and in which the answer
/// lists them as `ADDRESS=FINGERPRINT`, separated by `;`.
pub const FINGERPRINTS_FIELD: &str = "fingerprints";

pub fn with_fingerprints<'a>(
    answer: Command,
    brokers: impl Iterator<Item = (&'a String, &'a String)>,
) -> Command {
    let pairs = brokers.map(|(address, fingerprint)| format!("{address}={fingerprint}"));
    answer.with_ext(FINGERPRINTS_FIELD, &Vec::from_iter(pairs).join(";"))
}

/// The (address, fingerprint) pairs that [`with_fingerprints`] has added.
pub fn fingerprints_in(answer: &Command) -> impl Iterator<Item = (&str, &str)> {
    let list = answer.ext.get(FINGERPRINTS_FIELD).unwrap_or_default();
    list.split(';').filter_map(|pair| pair.split_once('='))
}
