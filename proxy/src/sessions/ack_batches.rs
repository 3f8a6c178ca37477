//! Batches a gRPC client's concurrent acknowledgements into one request to the broker. SDKs make a separate call for
//! each message.
//!
//! The first acknowledgement opens a batch, yields so that the other ready calls of its connection can join, and then
//! sends the batch. No timer is involved.
//!
//! If a receipt handle is stale, the broker's answer does not say which one. So unless the whole batch succeeds,
//! each acknowledgement is sent again alone. That is harmless, because acknowledgements are idempotent.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::Poll;

use minimq_protocol::Command;
use minimq_protocol::body::{BatchAck, BatchAckRequest};
use minimq_protocol::code::request;
use minimq_protocol::header::{ReceiptHandle, STALE};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::wire::signature::Signature;

/// The maximum number of a client's batches that are open at one time. This keeps the search for a batch short.
const MAX_OPEN_BATCHES: usize = 16;
/// A batch request consists of *items*, each with a bitmap of acknowledged offsets in one queue. To keep the bitmaps
/// small, an item covers at most this many offsets.
const ITEM_SPAN: i64 = 1024;

/// The batches of one client on one connection. Each batch belongs to the call that has opened it, and ends if that
/// call is cancelled.
#[derive(Default)]
pub(crate) struct AckBatches(Mutex<Vec<Weak<Batch>>>);

pub(crate) struct Ack<'a> {
    pub(crate) group: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) handle: ReceiptHandle<'a>,
    pub(crate) signature: &'a Option<Signature>,
    pub(crate) deadline: Instant,
}

struct Batch {
    group: String,
    topic: String,
    broker: String,
    /// The broker sees only the signature of the first call, so only calls with the same signature may join.
    signature: Option<Signature>,
    entries: Mutex<Vec<Entry>>,
}

struct Entry {
    item: ItemKey,
    offset: i64,
    deadline: Instant,
    confirm: oneshot::Sender<()>,
}

/// What the receipt handles of all messages of one item have in common.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ItemKey {
    queue_id: i32,
    pop_time: i64,
    invisible_time: i64,
    revive_qid: i32,
    /// The offset divided by `ITEM_SPAN`.
    span_number: i64,
}

impl AckBatches {
    /// Returns whether the broker has confirmed `ack` as part of a batch. If not, the caller must send `ack` alone.
    ///
    /// If `ack` opens the batch, `call_broker` sends the batch. It gets the request and the earliest deadline of the
    /// batch's calls, and returns the broker's answer on success.
    pub(crate) async fn acknowledge<F: Future<Output = Option<Command>>>(
        &self,
        ack: Ack<'_>,
        call_broker: impl FnOnce(Command, Instant) -> F,
    ) -> bool {
        let (confirm, confirmed) = oneshot::channel();
        if let Some(batch) = self.join_or_open(&ack, confirm) {
            // Boxed, so that the futures of the calls that only join a batch stay small.
            Box::pin(batch.send(call_broker)).await;
        }
        confirmed.await.is_ok()
    }

    /// Adds `ack` to a matching batch and returns `None`, or opens a new batch and returns it. The caller must then
    /// send that batch.
    fn join_or_open(&self, ack: &Ack<'_>, confirm: oneshot::Sender<()>) -> Option<Arc<Batch>> {
        let handle = &ack.handle;
        let entry = Entry {
            item: ItemKey {
                queue_id: handle.queue_id,
                pop_time: handle.pop_time,
                invisible_time: handle.invisible_time,
                revive_qid: handle.revive_qid,
                span_number: handle.offset.div_euclid(ITEM_SPAN),
            },
            offset: handle.offset,
            deadline: ack.deadline,
            confirm,
        };
        let mut open = self.0.lock();
        open.retain(|batch| batch.strong_count() > 0);
        if let Some(batch) = open
            .iter()
            .filter_map(Weak::upgrade)
            .find(|batch| batch.accepts(ack))
        {
            batch.entries.lock().push(entry);
            return None;
        }
        let batch = Arc::new(Batch {
            group: ack.group.to_owned(),
            topic: ack.topic.to_owned(),
            broker: handle.broker_name.to_owned(),
            signature: ack.signature.clone(),
            entries: Mutex::new(vec![entry]),
        });
        if open.len() < MAX_OPEN_BATCHES {
            open.push(Arc::downgrade(&batch));
        }
        Some(batch)
    }
}

impl Batch {
    fn accepts(&self, ack: &Ack<'_>) -> bool {
        self.group == ack.group
            && self.topic == ack.topic
            && self.broker == ack.handle.broker_name
            && self.signature == *ack.signature
    }

