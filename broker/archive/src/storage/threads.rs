//! A dedicated tokio runtime for the I/O of the archive. Signing S3 requests and decompressing blocks take
//! milliseconds, and a network file system can hang forever. Such work must not occupy the threads on which the broker
//! handles sends and writes its metadata.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

const MAX_BLOCKING_CALLS: usize = 8;

pub(super) struct ArchiveRuntime {
    /// Started on first use, since most brokers never archive anything.
    runtime: Mutex<Option<Runtime>>,
    /// One permit per blocking thread, so that excess calls wait here and not in tokio's queue of blocking tasks. A
    /// call that is cancelled here frees its buffers at once, whereas tokio's queue would keep them until a thread is
    /// free.
    blocking_permits: Arc<Semaphore>,
}

impl Default for ArchiveRuntime {
    fn default() -> Self {
        Self {
            runtime: Mutex::new(None),
            blocking_permits: Arc::new(Semaphore::new(MAX_BLOCKING_CALLS)),
        }
    }
}

impl ArchiveRuntime {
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

    /// Dropping the returned future aborts the work.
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
        let permit = self.blocking_permits.clone().acquire_owned().await;
        let running = self.handle()?.spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        running.await?
    }
}

impl Drop for ArchiveRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.get_mut().take() {
            runtime.shutdown_background();
        }
    }
}
