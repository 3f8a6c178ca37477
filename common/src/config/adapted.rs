//! RocketMQ settings that the configuration loader accepts with a warning, so that a file that works in RocketMQ also
//! works in mini-MQ.

/// The replacement for an out-of-range value that RocketMQ silently clamps.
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

/// What to use instead of a RocketMQ key that mini-MQ does not have.
pub(super) fn replacement_advice(key: &str) -> Option<&'static str> {
    key.starts_with("tiered").then_some(
        "it has no effect; in place of tiered storage, set archiveLocation and give topics a reserve.time \
         (docs/operate/retain.md)",
    )
}
