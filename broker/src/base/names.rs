//! Limits the length of names that clients choose, such as group names, before the broker keeps them in memory or
//! writes them to disk.

use super::refusal::Refusal;

/// RocketMQ's limit for group names, the highest of its limits for names.
const MAX_NAME_LEN: usize = minimq_protocol::name::MAX_GROUP_LEN;

/// Refuses a name that is too long. The error contains the description `what`, but not the oversized name.
pub(crate) fn check_length(what: &str, name: &str) -> Result<(), Refusal> {
    if name.len() <= MAX_NAME_LEN {
        return Ok(());
    }
    Err(Refusal::error(format!(
        "{what} has at most {MAX_NAME_LEN} bytes, not {}: use a shorter one",
        name.len()
    )))
}
