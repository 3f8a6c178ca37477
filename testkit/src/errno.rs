//! The system errors with which tests make a simulated disk fail.

use rustix::io::Errno;

/// The disk cannot read or write.
pub const EIO: i32 = Errno::IO.raw_os_error();
/// The disk is full.
pub const ENOSPC: i32 = Errno::NOSPC.raw_os_error();
