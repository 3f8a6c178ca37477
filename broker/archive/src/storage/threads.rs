//! A dedicated tokio runtime for archive I/O. Signing requests and decompressing blocks take milliseconds, and a
//! network file system can hang forever. Neither may take threads from the broker's sends or from its journal.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

/// Maximum number of concurrent blocking file system calls.
const MAX_BLOCKING_CALLS: usize = 8;

pub(super) struct Threads {
    /// Started by the first call, since most brokers never archive anything.
    runtime: Mutex<Option<Runtime>>,
    /// Blocking calls queue on this semaphore, where cancelling a call frees its buffers. The runtime's own queue would
    /// keep them.
    permits: Arc<Semaphore>,
}

impl Default for Threads {
    fn default() -> Self {
        Self {
            runtime: Mutex::new(None),
            permits: Arc::new(Semaphore::new(MAX_BLOCKING_CALLS)),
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
            .max_blocking_threads(MAX_BLOCKING_CALLS)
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
        let permit = self.permits.clone().acquire_owned().await;
        let running = self.handle()?.spawn_blocking(move || {
            let _permit = permit;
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
