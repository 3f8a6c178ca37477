//! Tells many servers the same, so that one that hangs delays neither the others nor the caller.

use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use minimq_protocol::Command;
use minimq_remoting::CallError;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::core::{Core, succeeded};
use crate::error::{Error, Result};

/// How long a caller waits for the other servers after one has answered.
const GRACE: Duration = Duration::from_secs(1);

/// The result of a request that goes on whether or not this is awaited. [`Error::Closed`] if it was no longer needed.
pub(crate) type Pending = Shared<BoxFuture<'static, Result<()>>>;

/// Runs a request in its own task, which ends with the client. It must not hold the core while it waits.
pub(crate) fn spawn(
    core: &Core,
    request: impl Future<Output = Result<()>> + Send + 'static,
) -> Pending {
    let request = core.stopping.clone().run_until_cancelled_owned(request);
    let task = core.runtime.spawn(request);
    task.map(|ended| ended.ok().flatten().unwrap_or(Err(Error::Closed)))
        .boxed()
        .shared()
}

/// Whether the server has accepted a request.
pub(crate) fn accepted(addr: &str, answer: Result<Command, CallError>) -> Result<()> {
    succeeded(addr, answer?).map(drop)
}

/// Waits for all requests, but at most for `timeout`, and for [`GRACE`] after the first answer.
pub(crate) async fn wait(requests: Vec<Pending>, timeout: Duration) {
    let mut requests = FuturesUnordered::from_iter(requests);
    let mut deadline = Instant::now() + timeout;
    while let Ok(Some(result)) = timeout_at(deadline, requests.next()).await {
        if matches!(result, Ok(()) | Err(Error::Refused { .. })) {
            deadline = deadline.min(Instant::now() + GRACE);
        }
    }
}

/// Requests that tell servers the client's present state. Each server has at most one in flight, so that an old state
/// cannot overtake a new one, and one waiting, so that they do not pile up.
#[derive(Default)]
pub(crate) struct Updates(DashMap<String, Arc<ServerUpdates>>);

#[derive(Default)]
pub(crate) struct ServerUpdates {
    /// Held from before an update reads the state until it is answered or has timed out.
    pub(crate) turn: tokio::sync::Mutex<()>,
    waiting: Mutex<Option<Pending>>,
}

impl Updates {
    pub(crate) fn of(&self, addr: &str) -> Arc<ServerUpdates> {
        self.0.entry(addr.to_owned()).or_default().clone()
    }

    /// Runs `update` in its turn. If another one is waiting, that stands for both, since it has not read the state yet.
    pub(crate) fn start(
        &self,
        core: &Core,
        addr: &str,
        update: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Pending {
        let server = self.of(addr);
        let in_turn = server.clone().run_in_turn(update);
        let mut waiting = server.waiting.lock();
        waiting.get_or_insert_with(|| spawn(core, in_turn)).clone()
    }

    /// Keeps the table from growing as servers come and go.
    pub(crate) fn forget_idle_servers(&self) {
        self.0.retain(|_, server| Arc::strong_count(server) > 1);
    }
}

impl ServerUpdates {
    async fn run_in_turn(self: Arc<Self>, update: impl Future<Output = Result<()>>) -> Result<()> {
        let _turn = self.turn.lock().await;
        *self.waiting.lock() = None;
        update.await
    }
}
