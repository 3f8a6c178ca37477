//! Serves pulls whose messages are only in the archive. Such a pull waits asynchronously until its messages are cached,
//! so it occupies no thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_protocol::code::response;
use minimq_remoting::Responder;
use minimq_store::{Blocking, ReadError, StoreError};
use tokio::time::Instant;

use super::Pulls;
use super::plan::PullPlan;
use super::read::PullRead;
use crate::archive_reads::ARCHIVE_READ_TIMEOUT;
use crate::base::spawn;

impl PullPlan {
    pub(super) fn needs_archive(&self, pulls: &Pulls) -> bool {
        pulls
            .store
            .reader()
            .tiered_queue(&self.topic, self.queue_id)
            .needs_archive(self.offset)
    }

    pub(super) fn respond_from_archive(self, pulls: &Arc<Pulls>, responder: Responder) {
        let limit = pulls.config.get().max_held_pulls;
        if pulls.waiting_for_archive.fetch_add(1, Ordering::Relaxed) >= limit {
            pulls.waiting_for_archive.fetch_sub(1, Ordering::Relaxed);
            let remark = format!("{limit} pulls already wait for the archive (maxHeldPulls)");
            return responder.refuse(response::SYSTEM_BUSY, &remark);
        }
        let pulls = pulls.clone();
        spawn(async move {
            let read = self.read_from_archive(&pulls).await;
            pulls.waiting_for_archive.fetch_sub(1, Ordering::Relaxed);
            self.respond_or_read_from_disk(&pulls, responder, read);
        });
    }

    /// Loads the messages into the cache and reads them without blocking.
    async fn read_from_archive(&self, pulls: &Pulls) -> Result<PullRead, ReadError> {
        let deadline = Instant::now() + ARCHIVE_READ_TIMEOUT;
        loop {
            let loaded =
                pulls
                    .archive_reads
                    .load(&self.topic, self.queue_id, self.offset, deadline);
            loaded.await.map_err(StoreError::Archive)?;
            match self.read(pulls, Blocking::Refused) {
                // The messages may have been evicted from the cache already, so load them again.
                Err(ReadError::WouldBlock) if self.needs_archive(pulls) => {}
                read => return read,
            }
        }
    }
}
