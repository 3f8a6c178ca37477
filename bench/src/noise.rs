//! Bodies that do not compress.

use std::hash::{BuildHasher, RandomState};

/// The bodies repeat after so many bytes. LZ4 looks back 64 KiB, so each of eight queues must get more than that.
const PERIOD: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Noise {
    bytes: Vec<u8>,
    body_len: usize,
    next: usize,
}

impl Noise {
    pub(crate) fn new(body_len: usize) -> Self {
        let hasher = RandomState::new();
        let bytes = (0_u64..).flat_map(|number| hasher.hash_one(number).to_le_bytes());
        Self {
            bytes: bytes.take(PERIOD + body_len).collect(),
            body_len,
            next: 0,
        }
    }

    /// Overwrites the body of the last frame.
    pub(crate) fn replace_body(&mut self, frames: &mut [u8]) {
        let start = frames.len() - self.body_len;
        frames[start..].copy_from_slice(&self.bytes[self.next..][..self.body_len]);
        self.next = (self.next + self.body_len) % PERIOD;
    }
}
