//! The errors of this library, and whether the same call may succeed later.

pub(crate) mod answers;
pub(crate) mod effects;
pub(crate) mod kind;
pub(crate) mod unconfirmed;

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::response;
use minimq_protocol::name::ClientNameError;
use minimq_protocol::refusal::RefusalKind;
use minimq_remoting::{CallError, ConnectCause, SendError, TlsError};

use self::unconfirmed::UnconfirmedReason;
use crate::receipt::SendReceipt;

fn describe_name_servers(tried: &str, source: &CallError) -> String {
    match source {
        CallError::Connect { addr, reason } if reason.cause == ConnectCause::NoMajority => format!(
            "the name server {addr} answers, but {reason} ({tried}). If it is on the only node that is left, start the \
             others. Otherwise check the network between them"
        ),
        _ => format!("no name server answers, tried {tried}: {source}"),
    }
}

/// Result with [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call of this library failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No name server was given, neither to the builder nor in `NAMESRV_ADDR`.
    #[error("no name server address: give one to the builder or set NAMESRV_ADDR")]
    NoNameServer,
    /// [`Delivery::json`](crate::Delivery::json) cannot deserialize the body as the requested type.
    #[error("{reason}")]
    Undecodable {
        /// Names the type, and says where the body differs from it.
        reason: Arc<str>,
    },
    /// The message was not sent, because an earlier message with the same key has failed and their order must be kept.
    #[error(
        "not sent, because an earlier message with its key has failed. Send that one again first, or give it up with \
         `resume_key`: {source}"
    )]
    EarlierFailed {
        /// The error of the earlier message.
        source: Box<Error>,
    },
    /// No name server has answered, or the answering one is cut off from the others and gives no routes.
    #[error("{}", describe_name_servers(.tried, .source))]
    NameServers {
        /// The addresses tried, joined by `;`.
        tried: String,
        /// What failed last.
        source: CallError,
    },
    /// The topic is unknown to the name servers, and no broker creates topics automatically.
    #[error("no name server knows topic {topic}: {}", show_remark(.remark))]
    TopicNotFound {
        /// The topic.
        topic: String,
        /// What the name server said.
        remark: String,
    },
    /// The name server has no route of the topic, and waits for a master that may have it, as after a start.
    #[error("the route of topic {topic} is not known yet: {remark}")]
    RoutePending {
        /// The topic.
        topic: String,
        /// What the name server said.
        remark: String,
    },
    /// The group is unknown to the name servers. They know a group only by its retry topic, which is created when its
    /// first member connects.
    #[error(
        "no name server knows group {group}: no member of it has ever connected, or it has another name (there is no \
         topic {})",
        minimq_protocol::name::retry_topic(.group)
    )]
    GroupNotFound {
        /// The group.
        group: String,
    },
    /// The topic exists, but none of its queues can be used.
    #[error("topic {topic} has no queue to {wanted}")]
    NoQueue {
        /// The topic.
        topic: String,
        /// `send to` or `consume from`.
        wanted: &'static str,
    },
    /// No address of this broker is known.
    #[error("no address known of broker {broker_name}")]
    BrokerNotFound {
        /// The broker's name.
        broker_name: String,
    },
    /// A message could not be acknowledged, retried, rejected or kept invisible, because this delivery of it is no
    /// longer current, for example after a redelivery.
    #[error("{reason}")]
    StaleReceipt {
        /// What the broker said.
        reason: String,
    },
    /// A broker has reached a limit of receive mode, and hands out no further messages to this group at present.
    #[error("{addr} has reached a limit: {reason}")]
    ReceiveLimit {
        /// The broker.
        addr: String,
        /// Which limit.
        reason: String,
    },
    /// A broker's slaves are known, but no master.
    #[error("broker {broker_name} has no master")]
    NoMaster {
        /// The broker's name.
        broker_name: String,
    },
    /// No server-side filter of this name or version has been deployed to any broker.
    #[error("no filter {filter} is deployed")]
    FilterNotFound {
        /// `NAME` or `NAME@VERSION`.
        filter: String,
    },
    /// A version of a server-side filter cannot be deleted, because a group uses it.
    #[error(
        "{filter} is in use by group {group} for topic {topic}: detach it, or attach another version"
    )]
    FilterInUse {
        /// `NAME@VERSION`.
        filter: String,
        /// The group to which it is attached.
        group: String,
        /// The topic.
        topic: String,
    },
    /// No filter server is registered for the broker of a topic with a WASM filter.
    #[error("no filter server known for broker {broker_addr} and topic {topic}")]
    NoFilterServer {
        /// The topic.
        topic: String,
        /// The broker's address.
        broker_addr: String,
    },
    /// A request got no answer.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A broker, name server or filter server refused a request.
    #[error(
        "{addr} answered code {code} ({}): {}",
        response::name(*.code).unwrap_or("unknown"),
        show_remark(.remark)
    )]
    Refused {
        /// The server's address.
        addr: String,
        /// Result code.
        code: i32,
        /// The server's explanation.
        remark: String,
        /// The broker's state that has caused the refusal. RocketMQ's brokers name none.
        kind: Option<RefusalKind>,
    },
    /// An answer could not be parsed.
    #[error("{addr} sent an answer that cannot be read: {reason}")]
    BadAnswer {
        /// The server's address.
        addr: String,
        /// What is wrong with it.
        reason: String,
    },
    /// All attempts to send failed.
    #[error(
        "sending to topic {topic} failed after {attempts} {} in {} ms, and the message {}; brokers tried: {}: {source}",
        if *.attempts == 1 { "attempt" } else { "attempts" },
        .elapsed.as_millis(),
        if .source.may_be_stored() { "may be stored" } else { "is not stored" },
        if .brokers.is_empty() { "none" } else { .brokers }
    )]
    SendFailed {
        /// The topic.
        topic: String,
        /// Attempts made.
        attempts: u32,
        /// Time taken.
        elapsed: Duration,
        /// Brokers tried, joined by `,`.
        brokers: String,
        /// What failed last. If any attempt may have stored the message, it is the error of such an attempt.
        source: Box<Error>,
    },
    /// A broker has stored the message, but could not flush or replicate it as its settings require. Consumers may get
    /// the message, or a crash may lose it.
    #[error(
        "broker {} has stored the message in topic {}, but may lose it: {reason}",
        .receipt.queue.broker_name,
        .receipt.queue.topic
    )]
    Unconfirmed {
        /// What is missing.
        reason: UnconfirmedReason,
        /// Where the message is stored.
        receipt: Box<SendReceipt>,
    },
    /// Something did not happen within its time limit.
    #[error("{what} within {} ms", .after.as_millis())]
    Timeout {
        /// What did not happen.
        what: String,
        /// The time limit.
        after: Duration,
    },
    /// A topic or group name is not allowed.
    #[error(transparent)]
    Name(#[from] ClientNameError),
    /// A message cannot be sent as it is.
    #[error("message to topic {topic} cannot be sent: {reason}")]
    Message {
        /// The topic.
        topic: String,
        /// What is wrong with it.
        reason: String,
    },
    /// A hook has forbidden a send.
    #[error("a hook forbids sending to topic {topic}: {reason}")]
    Forbidden {
        /// The topic.
        topic: String,
        /// The hook's reason.
        reason: String,
    },
    /// A setting or argument is wrong.
    #[error("{what}: {reason}")]
    Invalid {
        /// Setting or argument.
        what: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// The client already has a producer or consumer of that group.
    #[error(
        "this client already has a {kind} of group {group}; use another client for a second one"
    )]
    GroupTaken {
        /// `producer` or `consumer`.
        kind: &'static str,
        /// The group.
        group: String,
    },
    /// The client, producer or consumer has been shut down.
    #[error("already shut down")]
    Closed,
    /// The tokio runtime on which the client was built has ended, and with it the client's consumers.
    #[error(
        "the tokio runtime on which this client was built has ended: build the client on a runtime that lasts, or one \
         client in each #[tokio::test]"
    )]
    RuntimeEnded,
    /// The TLS settings are wrong.
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
    /// A file or socket failed.
    #[error("{what}: {source}")]
    Io {
        /// What was tried.
        what: String,
        /// The system's reason.
        source: Arc<std::io::Error>,
    },
    /// An offset was not stored, so messages that were processed will be delivered again.
    #[error(
        "offset {offset} of {queue} was not stored, so messages will be delivered again: {source}"
    )]
    CommitLost {
        /// The queue.
        queue: MessageQueue,
        /// The offset that should have been stored.
        offset: i64,
        /// Why the offset was not stored.
        source: Box<Error>,
    },
    /// This consumer no longer owns the queue.
    #[error("this consumer no longer owns {queue}")]
    NotOwner {
        /// The queue.
        queue: MessageQueue,
    },
    /// Another member of the group holds the lock of a queue.
    #[error(
        "another member holds the lock of {queue}: it is finishing its handlers, or it has crashed and the lock \
         expires within 60 s"
    )]
    QueueLocked {
        /// The queue.
        queue: MessageQueue,
    },
    /// The consumption of a queue stops at a message that this client cannot read.
    #[error(
        "{queue} stops at offset {offset}, whose message cannot be read: {reason}; raise max_plain_body, build with \
         the feature of its compression, or pass it with seek or `mqadmin group skip`"
    )]
    Unreadable {
        /// The queue.
        queue: MessageQueue,
        /// The message's offset.
        offset: i64,
        /// Why it cannot be read.
        reason: String,
    },
    /// A queue does not advance, because it waits for one message.
    #[error("{queue} waits for the message at offset {offset}: {reason}")]
    Stalled {
        /// The queue.
        queue: MessageQueue,
        /// The message's offset.
        offset: i64,
        /// Why the message is not finished.
        reason: String,
    },
    /// The members of a group differ in their topics or filters, so messages may wait until they agree.
    #[error(
        "another member of group {group} does not subscribe topic {topic} as this one does, so messages may \
         wait; give all members the same topics and filters, or each service its own group"
    )]
    MixedSubscriptions {
        /// The group.
        group: String,
        /// The topic.
        topic: String,
    },
    /// A call has made several requests. One of them could not be sent, but another may have taken effect.
    #[error("{source}; another request of this call may have taken effect")]
    Interrupted {
        /// Why the call did not finish.
        source: Box<Error>,
    },
    /// The broker has not confirmed a commit or rollback. If the transaction is still open, the producer's
    /// `transaction_checker` decides it, so do not send the message again.
    #[error(
        "the end of the transaction was not confirmed; if it is still open, the broker will ask the checker: {source}"
    )]
    TransactionLeftOpen {
        /// Why it was not confirmed.
        source: Box<Error>,
    },
    /// A commit came too late: a checker or an operator has rolled the transaction back, or its topic was deleted.
    #[error("the transaction cannot be committed, and its message will not be delivered: {reason}")]
    AlreadyRolledBack {
        /// What the broker said.
        reason: String,
    },
    /// A rollback came too late: a checker, an operator or a transaction with the same
    /// [`dedup_id`](crate::Message::dedup_id) has committed the message.
    #[error(
        "the transaction cannot be rolled back: it was committed before, and its message is delivered"
    )]
    AlreadyCommitted,
}

