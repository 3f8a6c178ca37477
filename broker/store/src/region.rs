//! A memory-mapped commit log file, to which records are appended. In simulations, heap memory (`HeapBytes`) takes the
//! place of the mapping.
//!
//! A [`Region`] has two parts, which meet at the offset `published`. Bytes below it never change again, and any thread
//! may read them. Only the single [`RegionWriter`] reads or writes the bytes above it. After writing, it increases
//! `published` with `Release`; readers load it with `Acquire`. So there is never a `&mut` to a published byte or a `&`
//! to an unpublished one, and the users of a region need no `unsafe`.
//!
//! The compiler cannot check that nothing else changes the file. The store's `lock` file keeps other processes out. In
//! this process only the commit log maps files, and each file once. If somebody truncates a mapped file by hand, the
//! process dies with SIGBUS, like any program that maps files.
//!
//! A write through a mapping also raises SIGBUS if the disk is full, so a file's blocks are allocated in advance. That
//! does not help on copy-on-write file systems (btrfs, ZFS), which need new blocks for each write. On those, a region
//! is a private *copy* of its file. Bytes are then published only after they are written to the file with system calls,
//! which can report errors ([`RegionWriter::save`]).
//!
//! The one exception to "published bytes never change" is the repair of a damaged record. If the disk has lost
//! published bytes, a repair writes the same bytes to the file again. By then no new reader gets that record from a
//! region.
#![allow(unsafe_code)]

use std::cell::UnsafeCell;
use std::fmt;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use memmap2::{MmapOptions, MmapRaw, UncheckedAdvice};

/// The memory of a region.
///
/// # Safety
/// `base` must point to `len` readable and writable bytes. As long as the value lives they must stay there, and change
/// only through it or according to the rules of this module.
pub(crate) unsafe trait RegionMemory: Send + Sync {
    fn base(&self) -> *mut u8;
    fn len(&self) -> usize;
    /// Pre-faults pages, so that writing to them does not wait for the disk. Changes no byte.
    fn populate(&self, range: Range<usize>, how: Populate) -> io::Result<()>;
    /// Removes pages from the memory of the process. The file keeps their content.
    fn release(&self, range: Range<usize>);
    /// Syncs a range of the file. `None` if this memory cannot do that.
    fn sync(&self, _range: Range<usize>) -> Option<io::Result<()>> {
        None
    }
}

/// How pages are pre-faulted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Populate {
    /// Writing to the pages causes no page fault. They are dirty, so the next sync writes them.
    ForWriting,
    /// The pages are in memory and clean. The first write to each causes a page fault.
    Clean,
}

/// For a region that is a private copy: writes bytes at an offset of the real file.
pub(crate) type WriteBack = Box<dyn Fn(&[u8], usize) -> io::Result<()> + Send + Sync>;

/// A file in memory. Bytes below [`Region::published`] can be read.
pub struct Region {
    memory: Box<dyn RegionMemory>,
    base: *mut u8,
    len: usize,
    published: AtomicUsize,
    has_writer: AtomicBool,
    is_copy: bool,
    /// The write-back function of a copy, stored here while there is no writer. The function keeps the file open, so it
    /// is dropped once the region is full.
    write_back: parking_lot::Mutex<Option<WriteBack>>,
}

// SAFETY: `base` points into `memory`, which is Send and Sync. `published` decides who may access it (see the module).
unsafe impl Send for Region {}
// SAFETY: as above.
unsafe impl Sync for Region {}

impl Region {
    pub(crate) fn new(memory: Box<dyn RegionMemory>, published: usize) -> Arc<Self> {
        Self::build(memory, published, None)
    }

    pub(crate) fn of_copy(
        memory: Box<dyn RegionMemory>,
        published: usize,
        write_back: WriteBack,
    ) -> Arc<Self> {
        Self::build(memory, published, Some(write_back))
    }

    fn build(
        memory: Box<dyn RegionMemory>,
        published: usize,
        write_back: Option<WriteBack>,
    ) -> Arc<Self> {
        let (base, len) = (memory.base(), memory.len());
        Arc::new(Self {
            memory,
            base,
            len,
            published: AtomicUsize::new(published.min(len)),
            has_writer: AtomicBool::new(false),
            is_copy: write_back.is_some(),
            write_back: write_back.into(),
        })
    }

    /// Length of the region, published or not.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Number of bytes that will not change any more.
    #[must_use]
    pub fn published(&self) -> usize {
        self.published.load(Ordering::Acquire)
    }

