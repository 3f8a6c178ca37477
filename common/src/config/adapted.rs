//! Settings of RocketMQ that are accepted with a warning, so that a file that works there works here.

/// A value that RocketMQ silently replaces.
pub(super) struct Clamped {
    pub(super) value: &'static str,
    pub(super) reason: &'static str,
}

pub(super) fn clamped(key: &str, value: &str) -> Option<Clamped> {
    match (key, value.trim().parse::<i32>().ok()?) {
        ("diskMaxUsedSpaceRatio", ..10) => Some(Clamped {
            value: "10",
            reason: "a value below 10 counts as 10, as in RocketMQ",
        }),
        ("diskMaxUsedSpaceRatio", 96..) => Some(Clamped {
            value: "95",
            reason: "a value above 95 counts as 95, as in RocketMQ",
        }),
        _ => None,
    }
}

/// What does the job of a key that is unknown here.
pub(super) fn replacement(key: &str) -> Option<&'static str> {
    key.starts_with("tiered").then_some(
        "it has no effect; in place of tiered storage, set archiveLocation and give topics a reserve.time (docs/operate/retain.md)",
    )
}
