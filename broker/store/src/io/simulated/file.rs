//! A file of a simulated disk. Its *live* content is what reads return, and its *durable* content is what was synced.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;

use super::faults::{Faults, Operation};
use crate::io::DiskFile;
use crate::region::{HeapBytes, Region, map_heap};

/// A sector is either written as a whole or lost.
const SECTOR: usize = 512;

pub(super) struct SimulatedFile {
    live: Mutex<Arc<HeapBytes>>,
    durable: Mutex<Vec<u8>>,
    /// The numbers of the sectors that have been written. Any other sector of zeros is a hole.
    written: Mutex<BTreeSet<usize>>,
    /// The file's mapping. Only the bytes below its published end are complete. Later ones still belong to the
    /// mapping's writer, so a sync does not make them durable.
    region: Mutex<Option<std::sync::Weak<Region>>>,
    modified: Mutex<SystemTime>,
    faults: Arc<Faults>,
}

impl SimulatedFile {
    /// Sectors of zeros become holes, as in a sparse copy of a file.
    pub(super) fn with_content(content: Vec<u8>, faults: Arc<Faults>) -> Self {
        let live = HeapBytes::zeroed(content.len());
        live.write(&content, 0);
        Self {
            live: Mutex::new(Arc::new(live)),
            durable: Mutex::new(content),
            written: Mutex::default(),
            region: Mutex::new(None),
            modified: Mutex::new(SystemTime::now()),
            faults,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.live.lock().len()
    }

    fn readable_end(&self) -> usize {
        match self
            .region
            .lock()
            .as_ref()
            .and_then(std::sync::Weak::upgrade)
        {
            Some(region) => region.published(),
            None => usize::MAX,
        }
    }

    pub(super) fn live_content(&self) -> Vec<u8> {
        let live = Arc::clone(&self.live.lock());
        let mut content = vec![0; live.len()];
        let end = self.readable_end().min(content.len());
        live.read(content.get_mut(..end).unwrap_or_default(), 0);
        content
    }

    /// `keep` decides whether an unsynced length, and then each unsynced sector, survives.
    pub(super) fn content_after_power_cut(&self, keep: &mut dyn FnMut() -> bool) -> Vec<u8> {
        let live = Arc::clone(&self.live.lock());
        let mut live_bytes = vec![0; live.len()];
        live.read(&mut live_bytes, 0);
        let mut content = self.durable.lock().clone();
        if content.len() != live_bytes.len() && keep() {
            content.resize(live_bytes.len(), 0);
        }
        for (old, new) in content.chunks_mut(SECTOR).zip(live_bytes.chunks(SECTOR)) {
            let len = old.len().min(new.len());
            let (Some(old), Some(new)) = (old.get_mut(..len), new.get(..len)) else {
                continue;
            };
            if old != new && keep() {
                old.copy_from_slice(new);
            }
        }
        content
    }

    fn resize(&self, len: usize) -> io::Result<()> {
        let mut live = self.live.lock();
        if live.len() == len {
            return Ok(());
        }
        if len > live.len() {
            self.faults.allocate_space((len - live.len()) as u64)?;
        } else {
            self.faults.release_space((live.len() - len) as u64);
            self.written.lock().split_off(&len.div_ceil(SECTOR));
        }
        let mut content = vec![0; live.len().min(len)];
        live.read(&mut content, 0);
        let resized = HeapBytes::zeroed(len);
        resized.write(&content, 0);
        *live = Arc::new(resized);
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct OpenFile {
    pub(super) path: PathBuf,
    pub(super) file: Arc<SimulatedFile>,
}

impl fmt::Debug for OpenFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(formatter)
    }
}

impl OpenFile {
    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file
            .faults
            .begin_operation(Operation::Write, &self.path)?;
        let end = offset as usize + bytes.len();
        if end > self.file.len() {
            self.file.resize(end)?;
        }
        self.file.live.lock().write(bytes, offset as usize);
        let sectors = offset as usize / SECTOR..end.div_ceil(SECTOR);
        self.file.written.lock().extend(sectors);
        *self.file.modified.lock() = SystemTime::now();
        Ok(())
    }
}

impl DiskFile for OpenFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file
            .faults
            .begin_operation(Operation::Allocate, &self.path)?;
        self.file.resize(len as usize)
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        self.file
            .faults
            .begin_operation(Operation::Allocate, &self.path)?;
        self.file
            .resize(self.file.len().max((offset + len) as usize))
    }

    fn zero(&self, offset: u64, len: u64) -> io::Result<()> {
        let len = len.min((self.file.len() as u64).saturating_sub(offset));
        self.write(&vec![0; len as usize], offset)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file
            .faults
            .begin_operation(Operation::Read, &self.path)?;
        Ok(self.file.live.lock().read(buffer, offset as usize))
    }

    fn read_at_nowait(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read_at(buffer, offset)
    }

    /// As on Linux, the answer is known only if the file has no other hole.
    fn trailing_hole(&self) -> Option<u64> {
        let live = Arc::clone(&self.file.live.lock());
        let readable_end = self.file.readable_end();
        let written = self.file.written.lock();
        let has_only_zeros = |start: usize| {
            let mut sector = [0; SECTOR];
            let len = SECTOR.min(readable_end.saturating_sub(start));
            live.read(sector.get_mut(..len).unwrap_or_default(), start);
            sector == [0; SECTOR]
        };
        let mut holes = (0..live.len().div_ceil(SECTOR))
            .map(|number| !written.contains(&number) && has_only_zeros(number * SECTOR));
        let first = holes.position(|is_hole| is_hole)?;
        holes
            .all(|is_hole| is_hole)
            .then_some((first * SECTOR) as u64)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        // Only bytes that were published before the sync are durable after it.
        let published = self.file.readable_end();
        self.file.faults.wait_while_syncs_blocked();
        self.file
            .faults
            .begin_operation(Operation::Sync, &self.path)?;
        let live = Arc::clone(&self.file.live.lock());
        let mut durable = self.file.durable.lock();
        durable.resize(live.len(), 0);
        let end = published.min(live.len());
        live.read(durable.get_mut(..end).unwrap_or_default(), 0);
        Ok(())
    }

    fn modified(&self) -> io::Result<SystemTime> {
        Ok(*self.file.modified.lock())
    }

    fn map(&self, published: usize) -> io::Result<Arc<Region>> {
        let live = Arc::clone(&self.file.live.lock());
        let region = if self.file.faults.rules.lock().maps_copies {
            let mut content = vec![0; live.len()];
            live.read(&mut content, 0);
            let copy = HeapBytes::zeroed(content.len());
            copy.write(&content, 0);
            let file = self.clone();
            let save = move |bytes: &[u8], at: usize| file.write(bytes, at as u64);
            Region::of_copy(map_heap(Arc::new(copy)), published, Box::new(save))
        } else {
            Region::new(map_heap(live), published)
        };
        *self.file.region.lock() = Some(Arc::downgrade(&region));
        Ok(region)
    }
}
