//! Decides which unknown or ignored configuration keys stop a server from starting.
//!
//! Most such keys only cause a warning. The following are errors, because the operator would otherwise rely on a
//! guarantee that does not hold:
//!
//! - keys of RocketMQ 4.9.8 and 5.5 for durability, replication or security features that mini-MQ configures
//!   differently or lacks;
//! - misspellings of safety-critical keys;
//! - other settings that look like requests for access control or TLS (module `security`).

use super::security;
use crate::similar::most_similar;

const ELECTION_ADVICE: &str = "to have copies and a new master without an operator, set enableControllerMode=true and \
    brokerRole=SYNC_MASTER (docs/operate/replicate.md)";
const CHECKSUM_ADVICE: &str = "only bodies have a checksum; checkCRCOnRecover=true checks it";
const STORE_FORMAT_ADVICE: &str = "mini-MQ keeps the files of RocketMQ 4.x; start it with an empty store, or as a \
    slave of this broker";

/// Each row has a RocketMQ key, its harmless values, and advice on what to use instead.
const UNSUPPORTED_KEYS: &[(&str, &[&str], &str)] = &[
    ("enableDLegerCommitLog", &["false"], ELECTION_ADVICE),
    ("enableSlaveActingMaster", &["false"], ELECTION_ADVICE),
    ("enableRemoteEscape", &["false"], ELECTION_ADVICE),
    ("duplicationEnable", &["false"], ELECTION_ADVICE),
    (
        "controllerAddr",
        &[],
        "the name servers of namesrvAddr elect the master, if they have enableControllerInNamesrv=true",
    ),
    (
        "asyncLearner",
        &["false"],
        "every slave that keeps up is in sync; with brokerRole=SLAVE it is never elected",
    ),
    ("enabledAppendPropCRC", &["false"], CHECKSUM_ADVICE),
    ("forceVerifyPropCRC", &["false"], CHECKSUM_ADVICE),
    ("storeType", &["default"], STORE_FORMAT_ADVICE),
    ("configManagerVersion", &["v1"], STORE_FORMAT_ADVICE),
    (
        "messageStorePlugIn",
        &[],
        "the store has no plug-ins; to keep messages beyond fileReservedTime, as tiered storage does, set \
         archiveLocation and give topics a reserve.time (docs/operate/retain.md)",
    ),
    (
        "tls.config.file",
        &[],
        "put the tls. keys into this configuration",
    ),
    (
        "tls.ciphers",
        &[],
        "the ciphers cannot be chosen; they all have forward secrecy and authenticated encryption",
    ),
    (
        "tls.protocols",
        &["TLSv1.2,TLSv1.3", "TLSv1.3,TLSv1.2"],
        "TLS 1.2 and 1.3 are always both accepted, and no older version",
    ),
];

/// Misspelling one of these keys would leave it at its default, which is the unsafe value.
const SAFETY_CRITICAL_KEYS: &[&str] = &[
    "aclEnable",
    "authenticationEnabled",
    "authorizationEnabled",
    "brokerRole",
    "enableControllerMode",
    "flushDiskType",
    "minInSyncReplicas",
    "tls.server.mode",
    "tls.server.need.client.auth",
];

/// The text that follows "expected" in the error for an unknown or ignored key. `None` if a warning is enough.
pub(super) fn rejection_reason(key: &str, value: &str) -> Option<String> {
    // Catch a security setting that ended up in the value: the line `export aclEnable=true` parses as the key `export`
    // with the value `aclEnable=true`.
    if let Some((embedded_key, _)) = security::first_security_setting(value) {
        return Some(format!(
            "{embedded_key} at the beginning of a line of its own"
        ));
    }
    // `security_reason` is the fallback, because the rules below are more specific.
    let security_reason = security::rejection_reason(key, value).map(str::to_owned);
    let value = value.replace(' ', "");
    if value.is_empty() {
        return security_reason;
    }
    // A key of `UNSUPPORTED_KEYS` is rejected unless its value is harmless. A misspelling of such a key is rejected if
    // its value is `true`.
    let similar_key = most_similar(key, UNSUPPORTED_KEYS.iter().map(|(name, ..)| *name));
    let similar_key = similar_key.filter(|similar_key| {
        similar_key.len().abs_diff(key.len()) <= 1 && value.eq_ignore_ascii_case("true")
    });
    if let Some((_, harmless, advice)) = UNSUPPORTED_KEYS
        .iter()
        .find(|(name, ..)| *name == key || Some(*name) == similar_key)
    {
        let is_harmless = harmless
            .iter()
            .any(|allowed| allowed.eq_ignore_ascii_case(&value));
        let expected = harmless.first().unwrap_or(&"no value");
        return (!is_harmless).then(|| format!("{expected}: {advice}"));
    }
    // An exact match is no misspelling: the key belongs to another kind of server, like `brokerRole` in a name server's
    // file.
    most_similar(key, SAFETY_CRITICAL_KEYS.iter().copied())
        .filter(|intended| *intended != key && intended.len().abs_diff(key.len()) <= 1)
        .map(|intended| format!("the key to be spelt {intended}"))
        .or(security_reason)
}