    /// Returns published bytes; `None` if a part of the range is not published.
    #[must_use]
    pub fn bytes(&self, range: Range<usize>) -> Option<&[u8]> {
        if range.start > range.end || range.end > self.published() {
            return None;
        }
        // SAFETY: the range lies below `published`, so inside the memory, initialised by the file, and unchanged from
        // here on; the memory lives as long as `self`.
        Some(unsafe { std::slice::from_raw_parts(self.base.add(range.start), range.len()) })
    }

    /// Returns published bytes that stay readable while the value lives, even if the file is deleted.
    #[must_use]
    pub fn slice(self: &Arc<Self>, range: Range<usize>) -> Option<Bytes> {
        self.span(range).map(Bytes::from_owner)
    }

    /// As [`Region::slice`], without an allocation.
    pub(crate) fn span(self: &Arc<Self>, range: Range<usize>) -> Option<PublishedBytes> {
        self.bytes(range.clone())?;
        Some(PublishedBytes {
            region: Arc::clone(self),
            range,
        })
    }

    /// Pre-faults the pages of a range.
    ///
    /// # Errors
    /// Any I/O error. A full or broken disk is reported here, whereas a write to the memory would end the process with
    /// a signal.
    pub fn populate(&self, range: Range<usize>, how: Populate) -> io::Result<()> {
        let end = range.end.min(self.len);
        if range.start >= end {
            Ok(())
        } else {
            self.memory.populate(range.start..end, how)
        }
    }

    /// Removes the pages of a range from the memory of the process. Reading them loads them again, which takes longer.
    pub fn release(&self, range: Range<usize>) {
        let end = range.end.min(self.len);
        if range.start < end {
            self.memory.release(range.start..end);
        }
    }

    /// Remaps the pages of a range as read-only, to make the following sync cheaper. The sync would otherwise
    /// write-protect each dirty page separately, with a TLB shootdown for each page. Remapping needs only one
    /// shootdown. Concurrent readers are merely delayed.
    ///
    /// # Errors
    /// If the pages could not be mapped now. They are then mapped when they are read.
    pub fn map_for_reading(&self, range: Range<usize>) -> io::Result<()> {
        if range.len() < rustix::param::page_size() {
            return Ok(());
        }
        self.release(range.clone());
        self.populate(range, Populate::Clean)
    }

    /// Syncs a range of the file, and the metadata that is needed to read it. Returns `None` if the region is a private
    /// copy or heap memory. Then the caller must sync the file.
    pub(crate) fn sync(&self, range: Range<usize>) -> Option<io::Result<()>> {
        match self.is_copy {
            true => None,
            false => self.memory.sync(range),
        }
    }

    /// Returns the only writer of this region, which continues at `published`. `None` if there is one already.
    #[must_use]
    pub fn writer(self: &Arc<Self>) -> Option<RegionWriter> {
        if self.has_writer.swap(true, Ordering::AcqRel) {
            return None;
        }
        Some(RegionWriter {
            written: self.published(),
            write_back: self.write_back.lock().take(),
            region: Arc::clone(self),
        })
    }
}

impl fmt::Debug for Region {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Region")
            .field("len", &self.len)
            .field("published", &self.published())
            .finish()
    }
}

/// Published bytes of a region. They keep the region alive. [`Bytes`] can be created from them.
#[derive(Debug)]
pub(crate) struct PublishedBytes {
    region: Arc<Region>,
    range: Range<usize>,
}

impl AsRef<[u8]> for PublishedBytes {
    fn as_ref(&self) -> &[u8] {
        self.region.bytes(self.range.clone()).unwrap_or_default()
    }
}

/// Writes after the published bytes of a region. Each region has only one.
pub struct RegionWriter {
    region: Arc<Region>,
    /// Number of written bytes, published or not.
    written: usize,
    write_back: Option<WriteBack>,
}

impl fmt::Debug for RegionWriter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("RegionWriter")
            .field("region", &self.region)
            .field("written", &self.written)
            .finish_non_exhaustive()
    }
}

impl RegionWriter {
    #[must_use]
    pub fn region(&self) -> &Arc<Region> {
        &self.region
    }

    /// Position of the next byte.
    #[must_use]
    pub fn position(&self) -> usize {
        self.written
    }

    /// Number of bytes left after the position.
    #[must_use]
    pub fn room(&self) -> usize {
        self.region.len - self.written
    }

    /// Returns the memory for the next `len` bytes, with the present content of the file; `None` if they do not fit.
    pub fn next(&mut self, len: usize) -> Option<&mut [u8]> {
        if len > self.room() {
            return None;
        }
        debug_assert!(self.written >= self.region.published());
        // SAFETY: the range is in the region at or above `published`, where only this writer reads or writes. `self` is
        // borrowed while the slice lives, so it can neither move `published` nor return the range again.
        Some(unsafe { std::slice::from_raw_parts_mut(self.region.base.add(self.written), len) })
    }

