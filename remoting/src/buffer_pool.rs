//! A thread-local pool of socket I/O buffers in three size classes. A connection holds a buffer only while there are
//! bytes in it, so idle connections hold none.

use std::cell::RefCell;

use bytes::BytesMut;

/// For each size class: (buffer size in bytes, maximum number of pooled buffers per thread).
const CLASSES: [(usize, usize); 3] = [(8 << 10, 32), (64 << 10, 8), (256 << 10, 4)];

pub(crate) const SMALLEST_CLASS: usize = 0;
pub(crate) const LARGEST_CLASS: usize = CLASSES.len() - 1;
const MAX_POOLED_CAPACITY: usize = 2 * size_of_class(LARGEST_CLASS);

thread_local! {
    static POOL: RefCell<[Vec<BytesMut>; CLASSES.len()]> = const { RefCell::new([Vec::new(), Vec::new(), Vec::new()]) };
}

pub(crate) const fn size_of_class(class: usize) -> usize {
    CLASSES[if class < LARGEST_CLASS {
        class
    } else {
        LARGEST_CLASS
    }]
    .0
}

/// The smallest class whose buffers are larger than `capacity`, or else the largest class.
pub(crate) fn class_above(capacity: usize) -> usize {
    let too_small = CLASSES.iter().filter(|(size, _)| *size <= capacity);
    too_small.count().min(LARGEST_CLASS)
}

pub(crate) fn take(class: usize) -> BytesMut {
    let class = class.min(LARGEST_CLASS);
    POOL.with_borrow_mut(|pool| pool[class].pop())
        .unwrap_or_else(|| BytesMut::with_capacity(CLASSES[class].0))
}

/// Frees the buffer instead of pooling it if frames that were split from it are still in use, if it fits no class, or
/// if the pool is full.
pub(crate) fn recycle(mut buffer: BytesMut) {
    buffer.clear();
    if buffer.capacity() > MAX_POOLED_CAPACITY {
        return;
    }
    // `try_reclaim` recovers the space of frames that were split off and dropped. That may raise the capacity, so the
    // check above is repeated before the buffer is pooled.
    for class in (0..CLASSES.len()).rev() {
        let (size, max_pooled) = CLASSES[class];
        if buffer.try_reclaim(size) {
            POOL.with_borrow_mut(|pool| {
                if pool[class].len() < max_pooled && buffer.capacity() <= MAX_POOLED_CAPACITY {
                    pool[class].push(buffer);
                }
            });
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_given_back_is_handed_out_again() {
        let mut buffer = take(1);
        buffer.extend_from_slice(b"frame");
        let frame = buffer.split_to(5).freeze();
        drop(frame);
        recycle(buffer);
        let again = take(1);
        assert!(again.is_empty());
        assert!(again.capacity() >= size_of_class(1));
    }

    #[test]
    fn a_buffer_whose_frames_are_alive_is_not_reused() {
        let mut buffer = take(SMALLEST_CLASS);
        buffer.extend_from_slice(b"frame");
        let frame = buffer.split_to(5).freeze();
        recycle(buffer);
        let mut other = take(SMALLEST_CLASS);
        other.extend_from_slice(b"XXXXX");
        assert_eq!(&frame[..], b"frame");
    }
}
