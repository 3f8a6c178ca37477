//! A pool of buffers for bytes read from commit-log files. A buffer is reused when its last slice is dropped.

use std::sync::Arc;

use bytes::Bytes;
use memmap2::MmapMut;
use parking_lot::Mutex;

/// Length of a pooled buffer. A longer read gets a buffer of its own, which is not reused.
pub(super) const BUFFER_LEN: usize = 68 * 1024;

const MAX_FREE_BUFFERS: usize = 64;

enum Buffer {
    /// An anonymous mapping. Unlike allocator memory, it returns to the system as soon as it is freed. It is also
    /// page-aligned. Allocators put large buffers up to 16 bytes past a page boundary, and some AMD processors copy
    /// four times slower from a page boundary to such an address.
    Pages(MmapMut),
    /// Used for a buffer longer than [`BUFFER_LEN`], or if the mapping fails.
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

#[derive(Debug, Default)]
pub(super) struct BufferPool {
    free: Mutex<Vec<MmapMut>>,
}

struct PooledBuffer {
    buffer: Buffer,
    filled_len: usize,
    pool: Arc<BufferPool>,
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        self.buffer
            .bytes()
            .get(..self.filled_len)
            .unwrap_or_default()
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let buffer = std::mem::replace(&mut self.buffer, Buffer::Heap(Vec::new()));
        if let Buffer::Pages(pages) = buffer {
            self.pool.recycle(pages);
        }
    }
}

impl BufferPool {
    /// Calls `fill` with a buffer of `len` bytes, and returns the filled part. `fill` returns how many bytes it has
    /// written.
    pub(super) fn fill_buffer<E>(
        self: &Arc<Self>,
        len: usize,
        fill: impl FnOnce(&mut [u8]) -> Result<usize, E>,
    ) -> Result<Bytes, E> {
        let free = match len <= BUFFER_LEN {
            true => self.free.lock().pop(),
            false => None,
        };
        let mut pooled = PooledBuffer {
            buffer: free.map_or_else(|| Buffer::new(len), Buffer::Pages),
            filled_len: 0,
            pool: Arc::clone(self),
        };
        let buffer = pooled.buffer.bytes_mut().get_mut(..len);
        pooled.filled_len = fill(buffer.unwrap_or_default())?.min(len);
        Ok(Bytes::from_owner(pooled))
    }

    fn recycle(&self, pages: MmapMut) {
        let mut free = self.free.lock();
        if free.len() < MAX_FREE_BUFFERS {
            free.push(pages);
        }
    }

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
            pool.fill_buffer(len, |b| {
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