    /// Counts `len` bytes as written, at most up to the end of the region.
    pub fn advance(&mut self, len: usize) {
        debug_assert!(len <= self.room());
        self.written += len.min(self.room());
    }

    /// Discards what was written after `position`, an earlier value of [`RegionWriter::position`]. Nothing beyond it
    /// may have been published.
    pub fn rewind(&mut self, position: usize) {
        debug_assert!(position >= self.region.published() && position <= self.written);
        self.written = position.clamp(self.region.published(), self.written);
    }

    /// If the region is a copy of its file, writes the unpublished bytes to the file. Call it before
    /// [`RegionWriter::publish`].
    ///
    /// # Errors
    /// Any I/O error, for example if the disk is full.
    pub fn save(&self) -> io::Result<()> {
        let Some(write_back) = &self.write_back else {
            return Ok(());
        };
        let from = self.region.published();
        // SAFETY: the range is in the region above `published`, where only this writer writes, and it cannot write
        // while it is borrowed.
        let written =
            unsafe { std::slice::from_raw_parts(self.region.base.add(from), self.written - from) };
        write_back(written, from).inspect_err(|_| {
            // Recovery could mistake the partly written bytes for messages, so overwrite them with zeros. If that fails
            // too, as it may on a full disk, a refused message may be stored after all, as after a send that timed out.
            let _ = write_back(&vec![0; written.len()], from);
        })
    }

    /// Makes the written bytes visible to readers.
    pub fn publish(&mut self) {
        self.region.published.store(self.written, Ordering::Release);
    }
}

impl Drop for RegionWriter {
    fn drop(&mut self) {
        if self.region.published() < self.region.len {
            *self.region.write_back.lock() = self.write_back.take();
        }
        self.region.has_writer.store(false, Ordering::Release);
    }
}

struct Mapped {
    map: MmapRaw,
}

// SAFETY: the mapping stays at one address as long as the value lives. The module explains what else may change the
// file.
unsafe impl RegionMemory for Mapped {
    fn base(&self) -> *mut u8 {
        self.map.as_mut_ptr()
    }

    fn len(&self) -> usize {
        self.map.len()
    }

    fn populate(&self, range: Range<usize>, how: Populate) -> io::Result<()> {
        minimq_common::system::populate(&self.map, range, how == Populate::ForWriting)
    }

    fn sync(&self, range: Range<usize>) -> Option<io::Result<()>> {
        Some(self.map.flush_range(range.start, range.len()))
    }

    fn release(&self, range: Range<usize>) {
        // Only whole pages inside the range, because the pages at its borders are in use.
        let page = rustix::param::page_size();
        let (start, end) = (range.start.next_multiple_of(page), range.end / page * page);
        if start < end {
            // SAFETY: the file has the published bytes, so released pages are read from it again with the same content.
            let _ = unsafe {
                self.map
                    .unchecked_advise_range(UncheckedAdvice::DontNeed, start, end - start)
            };
        }
    }
}

/// The file must be at least `len` bytes long.
pub(crate) fn map_file(file: &File, len: usize) -> io::Result<Box<dyn RegionMemory>> {
    Ok(Box::new(Mapped {
        map: MmapOptions::new().len(len).map_raw(file)?,
    }))
}

/// As [`map_file`], but writes to the memory do not reach the file.
pub(crate) fn map_copy(file: &File, len: usize) -> io::Result<Box<dyn RegionMemory>> {
    let mut options = MmapOptions::new();
    // SAFETY: the module explains what else may change the file.
    let map = unsafe { options.len(len).no_reserve_swap().map_copy(file)? };
    Ok(Box::new(Mapped { map: map.into() }))
}

/// The content of a simulated file.
///
/// [`HeapBytes::read`] and [`HeapBytes::write`] follow the rule of this module: nothing is written below a region's
/// `published`, and only its writer reads or writes above it.
pub(crate) struct HeapBytes {
    bytes: Box<[UnsafeCell<u8>]>,
}

// SAFETY: these are plain bytes, and the rule above decides who may access them.
unsafe impl Sync for HeapBytes {}

