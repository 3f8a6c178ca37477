//! Keeps *late calls*: calls to a filter server that outlast the consumer's request. Such a call keeps running, and the
//! next request for the same messages gets its verdicts. If the call were cancelled, a group whose requests time out
//! before a call can finish would never get a message.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use minimq_protocol::message::MessageView;
use tokio::time::{Instant, sleep, timeout_at};

use crate::base::{HashMap, Mutex, spawn};

use super::NoVerdict;

const VERDICT_LIFETIME: Duration = Duration::from_secs(60);
/// How long a failed call is kept. The time is short because the filter server may soon be back.
const ERROR_LIFETIME: Duration = Duration::from_secs(1);

/// The outcome of a call, after the attachment's error policy has dealt with any message on which the filter failed.
#[derive(Clone)]
pub(super) struct CallOutcome {
    /// Whether to deliver each message, for a prefix of the batch.
    pub(super) verdicts: Vec<bool>,
    /// Why the first message after that prefix has no verdict.
    pub(super) error: Option<NoVerdict>,
}

type Call = BoxFuture<'static, CallOutcome>;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct RecordId {
    physical_offset: i64,
    /// After a failover, another message may have the same offset, so the store time tells them apart.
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
    first_record: RecordId,
}

struct LateCall {
    /// The task that `keep_running` spawns owns the call, and drops it when its outcome expires.
    call: WeakShared<Call>,
    records: Vec<RecordId>,
}

#[derive(Default)]
pub(crate) struct LateCalls(Mutex<HashMap<CallKey, LateCall>>);

impl LateCalls {
    /// Waits for the late call that begins with the first of `messages`, or else for a new call. Returns `None` if the
    /// deadline passes first; the call then keeps running.
    pub(super) async fn join_or_start(
        &self,
        attachment_id: i64,
        messages: &[MessageView],
        deadline: Instant,
        start: impl FnOnce() -> Call,
    ) -> Option<CallOutcome> {
        let key = CallKey {
            attachment_id,
            first_record: RecordId::of(&messages[0]),
        };
        if let Some((call, common_prefix)) = self.find(key, messages) {
            let mut outcome = timeout_at(deadline, call).await.ok()?;
            self.0.lock().remove(&key);
            // The late call's messages may differ from this request's after their common prefix. If the call has
            // verdicts for the whole prefix, any error concerns a message outside this request.
            if outcome.verdicts.len() >= common_prefix {
                outcome.verdicts.truncate(common_prefix);
                outcome.error = None;
            }
            return Some(outcome);
        }
        let mut call = start();
        let outcome = timeout_at(deadline, &mut call).await.ok();
        if outcome.is_none() {
            self.keep_running(key, messages, call.shared());
        }
        outcome
    }

    /// Returns a late call, and the length of the prefix that its messages share with `messages`. The earlier request
    /// may have had another batch size or tag filter.
    fn find(&self, key: CallKey, messages: &[MessageView]) -> Option<(Shared<Call>, usize)> {
        let calls = self.0.lock();
        let late = calls.get(&key)?;
        let pairs = late.records.iter().zip(messages);
        let common_prefix = pairs.take_while(|(id, message)| **id == RecordId::of(message));
        Some((late.call.upgrade()?, common_prefix.count()))
    }

    fn keep_running(&self, key: CallKey, messages: &[MessageView], call: Shared<Call>) {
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
