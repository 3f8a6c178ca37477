//! Copies the log over one connection of a slave to its master. Bytes that the slave already has are compared with the
//! master's; new bytes are appended as soon as they form whole records.

use std::convert::Infallible;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::future::OptionFuture;
use minimq_store::commit_log::scanner::LONGEST_RECORD;
use minimq_store::internal::DamageState;
use minimq_store::{
    Appended, Epoch, FlushOutcome, PhysicalOffset, ReplicaError, StoreError, internal, whole_len,
};
use tokio::io::AsyncReadExt;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::base::{LogStream, SHORT_LEASE, Target};
use crate::log::journal::Gap;
use crate::log::records::wait_for_room;

use super::exchange::{ConnectionError, send, send_offset};
use super::frame::{Frame, MasterLog};
use super::join::JoinError;
use super::plain::{BadBlock, Blocks, Part};
use super::range::{CopyStart, LogMismatch, Range};
use super::users::{ReceiveError, UserReceiver};
use super::{CHUNK_LEN, RENEWALS_PER_LEASE, Replication, blocking, read_log_or_zeros};

/// How long connecting to the master, or its answer to a request, may take.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// A slave keeps copying while its disk syncs, up to so many bytes. With a slow disk it would otherwise fall ever further behind, and
/// be of no use when another member fails.
const MAX_UNSYNCED: i64 = 32 << 20;
/// Interval of the progress messages in the broker's log while the slave catches up.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Why a slave stopped copying. The log message begins with the master's address, so "it" is the master.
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
    Hole(ReplicaError),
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
    /// Whether retrying is useless until an operator changes something.
    pub(super) fn needs_operator(&self) -> bool {
        matches!(
            self,
            Self::OwnAddress
                | Self::Mismatch(_)
                | Self::Append(_)
                | Self::Hole(_)
                | Self::Users(ReceiveError::Unusable(_) | ReceiveError::Refused(_))
                | Self::Join(JoinError::Refused(_))
        )
    }
}

/// The replication protocol that the master speaks.
enum Protocol {
    /// A RocketMQ 4.9.8 master sends blocks.
    Blocks(Blocks),
    /// A mini-MQ master sends frames. `confirmed` is the offset up to which consumers may read the log, `time` that of the last
    /// data.
    Frames { confirmed: i64, time: i64 },
}

impl Protocol {
    /// Takes the next part of the log out of the received bytes; `None`: it has not arrived completely.
    fn next(
        &mut self,
        received: &mut BytesMut,
        users: &mut UserReceiver<'_>,
    ) -> Result<Option<Part>, CopyError> {
        match self {
            Self::Blocks(blocks) => Ok(blocks.next(received)?),
            Self::Frames { confirmed, time } => loop {
                break match Frame::decode(received).map_err(ConnectionError::from)? {
                    Some(Frame::Users(part)) => {
                        users.take(&part)?;
                        continue;
                    }
                    Some(Frame::Data(data)) => {
                        *confirmed = data.confirmed;
                        *time = data.time;
                        let at = data.at;
                        let bytes = data.bytes;
                        Ok(Some(Part { at, bytes }))
                    }
                    Some(Frame::Refuse(why)) => Err(JoinError::Refused(why).into()),
                    Some(Frame::StepDown) => Err(CopyError::SteppedDown),
                    Some(_) => Err(ConnectionError::Unexpected("its log").into()),
                    None => Ok(None),
                };
            },
        }
    }

    /// The offset up to which consumers of the slave may read the log; `None`: all of it.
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

    /// Asks the master to send its log from `offset` on.
    async fn request_log(
        &self,
        stream: &mut LogStream,
        offset: i64,
    ) -> Result<(), ConnectionError> {
        match self {
            Self::Blocks(_) => send_offset(stream, offset).await?,
            Self::Frames { .. } => send(stream, &Frame::StartAt(offset)).await?,
        }
        Ok(())
    }

