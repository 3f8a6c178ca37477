//! Buffers for bytes read from files. A buffer is reused when its last slice is dropped.

use std::sync::Arc;

use bytes::Bytes;
use memmap2::MmapMut;
use parking_lot::Mutex;

/// Length of a buffer that is kept. A longer one is only used once.
pub(super) const BUFFER_LEN: usize = 68 * 1024;

/// Maximum number of buffers kept.
const KEPT: usize = 64;

/// Memory for bytes of a file.
enum Buffer {
    /// Pages from the system. Unlike an allocator's memory they go back to it as soon as they are freed. They also start at the
    /// start of a page: some AMD processors copy from there four times slower to a place up to 16 bytes behind the start of
    /// one, and that is where an allocator puts large buffers.
    Pages(MmapMut),
    /// Longer than [`BUFFER_LEN`], or the system gives no pages.
    Heap(Vec<u8>),
}

impl Buffer {
    fn new(len: usize) -> Self {
        let pages = (len <= BUFFER_LEN).then(|| MmapMut::map_anon(BUFFER_LEN).ok());
        let heap = || Self::Heap(vec![0; len]);
        pages.flatten().map_or_else(heap, Self::Pages)
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::Pages(pages) => pages,
            Self::Heap(bytes) => bytes,
        }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Pages(pages) => pages,
            Self::Heap(bytes) => bytes,
        }
    }
}

/// Buffers that are not in use.
#[derive(Debug, Default)]
pub(super) struct BufferPool {
    free: Mutex<Vec<MmapMut>>,
}

/// A buffer in use. It returns to its pool when it is dropped.
struct Pooled {
    buffer: Buffer,
    used: usize,
    pool: Arc<BufferPool>,
}

impl AsRef<[u8]> for Pooled {
    fn as_ref(&self) -> &[u8] {
        self.buffer.bytes().get(..self.used).unwrap_or_default()
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        let buffer = std::mem::replace(&mut self.buffer, Buffer::Heap(Vec::new()));
        if let Buffer::Pages(pages) = buffer {
            self.pool.give_back(pages);
        }
    }
}

impl BufferPool {
    /// Lets `fill` write to a buffer of `len` bytes and return how many it has written.
    pub(super) fn filled<E>(
        self: &Arc<Self>,
        len: usize,
        fill: impl FnOnce(&mut [u8]) -> Result<usize, E>,
    ) -> Result<Bytes, E> {
        let free = match len <= BUFFER_LEN {
            true => self.free.lock().pop(),
            false => None,
        };
        let mut pooled = Pooled {
            buffer: free.map_or_else(|| Buffer::new(len), Buffer::Pages),
            used: 0,
            pool: Arc::clone(self),
        };
        let buffer = pooled.buffer.bytes_mut().get_mut(..len);
        pooled.used = fill(buffer.unwrap_or_default())?.min(len);
        Ok(Bytes::from_owner(pooled))
    }

    fn give_back(&self, pages: MmapMut) {
        let mut free = self.free.lock();
        if free.len() < KEPT {
            free.push(pages);
        }
    }

    /// Frees all buffers that are not in use.
    pub(super) fn clear(&self) {
        self.free.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_after_all_its_slices_are_dropped() {
        let pool = Arc::<BufferPool>::default();
        let fill = |byte: u8, len| {
            pool.filled(len, |b| {
                Ok::<_, ()>({
                    b.fill(byte);
                    b.len()
                })
            })
            .unwrap()
        };
        let first = fill(1, 100);
        let part = first.slice(10..20);
        drop(first);
        assert_eq!(pool.free.lock().len(), 0);
        assert_eq!(part, [1; 10][..]);
        drop(part);
        assert_eq!(pool.free.lock().len(), 1);
        drop(fill(2, 200));
        assert_eq!(pool.free.lock().len(), 1);
        drop(fill(3, BUFFER_LEN + 1));
        assert_eq!(pool.free.lock().len(), 1, "a long one is not kept");
        pool.clear();
        assert_eq!(pool.free.lock().len(), 0);
    }
}
