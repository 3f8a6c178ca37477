//! Rewords client errors in plain language for people. The servers and the client library keep RocketMQ's texts and
//! codes, because programs look for those.

use minimq_client::{Error, RefusalKind};
use minimq_protocol::name::ClientNameError;
use minimq_protocol::remark::Remark;

pub const USERS_OFF: &str =
    "Users are off. `minimq node --key` has them; for separate roles, see docs/operate/secure.md.";
const NAME_HINT: &str = "Use letters, digits, - and _.";

/// An error in words.
pub struct Description {
    pub text: String,
    /// The server that `text` names.
    pub server: Option<String>,
}

impl Description {
    /// In the client's own words.
    pub(super) fn of(error: &Error) -> Self {
        Self {
            text: error.to_string(),
            server: server_of(error),
        }
    }
}

fn server_of(error: &Error) -> Option<String> {
    match error {
        Error::SendFailed { source, .. } | Error::Interrupted { source } => server_of(source),
        Error::Refused { addr, .. }
        | Error::BadAnswer { addr, .. }
        | Error::ReceiveLimit { addr, .. } => Some(addr.clone()),
        Error::NameServers { source, .. } | Error::Call(source) => Some(source.peer()),
        _ => None,
    }
}

pub fn describe(error: &Error) -> Description {
    let text = match error {
        Error::SendFailed { source, .. } => return describe(source),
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
        Error::Refused { addr, remark, .. } if !remark.is_empty() => {
            return describe_refusal(addr, Remark::parse(remark));
        }
        other => return Description::of(other),
    };
    Description { text, server: None }
}

fn describe_refusal(addr: &str, remark: Remark<'_>) -> Description {
    let failure = remark.sign_in_failure();
    let text = match failure {
        Some(failure) => failure.to_string(),
        None => format!("{addr} refuses: {}", remark.reason),
    };
    let server = failure.is_none().then(|| addr.to_owned());
    Description { text, server }
}