    /// Tells the master that the slave has the log up to `end`.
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

/// A damaged part of the master's log, which the slave copies as it is. Padding would look sound, and could displace a real copy.
#[derive(Clone, Copy)]
struct Hole {
    end: i64,
    /// How the slave lists it.
    state: DamageState,
}

pub(super) struct LogCopy<'b> {
    ha: &'b Replication,
    start: CopyStart,
    /// Where the master's log ended when the slave connected.
    master_end: i64,
    protocol: Protocol,
    /// What each acknowledgement grants.
    lease: Duration,
    users: UserReceiver<'b>,
    /// The newest epoch that the master knows, and the epochs of its log. A RocketMQ 4.9.8 master has none.
    epochs: (i64, Vec<Epoch>),
    /// Offset of the next byte that the master sends.
    at: i64,
    /// Received bytes after the end of the slave's log that do not form a whole record yet.
    partial: BytesMut,
    last_received: Instant,
    /// Nothing has arrived since the last acknowledgement.
    has_answered: bool,
    /// Heartbeats since the master last sent a part of its log.
    heartbeats: usize,
    /// The end that the last acknowledgement named, and when it was sent.
    last_ack: (i64, Instant),
    /// The end that the last progress message named, and when it was logged.
    last_progress: (i64, Instant),
    /// The last hole of the master's log that was met.
    hole: Option<Hole>,
    is_compared: bool,
    has_caught_up: bool,
    /// The master knows [`Frame::Leave`], and has not got it yet.
    may_leave: bool,
    /// Fires when the sync has ended that the next acknowledgement waits for.
    sync: Option<oneshot::Receiver<()>>,
}

impl<'b> LogCopy<'b> {
    /// `master_end`: where the master's log ends; `log`: what a mini-MQ master says about its log.
    pub(super) fn new(
        ha: &'b Replication,
        start: CopyStart,
        master_end: i64,
        log: Option<MasterLog>,
    ) -> Self {
        let now = Instant::now();
        Self {
            ha,
            start,
            master_end,
            may_leave: log
                .as_ref()
                .is_some_and(|log| log.journaling_role.is_some())
                && ha.config.get().is_slave(),
            lease: match &log {
                Some(log) if log.terms.has_short_lease => SHORT_LEASE,
                _ => ha.timings.lease,
            },
            protocol: match &log {
                Some(_) => Protocol::Frames {
                    confirmed: 0,
                    time: 0,
                },
                None => Protocol::Blocks(Blocks::default()),
            },
            epochs: log.map_or_else(Default::default, |log| (log.newest_epoch, log.epochs)),
            users: UserReceiver::new(ha),
            at: start.from,
            partial: BytesMut::from(start.first_bytes()),
            last_received: now,
            has_answered: false,
            heartbeats: 0,
            last_ack: (start.from, now),
            last_progress: (start.own.end, now),
            hole: None,
            is_compared: false,
            has_caught_up: false,
            sync: None,
        }
    }

    /// Whether the comparison is complete, and both logs were equal.
    pub(super) fn is_compared(&self) -> bool {
        self.is_compared
    }

    pub(super) async fn run(&mut self, mut stream: LogStream) -> Result<Infallible, CopyError> {
        let mut received = BytesMut::new();
        let from = self.start.from;
        // A master that restores its log decides by itself what its consumers see, and when it is intact.
        let is_slave = self.ha.config.get().is_slave();
        self.protocol.request_log(&mut stream, from).await?;
        let mut has_recovered = false;
        loop {
            self.read(&mut stream, &mut received).await?;
            // Append the data that arrived before an error or a final frame.
            let decoded = loop {
                match self.protocol.next(&mut received, &mut self.users) {
                    Ok(Some(part)) => self.take(part).await?,
                    Ok(None) => break Ok(()),
                    Err(error) => break Err(error),
                }
            };
            if self.users.is_undecided() {
                decoded?;
                continue;
            }
            // A master with another log must not replace the users.
            let logs_match = self.at >= self.start.own.end;
            if logs_match {
                self.users.store().await?;
            }
            if !self.is_compared && logs_match {
                self.adopt_epochs().await?;
                self.is_compared = true;
            }
            if self.is_compared && is_slave {
                self.ha.slaves.master_confirms(self.protocol.confirmed());
            }
            self.append().await?;
            if let Protocol::Frames { confirmed, .. } = self.protocol
                && self.is_compared
            {
                internal::raise_confirmed(&self.ha.store, confirmed);
            }
            // A slave that connects but cannot store anything is still in trouble.
            if !has_recovered && self.is_compared && self.has_grown_or_lacks_nothing() {
                has_recovered = true;
                self.ha.master.set_trouble(None);
            }
            decoded?;
            // A slow disk must not end the lease.
            let renewal = self.lease / RENEWALS_PER_LEASE;
            let end = self.durable_end(renewal).await;
            // Nothing is acknowledged before the comparison: the slave's log may be a different one. A mini-MQ master expects
            // an acknowledgement for each heartbeat, unless one is about to follow a sync.
            let is_expected = matches!(self.protocol, Protocol::Frames { .. })
                && (self.sync.is_none() || self.last_ack.1.elapsed() >= renewal);
            let is_due = end > self.last_ack.0 || is_expected;
            if self.is_compared && is_due {
                self.acknowledge(&mut stream, end).await?;
            }
            let was_behind = !self.has_caught_up;
            if self.is_compared && is_slave {
                self.log_progress(end);
            }
            if was_behind && self.has_caught_up {
                let store = self.ha.store.clone();
                blocking(move || store.log_store().note_intact()).await?;
            }
        }
    }

