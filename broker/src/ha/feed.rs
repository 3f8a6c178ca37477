//! Sends the log to slaves. Each connection has a task of its own: it reads the slave's acknowledgements and writes the log
//! from where the slave's copy ends.

use std::convert::Infallible;
use std::io;
use std::io::IoSlice;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use minimq_common::internal::{EvictionToken, UnidentifiedConnections};
use minimq_remoting::internal::Listener;
use minimq_remoting::tls::Acceptor;
use minimq_store::{CommitLog, StoreError};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::base::SHORT_LEASE;
use crate::base::{LogStream, boot_time};
use crate::log::slaves::Crowded;

use super::exchange::{ConnectionError, FrameReader, WriteHalf, send, write_all};
use super::frame::{Data, Frame};
use super::join::JoinError;
use super::plain::{BadOffset, LogState, Offsets};
use super::slave_access::{may_copy, withdrawn};
use super::users::UserSender;
use super::{
    CHUNK_LEN, RENEWALS_PER_LEASE, Replication, exchange, plain, port, read_log, read_log_or_zeros,
};

/// Interval of heartbeats while the slave waits for a higher confirmed offset: its consumers get a message at most this much
/// later than those of the master.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(50);
/// How often a slave that leaves is looked at.
const LEAVE_CHECK: Duration = Duration::from_millis(10);
/// Pause after an error of `accept`.
const ACCEPT_RETRY: Duration = Duration::from_millis(200);

