//! After a power cut, a master whose role is fixed by configuration gets the lost end of its commit log back from a
//! slave.
//!
//! With `ASYNC_FLUSH`, a `SYNC_MASTER` acknowledges messages once its slaves have them, so a power cut can remove
//! acknowledged messages from its own log. If the master just went on, the slaves would truncate their logs to match.
//! So at first the master neither accepts messages nor replicates. Each slave that connects makes an *offer*, which
//! describes the slave's log, and the master copies from the best one. During this copy the slave sends the frames
//! that a master normally sends, and its offer is a `MasterLog`.
//!
//! With `minInSyncReplicas` above 1, the master waits until a slave of its last in-sync set connects. Otherwise it
//! continues alone after a timeout.
//!
//! If a slave shows that the master lacks confirmed messages, the master restarts, and restores them in the same way.
//!
//! Broker sets with elected masters need none of this: the name servers elect a broker that lost nothing.

use std::sync::OnceLock;
use std::time::Duration;

use minimq_store::epochs::last_reached_epoch;
use minimq_store::{Beginning, Epoch, PhysicalOffset, StoreError, StoreRole, common_point};
use tokio::time::Instant;

use super::copy::{CopyError, CopySession, TIMEOUT};
use super::exchange::{ConnectionError, FrameReader, send};
use super::frame::{Data, Frame, MasterLog};
use super::range::{CopyStart, INITIAL_COMPARE_LEN, LogBounds};
use super::{CHUNK_LEN, Replication, blocking, read_log};
use crate::base::{LogStream, Mutex};

/// How long the master waits for further offers after the first one, because the first slave may have lost power too.
/// Slaves try to connect once a second. This must be shorter than [`TIMEOUT`], after which a slave gives up on its
/// offer.
const OFFER_WINDOW: Duration = Duration::from_secs(3);

/// How long a master that may work alone waits for the first slave. A slave asks the name servers for its master every
/// 5 s.
const FIRST_OFFER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct RestoreOffers {
    best: Mutex<Option<(MasterLog, LogStream)>>,
    /// Held by the task that collects offers and then copies. Also held while this master prepares to restart because
    /// it lacks confirmed records.
    pub(super) restoring: tokio::sync::Mutex<()>,
    /// When the wait for the first offer began.
    awaited_since: OnceLock<Instant>,
}

/// The sort key of an offer is its last epoch and its end offset. The epoch counts first, because a longer log of an
/// older epoch ends with messages that were never acknowledged.
///
/// `local` has the master's epochs and the end of its log. Returns `None` unless the master's log is a proper prefix of
/// the slave's.
fn rank_offer(local: (&[Epoch], PhysicalOffset), slave_log: &MasterLog) -> Option<(i64, i64)> {
    let end = PhysicalOffset(slave_log.end);
    let (_, local_end) = local;
    let extends_local_log =
        end > local_end && common_point(local, (&slave_log.epochs, end)) == Some(local_end);
    let last_epoch = last_reached_epoch(&slave_log.epochs, end)?;
    extends_local_log.then_some((last_epoch.number, slave_log.end))
}

impl Replication {
    /// Blocks on disk I/O.
    pub(crate) fn check_restore_timeout(&self) -> Result<(), StoreError> {
        if self.log.must_restore()
            && self
                .restore_offers
                .awaited_since
                .get_or_init(Instant::now)
                .elapsed()
                >= FIRST_OFFER_TIMEOUT
            && !self.config.get().waits_indefinitely_for_restore()
            && let Ok(_restore_guard) = self.restore_offers.restoring.try_lock()
        {
            tracing::warn!(
                "no slave has offered its log after the power cut: this master goes on with what it has"
            );
            self.store.log_store().note_intact()?;
        }
        Ok(())
    }

    /// Saves which slaves are in sync, because after a power cut only they are sure to have all acknowledged messages.
    /// Blocks on disk I/O.
    pub(crate) fn save_in_sync_set(&self) -> Result<(), StoreError> {
        if self.role.uses_elections() || self.config.get().is_slave() || self.log.must_restore() {
            return Ok(());
        }
        let log_store = self.store.log_store();
        // This master is serving again, so there is nothing to restore later.
        log_store.note_intact()?;
        let mut members = self.slaves.in_sync_members();
        members.sort_by_key(|member| member.broker_id);
        // A `SYNC_MASTER` without slaves acknowledges nothing, so the last saved set still has all acknowledged
        // messages.
        if members.is_empty()
            || log_store
                .epochs()
                .is_none_or(|local| local.in_sync == members)
        {
            return Ok(());
        }
        log_store.update_epochs(|local| local.in_sync = members)
    }

