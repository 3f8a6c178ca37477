//! The read buffer of a connection. Splits the received bytes into frames without copying, and adapts the buffer's size
//! to the traffic.
//!
//! The owner of the socket runs this loop:
//!
//! 1. Take frames with `next_frame`, until it returns `None`.
//! 2. Read from the socket into the buffer that `prepare_read` returns.
//! 3. Call `record_read` if bytes have arrived, or `shrink_when_idle` if the read would block.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use minimq_protocol::FrameError;
use minimq_protocol::wire::frame;
use minimq_protocol::wire::frame::Check;

use crate::budget::Budgets;
use crate::buffer_pool;

/// While a connection waits for the rest of a frame, a buffer of at most this size does not count against the budget.
const MAX_UNBUDGETED_BYTES: usize = 16 << 10;
/// After this many reads in a row that fill little of the buffer, a smaller buffer is used.
const SHRINK_AFTER: u8 = 16;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BudgetExhausted {
    pub(crate) frame_len: usize,
}

pub(crate) struct Reader {
    buffer: BytesMut,
    /// The size class of the next buffer from `buffer_pool`. It adapts to how much the peer sends at a time.
    size_class: usize,
    /// The number of consecutive reads that filled little of the buffer.
    small_reads: u8,
    /// Length of the incomplete frame at the front of the buffer, as far as known.
    next_frame_len: usize,
    max_frame_len: usize,
    budgets: Arc<Budgets>,
    /// Bytes taken from the budget for the incomplete frame.
    reserved: usize,
    /// Whether the buffer was allocated for one large frame, outside the pool.
    is_unpooled: bool,
}

impl Reader {
    pub(crate) fn new(max_frame_len: usize, budgets: Arc<Budgets>) -> Self {
        Self {
            buffer: BytesMut::new(),
            size_class: buffer_pool::SMALLEST_CLASS,
            small_reads: 0,
            next_frame_len: 0,
            max_frame_len,
            budgets,
            reserved: 0,
            is_unpooled: false,
        }
    }

    /// Returns the buffer, with room at its end for the next read.
    pub(crate) fn prepare_read(&mut self) -> Result<&mut BytesMut, BudgetExhausted> {
        let size = buffer_pool::size_of_class(self.size_class);
        let buffered = self.buffer.len();
        let spare = self.buffer.capacity() - buffered;
        let missing_bytes = self.next_frame_len.saturating_sub(buffered).max(1);
        let is_cheap_to_copy = buffered < size / 4;
        let has_little_room = spare < size / 2;
        if self.next_frame_len > buffer_pool::size_of_class(buffer_pool::LARGEST_CLASS) {
            // For a frame larger than any pooled buffer, grow the buffer only when it is full. A peer that merely
            // announces a large frame therefore gets no memory for it.
            if spare == 0 {
                self.grow_to(self.next_frame_len.min((4 * buffered).max(1 << 20)))?;
            }
        } else if spare < missing_bytes || (is_cheap_to_copy && has_little_room) {
            let class = if self.next_frame_len > size {
                self.size_class + 1
            } else {
                self.size_class
            };
            self.move_to(
                buffer_pool::take(class.min(buffer_pool::LARGEST_CLASS)),
                missing_bytes,
            );
        }
        Ok(&mut self.buffer)
    }

    fn move_to(&mut self, mut fresh: BytesMut, missing_bytes: usize) {
        fresh.extend_from_slice(&self.buffer);
        fresh.reserve(missing_bytes);
        self.replace(fresh);
    }

    fn replace(&mut self, fresh: BytesMut) {
        let old = std::mem::replace(&mut self.buffer, fresh);
        if !std::mem::take(&mut self.is_unpooled) {
            buffer_pool::recycle(old);
        }
    }

    fn grow_to(&mut self, capacity: usize) -> Result<(), BudgetExhausted> {
        // The smaller buffer is freed when the larger one replaces it, so only the difference counts.
        let extra_bytes = capacity - self.reserved.min(capacity);
        if !self.budgets.partial_frames.try_reserve(extra_bytes) {
            return Err(BudgetExhausted {
                frame_len: self.next_frame_len,
            });
        }
        let mut fresh = BytesMut::with_capacity(capacity);
        fresh.extend_from_slice(&self.buffer);
        self.replace(fresh);
        self.is_unpooled = true;
        self.reserved += extra_bytes;
        Ok(())
    }

    /// `room` is the number of bytes that the read could have returned. A read that fills the buffer raises the size
    /// class of later buffers, and many small reads in a row lower it.
    pub(crate) fn record_read(&mut self, read: usize, room: usize) {
        if read == room {
            self.size_class = (self.size_class + 1).min(buffer_pool::LARGEST_CLASS);
            self.small_reads = 0;
        } else if read < buffer_pool::size_of_class(self.size_class) / 8 {
            self.small_reads += 1;
            if self.small_reads >= SHRINK_AFTER {
                self.small_reads = 0;
                self.size_class = self.size_class.saturating_sub(1);
            }
        } else {
            self.small_reads = 0;
        }
    }