impl HeapBytes {
    pub(crate) fn zeroed(len: usize) -> Self {
        // SAFETY: zero is a valid byte, and a cell has the layout of its content.
        let bytes = unsafe { Box::new_zeroed_slice(len).assume_init() };
        Self { bytes }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn read(&self, buffer: &mut [u8], offset: usize) -> usize {
        let from = self.bytes.get(offset..).unwrap_or_default();
        let len = from.len().min(buffer.len());
        // SAFETY: both sides have `len` bytes, and nobody writes to the source (see the type).
        unsafe {
            std::ptr::copy_nonoverlapping(from.as_ptr().cast::<u8>(), buffer.as_mut_ptr(), len)
        };
        len
    }

    pub(crate) fn write(&self, bytes: &[u8], offset: usize) -> usize {
        let to = self.bytes.get(offset..).unwrap_or_default();
        let len = to.len().min(bytes.len());
        // SAFETY: both sides have `len` bytes. Cells may be written through a shared reference, and nobody else
        // accesses them (see the type).
        unsafe {
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), to.as_ptr().cast::<u8>().cast_mut(), len)
        };
        len
    }
}

struct Heap {
    bytes: Arc<HeapBytes>,
}

// SAFETY: the boxed cells stay at one address as long as the Arc lives.
unsafe impl RegionMemory for Heap {
    fn base(&self) -> *mut u8 {
        self.bytes.bytes.as_ptr().cast::<u8>().cast_mut()
    }

    fn len(&self) -> usize {
        self.bytes.len()
    }

    fn populate(&self, _range: Range<usize>, _how: Populate) -> io::Result<()> {
        Ok(())
    }

    fn release(&self, _range: Range<usize>) {}
}

pub(crate) fn map_heap(bytes: Arc<HeapBytes>) -> Box<dyn RegionMemory> {
    Box::new(Heap { bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(len: usize, published: usize) -> Arc<Region> {
        Region::new(map_heap(Arc::new(HeapBytes::zeroed(len))), published)
    }

    #[test]
    fn bytes_are_readable_once_published_and_not_before() {
        let region = region(16, 0);
        let mut writer = region.writer().unwrap();
        writer.next(3).unwrap().copy_from_slice(b"abc");
        writer.advance(3);
        assert_eq!(region.bytes(0..3), None);
        writer.publish();
        assert_eq!(region.bytes(0..3), Some(&b"abc"[..]));
        assert_eq!(region.bytes(0..4), None);
    }

    #[test]
    fn a_region_has_one_writer_which_continues_where_the_last_one_stopped() {
        let region = region(16, 4);
        let mut writer = region.writer().unwrap();
        assert!(region.writer().is_none());
        assert_eq!((writer.position(), writer.room()), (4, 12));
        assert!(writer.next(13).is_none());
        writer.next(2).unwrap().fill(7);
        writer.advance(2);
        writer.rewind(5);
        writer.publish();
        drop(writer);
        assert_eq!(region.writer().unwrap().position(), 5);
    }

    #[test]
    fn pages_mapped_for_reading_keep_their_content_and_more_can_be_written_after_them() {
        let file = tempfile::tempfile().unwrap();
        let len = 16 * rustix::param::page_size();
        file.set_len(len as u64).unwrap();
        let region = Region::new(map_file(&file, len).unwrap(), 0);
        let mut writer = region.writer().unwrap();
        let mut write = |byte: u8| {
            writer.next(len / 2 - 1).unwrap().fill(byte);
            writer.advance(len / 2 - 1);
            writer.publish();
        };
        write(7);
        let held = region.slice(0..len / 2 - 1).unwrap();
        region.map_for_reading(0..len / 2 - 1).unwrap();
        write(8);
        region.map_for_reading(0..len).unwrap();
        assert!(held.iter().all(|byte| *byte == 7));
        let (first, second) = region.bytes(0..len - 2).unwrap().split_at(len / 2 - 1);
        assert!(first.iter().all(|byte| *byte == 7) && second.iter().all(|byte| *byte == 8));
    }

    #[test]
    fn only_a_shared_mapping_syncs_its_file() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(8192).unwrap();
        let shared = Region::new(map_file(&file, 8192).unwrap(), 0);
        assert!(matches!(shared.sync(100..5000), Some(Ok(()))));
        // msync would report success for a private mapping, and write nothing.
        let copy = Region::of_copy(map_copy(&file, 8192).unwrap(), 0, Box::new(|_, _| Ok(())));
        assert!(copy.sync(100..5000).is_none());
    }

    #[test]
    fn a_slice_outlives_the_handle_and_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("f");
        std::fs::write(&path, vec![7; 8192]).unwrap();
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let region = Region::new(map_file(&file, 8192).unwrap(), 8192);
        region.populate(0..8192, Populate::ForWriting).unwrap();
        let slice = region.slice(4000..4200).unwrap();
        region.release(0..8192);
        std::fs::remove_file(&path).unwrap();
        drop((region, file));
        assert_eq!(&slice[..], &[7; 200]);
    }
}