    /// The end of the log that may be acknowledged now. Waits for the disk only beyond [`MAX_UNSYNCED`], and at most for `timeout`.
    async fn durable_end(&mut self, timeout: Duration) -> i64 {
        let store = &self.ha.store;
        let end = store.log().max_offset();
        if !store.log_store().is_sync_flush() {
            return end.get();
        }
        if end.get() - store.log().flushed_offset().get() > MAX_UNSYNCED {
            self.ha.safe_end(timeout).await;
        }
        let flushed = store.log().flushed_offset();
        // After a failure no sync follows.
        if flushed < end && self.sync.is_none() && store.log_store().gate().failure().is_none() {
            self.sync = Some(self.ha.when_flushed(flushed.plus(1)));
        }
        flushed.get()
    }

    fn has_grown_or_lacks_nothing(&self) -> bool {
        let end = self.ha.store.log().max_offset().get();
        end > self.start.own.end || end >= self.master_end
    }

    /// Waits for bytes or for the end of a sync, and repeats the last acknowledgement as a heartbeat while none arrive.
    async fn read(
        &mut self,
        stream: &mut LogStream,
        received: &mut BytesMut,
    ) -> Result<(), CopyError> {
        loop {
            let ms = |setting: i64| Duration::from_millis(setting.max(1) as u64);
            let (heartbeat, limit) = {
                let keys = &self.ha.config.get().store;
                (
                    ms(keys.ha_send_heartbeat_interval),
                    ms(keys.ha_housekeeping_interval),
                )
            };
            let until = (self.last_ack.1 + heartbeat).min(self.last_received + limit);
            received.reserve(CHUNK_LEN as usize);
            let read = tokio::select! {
                biased;
                () = self.ha.master.leaving.cancelled(), if self.may_leave => {
                    self.may_leave = false;
                    send(stream, &Frame::Leave).await.map_err(ConnectionError::from)?;
                    continue;
                }
                () = self.users.edited() => return Ok(()),
                Some(_) = OptionFuture::from(self.sync.as_mut()) => {
                    self.sync = None;
                    return Ok(());
                }
                read = tokio::time::timeout_at(until, stream.read_buf(received)) => read,
            };
            match read {
                Ok(Ok(0)) => return Err(CopyError::Closed),
                Ok(read) => {
                    let read = read.map_err(ConnectionError::from)?;
                    let progress = &self.ha.master.progress;
                    progress.received(read, self.ha.clock.now_ms());
                    self.last_received = Instant::now();
                    self.has_answered = false;
                    return Ok(());
                }
                Err(_) if self.last_received.elapsed() >= limit => {
                    return Err(ConnectionError::Silent(limit).into());
                }
                Err(_) => self.acknowledge(stream, self.last_ack.0).await?,
            }
        }
    }