    /// Takes the next complete frame, including its length field. `None` means that more bytes are needed.
    pub(crate) fn next_frame(&mut self) -> Result<Option<Bytes>, FrameError> {
        match frame::check(&self.buffer, self.max_frame_len)? {
            Check::Incomplete { need } => {
                self.next_frame_len = need;
                Ok(None)
            }
            Check::Whole { len } => {
                self.next_frame_len = 0;
                if self.reserved > 0 {
                    self.budgets
                        .partial_frames
                        .release(std::mem::take(&mut self.reserved));
                }
                Ok(Some(self.buffer.split_to(len).freeze()))
            }
        }
    }

    pub(crate) fn has_partial_frame(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Called when the socket has nothing more to read for now. Keeps as little memory as possible, and counts it
    /// against the budget.
    pub(crate) fn shrink_when_idle(&mut self) -> Result<(), BudgetExhausted> {
        let (buffered, capacity) = (self.buffer.len(), self.buffer.capacity());
        if buffered == 0 {
            if capacity > 0 || self.is_unpooled {
                self.replace(BytesMut::new());
            }
            return Ok(());
        }
        if !self.is_unpooled && buffered <= capacity / 4 {
            let compact = BytesMut::from(&self.buffer[..]);
            self.replace(compact);
        }
        let extra_bytes = self.buffer.capacity().saturating_sub(self.reserved);
        if extra_bytes > MAX_UNBUDGETED_BYTES {
            if !self.budgets.partial_frames.try_reserve(extra_bytes) {
                return Err(BudgetExhausted {
                    frame_len: self.next_frame_len,
                });
            }
            self.reserved += extra_bytes;
        }
        Ok(())
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.budgets.partial_frames.release(self.reserved);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;

    struct Random(u64);

    impl Random {
        fn below(&mut self, limit: usize) -> usize {
            self.0 = self
                .0
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (self.0 >> 33) as usize % limit
        }
    }

    fn frame(number: u32, len: usize) -> Vec<u8> {
        let mut frame = ((len - 4) as u32).to_be_bytes().to_vec();
        let zero_header_len = [0, 0, 0, 0];
        frame.extend_from_slice(&zero_header_len);
        frame.append(&mut number.to_be_bytes().repeat(len / 4));
        frame.truncate(len);
        frame
    }

    #[test]
    fn frames_of_all_sizes_come_out_as_they_went_in_however_they_are_cut() {
        let budgets = Arc::new(Budgets {
            partial_frames: Budget::new(64 << 20),
            queued: Budget::new(0),
        });
        let mut random = Random(7);
        for round in 0..20 {
            let mut reader = Reader::new(16 << 20, budgets.clone());
            let sizes = [40, 3_000, 70_000, 300_000, 2_000_000];
            let largest = sizes[round % sizes.len()];
            let frames: Vec<_> = (0..40)
                .map(|number| frame(number, 8 + random.below(largest)))
                .collect();
            let stream = frames.concat();
            let (mut at, mut found, mut kept) = (0, 0, Vec::new());
            while at < stream.len() {
                let room = reader.prepare_read().expect("room");
                let spare = room.capacity() - room.len();
                assert!(spare > 0);
                let read = (1 + random.below(2 * largest))
                    .min(spare)
                    .min(stream.len() - at);
                room.extend_from_slice(&stream[at..at + read]);
                at += read;
                reader.record_read(read, spare);
                while let Some(frame) = reader.next_frame().expect("a frame") {
                    assert!(frame == frames[found], "frame {found} of round {round}");
                    found += 1;
                    // Keep some frames alive for a while, since they share the memory of the reader's buffers.
                    if random.below(4) == 0 {
                        kept.push(frame);
                    }
                }
                if random.below(3) == 0 {
                    reader.shrink_when_idle().expect("the budget has room");
                }
                if random.below(5) == 0 {
                    kept.clear();
                }
            }
            assert_eq!((found, reader.has_partial_frame()), (frames.len(), false));
            assert_eq!(budgets.partial_frames.used(), 0);
        }
    }

    #[test]
    fn a_begun_frame_is_accounted_for_and_given_back_when_its_connection_goes() {
        let budgets = Arc::new(Budgets {
            partial_frames: Budget::new(3 << 20),
            queued: Budget::new(0),
        });
        // Returns a reader that has received all but the last byte of a frame.
        let begin = |len: usize| {
            let mut reader = Reader::new(16 << 20, budgets.clone());
            let bytes = frame(1, len);
            let mut left = &bytes[..len - 1];
            while !left.is_empty() {
                let room = reader.prepare_read()?;
                let part = left.len().min(room.capacity() - room.len());
                room.extend_from_slice(&left[..part]);
                left = &left[part..];
                assert_eq!(reader.next_frame(), Ok(None));
                reader.shrink_when_idle()?;
            }
            Ok(reader)
        };
        let small = begin(10_000).expect("a small frame needs no budget");
        assert_eq!(budgets.partial_frames.used(), 0);
        let middle = begin(200_000).expect("room");
        assert!(
            (200_000..600_000).contains(&budgets.partial_frames.used()),
            "{}",
            budgets.partial_frames.used()
        );
        let large = begin(2 << 20).expect("room");
        assert_eq!(
            begin(2 << 20).err(),
            Some(BudgetExhausted { frame_len: 2 << 20 })
        );
        drop((small, middle, large));
        assert_eq!(budgets.partial_frames.used(), 0);
    }
}
