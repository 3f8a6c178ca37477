//! The slave's side of one replication connection: receives the master's commit log, appends it and acknowledges it.
//!
//! A session has two phases:
//!
//! 1. Verification. The slave compares the received bytes with its own log, as far as they overlap. It then adopts the
//!    master's epochs and ACL users, which arrive on the same connection.
//! 2. Copying. New bytes are buffered until they form whole records, and are then appended and acknowledged. With
//!    `SYNC_FLUSH` only the fsynced part is acknowledged, and copying goes on while an fsync runs.
//!
//! If masters are elected, an acknowledgement also grants the master a lease. The master refuses sends when a lease
//! expires, so acknowledgements must keep coming even while the disk is slow.
//!
//! A master that has lost the end of its log runs a session too, to copy it back from a slave (see `restore`).

use std::convert::Infallible;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::future::OptionFuture;
use minimq_store::commit_log::resync::intact_len;
use minimq_store::commit_log::scanner::LONGEST_RECORD;
use minimq_store::damage::list::DamageState;
use minimq_store::repair::check::find_damage;
use minimq_store::{
    Appended, Epoch, FlushOutcome, PhysicalOffset, ReplicaError, StoreError, whole_len,
};
use tokio::io::AsyncReadExt;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::exchange::{ConnectionError, send, send_offset};
use super::frame::{Frame, MasterLog};
use super::join::JoinError;
use super::plain::{BadBlock, BlockDecoder, LogChunk};
use super::range::{CopyStart, LogBounds, LogMismatch};
use super::users::{ReceiveError, UserReceiver};
use super::{CHUNK_LEN, RENEWALS_PER_LEASE, Replication, blocking, read_log_or_zeros};
use crate::base::{LogStream, Target, may_block};
use crate::log::journal::Gap;
use crate::log::records::wait_for_room;

pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// How far a slave copies ahead of its fsync. Without this limit, the durable log of a slave with a slow disk would
/// fall ever further behind, and be of no use when another broker fails.
const MAX_UNSYNCED_BYTES: i64 = 32 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// In the messages, "it" is the master, whose address precedes them when they are logged.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error("the address of the master is this broker's own")]
    OwnAddress,
    #[error("it does not say where its log begins and ends: {0}")]
    NoLogRange(String),
    #[error("no connection within {TIMEOUT:?}")]
    ConnectTimeout,
    #[error("it accepts no more messages, because it stops or hands over")]
    SteppedDown,
    #[error("another broker was elected master")]
    OtherMaster,
    #[error("{0}: this slave asks for a snapshot of the tables")]
    NeedsSnapshot(Gap),
    #[error("it closed the connection; if it refuses this slave, its log says why")]
    Closed,
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    #[error(transparent)]
    BadBlock(#[from] BadBlock),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("it continues at offset {got}, but offset {expected} comes next")]
    WrongOffset { got: i64, expected: i64 },
    #[error(
        "it sends nothing from offset {0} on, although its log is longer: it may have deleted that part meanwhile"
    )]
    NothingSent(i64),
    #[error("this slave deleted its log at offset {0} before it was compared with the master's")]
    Deleted(i64),
    #[error("{0}. If this lasts, its log is damaged there and waits for a copy: see its health")]
    DamagedRange(ReplicaError),
    #[error(transparent)]
    Mismatch(#[from] LogMismatch),
    #[error("this slave's log cannot be read: {0}")]
    Store(#[from] StoreError),
    #[error(transparent)]
    Append(#[from] ReplicaError),
    #[error(transparent)]
    Users(#[from] ReceiveError),
}

impl CopyError {
    pub(super) fn needs_operator(&self) -> bool {
        matches!(
            self,
            Self::OwnAddress
                | Self::Mismatch(_)
                | Self::Append(_)
                | Self::DamagedRange(_)
                | Self::Users(_)
                | Self::Join(JoinError::Refused(_))
        )
    }
}

enum Protocol {
    /// A RocketMQ 4.9.8 master sends blocks.
    Blocks(BlockDecoder),
    /// A mini-MQ master sends frames. `confirmed` is its confirmed offset, or `i64::MAX` for no limit. `time` is its
    /// timestamp in the last data frame, which acknowledgements echo.
    Frames { confirmed: i64, time: i64 },
}

impl Protocol {
    /// Returns `None` until the next chunk is complete. Frames with ACL users are passed to `users`.
    fn next_chunk(
        &mut self,
        received: &mut BytesMut,
        users: &mut UserReceiver<'_>,
    ) -> Result<Option<LogChunk>, CopyError> {
        match self {
            Self::Blocks(blocks) => Ok(blocks.next(received)?),
            Self::Frames { confirmed, time } => loop {
                break match Frame::decode(received).map_err(ConnectionError::from)? {
                    Some(Frame::Users(part)) => {
                        users.receive_part(&part)?;
                        continue;
                    }
                    Some(Frame::Data(data)) => {
                        *confirmed = data.confirmed;
                        *time = data.time;
                        let at = data.at;
                        let bytes = data.bytes;
                        Ok(Some(LogChunk { at, bytes }))
                    }
                    Some(Frame::Refuse(reason)) => Err(JoinError::Refused(reason).into()),
                    Some(Frame::StepDown) => Err(CopyError::SteppedDown),
                    Some(_) => Err(ConnectionError::Unexpected("its log").into()),
                    None => Ok(None),
                };
            },
        }
    }

    /// `None` if consumers may read the whole log.
    fn confirmed(&self) -> Option<PhysicalOffset> {
        match self {
            Self::Blocks(_)
            | Self::Frames {
                confirmed: i64::MAX,
                ..
            } => None,
            Self::Frames { confirmed, .. } => Some(PhysicalOffset(*confirmed)),
        }
    }

    async fn request_log(
        &self,
        stream: &mut LogStream,
        offset: i64,
    ) -> Result<(), ConnectionError> {
        match self {
            Self::Blocks(_) => send_offset(stream, offset).await?,
            Self::Frames { .. } => send(stream, &Frame::start_at(offset)).await?,
        }
        Ok(())
    }

    /// Acknowledges the log up to `end`. A nonzero `wants_to_delete` asks the master to rewrite the records that pin
    /// the files below that offset, so that this slave can delete these expired files.
    async fn acknowledge(
        &self,
        stream: &mut LogStream,
        end: i64,
        wants_to_delete: i64,
    ) -> Result<(), ConnectionError> {
        match self {
            Self::Blocks(_) => send_offset(stream, end).await?,
            Self::Frames { time, .. } => {
                let ack = Frame::Ack {
                    end,
                    wants_to_delete,
                    time: *time,
                };
                send(stream, &ack).await?;
            }
        }
        Ok(())
    }
}

/// A damaged range of the master's log, which the slave copies unchanged. If the slave wrote padding instead, the range
/// would look intact, and a repair on another broker could fetch that padding in place of a good copy.
#[derive(Clone, Copy)]
struct DamagedRange {
    end: i64,
    state: DamageState,
}

pub(super) struct CopySession<'b> {
    replication: &'b Replication,
    start: CopyStart,
    /// Where the master's log ended when the slave connected.
    master_end: i64,
    protocol: Protocol,
    lease: Duration,
    users: UserReceiver<'b>,
    /// The newest epoch that the master knows, and the epochs of its log. A RocketMQ 4.9.8 master has no epochs.
    epochs: (i64, Vec<Epoch>),
    /// Offset of the next byte that the master sends.
    next_offset: i64,
    /// Received bytes after the end of the slave's log that do not form a whole record yet.
    unappended: BytesMut,
    last_received: Instant,
    acked_since_last_read: bool,
    /// Heartbeats since the master last sent a part of its log.
    consecutive_heartbeats: usize,
    /// The offset and the time of the last acknowledgement.
    last_ack: (i64, Instant),
    /// The offset and the time of the last progress message in the broker's log output.
    last_progress: (i64, Instant),
    damaged_range: Option<DamagedRange>,
    is_log_verified: bool,
    has_caught_up: bool,
    /// Whether this slave has yet to announce its shutdown with [`Frame::Leave`]. False if the master does not support
    /// that frame.
    may_send_leave: bool,
    pending_fsync: Option<oneshot::Receiver<()>>,
}

impl<'b> CopySession<'b> {
    pub(super) fn new(
        replication: &'b Replication,
        start: CopyStart,
        master_end: i64,
        log: Option<MasterLog>,
    ) -> Self {
        let now = Instant::now();
        Self {
            replication,
            start,
            master_end,
            may_send_leave: log.is_some() && replication.config.get().is_slave(),
            lease: match &log {
                Some(log) if log.features.has_short_lease => replication.timings.short_lease,
                _ => replication.timings.lease,
            },
            protocol: match &log {
                Some(_) => Protocol::Frames {
                    confirmed: 0,
                    time: 0,
                },
                None => Protocol::Blocks(BlockDecoder::default()),
            },
            epochs: log.map_or_else(Default::default, |log| (log.newest_epoch, log.epochs)),
            users: UserReceiver::new(replication),
            next_offset: start.from,
            // An empty slave may request offset 1, and then supplies the log's first byte itself.
            unappended: BytesMut::from(start.implied_prefix()),
            last_received: now,
            acked_since_last_read: false,
            consecutive_heartbeats: 0,
            last_ack: (start.from, now),
            last_progress: (start.local.end, now),
            damaged_range: None,
            is_log_verified: false,
            has_caught_up: false,
            pending_fsync: None,
        }
    }

    pub(super) fn is_log_verified(&self) -> bool {
        self.is_log_verified
    }

    pub(super) async fn run(&mut self, mut stream: LogStream) -> Result<Infallible, CopyError> {
        let mut received = BytesMut::new();
        let from = self.start.from;
        // A master that copies its log back must not adopt the peer's confirmed offset as its read limit, nor mark its
        // log as intact here.
        let is_slave = self.replication.config.get().is_slave();
        self.protocol.request_log(&mut stream, from).await?;
        let mut has_cleared_error = false;
        loop {
            self.read(&mut stream, &mut received).await?;
            // An error is held back until the data before it has been appended.
            let decoded = loop {
                match self.protocol.next_chunk(&mut received, &mut self.users) {
                    Ok(Some(chunk)) => self.compare_and_buffer(chunk).await?,
                    Ok(None) => break Ok(()),
                    Err(error) => break Err(error),
                }
            };
            // A master sends its ACL users before any log data. Keep reading until one of the two arrives.
            if self.users.is_undecided() {
                decoded?;
                continue;
            }
            // The master's ACL users may replace this slave's only once the logs match.
            let logs_match = self.next_offset >= self.start.local.end;
            if logs_match {
                self.users.store().await?;
            }
            if !self.is_log_verified && logs_match {
                self.adopt_epochs().await?;
                self.is_log_verified = true;
                self.replication.log.begin_catching_up(self.master_end);
            }
            if self.is_log_verified && is_slave {
                self.replication
                    .slaves
                    .set_confirmed_by_master(self.protocol.confirmed());
            }
            self.append().await?;
            if let Protocol::Frames { confirmed, .. } = self.protocol
                && self.is_log_verified
            {
                self.replication.store.raise_confirmed(confirmed);
            }
            // Clear the error only after progress: a slave may connect and still be unable to store anything.
            if !has_cleared_error && self.is_log_verified && self.has_progressed_or_caught_up() {
                has_cleared_error = true;
                self.replication.master.set_replication_error(None);
            }
            decoded?;
            // Bound the wait for the fsync, so that a slow disk does not delay the renewal of the lease.
            let renewal_interval = self.lease / RENEWALS_PER_LEASE;
            let end = self.durable_end(renewal_interval).await;
            // A mini-MQ master needs an acknowledgement even without progress, to renew its lease. A pending fsync will
            // be followed by an acknowledgement anyway, so send an earlier one only if the lease is due for renewal.
            //
            // Acknowledge nothing here before the log is verified, since the logs may have diverged.
            let (acked_end, acked_at) = self.last_ack;
            let master_expects_ack = matches!(self.protocol, Protocol::Frames { .. })
                && (self.pending_fsync.is_none() || acked_at.elapsed() >= renewal_interval);
            let is_due = end > acked_end || master_expects_ack;
            if self.is_log_verified && is_due {
                self.acknowledge(&mut stream, end).await?;
            }
            let was_behind = !self.has_caught_up;
            if self.is_log_verified && is_slave {
                self.check_if_caught_up(end);
            }
            if was_behind && self.has_caught_up {
                // A power cut may have marked this log as incomplete. It has now caught up, so clear that mark.
                let store = self.replication.store.clone();
                blocking(move || store.log_store().note_intact()).await?;
            }
        }
    }

    /// The offset that may be acknowledged now: the end of the log or, with `SYNC_FLUSH`, of its synced part. Sets
    /// `pending_fsync` if more is to be synced. Waits up to `timeout` if more than `MAX_UNSYNCED_BYTES` are unsynced.
    async fn durable_end(&mut self, timeout: Duration) -> i64 {
        let store = &self.replication.store;
        let end = store.log().max_offset();
        if !store.log_store().is_sync_flush() {
            return end.get();
        }
        if end.get() - store.log().flushed_offset().get() > MAX_UNSYNCED_BYTES {
            self.replication.wait_for_durable_end(timeout).await;
        }
        let flushed = store.log().flushed_offset();
        // After a store failure there are no more fsyncs to wait for.
        if flushed < end
            && self.pending_fsync.is_none()
            && store.log_store().gate().failure().is_none()
        {
            self.pending_fsync = Some(self.replication.when_flushed(flushed.plus(1)));
        }
        flushed.get()
    }

    fn has_progressed_or_caught_up(&self) -> bool {
        let end = self.replication.store.log().max_offset().get();
        end > self.start.local.end || end >= self.master_end
    }

    /// Waits until `run` has work: bytes have arrived, the pending fsync has ended, or a local edit of the ACL users
    /// has to be reverted. Meanwhile repeats the last acknowledgement as a heartbeat.
    async fn read(
        &mut self,
        stream: &mut LogStream,
        received: &mut BytesMut,
    ) -> Result<(), CopyError> {
        loop {
            let ms = |setting: i64| Duration::from_millis(setting.max(1) as u64);
            let (heartbeat, idle_timeout) = {
                let config = &self.replication.config.get().store;
                (
                    ms(config.ha_send_heartbeat_interval),
                    ms(config.ha_housekeeping_interval),
                )
            };
            let (acked_end, acked_at) = self.last_ack;
            let deadline = (acked_at + heartbeat).min(self.last_received + idle_timeout);
            received.reserve(CHUNK_LEN as usize);
            let read = tokio::select! {
                biased;
                () = self.replication.master.leaving.cancelled(), if self.may_send_leave => {
                    self.may_send_leave = false;
                    send(stream, &Frame::Leave).await.map_err(ConnectionError::from)?;
                    continue;
                }
                () = self.users.wait_for_local_edit() => return Ok(()),
                Some(_) = OptionFuture::from(self.pending_fsync.as_mut()) => {
                    self.pending_fsync = None;
                    return Ok(());
                }
                read = tokio::time::timeout_at(deadline, stream.read_buf(received)) => read,
            };
            match read {
                Ok(Ok(0)) => return Err(CopyError::Closed),
                Ok(read) => {
                    let read = read.map_err(ConnectionError::from)?;
                    let progress = &self.replication.master.progress;
                    progress.record_received(read, self.replication.clock.now_ms());
                    self.last_received = Instant::now();
                    self.acked_since_last_read = false;
                    return Ok(());
                }
                Err(_) if self.last_received.elapsed() >= idle_timeout => {
                    return Err(ConnectionError::Silent(idle_timeout).into());
                }
                Err(_) => self.acknowledge(stream, acked_end).await?,
            }
        }
    }

    async fn acknowledge(&mut self, stream: &mut LogStream, end: i64) -> Result<(), CopyError> {
        // Extend the lease only on the first acknowledgement after a read. The master counts the lease from the frame
        // being acknowledged, so a repeated acknowledgement gives it no more time. Extending the lease again would only
        // delay the failover from a silent master.
        if !std::mem::replace(&mut self.acked_since_last_read, true) {
            self.replication.role.grant_lease(self.lease);
        }
        let wants_to_delete = self.replication.log.local_deletion_offset().unwrap_or(0);
        self.protocol
            .acknowledge(stream, end, wants_to_delete)
            .await?;
        self.last_ack = (end, Instant::now());
        let progress = &self.replication.master.progress;
        progress.record_ack(self.replication.clock.now_ms());
        Ok(())
    }

    /// Must run before the slave appends more of the master's log.
    async fn adopt_epochs(&mut self) -> Result<(), CopyError> {
        let store = self.replication.store.clone();
        let (newest, epochs) = std::mem::take(&mut self.epochs);
        blocking(move || store.log_store().adopt_epochs(newest, &epochs)).await?;
        // A restored store is a copy from now on, and must keep its master's catalog if it becomes master.
        if self.replication.config.get().is_slave() {
            may_block(|| self.replication.remove_restore_marker())?;
        }
        Ok(())
    }

    /// Compares the chunk with the slave's log where they overlap, and keeps the rest for [`Self::append`].
    async fn compare_and_buffer(&mut self, chunk: LogChunk) -> Result<(), CopyError> {
        let LogChunk { at, mut bytes } = chunk;
        self.users.on_log_data();
        let local_end = self.start.local.end;
        // An empty slave that requested offset 0 has left the choice of the first offset to the master.
        if self.start.from == 0 && self.next_offset == 0 && local_end == 0 {
            self.next_offset = at;
        }
        if at != self.next_offset {
            let got = at;
            let expected = self.next_offset;
            return Err(CopyError::WrongOffset { got, expected });
        }
        self.record_backlog(at, bytes.len() as i64);
        if bytes.is_empty() {
            self.consecutive_heartbeats += 1;
            // An empty chunk is a heartbeat. Fail if the master sends only heartbeats although it has more log. The
            // first heartbeat is tolerated, since the master may have sent it before it got the request.
            return if self.consecutive_heartbeats > 1 && self.next_offset < self.master_end {
                Err(CopyError::NothingSent(at))
            } else {
                Ok(())
            };
        }
        self.consecutive_heartbeats = 0;
        while self.next_offset < local_end && !bytes.is_empty() {
            let max_len = (local_end - self.next_offset).min(bytes.len() as i64);
            let local_bytes =
                read_log_or_zeros(self.replication.store.log(), self.next_offset, max_len).await?;
            let local_bytes = local_bytes.ok_or(CopyError::Deleted(self.next_offset))?;
            let master_bytes = bytes.split_to(local_bytes.len());
            match self
                .start
                .compare(self.next_offset, &local_bytes, &master_bytes)
            {
                // The epochs show that these bytes were once equal, so one copy is damaged. Verify the local one and
                // continue: each broker repairs its own log.
                Err(LogMismatch::Damaged(at)) => {
                    let store = self.replication.store.clone();
                    blocking(move || find_damage(&store, at..local_end)).await?;
                }
                outcome => outcome?,
            }
            self.next_offset += local_bytes.len() as i64;
        }
        self.next_offset += bytes.len() as i64;
        self.unappended.extend_from_slice(&bytes);
        Ok(())
    }

    /// Records whether this slave lags behind its master. No frame carries the master's current log end, so the slave
    /// infers a lag from two signs, neither of which is enough alone:
    /// - The chunk has the maximum size, or ends a file. But the log may happen to end just there.
    /// - The confirmed offset lies beyond the chunk. But that is always so if the master sets no limit (`i64::MAX`).
    fn record_backlog(&self, at: i64, len: i64) {
        if let Protocol::Frames { confirmed, .. } = self.protocol {
            let ends_file = len > 0 && (at + len) % self.replication.store.log().file_size() == 0;
            let has_more = (len == CHUNK_LEN || ends_file) && confirmed > at + len;
            self.replication.master.progress.set_backlog(has_more);
        }
    }

    fn unappended_offset(&self) -> i64 {
        self.next_offset - self.unappended.len() as i64
    }

    /// Appends the whole records among the received bytes, and any damaged ranges of the master's log between them.
    async fn append(&mut self) -> Result<(), CopyError> {
        let log = self.replication.store.log();
        while !self.unappended.is_empty() {
            let at = PhysicalOffset(self.unappended_offset());
            if let Some(damaged_range) = self
                .damaged_range
                .filter(|damaged_range| at.get() < damaged_range.end)
            {
                let end = self
                    .next_offset
                    .min(damaged_range.end)
                    .min(log.next_file_start(at).get());
                self.append_until(end, Some(damaged_range)).await?;
                let store = self.replication.store.clone();
                blocking(move || store.log_store().damage().save()).await?;
                continue;
            }
            let fault = match whole_len(&self.unappended) {
                0 if self.may_complete_record() => break,
                0 => ReplicaError::CutShort { at },
                records_len => match self.append_until(at.get() + records_len as i64, None).await {
                    Err(CopyError::Append(
                        fault @ (ReplicaError::Damaged { .. }
                        | ReplicaError::NoRecord { .. }
                        | ReplicaError::FileSize { .. }),
                    )) => fault,
                    appended => return appended,
                },
            };
            // Append the intact records before the fault first, so that the buffer starts at the damage.
            match intact_len(&self.unappended, at.get(), log.file_size()) {
                0 => self.damaged_range = Some(self.damaged_range_at(at.get(), fault).await?),
                intact_len => {
                    self.append_until(at.get() + intact_len as i64, None)
                        .await?
                }
            }
        }
        Ok(())
    }

    /// Whether more bytes may still complete the partial record. A damaged size field can announce bytes that never
    /// come. Two heartbeats in a row show that the master has nothing more to send.
    fn may_complete_record(&self) -> bool {
        self.unappended.len() <= LONGEST_RECORD && self.consecutive_heartbeats <= 1
    }

    /// Returns the damaged range at `at` if the damage is permanent. Otherwise fails: the slave then reconnects,
    /// which makes the master check and repair these bytes.
    async fn damaged_range_at(
        &self,
        at: i64,
        fault: ReplicaError,
    ) -> Result<DamagedRange, CopyError> {
        // Ask a mini-MQ master for the damaged ranges that it has given up repairing.
        let given_up = match (&self.protocol, self.replication.master.places()) {
            (Protocol::Frames { .. }, Some(master)) => {
                let answer = self
                    .replication
                    .peers
                    .damaged_ranges(Target::new(&master.clients, TIMEOUT));
                answer.await.unwrap_or_default()
            }
            _ => Vec::new(),
        };
        let damaged_range = match (given_up.iter().find(|range| range.contains(&at)), fault) {
            (Some(range), _) => DamagedRange {
                end: range.end,
                state: DamageState::GivenUp,
            },
            // The same record has now arrived damaged twice, so reconnecting did not help. Copy it as it is, since
            // keeping this slave in sync matters more than one record. Its repair is retried after a restart.
            (None, ReplicaError::Damaged { size, .. })
                if self.replication.master.record_damage(at) =>
            {
                DamagedRange {
                    end: at + size as i64,
                    state: DamageState::Skipped,
                }
            }
            (None, fault @ ReplicaError::FileSize { .. }) => return Err(fault.into()),
            (None, fault) => return Err(CopyError::DamagedRange(fault)),
        };
        tracing::error!(
            "the master's log is damaged from offset {at} to {}: copied as it is",
            damaged_range.end
        );
        Ok(damaged_range)
    }

    /// Appends the received bytes up to the log offset `end`: whole records, or the part of a damaged range that lies
    /// in one file.
    async fn append_until(
        &mut self,
        end: i64,
        damaged_range: Option<DamagedRange>,
    ) -> Result<(), CopyError> {
        let _append_guard = self.replication.master.append_lock.lock().await;
        let store = &self.replication.store;
        let log = store.log();
        while self.unappended_offset() < end {
            let at = PhysicalOffset(self.unappended_offset());
            let bytes = &self.unappended[..(end - at.get()) as usize];
            let appended = match damaged_range {
                Some(damaged_range) => store.append_hole(at, bytes, damaged_range.state),
                None => store.log_store().append_records(at, bytes),
            };
            match appended {
                Ok(Appended::All) => {}
                Ok(Appended::Waiting(ticket)) => wait_for_room(store, ticket).await,
                // An earlier connection has set the start offset of this empty log. The master has since deleted that
                // part of its own log, and now sends from another file.
                Err(ReplicaError::WrongPlace { at, end })
                    if LogBounds::of(log).is_empty() && at.get() % log.file_size() == 0 =>
                {
                    let (first, end) = (at.get(), end.get());
                    return Err(LogMismatch::Deleted { first, end }.into());
                }
                Err(error) => return Err(error.into()),
            }
            self.unappended
                .advance((log.max_offset().get() - at.get()) as usize);
        }
        Ok(())
    }

    /// Updates `has_caught_up`, and logs the progress until the slave has caught up.
    fn check_if_caught_up(&mut self, end: i64) {
        let (logged_end, logged_at) = self.last_progress;
        let missing = self.master_end - end;
        if self.has_caught_up {
            return;
        }
        self.has_caught_up = missing <= 0;
        if self.has_caught_up {
            tracing::info!("the slave has caught up with its master: it has the log up to {end}");
        } else if logged_at.elapsed() >= PROGRESS_INTERVAL {
            let rate = (end - logged_end) as f64 / logged_at.elapsed().as_secs_f64() / 1e6;
            tracing::info!(
                "the slave has the log up to {end} and lacks {missing} bytes; it copies {rate:.0} MB/s"
            );
            self.last_progress = (end, Instant::now());
        }
    }
}

impl Replication {
    /// The end of the log. With `SYNC_FLUSH`, waits up to `timeout` for the flush, and returns the end of the part that
    /// is on disk.
    pub(super) async fn wait_for_durable_end(&self, timeout: Duration) -> i64 {
        let store = &self.store;
        let end = self.store.log().max_offset();
        if !store.log_store().is_sync_flush() || store.log().flushed_offset() >= end {
            return end.get();
        }
        // If the flush failed, `flushed_offset` has not moved.
        let _ = tokio::time::timeout(timeout, self.when_flushed(end)).await;
        store.log().flushed_offset().get()
    }

    /// Fires when the log is on disk up to `end`, or when that has failed or timed out.
    fn when_flushed(&self, end: PhysicalOffset) -> oneshot::Receiver<()> {
        let (done, flushed) = oneshot::channel();
        let waiter = move |_: FlushOutcome| _ = done.send(());
        self.store.wait_flushed(end, Box::new(waiter));
        flushed
    }
}
