//! Why a command failed, and the exit status for that.

use minimq_client::{Error, RefusalKind};
use minimq_common::acl::internal::USER_REMARK;
use minimq_protocol::code::response;

pub(crate) const GIVE_ACCOUNT: &str =
    "give an account with --access-key and MINIMQ_SECRET_KEY, or in conf/tools.yml";

/// A command that was not done.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The options contradict each other.
    #[error("{0}")]
    Usage(String),
    /// The requested item does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The requested item may be at a broker set that was not reached.
    #[error("{0} (not all broker sets could be asked)")]
    NotFoundSoFar(String),
    /// There is no broker to ask.
    #[error("{0}")]
    Unreached(String),
    /// The check of a file or value has found errors.
    #[error("{0}")]
    Refused(String),
    /// A request to the cluster failed.
    #[error(transparent)]
    Client(#[from] Error),
    /// A file or the terminal failed.
    #[error("{what}: {source}")]
    Io {
        /// What was tried.
        what: String,
        /// The system's reason.
        source: std::io::Error,
    },
    /// The user did not confirm.
    #[error("not done: {0}")]
    Declined(String),
    /// The program that reads the output has ended.
    #[error("nobody reads the output any more")]
    ReaderGone,
}

impl Failure {
    pub(crate) fn io(what: impl Into<String>, source: std::io::Error) -> Self {
        Self::Io {
            what: what.into(),
            source,
        }
    }

    /// The failure of a command that has not reached all broker sets. It cannot know that an item does not exist.
    pub(crate) fn at_reached_sets(self) -> Self {
        match self {
            Self::NotFound(text) => Self::NotFoundSoFar(text),
            other => other,
        }
    }

    /// 1: wrong usage, 2: no server reached, 3: refused, 4: done in part, 5: not found.
    pub(crate) fn status(&self) -> u8 {
        match self {
            Self::ReaderGone => 0,
            Self::Usage(_) | Self::Declined(_) => 1,
            Self::NotFound(_) => 5,
            Self::NotFoundSoFar(_) => 4,
            Self::Unreached(_) => 2,
            Self::Refused(_) => 3,
            Self::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound => 5,
            Self::Io { .. } => 3,
            Self::Client(error) => status(error),
        }
    }

    /// Whether no server was reached.
    pub(crate) fn is_unanswered(&self) -> bool {
        self.status() == 2
    }

    /// What the user can try, if there is a suggestion.
    pub(crate) fn advice(&self) -> Option<&'static str> {
        match self {
            Self::Client(error) => advice(error),
            Self::NotFound(text) if text.contains("clusterName exists") => {
                Some("`mqadmin clusterList` shows the clusters")
            }
            _ => None,
        }
    }

    /// The text with the result code, which scripts look for.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Client(error) => describe(error),
            other => other.to_string(),
        }
    }

    /// As [`describe`](Self::describe), with the server's address if the text does not contain it.
    pub(crate) fn describe_at(&self, addr: &str) -> String {
        with_addr(self.describe(), addr)
    }

    /// As [`describe_at`](Self::describe_at), for an error that does not end the command.
    pub(crate) fn describe_error_at(addr: &str, error: &Error) -> String {
        with_addr(describe(error), addr)
    }
}

/// An error with its code at the end, in the form that scripts for the stock tool look for.
fn describe(error: &Error) -> String {
    let text = error.to_string();
    let Some(code) = error.code() else {
        return text;
    };
    let name = response::name(code).unwrap_or("unknown");
    let text = text.replacen(&format!("code {code} ({name})"), name, 1);
    format!("{text} (CODE: {code})")
}

fn with_addr(text: String, addr: &str) -> String {
    if text.contains(addr) {
        text
    } else {
        format!("{addr}: {text}")
    }
}

fn status(error: &Error) -> u8 {
    match error {
        Error::NoNameServer | Error::Invalid { .. } | Error::Name(_) | Error::Message { .. } => 1,
        Error::NameServers { .. } | Error::Call(_) | Error::Timeout { .. } => 2,
        Error::SendFailed { source, .. } => status(source),
        Error::TopicNotFound { .. }
        | Error::GroupNotFound { .. }
        | Error::BrokerNotFound { .. }
        | Error::NoQueue { .. }
        | Error::NoFilterServer { .. }
        | Error::FilterNotFound { .. }
        | Error::Refused {
            code:
                response::TOPIC_NOT_EXIST
                | response::QUERY_NOT_FOUND
                | response::SUBSCRIPTION_GROUP_NOT_EXIST
                | response::CONSUMER_NOT_ONLINE
                | response::NO_MESSAGE,
            ..
        } => 5,
        Error::Refused { remark, .. } if is_missing(remark) => 5,
        _ => 3,
    }
}

/// Whether this remark of code 1 says that a group, topic, queue or client does not exist.
fn is_missing(remark: &str) -> bool {
    let remark = remark.trim_end_matches('!');
    remark.ends_with("not exist") || remark.ends_with("not online")
}

