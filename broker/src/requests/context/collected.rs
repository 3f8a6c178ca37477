//! What a connection collects of the sends of one read, until they are stored together.

use std::collections::HashMap;
use std::sync::Arc;

use minimq_protocol::command::UsualSend;
use minimq_protocol::header::{SendMessageRequest, sdk_peer};
use minimq_protocol::{Command, HeaderError, RequestId};
use minimq_store::{AppendMessage, AppendOutcome, Store};

use crate::produce::{Plan, SendMessage};
use crate::quota::Exceeded;
use crate::statistics::PutCache;

use super::lanes::Lanes;

/// Sends of one read, and buffers used again for the next.
#[derive(Debug)]
pub(crate) struct Collected {
    pub(crate) requests: Vec<SendRequest>,
    /// The last refusal by a quota, by the hash of producer group and queue, until that producer resumes.
    pub(crate) interrupted: HashMap<u64, Exceeded>,
    pub(crate) lanes: Lanes,
    pub(crate) buffers: StoreBuffers,
    pub(crate) pending: PendingDispatch,
}

/// What storing needs. The lists are empty between reads.
#[derive(Debug, Default)]
pub(crate) struct StoreBuffers {
    pub(crate) plans: Vec<Planned<'static>>,
    pub(crate) scratch: Vec<u8>,
    pub(crate) messages: Vec<AppendMessage<'static>>,
    pub(crate) outcomes: Vec<AppendOutcome>,
    pub(crate) counted: PutCache,
}

impl Collected {
    /// Nothing yet.
    pub(crate) fn new(store: Arc<Store>) -> Self {
        Self {
            requests: Vec::new(),
            interrupted: HashMap::new(),
            lanes: Lanes::default(),
            buffers: StoreBuffers::default(),
            pending: PendingDispatch { store, any: false },
        }
    }

    /// What was stored is dispatched now, if it was not yet.
    pub(crate) fn tell_followers(&mut self) {
        self.pending.dispatch();
    }

    /// Keeps a send for the end of the read.
    pub(crate) fn push(&mut self, command: Command) {
        self.requests.push(SendRequest::Parsed(command));
    }

    /// As [`Collected::push`], for a send that was read straight from its frame.
    pub(crate) fn push_usual(&mut self, send: UsualSend) {
        self.requests.push(SendRequest::Usual(send));
    }

    /// Whether the read held no send.
    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }
}

/// A send as it was read.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "a send must not allocate")]
pub(crate) enum SendRequest {
    Usual(UsualSend),
    Parsed(Command),
}

impl SendRequest {
    pub(crate) fn id(&self) -> RequestId {
        match self {
            Self::Usual(send) => send.id,
            Self::Parsed(command) => command.id(),
        }
    }

    pub(crate) fn code(&self) -> i32 {
        match self {
            Self::Usual(send) => send.code,
            Self::Parsed(command) => command.code,
        }
    }

    /// The flag of its frame.
    pub(crate) fn flag(&self) -> i32 {
        match self {
            Self::Usual(send) => send.flag,
            Self::Parsed(command) => command.flag,
        }
    }

    /// The request, to be passed on to another broker.
    pub(crate) fn to_command(&self) -> Option<Command> {
        match self {
            Self::Usual(send) => send.to_command(),
            Self::Parsed(command) => Some(command.clone()),
        }
    }

    /// Its header and body.
    pub(crate) fn message(&self) -> Result<SendMessage<'_>, HeaderError> {
        Ok(match self {
            Self::Usual(send) => SendMessage {
                header: send.header(),
                body: &send.body,
                version: send.version,
                sdk_peer: None,
            },
            Self::Parsed(command) => SendMessage {
                header: SendMessageRequest::decode_for(command.code, &command.ext)?,
                body: &command.body,
                version: command.version,
                sdk_peer: sdk_peer(command),
            },
        })
    }
}

/// A send, and what is stored for it.
pub(crate) type Planned<'c> = (&'c SendRequest, Plan<'c>);

/// Messages that are stored and not dispatched yet: that is done once their answers are written, and few are dispatched on
/// the connection's own thread. If the connection ends before, the dispatch thread does it.
#[derive(Debug)]
pub(crate) struct PendingDispatch {
    store: Arc<Store>,
    /// Whether there are any.
    pub(crate) any: bool,
}

impl PendingDispatch {
    fn dispatch(&mut self) {
        if std::mem::take(&mut self.any) {
            self.store.dispatch_appended();
        }
    }
}

impl Drop for PendingDispatch {
    fn drop(&mut self) {
        if self.any {
            self.store.log_store().tell_followers();
        }
    }
}
