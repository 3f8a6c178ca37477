//! Acknowledges finished messages in the background, so that no job waits for the brokers' disks.
//!
//! Each source has one batch of acknowledgements in flight, and collects the next one meanwhile. A crash repeats the
//! jobs of both.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::receipt::{Receipt, Settler, SourceKey};

/// A source is asked for no more messages while this many of its acknowledgements are unconfirmed.
const MAX_UNCONFIRMED: usize = 1000;

pub(super) struct AckQueue {
    pub(super) settler: Arc<Settler>,
    /// A source has an entry exactly as long as its `send_batches` task runs.
    sources: Mutex<BTreeMap<Arc<SourceKey>, Batches>>,
}

#[derive(Default)]
struct Batches {
    waiting: Vec<Receipt>,
    /// Each of these tokens is cancelled when its batch is confirmed, or reported as lost.
    waiting_ended: CancellationToken,
    in_flight_ended: CancellationToken,
    in_flight_len: usize,
}

impl Batches {
    /// Ends when all present acknowledgements have.
    fn last_ended(&self) -> CancellationToken {
        match self.waiting.is_empty() {
            true => self.in_flight_ended.clone(),
            false => self.waiting_ended.clone(),
        }
    }

    /// Ends the batch in flight, and returns the next.
    fn advance(&mut self) -> Vec<Receipt> {
        self.in_flight_ended.cancel();
        self.in_flight_ended = std::mem::take(&mut self.waiting_ended);
        self.in_flight_len = self.waiting.len();
        std::mem::take(&mut self.waiting)
    }
}

impl AckQueue {
    pub(super) fn new(settler: Arc<Settler>) -> Arc<Self> {
        Arc::new(Self {
            settler,
            sources: Mutex::default(),
        })
    }

    pub(super) fn push(self: &Arc<Self>, source: &Arc<SourceKey>, receipt: Receipt) {
        let mut sources = self.sources.lock();
        if let Some(batches) = sources.get_mut(source) {
            return batches.waiting.push(receipt);
        }
        let batches = Batches {
            waiting: vec![receipt],
            ..Batches::default()
        };
        sources.insert(source.clone(), batches);
        drop(sources);
        let runtime = &self.settler.membership.core.runtime;
        runtime.spawn(self.clone().send_batches(source.clone()));
    }

    async fn send_batches(self: Arc<Self>, source: Arc<SourceKey>) {
        while let Some(batch) = self.next_batch(&source) {
            // The broker does not say which acknowledgements have failed, so the error names the first.
            let acknowledge = || self.settler.acknowledge(batch.iter().collect());
            self.settler.settle_or_report(&batch[0], acknowledge).await;
        }
    }

    fn next_batch(&self, source: &Arc<SourceKey>) -> Option<Vec<Receipt>> {
        let mut sources = self.sources.lock();
        let batch = sources.get_mut(source)?.advance();
        if batch.is_empty() {
            sources.remove(source);
            return None;
        }
        Some(batch)
    }

    /// Waits until the source may be asked for more messages.
    pub(super) async fn wait_for_room(&self, source: &Arc<SourceKey>) {
        loop {
            let ended = match self.sources.lock().get(source) {
                Some(batches)
                    if batches.in_flight_len + batches.waiting.len() >= MAX_UNCONFIRMED =>
                {
                    match batches.in_flight_len {
                        0 => batches.waiting_ended.clone(),
                        _ => batches.in_flight_ended.clone(),
                    }
                }
                _ => return,
            };
            ended.cancelled().await;
        }
    }

    /// Waits until all acknowledgements before this call are confirmed, or reported as lost.
    pub(super) async fn flush(&self) {
        let batches = Vec::from_iter(self.sources.lock().values().map(Batches::last_ended));
        // If the consumer's runtime ends, no task is left to end a batch.
        let stopped = &self.settler.membership.stopped;
        for ended in batches {
            stopped.run_until_cancelled(ended.cancelled()).await;
        }
    }
}
