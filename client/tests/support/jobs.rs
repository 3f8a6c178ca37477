//! Handlers that run until the test releases them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use futures_util::future::BoxFuture;
use minimq_client::Delivery;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{Seen, WAIT};

#[derive(Clone, Default)]
pub struct Jobs {
    pub begun: Seen,
    pub done: Seen,
    running: TaskTracker,
    peak: Arc<AtomicUsize>,
    released: CancellationToken,
}

impl Jobs {
    /// A handler that waits at the messages for which `is_slow` returns true.
    pub fn holding(
        &self,
        is_slow: fn(&Delivery) -> bool,
    ) -> impl Fn(Delivery) -> BoxFuture<'static, ()> + use<> {
        let jobs = self.clone();
        move |message| {
            let jobs = jobs.clone();
            Box::pin(async move {
                let _running = jobs.running.token();
                jobs.peak.fetch_max(jobs.running(), SeqCst);
                jobs.begun.add(&message);
                if is_slow(&message) {
                    jobs.released.cancelled().await;
                }
                jobs.done.add(&message);
            })
        }
    }

    pub fn release(&self) {
        self.released.cancel();
    }

    /// Handlers that have neither ended nor been cancelled.
    pub fn running(&self) -> usize {
        self.running.len()
    }

    /// The most that have run at once.
    pub fn peak(&self) -> usize {
        self.peak.load(SeqCst)
    }

    pub async fn until_running(&self, count: usize) {
        WAIT.until_async("handlers run", async || self.running() >= count)
            .await;
    }
}
