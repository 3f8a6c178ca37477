//! Two system calls of Linux that make thousands of small, sparse files cheaper. The store is correct without them.

use std::ffi::{c_int, c_uint};
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};

use minimq_common::system;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

const SYNC_FILE_RANGE_WRITE: c_uint = 2;

// SAFETY: glibc and musl both define the function with this signature, and it accesses no memory of the caller.
#[allow(unsafe_code, reason = "rustix lacks this call")]
unsafe extern "C" {
    safe fn sync_file_range(fd: BorrowedFd<'_>, offset: i64, len: i64, flags: c_uint) -> c_int;
}

/// Starts writing the file's changed pages without waiting, so that a later sync has less to do.
pub(super) fn start_writeback(file: &File) {
    // A length of 0 means the whole file. The next sync reports a failed write.
    sync_file_range(file.as_fd(), 0, 0, SYNC_FILE_RANGE_WRITE);
}

/// The offset from which the rest of the file is a hole, which recovery need not read. `None` if that is unknown, as in
/// a file with an earlier hole.
pub(super) fn trailing_hole(file: &File) -> Option<u64> {
    // Copy-on-write and network file systems may have to sync a file to find its holes.
    if !system::writes_in_place(file).ok()? {
        return None;
    }
    let hole = seek(file, SeekFrom::Hole(0)).ok()?;
    (seek(file, SeekFrom::Data(hole)) == Err(Errno::NXIO)).then_some(hole)
}
