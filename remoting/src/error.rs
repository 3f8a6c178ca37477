//! The errors of the transport.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::FrameError;

/// Why a connection ended. If there are several reasons, the first is kept.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum CloseReason {
    /// The peer closed its side.
    #[error("closed by the peer")]
    Peer,
    /// Nothing was received or sent for the idle time.
    #[error("idle: nothing received or sent for {}", format_duration(*.after))]
    Idle {
        /// The idle time that ran out.
        after: Duration,
    },
    /// The peer accepted none of the queued bytes for too long.
    #[error("the peer took none of {waiting} waiting bytes for {}", format_duration(*.after))]
    WriteStall {
        /// The time without progress.
        after: Duration,
        /// The number of queued bytes.
        waiting: usize,
    },
    /// A frame was not complete in time.
    #[error("a frame was begun and not finished within {}", format_duration(*.after))]
    SlowFrame {
        /// The time allowed for a frame.
        after: Duration,
    },
    /// The peer sent something that is not a frame.
    #[error("bad frame: {0}")]
    BadFrame(#[source] FrameError),
    /// A large frame began to arrive, but the memory limit that all connections share for partly received frames had no
    /// room for it.
    #[error(
        "no room for a frame of {frame_len} bytes: begun frames of all connections already hold the {limit} bytes they \
         may"
    )]
    NoRoom {
        /// Length the frame announced.
        frame_len: usize,
        /// The limit for all connections together.
        limit: usize,
    },
    /// The connection's outbox exceeded its limit.
    #[error("{queued} bytes wait for the peer, {limit} are allowed")]
    OutboxFull {
        /// The number of queued bytes.
        queued: usize,
        /// The limit.
        limit: usize,
    },
    /// A call timed out, and the peer had sent nothing at all for the time allowed.
    #[error("requests went unanswered and nothing else came from the peer for {}", format_duration(*.after))]
    Silent {
        /// The time a peer may be silent.
        after: Duration,
    },
    /// The socket failed.
    #[error("{0}")]
    Io(Arc<std::io::Error>),
    /// The TLS handshake failed.
    #[error("TLS: {0}")]
    Tls(Arc<str>),
    /// The server or client shuts down.
    #[error("shutting down")]
    Shutdown,
    /// The request handler panicked.
    #[error("the service panicked: {0}")]
    Panic(Arc<str>),
    /// The server or client that owns the connection closed it.
    #[error("{0}")]
    Requested(&'static str),
}

/// A frame could not be queued for sending.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The connection has ended.
    #[error("connection to {peer} has ended: {reason}")]
    Closed {
        /// The other side.
        peer: SocketAddr,
        /// Why the connection ended.
        reason: CloseReason,
    },
    /// This peer's outbox is full.
    #[error("{queued} bytes wait for {peer} to take them, {limit} are allowed")]
    OutboxFull {
        /// The other side.
        peer: SocketAddr,
        /// The number of queued bytes.
        queued: usize,
        /// The outbox's limit, in bytes.
        limit: usize,
    },
    /// The outboxes of all peers together have reached their limit, and this peer's outbox is not empty.
    #[error(
        "{queued} bytes wait for all peers together, {limit} are allowed; some already wait for {peer}"
    )]
    AllFull {
        /// The other side.
        peer: SocketAddr,
        /// The number of bytes in all outboxes.
        queued: usize,
        /// The limit for all outboxes together, in bytes.
        limit: usize,
    },
    /// The frame is longer than a peer accepts.
    #[error("frame of {len} bytes for {peer} is longer than the {limit} a frame may have")]
    TooLong {
        /// The other side.
        peer: SocketAddr,
        /// Length of the frame.
        len: usize,
        /// The maximum length of a frame.
        limit: usize,
    },
}

/// Why there is no connection.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{text}")]
pub struct ConnectFailure {
    /// What a program can tell apart.
    pub cause: ConnectCause,
    /// What failed, for people.
    pub text: Arc<str>,
}

/// The cause of a [`ConnectFailure`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectCause {
    /// The server was not reached, or did not accept the connection.
    Unreachable,
    /// One side does not accept the other's certificate.
    Certificate,
    /// The address leads to another broker than the registered one.
    WrongBroker,
    /// A name server runs, but gives no routes, because it is cut off from the majority.
    NoMajority,
}

impl ConnectFailure {
    /// A failure with this cause and text.
    pub fn new(cause: ConnectCause, text: impl std::fmt::Display) -> Self {
        let text = text.to_string().into();
        Self { cause, text }
    }

    /// A failure with the cause [`ConnectCause::Unreachable`].
    pub fn unreachable(text: impl std::fmt::Display) -> Self {
        Self::new(ConnectCause::Unreachable, text)
    }
}

/// A request got no answer.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// No connection could be made.
    #[error("cannot connect to {addr}: {reason}")]
    Connect {
        /// Address as given.
        addr: Arc<str>,
        /// What failed.
        reason: ConnectFailure,
    },
    /// The last attempts to connect failed, and the backoff has not elapsed.
    #[error("cannot connect to {addr}: {reason}")]
    BackingOff {
        /// Address as given.
        addr: Arc<str>,
        /// Time until the next attempt.
        wait: Duration,
        /// What failed last.
        reason: ConnectFailure,
    },
    /// The answer did not come in time.
    #[error("no answer to request code {code} from {peer} within {} ms", .timeout.as_millis())]
    Timeout {
        /// The peer, or the address to which a connection was being made.
        peer: Arc<str>,
        /// Request code.
        code: i32,
        /// The time-out.
        timeout: Duration,
    },
    /// Too many requests wait for answers on this connection.
    #[error("{limit} requests to {peer} already wait for their answers")]
    TooMany {
        /// The other side.
        peer: SocketAddr,
        /// How many may wait.
        limit: usize,
    },
    /// The request could not be sent, or the connection ended before the answer came.
    #[error(transparent)]
    Send(#[from] SendError),
}

impl CallError {
    /// The address of the server that was called.
    #[must_use]
    pub fn peer(&self) -> String {
        match self {
            Self::Connect { addr, .. }
            | Self::BackingOff { addr, .. }
            | Self::Timeout { peer: addr, .. } => addr.to_string(),
            Self::TooMany { peer, .. }
            | Self::Send(
                SendError::Closed { peer, .. }
                | SendError::OutboxFull { peer, .. }
                | SendError::AllFull { peer, .. }
                | SendError::TooLong { peer, .. },
            ) => peer.to_string(),
        }
    }
}

impl CallError {
    /// Whether it is certain that the peer has not received the request.
    pub fn never_sent(&self) -> bool {
        match self {
            CallError::Connect { .. }
            | CallError::BackingOff { .. }
            | CallError::TooMany { .. } => true,
            CallError::Send(error) => !matches!(error, SendError::Closed { .. }),
            CallError::Timeout { .. } => false,
        }
    }
}

fn format_duration(time: Duration) -> String {
    if time < Duration::from_secs(10) && time.subsec_millis() != 0 {
        format!("{} ms", time.as_millis())
    } else {
        format!("{} s", time.as_secs())
    }
}
