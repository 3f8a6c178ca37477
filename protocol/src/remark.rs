//! Decodes the fixed phrases of RocketMQ's remarks.
//!
//! RocketMQ's servers give many refusals the same result code, and have no field for the reason. So these phrases are
//! part of its protocol, and our servers repeat them for its clients. No other module reads them. A refusal that
//! RocketMQ lacks gets a [`RefusalKind`](crate::refusal::RefusalKind), and no phrase here.

use crate::code::response::{MESSAGE_ILLEGAL, NO_PERMISSION, SYSTEM_ERROR};

/// The start of the remark with which our access control refuses a request.
pub const ACL_EXCEPTION: &str = "org.apache.rocketmq.acl.common.AclException: ";
/// The end of several of RocketMQ's remarks.
pub const FAQ_LINK: &str = "\nSee http://rocketmq.apache.org/docs/faq/ for further details.";

/// The parts of a remark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remark<'r> {
    /// The Java class at its start, such as `java.lang.IllegalStateException`.
    pub exception: Option<&'r str>,
    /// The text after that class.
    pub reason: &'r str,
}

/// Why access control has refused a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// The caller has not proved who it is.
    Unauthenticated,
    /// The caller lacks a right.
    NoPermission,
}

/// Why a server could not authenticate the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignInFailure<'r> {
    /// The request names no account.
    #[error("This cluster needs a user and a password.")]
    Anonymous,
    /// The server has no account of this name.
    #[error("There is no user {0}.")]
    UnknownUser(&'r str),
    /// The signature is not that of this account.
    #[error("Wrong password for {0}.")]
    WrongPassword(&'r str),
}

/// What a server reports as nonexistent or offline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// A queue of a topic.
    Queue,
    /// A consumer group.
    ConsumerGroup,
    /// A producer group.
    ProducerGroup,
    /// A client of a group.
    Member,
    /// Anything else, such as a topic.
    Other,
}

/// What is wrong with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// It changes a configuration key that only the server's file can set.
    FixedKey,
    /// It names a queue that the topic does not have.
    WrongQueue,
    /// Its message has a time of delivery that the broker does not accept.
    DeliveryTime,
}

impl<'r> Remark<'r> {
    /// Divides a remark. Any text is one.
    pub fn parse(text: &'r str) -> Self {
        match text.split_once(": ") {
            Some((class, reason)) if class.ends_with("Exception") && !class.contains(' ') => Self {
                exception: Some(class),
                reason,
            },
            _ => Self {
                exception: None,
                reason: text,
            },
        }
    }

    fn has_any(&self, phrases: &[&str]) -> bool {
        phrases.iter().any(|phrase| self.reason.contains(phrase))
    }

    /// Whether the remark begins with [`ACL_EXCEPTION`], or with that class without its package.
    pub fn is_acl_exception(&self) -> bool {
        self.exception
            .is_some_and(|class| class.ends_with("AclException"))
    }

    /// `None` unless access control has refused the request with this result code.
    pub fn denial(&self, code: i32) -> Option<Denial> {
        // RocketMQ may wrap the exception in another.
        let is_thrown = |name: &str| {
            self.exception.is_some_and(|class| class.ends_with(name))
                || self.reason.contains(&format!("{name}: "))
        };
        let is_access_exception = || {
            [
                "AclException",
                "AuthenticationException",
                "AuthorizationException",
            ]
            .into_iter()
            .any(is_thrown)
        };
        let is_denied = match code {
            SYSTEM_ERROR => is_access_exception(),
            // RocketMQ 5 leaves out the name of the exception.
            NO_PERMISSION => {
                is_access_exception()
                    || self.is_about_user()
                    || self.has_any(&[
                        "check signature failed",
                        "username cannot be null",
                        "only a Super user",
                    ])
            }
            _ => false,
        };
        let lacks_right = self.has_any(&["no permission", " permission for ", "only a Super user"]);
        is_denied.then_some(match lacks_right {
            true => Denial::NoPermission,
            false => Denial::Unauthenticated,
        })
    }

    /// Whether it speaks of a user of ACL 2.0, and not of an account of `plain_acl.yml`.
    pub fn is_about_user(&self) -> bool {
        self.reason.starts_with("User:")
    }

    /// `None` unless the remark names one of the usual reasons.
    pub fn sign_in_failure(&self) -> Option<SignInFailure<'r>> {
        // RocketMQ appends a line of its stack trace, after a comma.
        let user_after = |start: &str| self.reason.strip_prefix(start)?.split(", ").next();
        if self.reason.starts_with("No accessKey is configured") {
            Some(SignInFailure::Anonymous)
        } else if let Some(user) = user_after("No acl config for ") {
            Some(SignInFailure::UnknownUser(user))
        } else {
            user_after("Check signature failed for accessKey=").map(SignInFailure::WrongPassword)
        }
    }

    /// `None` unless the remark ends with "not exist" or "not online".
    pub fn missing(&self) -> Option<Missing> {
        let reason = self.reason.trim_end_matches('!');
        let is_offline = reason.ends_with("not online");
        if !is_offline && !reason.ends_with("not exist") {
            return None;
        }
        // A missing queue is reported as "3@Orders is not exist".
        Some(
            if reason.contains("queueId") || reason.ends_with("is not exist") {
                Missing::Queue
            } else if self.has_any(&["consumer group", "Consumer group"]) {
                Missing::ConsumerGroup
            } else if reason.contains("producer group") {
                Missing::ProducerGroup
            } else if is_offline {
                Missing::Member
            } else {
                Missing::Other
            },
        )
    }

    /// `None` unless the remark and this result code name one of the known mistakes.
    pub fn mistake(&self, code: i32) -> Option<Mistake> {
        match code {
            NO_PERMISSION if self.reason.contains("black list") => Some(Mistake::FixedKey),
            SYSTEM_ERROR if self.reason.contains("queueId") => Some(Mistake::WrongQueue),
            MESSAGE_ILLEGAL if self.reason.starts_with("timer") => Some(Mistake::DeliveryTime),
            _ => None,
        }
    }
}

/// The text before and after [`FAQ_LINK`], if the remark has it.
pub fn around_faq_link(remark: &str) -> Option<(&str, &str)> {
    let (before, after) = remark.split_once(FAQ_LINK)?;
    Some((before.trim_end_matches([' ', ',', '!']), after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_class_at_the_start_is_an_exception() {
        for (text, exception, reason) in [
            ("a.BException: no: more", Some("a.BException"), "no: more"),
            ("topic AException: no", None, "topic AException: no"),
            ("User: none", None, "User: none"),
            ("", None, ""),
        ] {
            assert_eq!(Remark::parse(text), Remark { exception, reason });
        }
    }

    #[test]
    fn a_wrapped_exception_is_a_denial_too() {
        let text =
            format!("java.lang.RuntimeException: {ACL_EXCEPTION}No default permission for topic:T");
        let remark = Remark::parse(&text);
        assert_eq!(remark.denial(SYSTEM_ERROR), Some(Denial::NoPermission));
        assert_eq!(remark.denial(MESSAGE_ILLEGAL), None);
    }
}
