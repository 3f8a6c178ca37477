//! Generates random message bodies, for benchmarks in which compression must save nothing.

use std::hash::{BuildHasher, RandomState};

/// Number of bytes after which the random data repeats. LZ4 finds repetitions within 64 KiB. Even when the messages are
/// spread over eight queues that are compressed separately, each queue's share of one period must exceed that.
const PERIOD: usize = 1 << 20;

pub(crate) fn random_numbers() -> impl Iterator<Item = u64> {
    let hasher = RandomState::new();
    (0_u64..).map(move |number| hasher.hash_one(number))
}

#[derive(Debug)]
pub(crate) struct RandomBodies {
    bytes: Vec<u8>,
    body_len: usize,
    next_offset: usize,
}

impl RandomBodies {
    pub(crate) fn new(body_len: usize) -> Self {
        let bytes = random_numbers().flat_map(u64::to_le_bytes);
        Self {
            bytes: bytes.take(PERIOD + body_len).collect(),
            body_len,
            next_offset: 0,
        }
    }

    /// `frames` holds encoded send requests, and so ends with the last request's body. Overwrites that body with the
    /// next random bytes.
    pub(crate) fn replace_body(&mut self, frames: &mut [u8]) {
        let start = frames.len() - self.body_len;
        frames[start..].copy_from_slice(&self.bytes[self.next_offset..][..self.body_len]);
        self.next_offset = (self.next_offset + self.body_len) % PERIOD;
    }
}