    /// The master's side: receives the offer of one slave. The task of the first slave also waits for other offers, and
    /// copies from the best.
    pub(super) async fn restore(&self, mut stream: LogStream) -> Result<(), CopyError> {
        let offers = &self.restore_offers;
        send(&mut stream, &Frame::Restore)
            .await
            .map_err(ConnectionError::from)?;
        let Frame::MasterLog(slave_log) = FrameReader::default().next(&mut stream, TIMEOUT).await?
        else {
            return Err(ConnectionError::Unexpected("what its log contains").into());
        };
        let local = self.describe_log(StoreRole::Master).await?;
        {
            let rank = |log| rank_offer((&local.epochs, PhysicalOffset(local.end)), log);
            let mut best = offers.best.lock();
            if rank(&slave_log) > best.as_ref().and_then(|(log, _)| rank(log)) {
                *best = Some((slave_log, stream));
            }
        }
        // If another task holds the lock, that task considers this offer.
        let Ok(_restore_guard) = offers.restoring.try_lock() else {
            return Ok(());
        };
        // Another task has finished the restore since this slave connected. Close the connection at once, so that the
        // slave reconnects and replicates normally.
        if !self.log.must_restore() {
            offers.best.lock().take();
            return Ok(());
        }
        tokio::time::sleep(OFFER_WINDOW).await;
        let best = offers.best.lock().take();
        if let Some((slave_log, stream)) = best.filter(|_| self.log.must_restore()) {
            self.copy_back(slave_log, stream).await?;
        }
        let store = self.store.clone();
        // Marking the log as intact ends the restore.
        blocking(move || store.log_store().note_intact()).await?;
        // Drop any offer that arrived during the copy. That closes its connection, and the slave reconnects.
        offers.best.lock().take();
        Ok(())
    }

    async fn copy_back(&self, slave_log: MasterLog, stream: LogStream) -> Result<(), CopyError> {
        let MasterLog {
            first, end, epochs, ..
        } = self.describe_log(StoreRole::Master).await?;
        let start = CopyStart::by_epochs(
            LogBounds { first, end },
            &epochs,
            &slave_log,
            INITIAL_COMPARE_LEN,
        )?;
        let Err(end_reason) = CopySession::new(self, start, slave_log.end, Some(slave_log))
            .run(stream)
            .await;
        // Begin an epoch even after an error: the copy has replaced the local epochs by the slave's, and new messages
        // need a new epoch.
        let store = self.store.clone();
        blocking(move || store.log_store().begin_epoch(Beginning::Start)).await?;
        let new_end = self.store.log().max_offset().get();
        self.slaves.set_end_at_start(new_end);
        // `SteppedDown` means success here: the slave has sent its whole log.
        let CopyError::SteppedDown = end_reason else {
            return Err(end_reason);
        };
        tracing::warn!(
            "a power cut or a restore of its disk had removed the log from offset {end} to {new_end}: copied it back \
             from a slave"
        );
        Ok(())
    }

    /// The slave's side: describes its log, and sends it if the master wants it. The master closes the connection in
    /// any case.
    pub(super) async fn offer_log(&self, stream: &mut LogStream) -> Result<(), CopyError> {
        let (mut reading, mut writing) = tokio::io::split(stream);
        let mut write = async move |frame: Frame| {
            let written = tokio::time::timeout(TIMEOUT, send(&mut writing, &frame)).await;
            Ok::<(), ConnectionError>(written.map_err(|_| ConnectionError::Silent(TIMEOUT))??)
        };
        let local = self.describe_log(StoreRole::Slave).await?;
        let end = local.end;
        write(Frame::MasterLog(local)).await?;
        let mut frames = FrameReader::default();
        let Ok(Frame::StartAt {
            offset: mut at @ 0..,
            ..
        }) = frames.next(&mut reading, TIMEOUT).await
        else {
            return Ok(());
        };
        let sending = async {
            while at < end {
                let bytes = read_log(self.store.log(), at, CHUNK_LEN).await?;
                let bytes = bytes.ok_or(CopyError::Deleted(at))?;
                let len = bytes.len() as i64;
                write(Frame::Data(Data {
                    at,
                    // Only a master has a confirmed offset and a time to send.
                    confirmed: 0,
                    time: 0,
                    bytes,
                }))
                .await?;
                at += len;
            }
            Ok(write(Frame::StepDown).await?)
        };
        // Keep reading the master's acknowledgements. Closing a socket with unread data would reset the connection
        // before the master has read everything.
        let acknowledgements = async { while frames.next(&mut reading, TIMEOUT).await.is_ok() {} };
        tokio::join!(sending, acknowledgements).0
    }
}

#[cfg(test)]
mod tests {
    use minimq_protocol::replication::epoch::next_generation;

    use super::*;

    #[test]
    fn only_a_log_that_continues_the_masters_counts_and_the_newer_epoch_wins() {
        let epoch = |number, start| Epoch {
            number,
            start: PhysicalOffset(start),
            mark: 7,
        };
        // The power cut has removed all of epoch 2; epoch 3 began when the master started again.
        let local = [epoch(1, 0), epoch(2, 100), epoch(3, 100)];
        let rank = |master_end, slave_epochs: &[Epoch], slave_end| {
            let slave_log = MasterLog {
                first: 0,
                end: slave_end,
                newest_epoch: 2,
                epochs: slave_epochs.to_vec(),
                features: Default::default(),
                journaling_role: None,
            };
            rank_offer((&local, PhysicalOffset(master_end)), &slave_log)
        };
        assert!(rank(100, &local[..2], 130) > rank(100, &local[..1], 150));
        assert!(rank(100, &local[..2], 140) > rank(100, &local[..2], 130));
        let promoted = [epoch(1, 0), epoch(next_generation(1), 130)];
        assert!(rank(100, &promoted, 130) > rank(100, &local[..1], 150));
        assert_eq!(
            rank(100, &local[..2], 100),
            None,
            "the slave has nothing more"
        );
        assert_eq!(
            rank(100, &[epoch(9, 0)], 150),
            None,
            "the slave is of another set"
        );
        assert_eq!(
            rank(110, &local[..2], 130),
            None,
            "the master has written since"
        );
    }
}
