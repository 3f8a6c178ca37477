//! A write-back cache for the hash slots of an index file.
//!
//! Slots are cached in pages of 4 KiB. A page is read when it is first changed and written when the file is flushed, so
//! that adding a key usually needs no system call.

use std::io;

use super::layout::{Geometry, SLOT_LEN};
use crate::io::DiskFile;

pub(super) const SLOTS_PER_PAGE: usize = 1024;
/// A fast path for empty pages, which are most pages of a small store. Converting them slot by slot would take a second
/// for each file in an unoptimised build.
const EMPTY_PAGE: [u8; SLOTS_PER_PAGE * SLOT_LEN as usize] = [0; _];

#[derive(Debug)]
struct Page {
    slots: Box<[u32; SLOTS_PER_PAGE]>,
    dirty: bool,
}

#[derive(Debug)]
pub(super) struct Slots {
    geometry: Geometry,
    pages: Vec<Option<Page>>,
}

impl Slots {
    pub(super) fn new(geometry: Geometry) -> Self {
        let pages = (geometry.slots as usize).div_ceil(SLOTS_PER_PAGE);
        Self {
            geometry,
            pages: (0..pages).map(|_| None).collect(),
        }
    }

    /// Reads one slot, without adding its page to the cache.
    pub(super) fn get(&self, slot: u32, file: &dyn DiskFile) -> io::Result<u32> {
        if let Some(Some(page)) = self.pages.get(slot as usize / SLOTS_PER_PAGE) {
            return Ok(page.slots[slot as usize % SLOTS_PER_PAGE]);
        }
        let mut bytes = [0; SLOT_LEN as usize];
        file.read_at(&mut bytes, self.geometry.slot_position(slot))?;
        Ok(u32::from_be_bytes(bytes))
    }

    /// The slot values of a page. The last page may extend beyond the slots.
    pub(super) fn page(
        &self,
        number: usize,
        file: &dyn DiskFile,
    ) -> io::Result<Box<[u32; SLOTS_PER_PAGE]>> {
        match self.pages.get(number) {
            Some(Some(page)) => Ok(page.slots.clone()),
            _ => Ok(read_page(
                file,
                self.geometry
                    .slot_position((number * SLOTS_PER_PAGE) as u32),
            )?
            .slots),
        }
    }

    pub(super) fn get_mut(&mut self, slot: u32, file: &dyn DiskFile) -> io::Result<&mut u32> {
        let (number, index_in_page) = (
            slot as usize / SLOTS_PER_PAGE,
            slot as usize % SLOTS_PER_PAGE,
        );
        let cached = self
            .pages
            .get_mut(number)
            .ok_or(io::ErrorKind::InvalidInput)?;
        let page = match cached {
            Some(page) => page,
            None => cached.insert(read_page(
                file,
                self.geometry
                    .slot_position((number * SLOTS_PER_PAGE) as u32),
            )?),
        };
        page.dirty = true;
        Ok(&mut page.slots[index_in_page])
    }

    pub(super) fn reset(&mut self) {
        for page in &mut self.pages {
            *page = Some(Page {
                slots: Box::new([0; SLOTS_PER_PAGE]),
                dirty: true,
            });
        }
    }

    /// Adjacent pages are written together.
    pub(super) fn write_dirty_pages(&mut self, file: &dyn DiskFile) -> io::Result<()> {
        let mut bytes = Vec::new();
        let mut run_start = 0;
        // The extra iteration after the last page writes the dirty pages that are still in `bytes`.
        for number in 0..=self.pages.len() {
            match self
                .pages
                .get(number)
                .and_then(Option::as_ref)
                .filter(|p| p.dirty)
            {
                Some(page) => {
                    if bytes.is_empty() {
                        run_start = number;
                    }
                    // The last page may reach beyond the slots.
                    let used = (self.geometry.slots as usize - number * SLOTS_PER_PAGE)
                        .min(SLOTS_PER_PAGE);
                    if *page.slots == [0; SLOTS_PER_PAGE] {
                        bytes.extend_from_slice(&EMPTY_PAGE[..used * SLOT_LEN as usize]);
                    } else {
                        bytes.extend(page.slots[..used].iter().flat_map(|s| s.to_be_bytes()));
                    }
                }
                None if !bytes.is_empty() => {
                    file.write_all_at(
                        &bytes,
                        self.geometry
                            .slot_position((run_start * SLOTS_PER_PAGE) as u32),
                    )?;
                    bytes.clear();
                }
                None => {}
            }
        }
        for page in self.pages.iter_mut().flatten() {
            page.dirty = false;
        }
        Ok(())
    }

    pub(super) fn evict_clean_pages(&mut self) {
        for page in &mut self.pages {
            if page.as_ref().is_some_and(|p| !p.dirty) {
                *page = None;
            }
        }
    }
}

fn read_page(file: &dyn DiskFile, file_position: u64) -> io::Result<Page> {
    let mut bytes = EMPTY_PAGE;
    file.read_at(&mut bytes, file_position)?;
    let mut slots = Box::new([0; SLOTS_PER_PAGE]);
    if bytes != EMPTY_PAGE {
        for (slot, bytes) in slots.iter_mut().zip(bytes.as_chunks().0) {
            *slot = u32::from_be_bytes(*bytes);
        }
    }
    Ok(Page {
        slots,
        dirty: false,
    })
}
