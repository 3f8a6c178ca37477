//! The master's side of replication: accepts slaves and sends them the commit log.
//!
//! A mini-MQ slave uses frames (`framed`). A RocketMQ 4.9.8 slave sends bare offsets, and receives blocks of the log.
//! Until its handshake succeeds, a connection is *unidentified*, and newer connections may evict it.

use std::convert::Infallible;
use std::io;
use std::io::IoSlice;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use minimq_common::unidentified::{EvictionToken, UnidentifiedConnections};
use minimq_remoting::Listener;
use minimq_remoting::tls::Acceptor;
use minimq_store::{CommitLog, StoreError};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::exchange::{ConnectionError, FrameReader, WriteHalf, send, write_all};
use super::frame::{Data, Frame};
use super::join::JoinError;
use super::plain::{BadOffset, LogState, OffsetDecoder};
use super::slave_access::{may_replicate, wait_until_revoked};
use super::users::UserSender;
use super::{
    CHUNK_LEN, RENEWALS_PER_LEASE, Replication, exchange, plain, port, read_log, read_log_or_zeros,
};
use crate::base::{LogStream, boot_time};
use crate::log::slaves::AddSlaveError;

/// Interval of heartbeats while the slave has records that are not confirmed yet. A message becomes visible on the
/// slave at most this much later than on the master.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(50);
const LEAVE_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);