    async fn acknowledge(&mut self, stream: &mut LogStream, end: i64) -> Result<(), CopyError> {
        // The master counts its lease from the frame that is answered, so a repeat would only delay the successor of a silent one.
        if !std::mem::replace(&mut self.has_answered, true) {
            self.ha.role.grant_lease(self.lease);
        }
        let wants_to_delete = self.ha.log.wants_to_delete().unwrap_or(0);
        self.protocol
            .acknowledge(stream, end, wants_to_delete)
            .await?;
        self.last_ack = (end, Instant::now());
        let progress = &self.ha.master.progress;
        progress.acknowledged(self.ha.clock.now_ms());
        Ok(())
    }

    /// Saves the epochs of the master's log as the slave's own, before the slave appends more of that log.
    async fn adopt_epochs(&mut self) -> Result<(), CopyError> {
        let store = self.ha.store.clone();
        let (newest, epochs) = std::mem::take(&mut self.epochs);
        blocking(move || store.log_store().adopt_epochs(newest, &epochs)).await?;
        Ok(())
    }

    /// Compares the part with the slave's log as far as that goes, and keeps the rest for [`Self::append`].
    async fn take(&mut self, part: Part) -> Result<(), CopyError> {
        let Part { at, mut bytes } = part;
        self.users.log_has_begun();
        let own_end = self.start.own.end;
        if self.start.from == 0 && self.at == 0 && own_end == 0 {
            self.at = at;
        }
        if at != self.at {
            let got = at;
            let expected = self.at;
            return Err(CopyError::WrongOffset { got, expected });
        }
        self.note_backlog(at, bytes.len() as i64);
        if bytes.is_empty() {
            self.heartbeats += 1;
            // The master may have sent the first heartbeat before it got the slave's request.
            return if self.heartbeats > 1 && self.at < self.master_end {
                Err(CopyError::NothingSent(at))
            } else {
                Ok(())
            };
        }
        self.heartbeats = 0;
        while self.at < own_end && !bytes.is_empty() {
            let most = (own_end - self.at).min(bytes.len() as i64);
            let own = read_log_or_zeros(self.ha.store.log(), self.at, most).await?;
            let own = own.ok_or(CopyError::Deleted(self.at))?;
            let theirs = bytes.split_to(own.len());
            match self.start.compare(self.at, &own, &theirs) {
                // Each member checks and repairs its own log, so a sound copy is never replaced.
                Err(LogMismatch::Damaged(at)) => {
                    let store = self.ha.store.clone();
                    blocking(move || internal::find_damage(&store, at..own_end)).await?;
                }
                outcome => outcome?,
            }
            self.at += own.len() as i64;
        }
        self.at += bytes.len() as i64;
        self.partial.extend_from_slice(&bytes);
        Ok(())
    }

    /// No frame says where the master's log ends now. But a chunk is short only at the end of that log or of a file, and a slave
    /// that is in sync has all that is confirmed.
    fn note_backlog(&self, at: i64, len: i64) {
        if let Protocol::Frames { confirmed, .. } = self.protocol {
            let ends_file = len > 0 && (at + len) % self.ha.store.log().file_size() == 0;
            let has_more = (len == CHUNK_LEN || ends_file) && confirmed > at + len;
            self.ha.master.progress.master_has_more(has_more);
        }
    }

    /// The log offset of the first received byte that is not appended yet.
    fn partial_at(&self) -> i64 {
        self.at - self.partial.len() as i64
    }

    /// Appends the whole records among the received bytes, and the master's holes between them.
    async fn append(&mut self) -> Result<(), CopyError> {
        let log = self.ha.store.log();
        while !self.partial.is_empty() {
            let at = PhysicalOffset(self.partial_at());
            if let Some(hole) = self.hole.filter(|hole| at.get() < hole.end) {
                let end = self.at.min(hole.end).min(log.next_file_start(at).get());
                self.append_until(end, Some(hole)).await?;
                let store = self.ha.store.clone();
                blocking(move || store.log_store().damage().save()).await?;
                continue;
            }
            let fault = match whole_len(&self.partial) {
                0 if self.may_complete_record() => break,
                0 => ReplicaError::CutShort { at },
                whole => match self.append_until(at.get() + whole as i64, None).await {
                    Err(CopyError::Append(
                        fault @ (ReplicaError::Damaged { .. }
                        | ReplicaError::NoRecord { .. }
                        | ReplicaError::FileSize { .. }),
                    )) => fault,
                    appended => return appended,
                },
            };
            match internal::sound_len(&self.partial, at.get(), log.file_size()) {
                0 => self.hole = Some(self.hole_at(at.get(), fault).await?),
                sound => self.append_until(at.get() + sound as i64, None).await?,
            }
        }
        Ok(())
    }

