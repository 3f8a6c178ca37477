//! Pins each proxy connection to one thread, together with the tasks that it spawns, such as its connections to
//! brokers.
//!
//! Each gRPC call wakes its connection's task several times. A work-stealing runtime often resumes the task on another
//! core. There the state of the open calls is not in the CPU cache, and freed memory must be returned to the thread
//! that allocated it. Without pinning, these two effects cost up to a fifth of the CPU time.

use std::io;
use std::sync::Arc;

use futures_util::FutureExt;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// A pool of single-threaded runtimes, started on demand. They end, with all their tasks, when the pool is dropped.
pub(super) struct ConnectionThreads {
    threads: Vec<Thread>,
    max_threads: usize,
}

struct Thread {
    runtime: Handle,
    /// Each connection of this thread holds a clone, so the reference count gives the number of connections.
    connection_token: Arc<()>,
    /// Dropping this sender stops the thread.
    _stop_tx: oneshot::Sender<()>,
}

impl Thread {
    fn start() -> io::Result<Self> {
        let (stop_tx, stop_rx) = oneshot::channel();
        let (handle_tx, handle_rx) = std::sync::mpsc::channel();
        // Build the runtime on the new thread. Otherwise, if the thread failed to start, the runtime would be dropped
        // in the caller's async context, which makes tokio panic.
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = handle_tx.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stop_rx);
            }
            Err(error) => _ = handle_tx.send(Err(error)),
        };
        std::thread::Builder::new()
            .name("proxy-calls".to_owned())
            .spawn(run)?;
        Ok(Self {
            runtime: handle_rx.recv().map_err(io::Error::other)??,
            connection_token: Arc::default(),
            _stop_tx: stop_tx,
        })
    }

    fn connections(&self) -> usize {
        Arc::strong_count(&self.connection_token) - 1
    }
}

impl ConnectionThreads {
    /// Allows as many threads as the current runtime has workers. With a single worker, no task can move between
    /// threads, so connections stay on the current runtime.
    pub(super) fn new() -> Self {
        let workers = Handle::current().metrics().num_workers();
        Self {
            threads: Vec::new(),
            max_threads: if workers > 1 { workers } else { 0 },
        }
    }

    pub(super) fn spawn(&mut self, connection: impl Future<Output = ()> + Send + 'static) {
        if self.threads.len() < self.max_threads
            && self.threads.iter().all(|thread| thread.connections() > 0)
        {
            match Thread::start() {
                Ok(thread) => self.threads.push(thread),
                Err(error) => {
                    tracing::warn!(%error, "the proxy cannot start another thread, and goes on with fewer")
                }
            }
        }
        let Some(thread) = self
            .threads
            .iter()
            .min_by_key(|thread| thread.connections())
        else {
            tokio::spawn(connection);
            return;
        };
        let connection_token = thread.connection_token.clone();
        thread
            .runtime
            .spawn(connection.map(|()| drop(connection_token)));
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn connections_spread_evenly_keep_their_tasks_and_end_with_the_threads() {
        let mut threads = ConnectionThreads::new();
        let (sender, mut seen) = mpsc::unbounded_channel();
        let mut thread_ids = Vec::new();
        for _ in 0..4 {
            let sender = sender.clone();
            threads.spawn(async move {
                let task_thread = tokio::spawn(async { std::thread::current().id() })
                    .await
                    .unwrap();
                sender
                    .send([std::thread::current().id(), task_thread])
                    .unwrap();
                std::future::pending().await
            });
            let [connection_thread, task_thread] = seen.recv().await.unwrap();
            assert_eq!(connection_thread, task_thread);
            thread_ids.push(connection_thread);
        }
        assert_ne!(thread_ids[0], thread_ids[1]);
        assert_eq!(thread_ids[..2], thread_ids[2..]);
        drop((threads, sender));
        assert_eq!(seen.recv().await, None);
    }
}
