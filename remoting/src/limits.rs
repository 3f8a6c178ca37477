//! Memory, concurrency and time limits for the connections of a server or client.

use std::time::Duration;

use minimq_protocol::wire::frame::MAX_FRAME_LEN;

/// Upper limits for one connection and for all connections together. The error of a refused operation names the limit
/// that was exceeded.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Open connections. A new one beyond this is closed at once.
    pub connections: usize,
    /// Length of a frame in either direction, including its length field.
    pub max_frame_len: usize,
    /// Unanswered requests of one peer. Further ones are answered "system busy" (2).
    pub in_flight: usize,
    /// This side's calls to one peer that wait for an answer. Further ones fail.
    pub calls: usize,
    /// Bytes that wait to be written to one peer. Further ones are refused.
    pub outbox_bytes: usize,
    /// When this many bytes wait to be written to a peer, no more of its requests are read.
    pub pause_bytes: usize,
    /// Bytes of partly received frames, summed over all connections.
    pub begun_bytes_all: usize,
    /// Bytes that wait to be written, summed over all connections. Beyond this, a connection that has unwritten bytes
    /// is not read from, and nothing more is queued on it.
    pub outbox_bytes_all: usize,
    /// A connection that neither receives nor sends anything for this long is closed.
    pub idle: Duration,
    /// A connection whose peer accepts none of the waiting bytes for this long is closed.
    pub write_stall: Duration,
    /// A frame must be complete this long after its first byte.
    pub frame_time: Duration,
    /// Time for the TLS handshake.
    pub handshake: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            max_frame_len: MAX_FRAME_LEN,
            in_flight: 65_536,
            calls: 65_536,
            outbox_bytes: 64 << 20,
            pause_bytes: 2 << 20,
            begun_bytes_all: 512 << 20,
            outbox_bytes_all: 2 << 30,
            idle: Duration::from_secs(120),
            write_stall: Duration::from_secs(30),
            frame_time: Duration::from_secs(120),
            handshake: Duration::from_secs(10),
        }
    }
}
