//! The faults of a simulated disk: injected errors, a power cut, syncs that hang, and a lack of space.

use std::io;
use std::path::Path;

use parking_lot::{Condvar, Mutex};

/// Without power, every change fails with this error (EIO).
const NO_POWER: i32 = 5;

/// Operations that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// [`DiskFile::sync_data`](crate::io::DiskFile::sync_data).
    Sync,
    /// [`DiskFile::write_all_at`](crate::io::DiskFile::write_all_at) and [`DiskFile::zero`](crate::io::DiskFile::zero).
    Write,
    /// [`DiskFile::read_at`](crate::io::DiskFile::read_at).
    Read,
    /// [`DiskFile::allocate`](crate::io::DiskFile::allocate), [`DiskFile::set_len`](crate::io::DiskFile::set_len) and
    /// [`Disk::create`](crate::io::Disk::create).
    Allocate,
    /// [`Disk::remove_file`](crate::io::Disk::remove_file).
    Remove,
}

#[derive(Default)]
pub(super) struct Faults {
    pub(super) rules: Mutex<FaultRules>,
    pub(super) syncs_unblocked: Condvar,
}

#[derive(Default)]
pub(super) struct FaultRules {
    /// Injected errors: operation, substring of the path, errno.
    pub(super) failing: Vec<(Operation, String, i32)>,
    pub(super) blocks_syncs: bool,
    pub(super) blocked_syncs: usize,
    pub(super) capacity: Option<u64>,
    /// Free bytes that are reserved for root.
    pub(super) reserved: u64,
    /// Whether mapping a file gives a private copy, as it does on copy-on-write file systems.
    pub(super) maps_copies: bool,
    pub(super) used: u64,
    pub(super) refused_allocations: u64,
    /// Number of changes started so far. A *change* is an operation that modifies or syncs the disk.
    pub(super) changes: u64,
    /// From this change on there is no power.
    pub(super) powerless_from: Option<u64>,
    /// Actions, each with the number of the change before which it runs.
    pub(super) hooks: Vec<(u64, Hook)>,
}

pub(super) type Hook = Box<dyn FnOnce() + Send>;

impl Faults {
    pub(super) fn begin_change(&self) -> io::Result<()> {
        let mut rules = self.rules.lock();
        let change = rules.changes;
        rules.changes += 1;
        let hooks: Vec<_> = rules
            .hooks
            .extract_if(.., |(at, _)| *at <= change)
            .collect();
        drop(rules);
        hooks.into_iter().for_each(|(_, hook)| hook());
        match self.rules.lock().powerless_from {
            Some(from) if from <= change => Err(io::Error::from_raw_os_error(NO_POWER)),
            _ => Ok(()),
        }
    }

    pub(super) fn begin_operation(&self, operation: Operation, path: &Path) -> io::Result<()> {
        if operation != Operation::Read {
            self.begin_change()?;
        }
        let rules = self.rules.lock();
        let path = path.to_string_lossy();
        match rules.failing.iter().find(|(failing, path_part, _)| {
            *failing == operation && path.contains(path_part.as_str())
        }) {
            Some((_, _, errno)) => Err(io::Error::from_raw_os_error(*errno)),
            None => Ok(()),
        }
    }

    pub(super) fn allocate_space(&self, bytes: u64) -> io::Result<()> {
        let mut rules = self.rules.lock();
        if rules
            .capacity
            .is_some_and(|capacity| rules.used + bytes > capacity)
        {
            rules.refused_allocations += 1;
            return Err(io::ErrorKind::StorageFull.into());
        }
        rules.used += bytes;
        Ok(())
    }

    pub(super) fn release_space(&self, bytes: u64) {
        let mut rules = self.rules.lock();
        rules.used = rules.used.saturating_sub(bytes);
    }

    pub(super) fn wait_while_syncs_blocked(&self) {
        let mut rules = self.rules.lock();
        rules.blocked_syncs += 1;
        while rules.blocks_syncs {
            self.syncs_unblocked.wait(&mut rules);
        }
        rules.blocked_syncs -= 1;
    }
}
