//! The error type of `mqadmin` commands, with exit statuses and advice for the user.
//!
//! For stock commands, error texts keep the phrases and codes that scripts for RocketMQ's `mqadmin` look for.

pub mod cause;
pub mod plain;

use std::fmt::Display;

use minimq_client::{Error, RefusalKind};
use minimq_protocol::catalog::map::{Reason, Refusal};
use minimq_protocol::code::response;
use minimq_protocol::remark::Missing;

use self::cause::{Cause, is_denied};
use self::plain::Description;
use crate::wording;

/// The class of a failure. Its number is the exit status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The reader of the output has closed the pipe.
    OutputClosed = 0,
    Usage = 1,
    /// No server was reached.
    Unreached = 2,
    Refused = 3,
    /// Only some servers were reached.
    Incomplete = 4,
    NotFound = 5,
}

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The options contradict each other.
    #[error("{0}")]
    Usage(String),
    /// A value is invalid. `name` is where the user entered it: an option (`--offset`), a positional argument
    /// (`ACTIONS`), or a form field of the web console.
    #[error("{name} {problem}")]
    Value { name: String, problem: String },
    /// The command line cannot be parsed, or asks for help.
    #[error(transparent)]
    Syntax(#[from] clap::Error),
    /// The text begins as in RocketMQ's `mqadmin`, because scripts look for it.
    #[error(
        "[error] Make sure the specified clusterName exists or the name server connected to is correct: no cluster \
         {cluster}; known: {known}"
    )]
    UnknownCluster { cluster: String, known: String },
    #[error("{0}")]
    NotFound(String),
    /// The requested item was not found, but may exist at a broker set that was not reached.
    #[error("{0} (not all broker sets could be asked)")]
    NotFoundSoFar(String),
    /// There is no broker to ask.
    #[error("{0}")]
    Unreached(String),
    /// The operation was rejected, for example because a file or value failed validation.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Client(#[from] Error),
    #[error(transparent)]
    Catalog(#[from] Refusal),
    #[error("{what}: {source}")]
    Io {
        what: String,
        source: std::io::Error,
    },
    /// The user did not confirm.
    #[error("not done: {0}")]
    Declined(String),
    #[error("nobody reads the output any more")]
    ReaderGone,
}

impl Failure {
    pub fn io(what: impl Into<String>, source: std::io::Error) -> Self {
        Self::Io {
            what: what.into(),
            source,
        }
    }

    /// As [`Self::io`], for output that may go to a pipe.
    pub fn of_output(what: &str, source: std::io::Error) -> Self {
        match source.kind() {
            std::io::ErrorKind::BrokenPipe => Self::ReaderGone,
            _ => Self::io(what, source),
        }
    }

    /// Converts an error of a backup's or an archive's storage. Its text already names the object and the remedy.
    pub fn from_storage_error(error: std::io::Error) -> Self {
        match error.kind() {
            std::io::ErrorKind::InvalidInput => Self::Usage(error.to_string()),
            std::io::ErrorKind::NotFound | minimq_archive::MISSING_BUCKET => {
                Self::NotFound(error.to_string())
            }
            _ => Self::Refused(error.to_string()),
        }
    }

    /// Turns "not found" into `NotFoundSoFar`, for a command that has not reached all sets.
    pub fn into_inconclusive(self) -> Self {
        match self {
            Self::NotFound(text) => Self::NotFoundSoFar(text),
            other if other.is_missing_route() => Self::NotFoundSoFar(other.describe()),
            other => other,
        }
    }

    /// Whether the name servers know no such topic or group. They also answer so if all of its brokers are down.
    pub fn is_missing_route(&self) -> bool {
        let error = match self {
            Self::Client(Error::SendFailed { source, .. }) => &**source,
            Self::Client(error) => error,
            _ => return false,
        };
        error.is_route_missing() || matches!(error, Error::GroupNotFound { .. })
    }

    pub fn exit_status(&self) -> u8 {
        self.kind() as u8
    }

