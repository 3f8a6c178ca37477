//! Reads the four requests that change a queue.

use std::collections::BTreeMap;

use minimq_protocol::body::Attributes;
use minimq_protocol::code::request;
use minimq_protocol::settings::attributes::DEDUP_WINDOW;
use serde::Deserialize;

use super::error::{Error, ErrorCode, Result, parse_request};
use super::name::QueueName;
use super::settings::{add_edits, set};

/// For how long Amazon recognises a repeated message in a FIFO queue.
const FIFO_DEDUP_WINDOW_S: i64 = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Create,
    Alter,
    Purge,
    Delete,
}

impl ChangeKind {
    pub const ALL: [Self; 4] = [Self::Create, Self::Alter, Self::Purge, Self::Delete];

    /// The action's name in SQS.
    pub fn action(self) -> &'static str {
        match self {
            Self::Create => "CreateQueue",
            Self::Alter => "SetQueueAttributes",
            Self::Purge => "PurgeQueue",
            Self::Delete => "DeleteQueue",
        }
    }

    /// The code of the request that carries it to a broker.
    pub fn code(self) -> i32 {
        match self {
            Self::Create => request::SQS_CREATE_QUEUE,
            Self::Alter => request::SQS_ALTER_QUEUE,
            Self::Purge => request::SQS_PURGE_QUEUE,
            Self::Delete => request::SQS_DELETE_QUEUE,
        }
    }

    pub fn of_code(code: i32) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueChange {
    pub queue: QueueName,
    /// The changes of the topic's attributes: `+key` sets one, and `-key` removes one.
    pub edits: Attributes,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct CreateQueue {
    queue_name: Option<String>,
    attributes: Option<BTreeMap<String, String>>,
    #[serde(rename = "tags")]
    tags: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct SetQueueAttributes {
    queue_url: Option<String>,
    attributes: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct OnlyQueue {
    queue_url: Option<String>,
}

impl QueueChange {
    /// # Errors
    /// The request is malformed, or asks for a setting that mini-MQ does not offer.
    pub fn parse(kind: ChangeKind, body: &[u8]) -> Result<Self> {
        match kind {
            ChangeKind::Create => Self::creation(parse_request(body)?),
            ChangeKind::Alter => {
                let SetQueueAttributes {
                    queue_url,
                    attributes,
                } = parse_request(body)?;
                let attributes = attributes.ok_or_else(|| Error::missing("Attributes"))?;
                Self::with_attributes(QueueName::of_url(queue_url.as_deref())?, &attributes)
            }
            ChangeKind::Purge | ChangeKind::Delete => {
                let OnlyQueue { queue_url } = parse_request(body)?;
                Self::with_attributes(QueueName::of_url(queue_url.as_deref())?, &BTreeMap::new())
            }
        }
    }

    fn creation(request: CreateQueue) -> Result<Self> {
        if request.tags.is_some_and(|tags| !tags.is_empty()) {
            return Err(ErrorCode::UnsupportedOperation
                .because("mini-MQ keeps no tags of queues: leave them out"));
        }
        let queue = QueueName::new(
            &request
                .queue_name
                .ok_or_else(|| Error::missing("QueueName"))?,
        )?;
        let attributes = request.attributes.unwrap_or_default();
        if queue.is_fifo() && !attributes.contains_key("FifoQueue") {
            return Err(Error::invalid(
                "a name that ends with .fifo needs the attribute FifoQueue=true",
            ));
        }
        let mut change = Self::with_attributes(queue, &attributes)?;
        if change.queue.is_fifo() {
            let ordered = ("+message.type".to_owned(), "FIFO".to_owned());
            change
                .edits
                .extend([ordered, set(DEDUP_WINDOW, FIFO_DEDUP_WINDOW_S)]);
        }
        Ok(change)
    }

    fn with_attributes(queue: QueueName, attributes: &BTreeMap<String, String>) -> Result<Self> {
        let mut edits = Attributes::new();
        for (name, value) in attributes {
            add_edits(&queue, name, value, &mut edits)?;
        }
        Ok(Self { queue, edits })
    }
}