/// Refers to our reference of errors where a remark refers to RocketMQ's.
fn show_remark(remark: &str) -> String {
    match minimq_protocol::remark::around_faq_link(remark) {
        Some((before, after)) => {
            format!("{before}; see docs/reference/errors.md of mini-MQ{after}")
        }
        None => remark.to_owned(),
    }
}

impl Error {
    /// Whether the name servers have no route for the topic: it does not exist, or its brokers have yet to register.
    #[must_use]
    pub fn is_route_missing(&self) -> bool {
        matches!(self, Self::TopicNotFound { .. } | Self::RoutePending { .. })
    }

    /// Whether a broker has refused because it does not know the consumer's current subscription yet. The next
    /// heartbeat carries the subscription.
    pub(crate) fn is_subscription_unknown(&self) -> bool {
        use minimq_protocol::code::response;
        let codes = [
            response::SUBSCRIPTION_NOT_EXIST,
            response::SUBSCRIPTION_NOT_LATEST,
            response::FILTER_DATA_NOT_EXIST,
            response::FILTER_DATA_NOT_LATEST,
        ];
        matches!(self, Self::Refused { code, .. } if codes.contains(code))
    }

    /// Whether the broker refused the request, storing nothing, because of a change of master. That includes a new
    /// master that has no in-sync slaves yet, or is still reading its log.
    pub(crate) fn is_master_change(&self) -> bool {
        matches!(
            self.refusal_kind(),
            Some(
                RefusalKind::NotMaster
                    | RefusalKind::Stopping
                    | RefusalKind::TooFewInSync
                    | RefusalKind::ReadingLog
            )
        )
    }