    pub fn kind(&self) -> FailureKind {
        match self {
            Self::ReaderGone => FailureKind::OutputClosed,
            Self::Usage(_) | Self::Value { .. } | Self::Syntax(_) | Self::Declined(_) => {
                FailureKind::Usage
            }
            Self::NotFound(_) | Self::UnknownCluster { .. } => FailureKind::NotFound,
            Self::NotFoundSoFar(_) => FailureKind::Incomplete,
            Self::Unreached(_) => FailureKind::Unreached,
            Self::Catalog(Refusal {
                reason: Reason::NoLeader | Reason::Uncertain,
                ..
            }) => FailureKind::Unreached,
            Self::Refused(_) | Self::Catalog(_) => FailureKind::Refused,
            Self::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
                FailureKind::NotFound
            }
            Self::Io { .. } => FailureKind::Refused,
            Self::Client(error) => classify_client_error(error),
        }
    }

    pub fn is_unanswered(&self) -> bool {
        self.kind() == FailureKind::Unreached
    }

    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Client(error) if is_denied(error))
            || matches!(self, Self::Catalog(refusal) if refusal.reason == Reason::Denied)
    }

    pub fn advice(&self) -> Option<&'static str> {
        match self {
            Self::Client(error) => advice(error),
            Self::Catalog(refusal) => match refusal.reason {
                Reason::Denied => advice_for_cause(Cause::AccountDenied),
                Reason::Unsupported => {
                    Some("docs/operate/scale.md has the keys of a lone name server")
                }
                _ => None,
            },
            Self::UnknownCluster { .. } => Some("`mqadmin cluster list` shows the clusters"),
            _ => None,
        }
    }

    pub fn describe(&self) -> String {
        match self {
            Self::Client(error) => describe_client_error(error).text,
            Self::UnknownCluster { cluster, known } if wording::is_plain() => {
                format!("There is no cluster {cluster}. Known: {known}")
            }
            other => other.to_string(),
        }
    }

    /// As [`describe`](Self::describe), with the server's address.
    pub fn describe_at(&self, addr: &str) -> String {
        match self {
            Self::Client(error) => Self::describe_error_at(addr, error),
            other => format!("{addr}: {}", other.describe()),
        }
    }

    /// As [`describe_at`](Self::describe_at), for a client error.
    pub fn describe_error_at(addr: &str, error: &Error) -> String {
        let Description { text, server } = describe_client_error(error);
        match server {
            Some(server) if server == addr => text,
            _ => format!("{addr}: {text}"),
        }
    }
}

/// Returns a closure for `map_err` that reports an I/O error as "cannot `verb` `path`".
pub fn cannot(verb: &str, path: impl Display) -> impl FnOnce(std::io::Error) -> Failure {
    move |error| Failure::io(format!("cannot {verb} {path}"), error)
}

/// For stock commands, the text ends with the response code, as in RocketMQ's `mqadmin`.
fn describe_client_error(error: &Error) -> Description {
    if wording::is_plain() {
        return plain::describe(error);
    }
    let mut description = Description::of(error);
    if let Error::Refused {
        addr, code, remark, ..
    } = error
    {
        let name = response::name(*code).unwrap_or("unknown");
        description.text = format!("{addr} answered {name}: {remark}");
    }
    if let Some(code) = error.code() {
        description.text += &format!(" (CODE: {code})");
    }
    description
}

/// Does not use [`Error::kind`], because scripts rely on exit statuses that differ from it: a topic whose permission
/// forbids the request counts as refused, and an offline group counts as not found.
fn classify_client_error(error: &Error) -> FailureKind {
    match error {
        Error::NoNameServer | Error::Invalid { .. } | Error::Name(_) | Error::Message { .. } => {
            FailureKind::Usage
        }
        Error::NameServers { .. } | Error::Call(_) | Error::Timeout { .. } => {
            FailureKind::Unreached
        }
        Error::SendFailed { source, .. } | Error::Interrupted { source } => {
            classify_client_error(source)
        }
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
        } => FailureKind::NotFound,
        _ if matches!(Cause::of(error), Some(Cause::Missing(_))) => FailureKind::NotFound,
        _ => FailureKind::Refused,
    }
}