/// In the messages, "it" is the slave.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FeedError {
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    #[error(transparent)]
    BadOffset(#[from] BadOffset),
    #[error("it acknowledged the log up to {0}, but was not sent that much")]
    AckBeyondSent(i64),
    #[error("{0}")]
    Tls(io::Error),
    #[error("it stops")]
    Left,
    #[error("access control is on, and its address is not in globalWhiteRemoteAddresses")]
    NotAllowed,
    #[error("its account or address may no longer copy the log")]
    AccessRevoked,
    #[error(transparent)]
    TooManySlaves(#[from] AddSlaveError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("this broker's log cannot be read: {0}")]
    Store(#[from] StoreError),
}

impl FeedError {
    fn needs_operator(&self) -> bool {
        matches!(
            self,
            Self::BadOffset(_)
                | Self::NotAllowed
                | Self::TooManySlaves(_)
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
                request = port::wait_for_release_request(&self, port) => request,
            };
            // Another broker on this machine needs this port for its clients. Close the listener first, because closing
            // `request` tells that broker that the port is free.
            drop(listener);
            drop(request);
            self.report_no_slave_port(port::released_message(port));
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = self.slaves.closed.cancelled() => {}
            () = serve => {}
            // Fails sends that have waited too long for slaves. Never returns.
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
                    let opening = open_connection(stream, tls.clone(), self.receive_timeout());
                    self.tasks
                        .spawn(self.clone().feed(opening, peer, unidentified.add()));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept the connection of a slave");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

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
            () = self.slaves.closed.cancelled() => return,
            ended = self.serve_slave(stream, peer, eviction) => ended,
        };
        if self.role.quick_failover {
            // Sends wait for this slave until the name servers remove it from the in-sync set, so ask for that at once.
            self.slaves.mark_leaving(peer);
            self.report_in_sync_change();
        }
        let was_connected = self.slaves.remove(peer);
        match ended {
            Err(FeedError::Tls(error)) if error.kind() == io::ErrorKind::InvalidData => {
                if self.slaves.should_log_refusal(peer) {
                    tracing::warn!(
                        "a connection from {peer} to the port for slaves is refused (tls.server.mode): {error}"
                    );
                }
            }
            // With elections, refusals are normal: a newly elected broker refuses slaves until it has become master,
            // and they retry.
            Err(error) if error.needs_operator() && !self.role.uses_elections() => {
                if self.slaves.should_log_refusal(peer) {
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
        // Take the token before the handshake checks the role, so that no admitted connection misses a step-down.
        let step_down_token = self.slaves.step_down_token();
        let mut stream = stream.await?;
        let (mut reader, mut writer) = tokio::io::split(&mut stream);
        let mut offsets = OffsetDecoder::default();
        // A mini-MQ slave sends −1 as its first offset, and continues with frames. If this master is slow to answer,
        // the slave assumes a RocketMQ master, and sends a real offset too. Read only 8 bytes, because `next_offset`
        // would return only the second offset.
        let first_bytes = (&mut reader).take(size_of::<i64>() as u64);
        let requested = self.next_offset(first_bytes, &mut offsets).await?;
        let mut frames = (requested == -1).then(FrameReader::for_slave_frames);
        let (at, account) = match &mut frames {
            Some(frames) => {
                let connection = (&mut reader, &mut writer);
                match self.admit(peer, connection, frames).await {
                    Err(refusal @ JoinError::MasterRestores) => {
                        drop(eviction);
                        if let Err(error) = self.restore(stream).await {
                            tracing::error!(
                                "cannot copy the end of the log back from a slave after a power cut: {error}. Trying \
                                 again; with minInSyncReplicas=1 this master goes on without these messages"
                            );
                        }
                        return Err(refusal.into());
                    }
                    admitted => admitted.map(|(at, account)| (at, Some(Arc::new(account))))?,
                }
            }
            None => {
                if !may_replicate(self.access.as_deref(), peer.ip(), None) {
                    return Err(FeedError::NotAllowed);
                }
                let at = plain::start_offset(requested, self.log_state(peer))?;
                self.slaves.add(peer, None, requested, at)?;
                (at, None)
            }
        };
        // The connection is identified now, and can no longer be evicted.
        drop(eviction);
        // The slave may be reconnecting because it got a damaged record. Try to repair that before sending it again.
        self.repair_for_slave(at).await;
        let lag_bytes = self.store.log().max_offset().get() - at;
        tracing::info!("the slave at {peer} copies the log from {at} on, {lag_bytes} bytes");
        let framed = frames.is_some();
        let users = UserSender::new(self.users.as_ref(), account.as_ref());
        let leave_requested = CancellationToken::new();
        let read_acks = async {
            loop {
                let (end, frame_sent_at) = match &mut frames {
                    Some(frames) => match frames.next(&mut reader, self.receive_timeout()).await? {
                        Frame::Ack {
                            end,
                            wants_to_delete,
                            time,
                        } => {
                            self.log.record_slave_deletion_request(wants_to_delete);
                            (end, time)
                        }
                        Frame::Leave => {
                            self.slaves.mark_leaving(peer);
                            self.role.heartbeat_now.notify_one();
                            leave_requested.cancel();
                            continue;
                        }
                        _ => return Err(ConnectionError::Unexpected("an acknowledgement").into()),
                    },
                    // A RocketMQ slave sends no time.
                    None => (self.next_offset(&mut reader, &mut offsets).await?, 0),
                };
                if !self.slaves.record_ack(peer, end, frame_sent_at) {
                    return Err(FeedError::AckBeyondSent(end));
                }
            }
        };
        // A slave that announces its shutdown stays connected until sends no longer wait for it.
        let has_left = async {
            leave_requested.cancelled().await;
            while self.slaves.is_waited_for(peer) {
                tokio::time::sleep(LEAVE_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = wait_until_revoked(self.access.as_deref(), peer.ip(), account.as_deref()) => {
                Err(FeedError::AccessRevoked)
            }
            ended = read_acks => ended,
            ended = self.send_log(writer, peer, at, framed, users, &step_down_token) => ended,
            () = has_left => Err(FeedError::Left),
        }
    }

    fn receive_timeout(&self) -> Duration {
        let limit = self.config.get().store.ha_housekeeping_interval;
        Duration::from_millis(limit.max(1) as u64)
    }

    /// If several offsets arrive together, returns only the last.
    async fn next_offset(
        &self,
        mut reader: impl AsyncRead + Unpin,
        offsets: &mut OffsetDecoder,
    ) -> Result<i64, ConnectionError> {
        let mut received = BytesMut::new();
        let timeout = self.receive_timeout();
        let until = tokio::time::Instant::now() + timeout;
        loop {
            exchange::read(&mut reader, &mut received, (until, timeout)).await?;
            if let Some(offset) = offsets.decode_latest(&received.split()) {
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
            sent_before: self.slaves.highest_offset_sent_to(peer),
        }
    }

    async fn send_log(
        &self,
        mut writer: WriteHalf<'_>,
        peer: SocketAddr,
        mut at: i64,
        framed: bool,
        mut users: UserSender,
        step_down_token: &CancellationToken,
    ) -> Result<Infallible, FeedError> {
        let log = self.store.log();
        // The confirmed offset that was last sent to the slave. `i64::MAX` means no limit.
        let mut confirmed = i64::MAX;
        users.send_if_changed(&mut writer).await?;
        if framed {
            // The slave acknowledges this heartbeat. Without it, a slave that lacks nothing would join the in-sync set
            // only after the next message.
            confirmed = self
                .send_chunk(&mut writer, at, Bytes::new(), framed)
                .await?;
        }
        let mut last_write = Instant::now();
        let mut is_catching_up = true;
        loop {
            if log.max_offset().get() > at {
                // A mini-MQ slave validates records, so it will notice the damage if it gets zeros for unreadable
                // bytes.
                let read = match framed {
                    true => read_log_or_zeros(log, at, CHUNK_LEN).await?,
                    false => read_log(log, at, CHUNK_LEN).await?,
                };
                let Some(bytes) = read else {
                    let requested = at;
                    let first = log.min_offset().get();
                    return Err(BadOffset::Deleted { requested, first }.into());
                };
                // A change of ACL users counts as replicated once the slave acknowledges a record that was appended
                // after the change. The change must therefore be sent before that record. Check for changes after
                // the read, because an earlier check could miss a change that is older than one of the records read.
                users.send_if_changed(&mut writer).await?;
                let end = at + bytes.len() as i64;
                // Record the offset before the write, since the acknowledgement may arrive before the write returns.
                self.slaves.record_sent(peer, end);
                confirmed = self.send_chunk(&mut writer, at, bytes, framed).await?;
                at = end;
                last_write = Instant::now();
                continue;
            }
            if std::mem::take(&mut is_catching_up) {
                tracing::info!("the slave at {peer} was sent the whole log, up to {at}");
            }
            let all_confirmed = confirmed >= at;
            let interval = self.heartbeat_interval(framed, all_confirmed);
            if last_write.elapsed() >= interval {
                confirmed = self
                    .send_chunk(&mut writer, at, Bytes::new(), framed)
                    .await?;
                last_write = Instant::now();
            }
            let wait = tokio::time::timeout_at(last_write + interval, wait_for_growth(log, at));
            tokio::select! {
                biased;
                _ = wait => {}
                () = users.changed() => users.send_if_changed(&mut writer).await?,
                () = step_down_token.cancelled(), if framed => {
                    send(&mut writer, &Frame::StepDown).await.map_err(ConnectionError::from)?;
                    // The slave closes the connection when it gets this frame.
                    return std::future::pending().await;
                }
            }
        }
    }

    /// A mini-MQ slave (`framed`) acknowledges each heartbeat, which keeps it in the in-sync set, and learns the
    /// confirmed offset from it.
    fn heartbeat_interval(&self, framed: bool, all_confirmed: bool) -> Duration {
        let config = self.config.get();
        let interval = Duration::from_millis(config.store.ha_send_heartbeat_interval.max(1) as u64);
        let max_lag = Duration::from_millis(config.store.ha_max_time_slave_not_catchup);
        match (framed, all_confirmed) {
            (false, _) => interval,
            // Send several heartbeats within the allowed lag, and within each lease.
            (true, true) if self.role.quick_failover => interval
                .min(max_lag / 4)
                .min(self.timings.short_lease / RENEWALS_PER_LEASE),
            (true, true) => interval.min(max_lag / 4),
            (true, false) => CONFIRM_INTERVAL,
        }
    }

    /// Empty `bytes` make a heartbeat. Returns the confirmed offset that was sent, or `i64::MAX` for no limit.
    async fn send_chunk(
        &self,
        writer: &mut WriteHalf<'_>,
        at: i64,
        bytes: Bytes,
        framed: bool,
    ) -> Result<i64, ConnectionError> {
        if !framed {
            let max_block_len =
                usize::try_from(self.config.get().store.ha_transfer_batch_size).unwrap_or(0);
            write_blocks(
                writer,
                at,
                &bytes,
                max_block_len.clamp(1024, plain::MAX_BLOCK_LEN),
            )
            .await?;
            return Ok(i64::MAX);
        }
        let confirmed = self.slaves.confirmed_limit().unwrap_or(i64::MAX);
        let data = Data {
            at,
            confirmed,
            time: boot_time().as_millis() as i64,
            bytes,
        };
        send(writer, &Frame::Data(data)).await?;
        Ok(confirmed)
    }
}

async fn open_connection(
    stream: TcpStream,
    tls: Option<Arc<Acceptor>>,
    timeout: Duration,
) -> Result<LogStream, FeedError> {
    stream.set_nodelay(true).map_err(ConnectionError::from)?;
    let Some(tls) = tls else {
        return Ok(Box::new(stream));
    };
    let accepted = tokio::time::timeout(timeout, tls.accept(stream, timeout)).await;
    let stream = accepted.map_err(|_| ConnectionError::Silent(timeout))?;
    Ok(Box::new(stream.map_err(FeedError::Tls)?))
}

async fn wait_for_growth(log: &CommitLog, at: i64) {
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

/// Empty `bytes` are written as one empty block.
async fn write_blocks(
    writer: &mut WriteHalf<'_>,
    at: i64,
    bytes: &[u8],
    max_block_len: usize,
) -> io::Result<()> {
    if bytes.is_empty() {
        return write_all(writer, &mut [IoSlice::new(&plain::encode_head(at, 0))]).await;
    }
    let offsets = (at..).step_by(max_block_len);
    let heads: Vec<_> = offsets
        .zip(bytes.chunks(max_block_len))
        .map(|(at, block)| plain::encode_head(at, block.len()))
        .collect();
    let blocks = heads.iter().zip(bytes.chunks(max_block_len));
    let mut slices: Vec<_> = blocks
        .flat_map(|(head, block)| [IoSlice::new(head), IoSlice::new(block)])
        .collect();
    write_all(writer, &mut slices).await
}