    /// Whether the same call may succeed later. If a send is repeated, the message may be stored twice if
    /// [`may_be_stored`](Self::may_be_stored) is true. Wrong credentials and missing rights are not retryable.
    pub fn is_retryable(&self) -> bool {
        match self {
            Error::Call(CallError::Send(SendError::TooLong { .. })) => false,
            Error::NameServers { .. }
            | Error::TopicNotFound { .. }
            | Error::RoutePending { .. }
            | Error::GroupNotFound { .. }
            | Error::NoQueue { .. }
            | Error::BrokerNotFound { .. }
            | Error::NoMaster { .. }
            | Error::NoFilterServer { .. }
            | Error::ReceiveLimit { .. }
            | Error::Call(_)
            | Error::QueueLocked { .. }
            | Error::Stalled { .. }
            | Error::MixedSubscriptions { .. }
            | Error::Unconfirmed { .. }
            | Error::Timeout { .. } => true,
            Error::Refused { .. } if self.is_access_failure() => false,
            Error::Refused { code, .. } => matches!(
                *code,
                response::SYSTEM_ERROR
                    | response::SYSTEM_BUSY
                    | response::FLUSH_DISK_TIMEOUT
                    | response::FLUSH_SLAVE_TIMEOUT
                    | response::SLAVE_NOT_AVAILABLE
                    | response::SERVICE_NOT_AVAILABLE
                    | response::NO_PERMISSION
                    | response::TOPIC_NOT_EXIST
                    | response::SUBSCRIPTION_NOT_EXIST
                    | response::SUBSCRIPTION_NOT_LATEST
                    | response::NO_BUYER_ID
                    | response::NOT_IN_CURRENT_UNIT
                    | response::CONSUMER_NOT_ONLINE
                    | response::FLOW_CONTROL
            ),
            Error::SendFailed { source, .. }
            | Error::EarlierFailed { source }
            | Error::Interrupted { source } => source.is_retryable(),
            _ => false,
        }
    }