    /// A damaged size can promise bytes that never come.
    fn may_complete_record(&self) -> bool {
        self.partial.len() <= LONGEST_RECORD && self.heartbeats <= 1
    }

    /// Fails unless the bytes at `at` are damaged for good. The slave then connects again, which makes its master check and repair them.
    async fn hole_at(&self, at: i64, fault: ReplicaError) -> Result<Hole, CopyError> {
        let given_up = match (&self.protocol, self.ha.master.places()) {
            (Protocol::Frames { .. }, Some(master)) => {
                let answer = self
                    .ha
                    .peers
                    .damaged_parts(Target::new(&master.clients, TIMEOUT));
                answer.await.unwrap_or_default()
            }
            _ => Vec::new(),
        };
        let hole = match (given_up.iter().find(|part| part.contains(&at)), fault) {
            (Some(part), _) => Hole {
                end: part.end,
                state: DamageState::GivenUp,
            },
            // The set needs this slave more than one record, which the slave tries again after a restart.
            (None, ReplicaError::Damaged { size, .. }) if self.ha.master.has_damaged(at) => Hole {
                end: at + size as i64,
                state: DamageState::Skipped,
            },
            (None, fault @ ReplicaError::FileSize { .. }) => return Err(fault.into()),
            (None, fault) => return Err(CopyError::Hole(fault)),
        };
        tracing::error!(
            "the master's log is damaged from offset {at} to {}: copied as it is",
            hole.end
        );
        Ok(hole)
    }

    /// Appends the received bytes up to the log offset `end`: whole records, or a stretch of a hole in one file.
    async fn append_until(&mut self, end: i64, hole: Option<Hole>) -> Result<(), CopyError> {
        let _growing = self.ha.master.growing.lock().await;
        let store = &self.ha.store;
        let log = store.log();
        while self.partial_at() < end {
            let at = PhysicalOffset(self.partial_at());
            let bytes = &self.partial[..(end - at.get()) as usize];
            let appended = match hole {
                Some(hole) => internal::append_hole(store, at, bytes, hole.state),
                None => store.log_store().append_records(at, bytes),
            };
            match appended {
                Ok(Appended::All) => {}
                Ok(Appended::Waiting(ticket)) => wait_for_room(store, ticket).await,
                // An earlier attempt has fixed where this empty log begins, and the master has deleted that part since.
                Err(ReplicaError::WrongPlace { at, end })
                    if Range::of(log).is_empty() && at.get() % log.file_size() == 0 =>
                {
                    let (first, end) = (at.get(), end.get());
                    return Err(LogMismatch::Deleted { first, end }.into());
                }
                Err(error) => return Err(error.into()),
            }
            self.partial
                .advance((log.max_offset().get() - at.get()) as usize);
        }
        Ok(())
    }

    /// Writes progress to the broker's log until the slave has everything that the master had when the slave connected.
    fn log_progress(&mut self, end: i64) {
        let (before, when) = self.last_progress;
        let missing = self.master_end - end;
        if self.has_caught_up {
            return;
        }
        self.has_caught_up = missing <= 0;
        if self.has_caught_up {
            tracing::info!("the slave has caught up with its master: it has the log up to {end}");
        } else if when.elapsed() >= PROGRESS_INTERVAL {
            let rate = (end - before) as f64 / when.elapsed().as_secs_f64() / 1e6;
            tracing::info!(
                "the slave has the log up to {end} and lacks {missing} bytes; it copies {rate:.0} MB/s"
            );
            self.last_progress = (end, Instant::now());
        }
    }
}

impl Replication {
    /// End of the log; with `SYNC_FLUSH`, of the part that is on disk within `timeout`.
    pub(super) async fn safe_end(&self, timeout: Duration) -> i64 {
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