    /// Sends the batch, and confirms its entries on full success. Otherwise drops the entries, which makes each caller
    /// send its acknowledgement alone.
    async fn send<F: Future<Output = Option<Command>>>(
        self: Arc<Self>,
        call_broker: impl FnOnce(Command, Instant) -> F,
    ) {
        let_ready_calls_run().await;
        let entries = std::mem::take(&mut *self.entries.lock());
        // A single acknowledgement needs no batch.
        if entries.len() < 2 {
            return;
        }
        let request = self.request(&entries);
        // Dropping the only strong reference closes the batch, so later acknowledgements open a new one.
        drop(self);
        let deadline = entries
            .iter()
            .map(|entry| entry.deadline)
            .fold(entries[0].deadline, Instant::min);
        let has_fully_succeeded = call_broker(request, deadline)
            .await
            .is_some_and(|answer| !answer.ext.contains(STALE));
        if has_fully_succeeded {
            for entry in entries {
                let _ = entry.confirm.send(());
            }
        }
    }

    fn request(&self, entries: &[Entry]) -> Command {
        let mut items = BTreeMap::<ItemKey, Vec<i64>>::new();
        for entry in entries {
            items.entry(entry.item).or_default().push(entry.offset);
        }
        let acks = items.into_iter().map(|(key, mut offsets)| {
            let mut item = BatchAck {
                group: self.group.clone(),
                topic: self.topic.clone(),
                queue_id: key.queue_id,
                pop_time: key.pop_time,
                invisible_time: key.invisible_time,
                revive_qid: key.revive_qid,
                ..BatchAck::default()
            };
            offsets.sort_unstable();
            item.set_offsets(&offsets);
            item
        });
        let body = BatchAckRequest {
            acks: acks.collect(),
            broker_name: self.broker.clone(),
        };
        Command::request(request::BATCH_ACK_MESSAGE).with_body(body.to_wire())
    }
}

/// Yields once to the other ready calls of this connection. Tokio's `yield_now` would also wait for the other
/// connections of this thread.
async fn let_ready_calls_run() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;
    use crate::wire::signature::Signed;

    fn ack(offset: i64) -> Ack<'static> {
        Ack {
            group: "G",
            topic: "T",
            handle: ReceiptHandle {
                offset,
                ..ReceiptHandle::parse("0 5 1000 7 0 broker-a 0 0").unwrap()
            },
            signature: &None,
            deadline: Instant::now(),
        }
    }

    /// The broker gives `answer` to each request. Returns which `acks` are confirmed, and each request's offsets.
    async fn ack_concurrently(
        acks: Vec<Ack<'_>>,
        answer: Option<Command>,
    ) -> (Vec<bool>, Vec<Vec<i64>>) {
        let batches = AckBatches::default();
        let requests = Mutex::new(Vec::new());
        let call_broker = |request: Command, _| {
            let items = BatchAckRequest::from_json(&request.body).unwrap().acks;
            requests.lock().push(
                items
                    .iter()
                    .flat_map(|item| item.offsets().unwrap())
                    .collect(),
            );
            std::future::ready(answer.clone())
        };
        let confirmed = join_all(
            acks.into_iter()
                .map(|ack| batches.acknowledge(ack, call_broker)),
        )
        .await;
        (confirmed, requests.into_inner())
    }

    fn success() -> Command {
        Command::response_to(&Command::request(0), 0)
    }

    #[tokio::test]
    async fn acknowledgements_of_one_moment_share_a_request_however_far_apart_their_offsets_are() {
        let acks = [9, i64::MAX, 3, i64::MIN, 9].map(ack);
        let (confirmed, requests) = ack_concurrently(acks.into(), Some(success())).await;
        assert_eq!(confirmed, [true; 5]);
        assert_eq!(requests, [[i64::MIN, 3, 9, i64::MAX]]);
    }

    #[tokio::test]
    async fn another_signature_group_topic_or_broker_does_not_join() {
        let forged = Some(Signature {
            of: Signed::Date("date".to_owned()),
            hex: "wrong".to_owned(),
        });
        let mut acks = [0, 1, 2, 3, 4, 5].map(ack);
        acks[1].signature = &forged;
        acks[2].group = "H";
        acks[3].topic = "U";
        acks[4].handle.broker_name = "broker-b";
        let (confirmed, requests) = ack_concurrently(acks.into(), Some(success())).await;
        assert_eq!(confirmed, [true, false, false, false, false, true]);
        assert_eq!(requests, [[0, 5]]);
    }

    #[tokio::test]
    async fn a_failure_or_a_stale_handle_confirms_nothing() {
        for answer in [None, Some(success().with_ext(STALE, "1"))] {
            assert_eq!(
                ack_concurrently(vec![ack(0), ack(1)], answer).await.0,
                [false; 2]
            );
        }
    }

    #[tokio::test]
    async fn the_others_go_on_alone_if_the_first_call_is_cancelled() {
        let batches = AckBatches::default();
        let begin =
            |offset| Box::pin(batches.acknowledge(ack(offset), |_, _| std::future::pending()));
        let mut first = begin(0);
        let mut second = begin(1);
        assert_eq!((&mut first).now_or_never(), None);
        assert_eq!((&mut second).now_or_never(), None);
        drop(first);
        assert_eq!(second.now_or_never(), Some(false));
    }
}