    /// Whether it is certain that no server has received the call's message or change, so that repeating the call
    /// cannot create a duplicate. Read-only requests, such as route lookups, may have been sent. `false` means that the
    /// call may or may not have taken effect.
    pub fn never_sent(&self) -> bool {
        match self {
            Error::Call(error) => error.never_sent(),
            Error::SendFailed { source, .. } => source.never_sent(),
            Error::Refused { .. }
            | Error::BadAnswer { .. }
            | Error::Timeout { .. }
            | Error::StaleReceipt { .. }
            | Error::Interrupted { .. }
            | Error::Unconfirmed { .. }
            | Error::AlreadyCommitted
            | Error::AlreadyRolledBack { .. }
            | Error::TransactionLeftOpen { .. } => false,
            // A commit that has failed for one queue may have stored the offsets of others.
            Error::CommitLost { .. } | Error::NotOwner { .. } => false,
            // A shutdown also fails calls whose request was already sent.
            Error::Closed | Error::RuntimeEnded => false,
            _ => true,
        }
    }

    /// For a failed send: whether any of its attempts may have stored the message, so that consumers may get it, and
    /// sending it again may create a duplicate. It is false if the message was [never sent](Self::never_sent), and also
    /// if the brokers refused it.
    pub fn may_be_stored(&self) -> bool {
        match self {
            Error::SendFailed { source, .. } => source.may_be_stored(),
            Error::AlreadyRolledBack { .. } => false,
            Error::Refused { code, .. } => match self.refusal_kind() {
                Some(kind) => matches!(
                    kind,
                    RefusalKind::StoreFailed | RefusalKind::NoSlave | RefusalKind::Unconfirmed
                ),
                // `SYSTEM_ERROR` may come from a broker that forwarded the send to its master.
                None => *code == response::SYSTEM_ERROR && !self.is_access_failure(),
            },
            _ => !self.never_sent(),
        }
    }

    /// The result code, if a server refused the request or could not confirm it.
    pub fn code(&self) -> Option<i32> {
        match self {
            Error::Refused { code, .. } => Some(*code),
            Error::Unconfirmed { reason, .. } => Some(reason.code()),
            Error::TopicNotFound { .. } | Error::GroupNotFound { .. } => {
                Some(response::TOPIC_NOT_EXIST)
            }
            Error::SendFailed { source, .. }
            | Error::CommitLost { source, .. }
            | Error::Interrupted { source }
            | Error::TransactionLeftOpen { source } => source.code(),
            _ => None,
        }
    }

    /// The broker state that caused a refusal, if the broker has reported one. RocketMQ brokers never do.
    pub fn refusal_kind(&self) -> Option<RefusalKind> {
        match self {
            Error::Refused { kind, .. } => *kind,
            Error::SendFailed { source, .. }
            | Error::CommitLost { source, .. }
            | Error::Interrupted { source }
            | Error::TransactionLeftOpen { source } => source.refusal_kind(),
            _ => None,
        }
    }

    pub(crate) fn refused(addr: &str, answer: &Command) -> Self {
        Error::Refused {
            addr: addr.to_owned(),
            code: answer.code,
            remark: answer.remark().to_owned(),
            kind: RefusalKind::of(answer),
        }
    }

