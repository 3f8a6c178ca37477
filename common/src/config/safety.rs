//! Keys of RocketMQ 4.9.8 and 5.5 that ask for durability, replication or authentication that mini-MQ provides in another way.
//! A warning is not enough for them: the operator would rely on something that is not there.

use super::security;
use crate::similar::most_similar;

const ELECTIONS: &str = "to have copies and a new master without an operator, set enableControllerMode=true and brokerRole=SYNC_MASTER (docs/operate/replicate.md)";
const CHECKSUMS: &str = "only bodies have a checksum; checkCRCOnRecover=true checks it";
const FILES: &str = "mini-MQ keeps the files of RocketMQ 4.x; start it with an empty store, or as a slave of this broker";

/// Each key, the values with which it asks for nothing, and what to use instead.
const REFUSED: &[(&str, &[&str], &str)] = &[
    ("enableDLegerCommitLog", &["false"], ELECTIONS),
    ("enableSlaveActingMaster", &["false"], ELECTIONS),
    ("enableRemoteEscape", &["false"], ELECTIONS),
    ("duplicationEnable", &["false"], ELECTIONS),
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
    ("enabledAppendPropCRC", &["false"], CHECKSUMS),
    ("forceVerifyPropCRC", &["false"], CHECKSUMS),
    ("storeType", &["default"], FILES),
    ("configManagerVersion", &["v1"], FILES),
    (
        "messageStorePlugIn",
        &[],
        "the store has no plug-ins; to keep messages beyond fileReservedTime, as tiered storage does, set archiveLocation and give topics a reserve.time (docs/operate/retain.md)",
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

/// If one of these is misspelt, its default is the unsafe value.
const GUARDS: &[&str] = &[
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

/// What is expected in the place of a value that would have no effect. `None`: a warning is enough.
pub(super) fn refusal(key: &str, value: &str) -> Option<String> {
    // In `export aclEnable=true`, the key is `export`.
    if let Some((inner, _)) = security::pair_in(value) {
        return Some(format!("{inner} at the beginning of a line of its own"));
    }
    let for_security = security::refusal(key, value).map(str::to_owned);
    let value = value.replace(' ', "");
    if value.is_empty() {
        return for_security;
    }
    // Whoever sets a misspelt one to `true` asks for the same.
    let like = most_similar(key, REFUSED.iter().map(|(name, ..)| *name));
    let like = like
        .filter(|like| like.len().abs_diff(key.len()) <= 1 && value.eq_ignore_ascii_case("true"));
    if let Some((_, harmless, advice)) = REFUSED
        .iter()
        .find(|(name, ..)| *name == key || Some(*name) == like)
    {
        let is_harmless = harmless.iter().any(|one| one.eq_ignore_ascii_case(&value));
        let expected = harmless.first().unwrap_or(&"no value");
        return (!is_harmless).then(|| format!("{expected}: {advice}"));
    }
    // A key that is spelt right belongs to another role.
    most_similar(key, GUARDS.iter().copied())
        .filter(|meant| *meant != key && meant.len().abs_diff(key.len()) <= 1)
        .map(|meant| format!("the key to be spelt {meant}"))
        .or(for_security)
}
