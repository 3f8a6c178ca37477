//! Rewords client errors in plain language for people. The servers and the client library keep RocketMQ's texts and
//! codes, because programs look for those.

use minimq_client::{Error, RefusalKind};
use minimq_protocol::name::ClientNameError;

use super::cause::{AccessProblem, without_exception};

pub const USERS_OFF: &str =
    "Users are off. `minimq node --key` has them; for separate roles, see docs/operate/secure.md.";
const NAME_HINT: &str = "Use letters, digits, - and _.";

pub fn describe(error: &Error) -> String {
    match error {
        Error::SendFailed { source, .. } => describe(source),
        _ if error.refusal_kind() == Some(RefusalKind::AccessControlOff) => USERS_OFF.to_owned(),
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

/// Whether [`describe`] speaks of the whole cluster, and not of the server that has refused.
pub(super) fn omits_server(error: &Error) -> bool {
    error.refusal_kind() == Some(RefusalKind::AccessControlOff)
        || matches!(error, Error::Refused { remark, .. } if AccessProblem::of(without_exception(remark)).is_some())
}

fn reword_refusal(addr: &str, remark: &str) -> String {
    let reason = without_exception(remark);
    match AccessProblem::of(reason) {
        Some(AccessProblem::Anonymous) => "This cluster needs a user and a password.".to_owned(),
        Some(AccessProblem::UnknownUser(user)) => format!("There is no user {user}."),
        Some(AccessProblem::WrongPassword(user)) => format!("Wrong password for {user}."),
        None => format!("{addr} refuses: {reason}"),
    }
}
