//! Bounds the names that clients choose, before they are copied into tables, the journal or the log.

use super::refusal::Refusal;

/// RocketMQ's limit for the name of a group, which is its longest.
const LONGEST_NAME: usize = minimq_protocol::name::MAX_GROUP_LEN;

/// Refuses a name that is too long, without repeating it.
pub(crate) fn check_length(what: &str, name: &str) -> Result<(), Refusal> {
    if name.len() <= LONGEST_NAME {
        return Ok(());
    }
    Err(Refusal::error(format!(
        "{what} has at most {LONGEST_NAME} bytes, not {}: use a shorter one",
        name.len()
    )))
}
