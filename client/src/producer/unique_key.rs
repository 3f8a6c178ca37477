//! The id that a producer gives a message.

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{SendMessageFilled, SendMessageRequest, SendMessageTemplate};
use minimq_protocol::message_id::MAX_ID_LEN;
use minimq_protocol::name;
use minimq_protocol::properties::PropertiesBuf;
use minimq_remoting::{CallError, PendingCall};
use tokio::sync::{SemaphorePermit, TryAcquireError};
use tokio::time::Instant;

use super::delay_level;
use super::destinations::{Destination, Destinations};
use super::outgoing::{Outgoing, Target};
use super::quota::is_over_quota;
use super::receipt::{SendReceipt, SendStatus};
use super::send::Attempts;
use super::shared::Shared;
use crate::clock::now_ms;
use crate::error::{Error, Result};
use crate::message::Message;

/// The unique key of a message.
pub(super) struct UniqueKey {
    text: [u8; MAX_ID_LEN],
    len: usize,
}

impl UniqueKey {
    pub(super) fn new(shared: &Shared, now: i64) -> Self {
        let mut text = [0; MAX_ID_LEN];
        let len = shared.core.unique_keys.write(now, &mut text).len();
        Self { text, len }
    }

    pub(super) fn as_str(&self) -> &str {
        let text = self.text.get(..self.len).unwrap_or_default();
        std::str::from_utf8(text).unwrap_or_default()
    }
}
