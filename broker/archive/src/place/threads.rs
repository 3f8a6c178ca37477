//! The threads of a place. Signing and unpacking take milliseconds, and a network folder can hang for good. Neither may take threads
//! from sends or from the journal.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

/// So many calls may wait for a file system at once.
const MOST_BLOCKED: usize = 8;

pub(super) struct Threads {
    /// Started by the first call, since most brokers never archive anything.
    runtime: Mutex<Option<Runtime>>,
    /// Calls wait here, where cancelling them frees their memory. The runtime's own queue would keep it.
    turns: Arc<Semaphore>,
}

impl Default for Threads {
    fn default() -> Self {
        Self {
            runtime: Mutex::new(None),
            turns: Arc::new(Semaphore::new(MOST_BLOCKED)),
        }
    }
}

impl Threads {
    pub(super) fn handle(&self) -> io::Result<Handle> {
        let mut runtime = self.runtime.lock();
        if let Some(runtime) = &*runtime {
            return Ok(runtime.handle().clone());
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let started = Builder::new_multi_thread()
            .worker_threads((cores / 2).clamp(1, 4))
            .max_blocking_threads(MOST_BLOCKED)
            .thread_name("archive")
            .enable_all()
            .build()?;
        Ok(runtime.insert(started).handle().clone())
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        Ok(AbortOnDropHandle::new(self.handle()?.spawn(work)).await?)
    }

    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let turn = self.turns.clone().acquire_owned().await;
        let running = self.handle()?.spawn_blocking(move || {
            let _turn = turn;
            work()
        });
        running.await?
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.get_mut().take() {
            runtime.shutdown_background();
        }
    }
}
