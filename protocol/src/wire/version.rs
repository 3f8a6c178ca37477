//! The version numbers that RocketMQ peers send in each command. A version is an ordinal of the Java enum `MQVersion`,
//! which has 613 names in RocketMQ 4.9.8. The constants are the versions on which behaviour depends.

use std::borrow::Cow;

/// The version that this program sends in its commands.
pub const CURRENT: i32 = V4_9_8;

/// From this version on, consumers handle a broker's requests to reset their offsets (code 220) and to report them
/// (221).
pub const V3_0_7_SNAPSHOT: i32 = 28;
/// From this version on, a broker registers with a `RegisterBrokerBody` (code 103).
pub const V3_0_11: i32 = 37;
/// From this version on, consumers answer a broker's requests to report their running info (code 307) and to consume a
/// given message (309).
pub const V3_1_8_SNAPSHOT: i32 = 62;
/// From this version on, `maxReconsumeTimes` in a header overrides the group's setting.
pub const V3_4_9: i32 = 121;
/// Java clients send SQL expressions only if the answer to their heartbeat has at least this version.
pub const V4_1_0_SNAPSHOT: i32 = 232;
/// What release 4.2.0 sends.
pub const V4_2_0_SNAPSHOT: i32 = 252;
/// The last version that leaves the header field `_UNIQUE_KEY_QUERY` out of ACL signatures.
pub const V4_9_3: i32 = 399;
/// From this version on, clients read standard JSON in the answer to a route query (code 105).
pub const V4_9_4: i32 = 401;
/// The release this program is compatible with.
pub const V4_9_8: i32 = 409;
/// The first 5.x version.
pub const V5_0_0: i32 = 413;

/// Ordinal of `HIGHER_VERSION`, the last of the list.
pub const HIGHER_VERSION: i32 = 612;

/// The names of the first ordinals, which follow no pattern.
const IRREGULAR_NAMES: [&str; 16] = [
    "V3_0_0_SNAPSHOT",
    "V3_0_0_ALPHA1",
    "V3_0_0_BETA1",
    "V3_0_0_BETA2",
    "V3_0_0_BETA3",
    "V3_0_0_BETA4",
    "V3_0_0_BETA5",
    "V3_0_0_BETA6_SNAPSHOT",
    "V3_0_0_BETA6",
    "V3_0_0_BETA7_SNAPSHOT",
    "V3_0_0_BETA7",
    "V3_0_0_BETA8_SNAPSHOT",
    "V3_0_0_BETA8",
    "V3_0_0_BETA9_SNAPSHOT",
    "V3_0_0_BETA9",
    "V3_0_0_FINAL",
];

/// The name of a version, for example `V4_9_8` for 409. Numbers beyond the list, and negative ones, which Java cannot
/// handle, are `HIGHER_VERSION`.
pub fn name(version: i32) -> Cow<'static, str> {
    let Ok(index) = usize::try_from(version) else {
        return Cow::Borrowed("HIGHER_VERSION");
    };
    if let Some(name) = IRREGULAR_NAMES.get(index) {
        return Cow::Borrowed(name);
    }
    // Each release has two ordinals: an even one for its SNAPSHOT, and the next, odd one for the release itself. Round
    // up to the odd one.
    let release = version + (1 - version % 2);
    // The ranges follow the layout of `MQVersion`. From 4.0 on, each minor version has 10 releases, so 20 ordinals.
    let (major, minor, patch) = match release {
        ..47 => (3, 0, (release - 15) / 2),
        47..67 => (3, 1, (release - 47) / 2),
        67..87 => (3, 2, (release - 67) / 2),
        // 3.3 to 3.9 have nine releases each (18 ordinals), with the patch numbers 1 to 9.
        87..213 => (3, 3 + (release - 87) / 18, 1 + (release - 87) % 18 / 2),
        213..413 => (4, (release - 213) / 20, (release - 213) % 20 / 2),
        413..612 => (5, (release - 413) / 20, (release - 413) % 20 / 2),
        _ => return Cow::Borrowed("HIGHER_VERSION"),
    };
    let suffix = if version == release { "" } else { "_SNAPSHOT" };
    Cow::Owned(format!("V{major}_{minor}_{patch}{suffix}"))
}
