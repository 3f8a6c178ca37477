//! Makes writes to the name server's Raft log wait for free space when the disk is full. Meanwhile the name server does
//! not vote, but still serves routes.
//!
//! The name server waits instead of exiting because it may share its process with a broker (`minimq node`). That broker
//! must keep running, since it frees space by deleting expired messages.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use minimq_common::atomic_file::lacks_space;
use parking_lot::Mutex;

const RETRY_BACKOFF: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct DiskSpace {
    folder: PathBuf,
    /// The message for the operator. `Some` exactly while the disk is full.
    problem: Mutex<Option<String>>,
    is_stopped: AtomicBool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileState {
    Intact,
    /// A write or a sync has failed, so the whole file has to be written again.
    Unknown,
}

impl DiskSpace {
    pub(super) fn new(folder: PathBuf) -> Self {
        Self {
            folder,
            problem: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        }
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    /// If `error` means that the disk is full, records that and returns `Ok`. Any other error is passed back.
    pub(super) fn record_if_full(&self, error: io::Error) -> io::Result<()> {
        if !lacks_space(&error) {
            return Err(error);
        }
        let problem = format!(
            "the disk is full, so the name server cannot write its Raft log in {}: {error}. Free some space, and it \
             votes again by itself",
            self.folder.display()
        );
        if self.problem.lock().replace(problem.clone()).is_none() {
            tracing::error!("{problem}");
        }
        Ok(())
    }

    /// Repeats `attempt` until the disk has room, or the name server stops. Blocks the thread.
    pub(super) fn retry_while_full(
        &self,
        mut attempt: impl FnMut(FileState) -> io::Result<()>,
    ) -> io::Result<()> {
        loop {
            let state = match self.problem() {
                Some(_) => FileState::Unknown,
                None => FileState::Intact,
            };
            match attempt(state) {
                Ok(()) => break,
                Err(error) if self.is_stopped.load(Ordering::Relaxed) => return Err(error),
                Err(error) => self.record_if_full(error)?,
            }
            std::thread::sleep(RETRY_BACKOFF);
        }
        if self.problem.lock().take().is_some() {
            tracing::warn!("the disk has room again: the name server takes part in elections");
        }
        Ok(())
    }

    /// From now on, a write fails instead of waiting.
    pub(super) fn stop_waiting(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}