    pub(crate) fn io(what: impl Into<String>, source: std::io::Error) -> Self {
        Error::Io {
            what: what.into(),
            source: Arc::new(source),
        }
    }

    pub(crate) fn invalid(what: &'static str, reason: impl Into<String>) -> Self {
        Error::Invalid {
            what,
            reason: reason.into(),
        }
    }

    pub(crate) fn no_queue(topic: &str, wanted: &'static str) -> Self {
        let topic = topic.to_owned();
        Error::NoQueue { topic, wanted }
    }

    pub(crate) fn broker_not_found(broker_name: &str) -> Self {
        let broker_name = broker_name.to_owned();
        Error::BrokerNotFound { broker_name }
    }

    /// The name servers know no broker at all.
    pub(crate) fn no_broker() -> Self {
        Self::broker_not_found("of any name")
    }

    pub(crate) fn bad_answer(addr: &str, reason: impl ToString) -> Self {
        Error::BadAnswer {
            addr: addr.to_owned(),
            reason: reason.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(code: i32) -> Error {
        Error::Refused {
            addr: "a:1".to_owned(),
            code,
            remark: "no".to_owned(),
            kind: None,
        }
    }

    fn send_failed(source: Error) -> Error {
        Error::SendFailed {
            topic: "t".to_owned(),
            attempts: 3,
            elapsed: Duration::from_millis(7),
            brokers: "a,b".to_owned(),
            source: Box::new(source),
        }
    }

    fn not_connected() -> CallError {
        CallError::Connect {
            addr: "a:1".into(),
            reason: minimq_remoting::ConnectFailure::unreachable("refused"),
        }
    }

    /// Errors after which the same call may succeed, each with the expected [`Error::never_sent`].
    fn may_succeed_later() -> Vec<(Error, bool)> {
        let text = || "t".to_owned();
        let timed_out = CallError::Timeout {
            peer: "a:1".into(),
            code: 10,
            timeout: Duration::from_secs(3),
        };
        vec![
            (Error::Call(timed_out), false),
            (Error::Call(not_connected()), true),
            (refused(response::SYSTEM_BUSY), false),
            (refused(response::SERVICE_NOT_AVAILABLE), false),
            (refused(response::FLOW_CONTROL), false),
            (send_failed(Error::Call(not_connected())), true),
            (send_failed(refused(response::SYSTEM_BUSY)), false),
            (
                Error::NameServers {
                    tried: text(),
                    source: not_connected(),
                },
                true,
            ),
            (
                Error::TopicNotFound {
                    topic: text(),
                    remark: text(),
                },
                true,
            ),
            (
                Error::NoQueue {
                    topic: text(),
                    wanted: "send to",
                },
                true,
            ),
            (
                Error::BrokerNotFound {
                    broker_name: text(),
                },
                true,
            ),
            (
                Error::NoFilterServer {
                    topic: text(),
                    broker_addr: text(),
                },
                true,
            ),
            (
                Error::Timeout {
                    what: text(),
                    after: Duration::ZERO,
                },
                false,
            ),
        ]
    }

    #[test]
    fn every_error_says_whether_a_retry_makes_sense() {
        for (error, never_sent) in may_succeed_later() {
            assert!(error.is_retryable(), "{error}");
            assert_eq!(error.never_sent(), never_sent, "{error}");
        }
        let text = || "t".to_owned();
        let not_retryable = [
            Error::NoNameServer,
            refused(response::MESSAGE_ILLEGAL),
            refused(response::REQUEST_CODE_NOT_SUPPORTED),
            send_failed(refused(response::MESSAGE_ILLEGAL)),
            Error::bad_answer("a:1", "x"),
            Error::Message {
                topic: text(),
                reason: text(),
            },
            Error::Forbidden {
                topic: text(),
                reason: text(),
            },
            Error::invalid("what", "why"),
            Error::GroupTaken {
                kind: "producer",
                group: text(),
            },
            Error::Closed,
            Error::Io {
                what: text(),
                source: std::io::Error::other("x").into(),
            },
        ];
        for error in not_retryable {
            assert!(!error.is_retryable(), "{error}");
        }
    }

    #[test]
    fn an_error_tells_who_what_and_why() {
        let error = send_failed(refused(response::SYSTEM_BUSY));
        assert_eq!(error.code(), Some(response::SYSTEM_BUSY));
        assert_eq!(Error::Closed.code(), None);
        let text = error.to_string();
        for part in ["topic t", "3 attempts", "7 ms", "a,b", "code 2", "no"] {
            assert!(text.contains(part), "{part} is missing: {text}");
        }
    }
}
