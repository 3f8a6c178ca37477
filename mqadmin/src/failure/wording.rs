//! Rewords client errors in plain language for people. The servers and the client library keep RocketMQ's texts and
//! codes, because programs look for those.

use minimq_client::Error;
use minimq_common::acl::USER_REMARK;
use minimq_protocol::name::ClientNameError;

use super::cause::{AccessProblem, without_exception};

pub(crate) const USERS_OFF: &str =
    "Users are off. `minimq node --key` has them; for separate roles, see docs/operate/secure.md.";
const NAME_HINT: &str = "Use letters, digits, - and _.";

pub(crate) fn plain(error: &Error) -> String {
    match error {
        Error::SendFailed { source, .. } => plain(source),
        Error::TopicNotFound { topic, .. } => format!("There is no topic {topic}."),
        Error::GroupNotFound { group } => {
            format!("There is no group {group}, or no member of it has ever connected.")
        }
        Error::Name(ClientNameError::TopicIllegalCharacters { topic }) => {
            format!("\"{topic}\" cannot name a topic. {NAME_HINT}")
        }
        Error::Name(ClientNameError::GroupIllegalCharacters { group }) => {
            format!("\"{group}\" cannot name a group. {NAME_HINT}")
        }
        Error::Refused { addr, remark, .. } if !remark.is_empty() => reword_refusal(addr, remark),
        other => other.to_string(),
    }
}

fn reword_refusal(addr: &str, remark: &str) -> String {
    let reason = without_exception(remark).trim_start_matches(USER_REMARK);
    match AccessProblem::of(reason) {
        Some(AccessProblem::UsersOff) => USERS_OFF.to_owned(),
        Some(AccessProblem::Anonymous) => "This cluster needs a user and a password.".to_owned(),
        Some(AccessProblem::UnknownUser(user)) => format!("There is no user {user}."),
        Some(AccessProblem::WrongPassword(user)) => format!("Wrong password for {user}."),
        None => format!("{addr} refuses: {reason}"),
    }
}

/// Removes the transport's ", next attempt in N ms", because a command that has failed makes no further attempt.
pub(crate) fn without_next_attempt(text: &str) -> String {
    without_spans(text, ", next attempt in ", " ms")
}

/// Removes each part of `text` that begins with `start` and ends with `end`.
pub(crate) fn without_spans(text: &str, start: &str, end: &str) -> String {
    let mut pieces = text.split(start);
    let mut shorter = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_once(end) {
            Some((_, after)) => shorter.push_str(after),
            None => shorter.extend([start, piece]),
        }
    }
    shorter
}
