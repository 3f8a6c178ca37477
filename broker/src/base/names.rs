//! Limits the length of names that clients choose, before the broker keeps them in memory or writes them to disk.

use super::refusal::Refusal;

/// RocketMQ's limit for group names, the highest of its limits for names.
const MAX_NAME_LEN: usize = minimq_protocol::name::MAX_GROUP_LEN;

/// Refuses a name that is too long. The error describes it as `what`, and leaves out the name itself.
pub(crate) fn check_length(what: &str, name: &str) -> Result<(), Refusal> {
    if name.len() <= MAX_NAME_LEN {
        return Ok(());
    }
    Err(Refusal::error(format!(
        "{what} has at most {MAX_NAME_LEN} bytes, not {}: use a shorter one",
        name.len()
    )))
}
