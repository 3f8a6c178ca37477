//! Parses a path below `/v1/topics/` into an operation, a topic and a group.

use crate::http::error::{Error, ErrorName, Result};
use crate::http::query::unescape;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Send,
    SendBatch,
    Webhook,
    Recall,
    Receive,
    Acknowledge,
    Extend,
    Retry,
    Reject,
    Release,
    Status,
}

impl Operation {
    /// The label in metrics and logs.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Send => "HttpSend",
            Self::SendBatch => "HttpBatch",
            Self::Webhook => "HttpWebhook",
            Self::Recall => "HttpRecall",
            Self::Receive => "HttpReceive",
            Self::Acknowledge => "HttpAck",
            Self::Extend => "HttpExtend",
            Self::Retry => "HttpRetry",
            Self::Reject => "HttpReject",
            Self::Release => "HttpRelease",
            Self::Status => "HttpStatus",
        }
    }
}

pub(super) struct Route {
    pub(super) operation: Operation,
    pub(super) topic: String,
    /// Empty for sends.
    pub(super) group: String,
}

impl Route {
    pub(super) fn parse(path: &str) -> Result<Self> {
        let below_topics = path.strip_prefix("/v1/topics/").unwrap_or_default();
        let segments: Vec<_> = below_topics.splitn(4, '/').collect();
        let (operation, topic, group) = match *segments {
            [topic, "messages"] => (Operation::Send, topic, ""),
            [topic, "batch"] => (Operation::SendBatch, topic, ""),
            [topic, "webhook"] => (Operation::Webhook, topic, ""),
            [topic, "recall"] => (Operation::Recall, topic, ""),
            [topic, "groups", group, "receive"] => (Operation::Receive, topic, group),
            [topic, "groups", group, "ack"] => (Operation::Acknowledge, topic, group),
            [topic, "groups", group, "extend"] => (Operation::Extend, topic, group),
            [topic, "groups", group, "retry"] => (Operation::Retry, topic, group),
            [topic, "groups", group, "reject"] => (Operation::Reject, topic, group),
            [topic, "groups", group, "release"] => (Operation::Release, topic, group),
            [topic, "groups", group, "status"] => (Operation::Status, topic, group),
            _ => {
                return Err(Error::new(
                    ErrorName::NotFound,
                    "no such route: POST to /v1/topics/TOPIC/messages, /batch, /webhook or /recall, or to \
                     /v1/topics/TOPIC/groups/GROUP/receive, /ack, /extend, /release, /retry, /reject or /status. \
                     GET /v1/openapi.json describes them",
                ));
            }
        };
        Ok(Self {
            operation,
            topic: unescape(topic)?,
            group: unescape(group)?,
        })
    }
}