/// Whether a refusal with this text comes from access control.
pub(crate) fn needs_account(text: &str) -> bool {
    text.contains("AclException") || text.contains("accessKey")
}

fn advice(error: &Error) -> Option<&'static str> {
    Some(match error {
        Error::NameServers { .. } | Error::Call(_) if error.to_string().contains("has ended") => {
            "the server closed the connection. If it enforces TLS, add --tls; if it asks for a certificate, --tls-config FILE"
        }
        Error::NameServers { .. } | Error::Call(_) if error.to_string().contains("certificate") => {
            "check the dates and the authority of the certificates: the server's, and those that --tls-config names"
        }
        Error::NameServers { .. } | Error::NoNameServer => {
            "give the name server's address with -n host:port or NAMESRV_ADDR, and see that mqnamesrv runs"
        }
        Error::TopicNotFound { .. } => {
            "`mqadmin topicList` lists the topics, `mqadmin updateTopic` makes one"
        }
        Error::GroupNotFound { .. } => {
            "`mqadmin groupList` lists the groups of all brokers, `mqadmin consumerProgress` those that consume"
        }
        Error::FilterNotFound { .. } => {
            "`mqadmin filterVersions` and `filterAttachments` show the deployed filters"
        }
        Error::BrokerNotFound { .. } => "`mqadmin clusterList` shows the brokers",
        Error::Invalid {
            what: "message id", ..
        } => "`mqadmin queryMsgByKey` prints the ids of messages",
        Error::Call(_) => {
            "check that the broker is running and that its brokerIP1 is reachable from here"
        }
        Error::NoFilterServer { .. } => "start mqfiltersrv beside the broker",
        Error::SendFailed { source, .. } => return advice(source),
        Error::Refused { .. } if let Some(kind) = error.refusal_kind() => match kind {
            RefusalKind::NotMaster | RefusalKind::Stopping => {
                "`mqadmin clusterList` shows the master as broker 0; during a handover, try again in a few seconds"
            }
            RefusalKind::DiskFull => {
                "free some space on the broker's disk, or delete old messages with `mqadmin deleteExpiredCommitLog`"
            }
            RefusalKind::TooFewInSync | RefusalKind::NoSlave => {
                "start the missing slaves; `mqadmin haStatus` shows them"
            }
            RefusalKind::Quota => {
                "send more slowly, or raise the quota; `mqadmin quotaStatus` shows its use"
            }
            RefusalKind::Unconfirmed => {
                "`mqadmin haStatus` shows the slaves; repeat the command when they are in sync"
            }
            _ => "the broker's log says more",
        },
        Error::Refused { code, remark, .. } => match *code {
            _ if remark.contains("access control is off") => {
                "set aclEnable=true in the broker's file and start it again"
            }
            response::NO_PERMISSION
                if remark.contains("black list")
                    || remark.contains("cannot be changed at run time") =>
            {
                if remark.contains("no effect") {
                    return None;
                }
                "such keys are changed in the file only, with a restart"
            }
            response::NO_PERMISSION if remark.contains("AclException: User:") => {
                "a Super user sees the rule with `mqadmin aclCheck`, and changes it with `createAcl` or `updateUser`"
            }
            response::SYSTEM_ERROR | response::NO_PERMISSION if needs_account(remark) => {
                GIVE_ACCOUNT
            }
            // Refusals about users and policies have this code too, and name their own remedy.
            response::NO_PERMISSION if remark.starts_with(USER_REMARK) => return None,
            response::NO_PERMISSION => {
                "see the permission of topic and broker (`mqadmin topicRoute -l`)"
            }
            response::SYSTEM_ERROR if remark.contains("there is no key") => {
                "`mqadmin getBrokerConfig -b` and `mqadmin getNamesrvConfig` show the keys"
            }
            response::SYSTEM_ERROR
                if remark.contains("queueId")
                    || remark.trim_end_matches('!').ends_with("is not exist") =>
            {
                "`mqadmin topicStatus -t` shows the queues"
            }
            response::SYSTEM_ERROR if remark.contains("onsumer group") && is_missing(remark) => {
                "`mqadmin groupList` lists the groups of all brokers"
            }
            response::SYSTEM_ERROR if remark.contains("producer group") && is_missing(remark) => {
                "`mqadmin producer -b` lists the producers of a broker"
            }
            response::SYSTEM_ERROR if is_missing(remark) && remark.ends_with("online") => {
                "`mqadmin consumerConnection -g` lists the members of a group"
            }
            response::REQUEST_CODE_NOT_SUPPORTED => {
                "the server does not know this request: it is of another kind or an older version"
            }
            response::CONSUMER_NOT_ONLINE => {
                "`mqadmin consumerProgress` lists the groups and how many members are connected"
            }
            response::SYSTEM_BUSY => "try again: the broker is busy",
            response::SERVICE_NOT_AVAILABLE => {
                "see `mqadmin status`: the broker's disk may be full or its store broken"
            }
            _ => return None,
        },
        _ => return None,
    })
}
