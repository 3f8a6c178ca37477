//! Permission bits of a topic on one broker.

/// Defined by RocketMQ, but never used.
pub const PRIORITY: i32 = 8;
/// Messages may be consumed.
pub const READ: i32 = 4;
/// Messages may be sent.
pub const WRITE: i32 = 2;
/// The topic may serve as the template for automatically created topics.
pub const INHERIT: i32 = 1;

/// Whether no bits other than `READ`, `WRITE` and `INHERIT` are set.
#[must_use]
pub fn is_valid(perm: i32) -> bool {
    perm & !(READ | WRITE | INHERIT) == 0
}

/// Whether messages may be consumed.
#[must_use]
pub fn is_readable(perm: i32) -> bool {
    perm & READ != 0
}

/// Whether messages may be sent.
#[must_use]
pub fn is_writable(perm: i32) -> bool {
    perm & WRITE != 0
}

/// Whether the topic may serve as the template for automatically created topics.
#[must_use]
pub fn is_inherited(perm: i32) -> bool {
    perm & INHERIT != 0
}

/// Formats the bits as `RWX` (read, write, inherit), with `-` for each missing bit.
#[must_use]
pub fn text(perm: i32) -> &'static str {
    match perm & (READ | WRITE | INHERIT) {
        0 => "---",
        1 => "--X",
        2 => "-W-",
        3 => "-WX",
        4 => "R--",
        5 => "R-X",
        6 => "RW-",
        _ => "RWX",
    }
}

/// The permission of an ordinary topic.
pub const READ_WRITE: i32 = READ | WRITE;
