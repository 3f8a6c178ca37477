//! What a connection collects of the sends of one read, until they are stored together.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use minimq_protocol::command::UsualSend;
use minimq_protocol::header::{SendMessageRequest, sdk_peer};
use minimq_protocol::{Command, HeaderError, RequestId};
use minimq_store::{AppendMessage, AppendOutcome, Store};

use crate::stats::PutCache;

/// Sends of one read, and buffers used again for the next.
#[derive(Debug)]
pub struct Collected {
    pub(super) requests: Vec<SendRequest>,
    /// Empty between reads, as are `messages`: kept for their memory.
    pub(super) plans: Vec<Plan<'static>>,
    pub(super) messages: Vec<AppendMessage<'static>>,
    pub(super) scratch: Vec<u8>,
    pub(super) outcomes: Vec<AppendOutcome>,
    pub(super) counted: PutCache,
    pub(super) pending: PendingDispatch,
}

impl Collected {
    /// Nothing yet.
    pub fn new(store: Arc<Store>) -> Self {
        Self {
            requests: Vec::new(),
            plans: Vec::new(),
            messages: Vec::new(),
            scratch: Vec::new(),
            outcomes: Vec::new(),
            counted: PutCache::default(),
            pending: PendingDispatch { store, any: false },
        }
    }

    /// What was stored is dispatched now, if it was not yet.
    pub fn tell_followers(&mut self) {
        self.pending.dispatch();
    }

    /// Keeps a send for the end of the read.
    pub fn push(&mut self, command: Command) {
        self.requests.push(SendRequest::Parsed(command));
    }

    /// As [`Collected::push`], for a send that was read straight from its frame.
    pub(crate) fn push_usual(&mut self, send: UsualSend) {
        self.requests.push(SendRequest::Usual(send));
    }

    /// Whether the read held no send.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }
}

/// A send as it was read.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "a send must not allocate")]
pub(super) enum SendRequest {
    Usual(UsualSend),
    Parsed(Command),
}

impl SendRequest {
    pub(super) fn id(&self) -> RequestId {
        match self {
            Self::Usual(send) => send.id,
            Self::Parsed(command) => command.id(),
        }
    }

    pub(super) fn code(&self) -> i32 {
        match self {
            Self::Usual(send) => send.code,
            Self::Parsed(command) => command.code,
        }
    }

    /// The client of the proxy that has sent it.
    pub(super) fn sdk_peer(&self) -> Option<SocketAddr> {
        match self {
            Self::Usual(_) => None,
            Self::Parsed(command) => sdk_peer(command),
        }
    }

    /// The request, to be passed on to another broker.
    pub(super) fn to_command(&self) -> Option<Command> {
        match self {
            Self::Usual(send) => send.to_command(),
            Self::Parsed(command) => Some(command.clone()),
        }
    }

    /// Header, body, and the sender's version.
    pub(super) fn parts(&self) -> Result<(SendMessageRequest<'_>, &[u8], i32), HeaderError> {
        Ok(match self {
            Self::Usual(send) => (send.header(), &send.body, send.version),
            Self::Parsed(command) => {
                let header = SendMessageRequest::decode_for(command.code, &command.ext)?;
                (header, &command.body, command.version)
            }
        })
    }
}

/// A send that may be stored.
#[derive(Debug)]
pub(super) struct Plan<'c> {
    pub(super) request: &'c SendRequest,
    pub(super) id: RequestId,
    /// Request code.
    pub(super) code: i32,
    pub(super) header: SendMessageRequest<'c>,
    pub(super) body: &'c [u8],
    /// Topic and queue it is stored under.
    pub(super) topic: Cow<'c, str>,
    pub(super) queue_id: i32,
    pub(super) sys_flag: i32,
    /// Where its properties lie in the scratch buffer.
    pub(super) properties: Range<usize>,
    /// The queue in the answer to the sender.
    pub(super) answered_queue_id: i32,
    pub(super) waits: bool,
    /// Consumed in order with others.
    pub(super) ordered: bool,
    /// Its sender waits for a reply.
    pub(super) asks: bool,
    /// When it is due, if it is timed.
    pub(super) due_ms: Option<i64>,
    /// Messages it consists of.
    pub(super) count: usize,
    /// Its topic was made for it.
    pub(super) made_topic: bool,
}

/// Messages that are stored and not dispatched yet: that is done once their answers are written, and few are dispatched on
/// the connection's own thread. If the connection ends before, the dispatch thread does it.
#[derive(Debug)]
pub(super) struct PendingDispatch {
    store: Arc<Store>,
    /// Whether there are any.
    pub(super) any: bool,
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