fn advice(error: &Error) -> Option<&'static str> {
    Some(match error {
        Error::NameServers { .. } | Error::Call(_) if let Some(cause) = Cause::of(error) => {
            return advice_for_cause(cause);
        }
        Error::NameServers { .. } | Error::NoNameServer => {
            "Is `minimq` running? If it runs elsewhere, give the name server's address with -n host:port or \
             NAMESRV_ADDR (the usual port is 9876)"
        }
        Error::TopicNotFound { .. } => {
            "`mqadmin topic list` lists the topics, `mqadmin topic create` makes one"
        }
        Error::GroupNotFound { .. } => "`mqadmin group list` lists the groups of all brokers",
        Error::FilterNotFound { .. } => {
            "`mqadmin filter versions` shows the deployed filters, and `mqadmin filter describe NAME` their groups"
        }
        Error::BrokerNotFound { .. } => "`mqadmin cluster list` shows the brokers",
        Error::Invalid {
            what: "message id", ..
        } => "`mqadmin topic search TOPIC` prints the ids of messages",
        Error::Call(_) => {
            "check that the broker is running and that its brokerIP1 is reachable from here"
        }
        Error::NoFilterServer { .. } => {
            "`mqadmin cluster health` checks the filter servers. With separate roles, start mqfiltersrv beside the \
             broker"
        }
        Error::SendFailed { source, .. } | Error::Interrupted { source } => return advice(source),
        Error::Refused { .. } if let Some(kind) = error.refusal_kind() => match kind {
            RefusalKind::NotMaster | RefusalKind::Stopping => {
                "`mqadmin cluster list` shows the master; during a handover, try again in a few seconds"
            }
            RefusalKind::DiskFull => {
                "free some space on the broker's disk; `mqadmin topic top` shows what fills it, and \
                 docs/operate/retain.md the way out"
            }
            RefusalKind::TooFewInSync | RefusalKind::NoSlave => {
                "start the missing slaves; `mqadmin broker replicas` shows them"
            }
            RefusalKind::Quota => {
                "send less, or raise the quota; `mqadmin quota list` shows its use"
            }
            RefusalKind::Unconfirmed => {
                "`mqadmin broker replicas` shows the slaves; repeat the command when they are in sync"
            }
            // The broker's error text already names the remedy.
            RefusalKind::Fenced | RefusalKind::ArchiveUnreadable | RefusalKind::UserChange => {
                return None;
            }
            RefusalKind::AccessControlOff if wording::is_plain() => return None,
            RefusalKind::AccessControlOff => {
                "for users, run `minimq node` with --key (docs/operate/deploy.md); with separate roles, see \
                 docs/operate/secure.md. The accounts of plain_acl.yml need aclEnable=true"
            }
            RefusalKind::FixedKey => return advice_for_cause(Cause::FixedKey),
            RefusalKind::UnknownKey => {
                "`mqadmin broker describe BROKER --all` and `mqadmin getNamesrvConfig` show the keys"
            }
            _ => "the broker's log says more",
        },
        Error::Refused { code, .. } => match *code {
            response::REQUEST_CODE_NOT_SUPPORTED => {
                "the server does not know this request: it is of another kind or an older version. -n takes the port \
                 of a name server, usually 9876, and -b that of a broker, usually 10911"
            }
            response::CONSUMER_NOT_ONLINE => {
                "`mqadmin group describe GROUP` shows the members that are connected"
            }
            response::SYSTEM_BUSY => "try again: the broker is busy",
            response::SERVICE_NOT_AVAILABLE => {
                "see `mqadmin cluster describe`: the broker's disk may be full or its store broken"
            }
            _ if let Some(cause) = Cause::of(error) => return advice_for_cause(cause),
            response::NO_PERMISSION => {
                "see the permission of topic and broker (`mqadmin topic describe TOPIC`)"
            }
            _ => return None,
        },
        _ => return None,
    })
}

fn advice_for_cause(cause: Cause) -> Option<&'static str> {
    Some(match cause {
        Cause::ConnectionClosed => {
            "the server closed the connection. If it enforces TLS, add --tls-ca FILE, or --tls if the system \
             trusts its CA; if it asks for a certificate, --tls-config FILE. Otherwise check the port: a name server \
             usually has 9876"
        }
        Cause::Certificate => {
            "check the dates and the authority of the certificates: the server's, and those that --tls-ca or \
             --tls-config names"
        }
        Cause::FixedKey => "such keys are changed in the file only, with a restart",
        Cause::UserDenied => {
            "a Super user sees the rule with `mqadmin user check`, and changes it with `user grant` or `user alter`"
        }
        Cause::WrongQueue | Cause::Missing(Missing::Queue) => {
            "`mqadmin topic describe TOPIC` shows the queues"
        }
        Cause::Missing(Missing::ConsumerGroup) => {
            "`mqadmin group list` lists the groups of all brokers"
        }
        Cause::Missing(Missing::ProducerGroup) => {
            "`mqadmin producer -b` lists the producers of a broker"
        }
        Cause::Missing(Missing::Member) => {
            "`mqadmin group describe GROUP` lists the members of a group"
        }
        Cause::AccountDenied => {
            "give an account with --access-key and MINIMQ_SECRET_KEY, or in conf/tools.yml"
        }
        Cause::WrongBroker | Cause::LoneNameServer | Cause::Missing(Missing::Other) => return None,
    })
}
