//! Sends requests to many servers in parallel, so that a hung server delays neither the other requests nor the caller.

use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use minimq_protocol::Command;
use minimq_remoting::CallError;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::error::answers::expect_success;
use crate::error::{Error, Result};

/// How long a caller waits for the other servers after one has answered.
const GRACE: Duration = Duration::from_secs(1);

/// The result of a background request, which runs whether or not the result is awaited. The result is [`Error::Closed`]
/// if the request was abandoned, for example because the client stopped.
pub(crate) type PendingRequest = Shared<BoxFuture<'static, Result<()>>>;

/// Runs requests in tasks of their own, which end with the client.
pub(crate) struct RequestTasks {
    pub(crate) runtime: Handle,
    pub(crate) stopping: CancellationToken,
}

impl RequestTasks {
    /// `request` must not hold an `Arc<Core>` while it waits, as that would keep the client alive.
    pub(crate) fn spawn(
        &self,
        request: impl Future<Output = Result<()>> + Send + 'static,
    ) -> PendingRequest {
        let request = self.stopping.clone().run_until_cancelled_owned(request);
        let task = self.runtime.spawn(request);
        task.map(|joined| joined.ok().flatten().unwrap_or(Err(Error::Closed)))
            .boxed()
            .shared()
    }
}

pub(crate) fn check_accepted(addr: &str, answer: Result<Command, CallError>) -> Result<()> {
    expect_success(addr, answer?).map(drop)
}

/// Waits until all requests have ended, `timeout` has passed, or [`GRACE`] has passed since the first answer. A refusal
/// counts as an answer.
pub(crate) async fn wait(requests: Vec<PendingRequest>, timeout: Duration) {
    let mut requests = FuturesUnordered::from_iter(requests);
    let mut deadline = Instant::now() + timeout;
    while let Ok(Some(result)) = timeout_at(deadline, requests.next()).await {
        if matches!(result, Ok(()) | Err(Error::Refused { .. })) {
            deadline = deadline.min(Instant::now() + GRACE);
        }
    }
}

/// Sends *updates*: requests that tell a server the client's current state, such as heartbeats. Each server has at most
/// one update in flight, so that an old state cannot overtake a new one. At most one more update waits.
#[derive(Default)]
pub(crate) struct StateUpdates(DashMap<String, Arc<ServerUpdates>>);

#[derive(Default)]
pub(crate) struct ServerUpdates {
    /// Held from before an update reads the state until it is answered or has timed out.
    pub(crate) send_lock: tokio::sync::Mutex<()>,
    /// The update that waits for `send_lock`.
    waiting: Mutex<Option<PendingRequest>>,
}

impl StateUpdates {
    pub(crate) fn for_server(&self, addr: &str) -> Arc<ServerUpdates> {
        self.0.entry(addr.to_owned()).or_default().clone()
    }

    /// Runs `update` once the update in flight has ended. If another update is already waiting, drops `update` and
    /// returns the waiting one, which has not read the client's state yet and so will send the latest.
    pub(crate) fn start(
        &self,
        tasks: &RequestTasks,
        addr: &str,
        update: impl Future<Output = Result<()>> + Send + 'static,
    ) -> PendingRequest {
        let server = self.for_server(addr);
        let exclusive_update = server.clone().run_exclusively(update);
        let mut waiting = server.waiting.lock();
        waiting
            .get_or_insert_with(|| tasks.spawn(exclusive_update))
            .clone()
    }

    /// Keeps the table from growing as servers come and go.
    pub(crate) fn forget_idle_servers(&self) {
        self.0.retain(|_, server| Arc::strong_count(server) > 1);
    }
}

impl ServerUpdates {
    async fn run_exclusively(
        self: Arc<Self>,
        update: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let _guard = self.send_lock.lock().await;
        *self.waiting.lock() = None;
        update.await
    }
}
