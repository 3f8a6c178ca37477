//! Pulls whose messages must be loaded from the archive. They wait without a thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_protocol::code::response;
use minimq_remoting::Responder;
use minimq_store::internal::Seam;
use minimq_store::{Blocking, ReadError};
use tokio::time::Instant;

use crate::archive_reads::{ARCHIVE_READ_TIMEOUT, archive_read_error};
use crate::base::spawn;

use super::Pulls;
use super::plan::Plan;
use super::read::Got;

impl Plan {
    pub(super) fn needs_archive(&self, pulls: &Pulls) -> bool {
        Seam::of(&pulls.store, &self.topic, self.queue_id).needs_archive(self.offset)
    }

    pub(super) fn respond_from_archive(self, pulls: &Arc<Pulls>, responder: Responder) {
        let most = pulls.config.get().max_held_pulls;
        if pulls.held_by_archive.fetch_add(1, Ordering::Relaxed) >= most {
            pulls.held_by_archive.fetch_sub(1, Ordering::Relaxed);
            let remark = format!("{most} pulls already wait for the archive (maxHeldPulls)");
            return responder.refuse(response::SYSTEM_BUSY, &remark);
        }
        let pulls = pulls.clone();
        spawn(async move {
            let got = self.read_from_archive(&pulls).await;
            pulls.held_by_archive.fetch_sub(1, Ordering::Relaxed);
            self.respond_or_read_from_disk(&pulls, responder, got);
        });
    }

    async fn read_from_archive(&self, pulls: &Pulls) -> Result<Got, ReadError> {
        let until = Instant::now() + ARCHIVE_READ_TIMEOUT;
        loop {
            let loaded = pulls
                .archive_reads
                .load(&self.topic, self.queue_id, self.offset, until);
            loaded.await.map_err(archive_read_error)?;
            match self.read(pulls, Blocking::Refused) {
                Err(ReadError::WouldBlock) if self.needs_archive(pulls) => {}
                got => return got,
            }
        }
    }
}
