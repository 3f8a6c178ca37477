//! Calls to a filter server that outlast their request. They go on, and the next request for the same messages gets their verdicts.
//! If they were cancelled, a group whose requests are shorter than one call would never get a message.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use minimq_protocol::message::MessageView;
use tokio::time::{Instant, sleep, timeout_at};

use crate::base::{HashMap, Mutex, spawn};

use super::NoVerdict;

/// How long verdicts wait for the next request.
const VERDICT_LIFETIME: Duration = Duration::from_secs(60);
/// An error is soon out of date, because a filter server may have come back.
const ERROR_LIFETIME: Duration = Duration::from_secs(1);

/// The outcome of a call, with the error policy applied.
#[derive(Clone)]
pub(super) struct CallOutcome {
    /// Whether the group gets each of the first messages.
    pub(super) verdicts: Vec<bool>,
    /// Why the next message has no verdict.
    pub(super) error: Option<NoVerdict>,
}

type Call = BoxFuture<'static, CallOutcome>;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct RecordId {
    physical_offset: i64,
    /// After a failover, another message may have the same offset.
    stored_ms: i64,
}

impl RecordId {
    fn of(message: &MessageView) -> Self {
        Self {
            physical_offset: message.physical_offset(),
            stored_ms: message.store_timestamp(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct CallKey {
    attachment_id: i64,
    first: RecordId,
}

struct LateCall {
    /// Its task owns it.
    call: WeakShared<Call>,
    records: Vec<RecordId>,
}

/// The late calls of all groups.
#[derive(Default)]
pub(crate) struct LateCalls(Mutex<HashMap<CallKey, LateCall>>);

impl LateCalls {
    /// Waits for the late call that begins with the first of these messages, or else for a new call. `None`: the deadline came first.
    pub(super) async fn join_or_start(
        &self,
        attachment_id: i64,
        messages: &[MessageView],
        deadline: Instant,
        start: impl FnOnce() -> Call,
    ) -> Option<CallOutcome> {
        let key = CallKey {
            attachment_id,
            first: RecordId::of(&messages[0]),
        };
        if let Some((call, common)) = self.find(key, messages) {
            let mut outcome = timeout_at(deadline, call).await.ok()?;
            self.0.lock().remove(&key);
            if outcome.verdicts.len() >= common {
                outcome.verdicts.truncate(common);
                outcome.error = None;
            }
            return Some(outcome);
        }
        let mut call = start();
        let outcome = timeout_at(deadline, &mut call).await.ok();
        if outcome.is_none() {
            self.keep(key, messages, call.shared());
        }
        outcome
    }

    /// A late call, and how many of its first messages are these. Its request may have had another count or other tags.
    fn find(&self, key: CallKey, messages: &[MessageView]) -> Option<(Shared<Call>, usize)> {
        let calls = self.0.lock();
        let late = calls.get(&key)?;
        let pairs = late.records.iter().zip(messages);
        let common = pairs.take_while(|(id, message)| **id == RecordId::of(message));
        Some((late.call.upgrade()?, common.count()))
    }

    fn keep(&self, key: CallKey, messages: &[MessageView], call: Shared<Call>) {
        if let Some(call) = call.downgrade() {
            let records = messages.iter().map(RecordId::of).collect();
            let mut calls = self.0.lock();
            calls.retain(|_, late| late.call.upgrade().is_some());
            calls.insert(key, LateCall { call, records });
        }
        spawn(async move {
            let has_failed = call.clone().await.verdicts.is_empty();
            sleep(if has_failed {
                ERROR_LIFETIME
            } else {
                VERDICT_LIFETIME
            })
            .await;
            drop(call);
        });
    }
}
