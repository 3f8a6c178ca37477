//! A connection to a name server. Its bytes move only when the simulation calls `Wire::carry`, which makes their order
//! the same in each run.

use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use crate::simulation::now_ms;

/// Bytes arrive at most this late. A connection that is interrupted for longer is reset when the interruption ends.
pub(in crate::simulation) const MAX_DELAY_MS: i64 = 1_500;
/// So large that no writer waits.
const CAPACITY: usize = 64 << 20;

pub(super) struct Wire {
    /// The endpoint that has opened the connection.
    pub(super) caller: usize,
    pub(super) callee: usize,
    from_caller: DuplexStream,
    from_callee: DuplexStream,
    condition: Condition,
    interrupted_since_ms: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Working,
    HeldUntil(i64),
    /// Requests arrive. The first answer is lost, and the connection with it.
    LosesAnswer,
    Closed,
}

impl Wire {
    /// Returns the wire, and the ends of the caller and the callee.
    pub(super) fn open(caller: usize, callee: usize) -> (Self, DuplexStream, DuplexStream) {
        let (caller_end, from_caller) = tokio::io::duplex(CAPACITY);
        let (callee_end, from_callee) = tokio::io::duplex(CAPACITY);
        let wire = Self {
            caller,
            callee,
            from_caller,
            from_callee,
            condition: Condition::Working,
            interrupted_since_ms: None,
        };
        (wire, caller_end, callee_end)
    }

    pub(super) fn is_open(&self) -> bool {
        self.condition != Condition::Closed
    }

    /// Sometimes holds the connection up, or makes it lose an answer.
    pub(super) fn disturb(&mut self) {
        if self.condition == Condition::Working {
            self.condition = match fastrand::u8(..16) {
                0 => Condition::HeldUntil(now_ms() + fastrand::i64(0..MAX_DELAY_MS)),
                1 => Condition::LosesAnswer,
                _ => Condition::Working,
            };
        }
    }

    /// Moves the waiting bytes in both directions, if the network and the wire allow it. Returns whether bytes have
    /// arrived or the connection has closed.
    pub(super) fn carry(&mut self, is_reachable: bool) -> bool {
        if matches!(self.condition, Condition::HeldUntil(ms) if ms <= now_ms()) {
            self.condition = Condition::Working;
        }
        if !is_reachable || matches!(self.condition, Condition::HeldUntil(_)) {
            self.interrupted_since_ms.get_or_insert(now_ms());
            return false;
        }
        if self
            .interrupted_since_ms
            .take()
            .is_some_and(|since| now_ms() > since + MAX_DELAY_MS)
        {
            self.condition = Condition::Closed;
            return true;
        }
        let (requests, has_caller_closed) = take_bytes(&mut self.from_caller);
        let (answers, has_callee_closed) = take_bytes(&mut self.from_callee);
        let loses_answers = self.condition == Condition::LosesAnswer && !answers.is_empty();
        put_bytes(&mut self.from_callee, &requests);
        if !loses_answers {
            put_bytes(&mut self.from_caller, &answers);
        }
        if has_caller_closed || has_callee_closed || loses_answers {
            self.condition = Condition::Closed;
        }
        !requests.is_empty() || !answers.is_empty() || !self.is_open()
    }
}

/// What the other end has written, and whether it has closed the pipe.
fn take_bytes(pipe: &mut DuplexStream) -> (Vec<u8>, bool) {
    let mut bytes = Vec::new();
    let is_closed = pipe.read_to_end(&mut bytes).now_or_never().is_some();
    (bytes, is_closed)
}

fn put_bytes(pipe: &mut DuplexStream, bytes: &[u8]) {
    // This fails if the other end is closed, which `take_bytes` reports.
    let _ = pipe
        .write_all(bytes)
        .now_or_never()
        .expect("a wire is full");
}
