//! Per-connection batching of sends: all send requests from one socket read are collected, and then appended together.

use std::collections::HashMap;
use std::sync::Arc;

use minimq_common::acl::AccessControl;
use minimq_protocol::header::{
    BORN_TIMES_FIELD, FOR_ACCOUNT, SDK_PEER, SdkCaller, SendMessageRequest, sdk_peer,
};
use minimq_protocol::wire::command::UsualSend;
use minimq_protocol::wire::signature::ACCESS_KEY;
use minimq_protocol::{Command, HeaderError, RequestId};
use minimq_store::{AppendMessage, AppendOutcome, Store};

use super::pending_queues::PendingQueues;
use crate::produce::{Plan, SendMessage};
use crate::quota::Exceeded;
use crate::services::Broker;
use crate::statistics::PutCache;

/// The sends of the current socket read, with state and buffers that are kept between reads.
#[derive(Debug)]
pub(crate) struct CollectedSends {
    pub(crate) requests: Vec<SendRequest>,
    /// The queues in which a quota has refused a send, each with its last refusal. Sends that were pipelined behind the
    /// refused one are refused too, to keep their order. `send/quota.rs` computes the key of a queue.
    pub(crate) interrupted: HashMap<u64, Exceeded>,
    /// Keeps sends in order while they wait in separate tasks, for example for a deduplication window to load.
    pub(crate) pending_queues: PendingQueues,
    pub(crate) buffers: StoreBuffers,
    pub(crate) pending_dispatch: PendingDispatch,
}

/// Reusable buffers for appending. The vectors are empty between reads.
#[derive(Debug, Default)]
pub(crate) struct StoreBuffers {
    pub(crate) plans: Vec<Planned<'static>>,
    pub(crate) scratch: Vec<u8>,
    pub(crate) messages: Vec<AppendMessage<'static>>,
    pub(crate) outcomes: Vec<AppendOutcome>,
    pub(crate) put_stats: PutCache,
}

impl CollectedSends {
    pub(crate) fn new(store: Arc<Store>) -> Self {
        Self {
            requests: Vec::new(),
            interrupted: HashMap::new(),
            pending_queues: PendingQueues::default(),
            buffers: StoreBuffers::default(),
            pending_dispatch: PendingDispatch {
                store,
                has_messages: false,
            },
        }
    }

    pub(crate) fn dispatch_pending(&mut self) {
        self.pending_dispatch.dispatch();
    }

    pub(crate) fn push(&mut self, command: Command) {
        self.requests.push(SendRequest::Parsed(command));
    }

    pub(crate) fn push_fast_path(&mut self, send: UsualSend) {
        self.requests.push(SendRequest::FastPath(send));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }
}

#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "a send must not allocate")]
pub(crate) enum SendRequest {
    FastPath(UsualSend),
    Parsed(Command),
}

impl SendRequest {
    pub(crate) fn id(&self) -> RequestId {
        match self {
            Self::FastPath(send) => send.id,
            Self::Parsed(command) => command.id(),
        }
    }

    pub(crate) fn code(&self) -> i32 {
        match self {
            Self::FastPath(send) => send.code,
            Self::Parsed(command) => command.code,
        }
    }

    pub(crate) fn flag(&self) -> i32 {
        match self {
            Self::FastPath(send) => send.flag,
            Self::Parsed(command) => command.flag,
        }
    }

    /// The account that has signed the request. `None` without access control.
    pub(crate) fn account(&self, broker: &Broker) -> Option<&str> {
        broker.access.as_ref().and_then(|control| match self {
            Self::FastPath(send) => send.access_key(),
            Self::Parsed(command) => account_of(control, command),
        })
    }

    pub(crate) fn to_command(&self) -> Option<Command> {
        match self {
            Self::FastPath(send) => send.to_command(),
            Self::Parsed(command) => Some(command.clone()),
        }
    }

    pub(crate) fn message(&self) -> Result<SendMessage<'_>, HeaderError> {
        Ok(match self {
            Self::FastPath(send) => SendMessage {
                header: send.header(),
                body: &send.body,
                version: send.version,
                sdk_peer: None,
                born_times: None,
            },
            Self::Parsed(command) => SendMessage {
                header: SendMessageRequest::decode_for(command.code, &command.ext)?,
                body: &command.body,
                version: command.version,
                sdk_peer: sdk_peer(command),
                born_times: command.ext.get(BORN_TIMES_FIELD),
            },
        })
    }
}

/// The account whose quota is charged for a send. The send must have passed access control.
pub(crate) fn account_of<'c>(control: &AccessControl, command: &'c Command) -> Option<&'c str> {
    // The proxy has made this request for a gRPC SDK client, whose account is charged.
    if command.ext.contains(SDK_PEER) {
        return command.header::<SdkCaller<'_>>().ok()?.access_key;
    }
    // A slave that forwards a send names the client's account in `FOR_ACCOUNT`. Only an admin may charge another
    // account.
    let client_account = command
        .ext
        .get(FOR_ACCOUNT)
        .filter(|_| control.is_signed_by_admin(command));
    client_account.or_else(|| command.ext.get(ACCESS_KEY))
}

pub(crate) type Planned<'c> = (&'c SendRequest, Plan<'c>);

/// Tracks whether messages are appended but not yet dispatched. Dispatch is deferred until the producer's answers are
/// written. If there are only a few messages, the connection's thread then dispatches them itself. Otherwise it wakes
/// the dispatch thread.
#[derive(Debug)]
pub(crate) struct PendingDispatch {
    store: Arc<Store>,
    pub(crate) has_messages: bool,
}

impl PendingDispatch {
    fn dispatch(&mut self) {
        if std::mem::take(&mut self.has_messages) {
            self.store.dispatch_appended();
        }
    }
}

impl Drop for PendingDispatch {
    fn drop(&mut self) {
        if self.has_messages {
            // The connection has closed before the dispatch. Wake the threads that follow the log, which include the
            // dispatch thread.
            self.store.log_store().tell_followers();
        }
    }
}