/// Why the connection to a slave ended. "It" is the slave.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FeedError {
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    #[error(transparent)]
    BadOffset(#[from] BadOffset),
    #[error("it acknowledged the log up to {0}, but was not sent that much")]
    FalseAck(i64),
    #[error("{0}")]
    Tls(io::Error),
    #[error("it stops")]
    Left,
    #[error("access control is on, and its address is not in globalWhiteRemoteAddresses")]
    NotAllowed,
    #[error("its account or address may no longer copy the log")]
    Withdrawn,
    #[error(transparent)]
    Crowded(#[from] Crowded),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("this broker's log cannot be read: {0}")]
    Store(#[from] StoreError),
}

impl FeedError {
    /// Whether the slave will be refused again and again until an operator changes something.
    fn needs_operator(&self) -> bool {
        matches!(
            self,
            Self::BadOffset(_)
                | Self::NotAllowed
                | Self::Crowded(_)
                | Self::Join(JoinError::Refused(_))
        )
    }
}

impl Replication {
    /// Serves slaves until the broker has stopped and they have the end of its log.
    pub(crate) async fn feed_slaves(
        self: Arc<Self>,
        listener: Listener,
        tls: Option<Arc<Acceptor>>,
    ) {
        let serve = async {
            let port = listener.local_addr().map_or(0, |addr| addr.port());
            let request = tokio::select! {
                biased;
                never = self.accept_slaves(&listener, tls) => match never {},
                request = port::requested_by_other_broker(&self, port) => request,
            };
            // The other broker binds the port when `request` is closed.
            drop(listener);
            drop(request);
            self.report_no_slave_port(port::released(port));
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = self.slaves.ended.cancelled() => {}
            () = serve => {}
            () = self.slaves.expire() => {}
        }
    }

    async fn accept_slaves(
        self: &Arc<Self>,
        listener: &Listener,
        tls: Option<Arc<Acceptor>>,
    ) -> Infallible {
        let mut unidentified = UnidentifiedConnections::default();
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                    let opening = open_connection(stream, tls.clone(), self.receive_limit());
                    self.tasks
                        .spawn(self.clone().feed(opening, peer, unidentified.add()));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept the connection of a slave");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    /// Serves one connection, from when it is open.
    pub(crate) async fn feed(
        self: Arc<Self>,
        stream: impl Future<Output = Result<LogStream, FeedError>>,
        peer: SocketAddr,
        eviction: EvictionToken,
    ) {
        let evicted = CancellationToken::clone(&eviction);
        let ended = tokio::select! {
            biased;
            () = evicted.cancelled() => return,
            () = self.slaves.ended.cancelled() => return,
            ended = self.serve_slave(stream, peer, eviction) => ended,
        };
        if self.role.is_quick {
            // Sends still wait for this slave until the name servers have removed it.
            self.slaves.leaves(peer);
            self.report_change_of_set();
        }
        let was_connected = self.slaves.end(peer);
        match ended {
            Err(FeedError::Tls(error)) if error.kind() == io::ErrorKind::InvalidData => {
                if self.slaves.tells(peer) {
                    tracing::warn!(
                        "a connection from {peer} to the port for slaves is refused (tls.server.mode): {error}"
                    );
                }
            }
            // A broker that was elected takes a moment to become master. Its slaves try again.
            Err(error) if error.needs_operator() && !self.role.is_elected() => {
                if self.slaves.tells(peer) {
                    tracing::error!("the slave at {peer} is refused: {error}");
                }
            }
            Err(FeedError::Left) => tracing::info!("the slave at {peer} stops"),
            Err(error) if was_connected => {
                tracing::warn!("the slave at {peer} is disconnected: {error}");
            }
            // Port scans and health checks end here.
            Err(error) => {
                tracing::debug!("a connection from {peer} to the port for slaves ended: {error}");
            }
            Ok(never) => match never {},
        }
    }

    async fn serve_slave(
        &self,
        stream: impl Future<Output = Result<LogStream, FeedError>>,
        peer: SocketAddr,
        eviction: EvictionToken,
    ) -> Result<Infallible, FeedError> {
        // Taken before the role is checked, so that it fires for every connection that a master has admitted.
        let steps_down = self.slaves.steps_down();
        let mut stream = stream.await?;
        let (mut reading, mut writing) = tokio::io::split(&mut stream);
        let mut offsets = Offsets::default();
        // A mini-MQ slave begins with the offset −1, and continues with frames. If this master is slow, a real offset may
        // follow. Only the first one is read here, so that such a slave is still recognised.
        let first = (&mut reading).take(size_of::<i64>() as u64);
        let requested = self.next_offset(first, &mut offsets).await?;
        let mut frames = (requested == -1).then(FrameReader::of_slave);
        let (at, account) = match &mut frames {
            Some(frames) => {
                let connection = (&mut reading, &mut writing);
                match self.admit(peer, connection, frames).await {
                    Err(restores @ JoinError::MasterRestores) => {
                        drop(eviction);
                        if let Err(error) = self.restore(stream).await {
                            tracing::error!(
                                "cannot copy the end of the log back from a slave after a power cut: {error}. Trying again; with \
                                 minInSyncReplicas=1 this master goes on without these messages"
                            );
                        }
                        return Err(restores.into());
                    }
                    admitted => admitted.map(|(at, account)| (at, Some(Arc::new(account))))?,
                }
            }
            None => {
                if !may_copy(self.access.as_deref(), peer.ip(), None) {
                    return Err(FeedError::NotAllowed);
                }
                let at = plain::start_offset(requested, self.log_state(peer))?;
                self.slaves.begin(peer, None, requested, at)?;
                (at, None)
            }
        };
        drop(eviction);
        self.repair_for_slave(at).await;
        let behind = self.store.log().max_offset().get() - at;
        tracing::info!("the slave at {peer} copies the log from {at} on, {behind} bytes");
        let framed = frames.is_some();
        let users = UserSender::new(self.users.as_ref(), account.as_ref());
        let leaves = CancellationToken::new();
        let acknowledged = async {
            loop {
                let (end, time) = match &mut frames {
                    Some(frames) => match frames.next(&mut reading, self.receive_limit()).await? {
                        Frame::Ack {
                            end,
                            wants_to_delete,
                            time,
                        } => {
                            self.log.note_slave_wants_to_delete(wants_to_delete);
                            (end, time)
                        }
                        Frame::Leave => {
                            self.slaves.leaves(peer);
                            self.role.hurry.notify_one();
                            leaves.cancel();
                            continue;
                        }
                        _ => return Err(ConnectionError::Unexpected("an acknowledgement").into()),
                    },
                    None => (self.next_offset(&mut reading, &mut offsets).await?, 0),
                };
                if !self.slaves.acknowledged(peer, end, time) {
                    return Err(FeedError::FalseAck(end));
                }
            }
        };
        let has_left = async {
            leaves.cancelled().await;
            while self.slaves.is_waited_for(peer) {
                tokio::time::sleep(LEAVE_CHECK).await;
            }
        };
        tokio::select! {
            biased;
            () = withdrawn(self.access.as_deref(), peer.ip(), account.as_deref()) => Err(FeedError::Withdrawn),
            ended = acknowledged => ended,
            ended = self.send_log(writing, peer, at, framed, users, &steps_down) => ended,
            () = has_left => Err(FeedError::Left),
        }
    }

    /// A slave that sends nothing for this long is disconnected.
    fn receive_limit(&self) -> Duration {
        let limit = self.config.get().store.ha_housekeeping_interval;
        Duration::from_millis(limit.max(1) as u64)
    }

    /// The next offset that a slave sends.
    async fn next_offset(
        &self,
        mut reading: impl AsyncRead + Unpin,
        offsets: &mut Offsets,
    ) -> Result<i64, ConnectionError> {
        let mut received = BytesMut::new();
        let limit = self.receive_limit();
        let until = tokio::time::Instant::now() + limit;
        loop {
            exchange::read(&mut reading, &mut received, (until, limit)).await?;
            if let Some(offset) = offsets.newest(&received.split()) {
                return Ok(offset);
            }
        }
    }

    fn log_state(&self, peer: SocketAddr) -> LogState {
        let log = self.store.log();
        let end = log.max_offset();
        LogState {
            first: log.min_offset().get().max(0),
            last_file: log.next_file_start(end).get() - log.file_size(),
            end: end.get(),
            end_at_start: self.slaves.end_at_start(),
            sent_before: self.slaves.sent_before(peer),
        }
    }

    /// Sends the log from `at` on, and heartbeats while it does not grow.
    async fn send_log(
        &self,
        mut writing: WriteHalf<'_>,
        peer: SocketAddr,
        mut at: i64,
        framed: bool,
        mut users: UserSender,
        steps_down: &CancellationToken,
    ) -> Result<Infallible, FeedError> {
        let log = self.store.log();
        // The confirmed offset that the slave knows.
        let mut confirmed = i64::MAX;
        users.send_if_changed(&mut writing).await?;
        if framed {
            // The slave acknowledges this heartbeat. Without it, a slave that lacks nothing would join the in-sync set only
            // after the next message.
            confirmed = self.write(&mut writing, at, Bytes::new(), framed).await?;
        }
        let mut last_write = Instant::now();
        let mut is_catching_up = true;
        loop {
            if log.max_offset().get() > at {
                let read = match framed {
                    true => read_log_or_zeros(log, at, CHUNK_LEN).await?,
                    false => read_log(log, at, CHUNK_LEN).await?,
                };
                let Some(bytes) = read else {
                    let requested = at;
                    let first = log.min_offset().get();
                    return Err(BadOffset::Deleted { requested, first }.into());
                };
                // After the read, so that these bytes have the mark of no change that the slave lacks.
                users.send_if_changed(&mut writing).await?;
                let end = at + bytes.len() as i64;
                // Noted before the write, since the acknowledgement may arrive before the write returns.
                self.slaves.sends(peer, end);
                confirmed = self.write(&mut writing, at, bytes, framed).await?;
                at = end;
                last_write = Instant::now();
                continue;
            }
            if std::mem::take(&mut is_catching_up) {
                tracing::info!("the slave at {peer} was sent the whole log, up to {at}");
            }
            let interval = self.heartbeat_interval(framed, confirmed >= at);
            if last_write.elapsed() >= interval {
                confirmed = self.write(&mut writing, at, Bytes::new(), framed).await?;
                last_write = Instant::now();
            }
            let wait = tokio::time::timeout_at(last_write + interval, growth(log, at));
            tokio::select! {
                biased;
                _ = wait => {}
                () = users.changed() => users.send_if_changed(&mut writing).await?,
                () = steps_down.cancelled(), if framed => {
                    send(&mut writing, &Frame::StepDown).await.map_err(ConnectionError::from)?;
                    return std::future::pending().await;
                }
            }
        }
    }

    /// Interval of heartbeats while the log does not grow. A mini-MQ slave (`framed`) acknowledges each heartbeat, which keeps
    /// it in the in-sync set, and learns the confirmed offset from it.
    fn heartbeat_interval(&self, framed: bool, all_confirmed: bool) -> Duration {
        let keys = self.config.get();
        let interval = Duration::from_millis(keys.store.ha_send_heartbeat_interval.max(1) as u64);
        let max_lag = Duration::from_millis(keys.store.ha_max_time_slave_not_catchup);
        match (framed, all_confirmed) {
            (false, _) => interval,
            (true, true) if self.role.is_quick => interval
                .min(max_lag / 4)
                .min(SHORT_LEASE / RENEWALS_PER_LEASE),
            (true, true) => interval.min(max_lag / 4),
            (true, false) => CONFIRM_INTERVAL,
        }
    }

    /// Sends the bytes of the log at offset `at`; without bytes, a heartbeat. Returns the confirmed offset that was sent along.
    async fn write(
        &self,
        writing: &mut WriteHalf<'_>,
        at: i64,
        bytes: Bytes,
        framed: bool,
    ) -> Result<i64, ConnectionError> {
        if !framed {
            let most = usize::try_from(self.config.get().store.ha_transfer_batch_size).unwrap_or(0);
            write_blocks(writing, at, &bytes, most.clamp(1024, plain::LONGEST_BLOCK)).await?;
            return Ok(i64::MAX);
        }
        let confirmed = self.slaves.limit().unwrap_or(i64::MAX);
        let data = Data {
            at,
            confirmed,
            time: boot_time().as_millis() as i64,
            bytes,
        };
        send(writing, &Frame::Data(data)).await?;
        Ok(confirmed)
    }
}

/// Does the handshake of TLS, if the slave asks for it.
async fn open_connection(
    stream: TcpStream,
    tls: Option<Arc<Acceptor>>,
    limit: Duration,
) -> Result<LogStream, FeedError> {
    stream.set_nodelay(true).map_err(ConnectionError::from)?;
    let Some(tls) = tls else {
        return Ok(Box::new(stream));
    };
    let accepted = tokio::time::timeout(limit, tls.accept(stream, limit)).await;
    let stream = accepted.map_err(|_| ConnectionError::Silent(limit))?;
    Ok(Box::new(stream.map_err(FeedError::Tls)?))
}

/// Returns when the log is longer than `at`.
async fn growth(log: &CommitLog, at: i64) {
    let is_longer = || log.max_offset().get() > at;
    std::future::poll_fn(|cx| {
        if log.extended().poll(cx.waker(), is_longer) {
            std::task::Poll::Ready(())
        } else {
            std::task::Poll::Pending
        }
    })
    .await
}

/// Writes the bytes of the log at offset `at` in blocks of at most `most` bytes; without bytes, one empty block.
async fn write_blocks(
    writing: &mut WriteHalf<'_>,
    at: i64,
    bytes: &[u8],
    most: usize,
) -> io::Result<()> {
    if bytes.is_empty() {
        return write_all(writing, &mut [IoSlice::new(&plain::head(at, 0))]).await;
    }
    let offsets = (at..).step_by(most);
    let heads: Vec<_> = offsets
        .zip(bytes.chunks(most))
        .map(|(at, block)| plain::head(at, block.len()))
        .collect();
    let blocks = heads.iter().zip(bytes.chunks(most));
    let mut slices: Vec<_> = blocks
        .flat_map(|(head, block)| [IoSlice::new(head), IoSlice::new(block)])
        .collect();
    write_all(writing, &mut slices).await
}
