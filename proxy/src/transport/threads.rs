//! Pins each proxy connection to one thread, together with the tasks that it spawns, such as its connections to
//! brokers.
//!
//! A call wakes its connection several times. A runtime that steals work often continues it on another core, whose cache lacks the
//! open calls, and whose allocator has to hand their memory back. That costs up to a fifth of the processor time.

use std::io;
use std::sync::Arc;

use futures_util::FutureExt;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// A pool of single-threaded runtimes, started on demand. They end, with all their tasks, when the pool is dropped.
pub(super) struct ConnectionThreads {
    threads: Vec<Thread>,
    limit: usize,
}

struct Thread {
    runtime: Handle,
    /// Counts the thread's connections by its reference count: each holds a clone.
    load: Arc<()>,
    _end: oneshot::Sender<()>,
}

impl Thread {
    fn start() -> io::Result<Self> {
        let (end, ended) = oneshot::channel();
        let (report, started) = std::sync::mpsc::channel();
        // The runtime is built on its thread, because it must not be dropped inside the caller's if no thread can start.
        let run = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = report.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(ended);
            }
            Err(error) => _ = report.send(Err(error)),
        };
        std::thread::Builder::new()
            .name("proxy-calls".to_owned())
            .spawn(run)?;
        Ok(Self {
            runtime: started.recv().map_err(io::Error::other)??,
            load: Arc::default(),
            _end: end,
        })
    }

    fn connections(&self) -> usize {
        Arc::strong_count(&self.load) - 1
    }
}

impl ConnectionThreads {
    /// Allows as many threads as the current runtime has workers. With a single worker no work is stolen, so
    /// connections stay on that runtime.
    pub(super) fn new() -> Self {
        let workers = Handle::current().metrics().num_workers();
        Self {
            threads: Vec::new(),
            limit: if workers > 1 { workers } else { 0 },
        }
    }

    /// Runs a connection on the thread with the fewest connections.
    pub(super) fn spawn(&mut self, connection: impl Future<Output = ()> + Send + 'static) {
        if self.threads.len() < self.limit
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
        let load = thread.load.clone();
        thread.runtime.spawn(connection.map(|()| drop(load)));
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
        let mut ids = Vec::new();
        for _ in 0..4 {
            let sender = sender.clone();
            threads.spawn(async move {
                let of_task = tokio::spawn(async { std::thread::current().id() })
                    .await
                    .unwrap();
                sender.send([std::thread::current().id(), of_task]).unwrap();
                std::future::pending().await
            });
            let [own, of_task] = seen.recv().await.unwrap();
            assert_eq!(own, of_task);
            ids.push(own);
        }
        assert_ne!(ids[0], ids[1]);
        assert_eq!(ids[..2], ids[2..]);
        drop((threads, sender));
        assert_eq!(seen.recv().await, None);
    }
}
