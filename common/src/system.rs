//! Wrappers for Linux-only system calls, with portable fallbacks for other systems such as macOS. On Linux, a debug
//! build uses the fallbacks if the environment variable `PORTABLE_CALLS` is set, so that tests cover them.
//!
//! fsync needs no wrapper, because on macOS `File::sync_data` and `File::sync_all` flush the drive's cache
//! (`F_FULLFSYNC`). `msync` does not flush it, but the store does not rely on `msync` there: [`writes_in_place`] is
//! false on macOS, so the store writes and syncs through file handles.
#![cfg_attr(not(target_os = "linux"), allow(unused_variables))]

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use memmap2::MmapRaw;
use rustix::time::{ClockId, clock_gettime};

const DEFAULT_TOTAL_MEMORY: u64 = 8 << 30;

/// Whether the portable fallbacks are in use.
pub fn is_portable() -> bool {
    static IS_FORCED: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os("PORTABLE_CALLS").is_some());
    !cfg!(target_os = "linux") || cfg!(debug_assertions) && *IS_FORCED
}

/// On Linux, makes the enclosing function return the value of the block. The code after the macro is the portable
/// fallback.
macro_rules! on_linux {
    ($linux_code:block) => {
        #[cfg(target_os = "linux")]
        if !is_portable() {
            return $linux_code;
        }
    };
}

#[cfg(target_os = "linux")]
fn was_supported(result: rustix::io::Result<()>) -> io::Result<bool> {
    match result {
        Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => Ok(false),
        result => Ok(result.map(|()| true)?),
    }
}

/// Preallocates the blocks of a range. Returns `false` if that is unsupported. The caller must then write zeros
/// instead.
pub fn allocate(file: &File, offset: u64, len: u64) -> io::Result<bool> {
    on_linux!({
        was_supported(rustix::fs::fallocate(
            file,
            rustix::fs::FallocateFlags::empty(),
            offset,
            len,
        ))
    });
    // The fallback only extends the file, and reports success. On a copy-on-write file system, such as macOS's APFS,
    // preallocated blocks would not help a later write.
    let end = offset.saturating_add(len);
    if file.metadata()?.len() < end {
        file.set_len(end)?;
    }
    Ok(true)
}

/// Fills a range with zeros. Returns `false` if that is unsupported. The caller must then write the zeros.
pub fn zero(file: &File, offset: u64, len: u64) -> io::Result<bool> {
    on_linux!({
        use rustix::fs::{FallocateFlags, fallocate};
        was_supported(fallocate(
            file,
            FallocateFlags::ZERO_RANGE | FallocateFlags::KEEP_SIZE,
            offset,
            len,
        ))
    });
    Ok(false)
}

/// Reads from the page cache without blocking. On `WouldBlock`, repeat the read on a thread that may block.
pub fn read_without_waiting(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    on_linux!({
        use rustix::io::{Errno, ReadWriteFlags, preadv2};
        match preadv2(
            file,
            &mut [io::IoSliceMut::new(buffer)],
            offset,
            ReadWriteFlags::NOWAIT,
        ) {
            // Not every file system supports `NOWAIT`.
            Err(Errno::AGAIN | Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => {
                Err(ErrorKind::WouldBlock.into())
            }
            // Linux 5.9 and 5.10 may return 0 before the end of the file. So make the caller repeat the read in
            // blocking mode, which shows whether the file really ends here.
            Ok(0) if !buffer.is_empty() => Err(ErrorKind::WouldBlock.into()),
            result => Ok(result?),
        }
    });
    Err(ErrorKind::WouldBlock.into())
}

/// Reads from the disk, bypassing the page cache. Returns fewer bytes only at the end of the file. Returns `None` if
/// the system or file system cannot bypass the cache. macOS cannot: its `F_NOCACHE` still serves cached pages.
pub fn read_uncached(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<Option<usize>> {
    on_linux!({
        use rustix::fs::{Mode, OFlags, open};
        // Setting `O_DIRECT` on this descriptor would affect all its users, so reopen the file. The path in `/proc`
        // works even if the file has been deleted.
        let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file));
        let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
        match open(path, flags, Mode::empty())
            .map(|direct| read_aligned(&direct.into(), buffer, offset))
        {
            Err(_open_error) => Ok(None),
            Ok(Err(error)) if error.kind() == ErrorKind::InvalidInput => Ok(None),
            Ok(read) => read.map(Some),
        }
    });
    Ok(None)
}

/// Reads whole blocks, because `O_DIRECT` needs an offset, a length and an address in memory that are multiples of the
/// disk's block size.
#[cfg(target_os = "linux")]
fn read_aligned(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    const BLOCK: usize = 4096;
    let skipped = (offset % BLOCK as u64) as usize;
    let len = (skipped + buffer.len()).next_multiple_of(BLOCK);
    // Allocate one block more than needed, and use the part that starts at an aligned address.
    let mut memory = vec![0_u8; len + BLOCK];
    let aligned_start = memory.as_ptr().addr().wrapping_neg() % BLOCK;
    let blocks = &mut memory[aligned_start..aligned_start + len];
    let mut filled = 0;
    // A read that ends inside a block has reached the end of the file.
    while filled < len && filled.is_multiple_of(BLOCK) {
        let at = offset - skipped as u64 + filled as u64;
        match rustix::io::retry_on_intr(|| rustix::io::pread(file, &mut blocks[filled..], at))? {
            0 => break,
            read => filled += read,
        }
    }
    let count = filled.saturating_sub(skipped).min(buffer.len());
    buffer[..count].copy_from_slice(&blocks[skipped..skipped + count]);
    Ok(count)
}

/// Doubles how far Linux reads ahead in this file. It is only a hint, so a failure is ignored.
pub fn expect_sequential_reads(file: &File) {
    on_linux!({
        let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::Sequential);
    });
}

/// Makes all files below a folder durable.
pub fn sync_below(folder: &Path) -> io::Result<()> {
    on_linux!({ Ok(rustix::fs::syncfs(File::open(folder)?)?) });
    fsync_recursively(folder)?;
    // On macOS, plain fsync leaves the data in the drive's cache. `sync_all` flushes that cache once, for all files.
    File::open(folder)?.sync_all()
}

fn fsync_recursively(path: &Path) -> io::Result<()> {
    let synced = (|| {
        if path.is_dir() {
            std::fs::read_dir(path)?.try_for_each(|entry| fsync_recursively(&entry?.path()))?;
        }
        Ok(rustix::fs::fsync(File::open(path)?)?)
    })();
    // Retention may have deleted the file meanwhile.
    synced.or_else(|error: io::Error| {
        if error.kind() == ErrorKind::NotFound {
            Ok(())
        } else {
            Err(error)
        }
    })
}

/// Whether the file system overwrites allocated blocks in place, so that such a write needs no free space. That holds
/// for ext2 to ext4, XFS and tmpfs. btrfs, ZFS, bcachefs and APFS use new blocks for each write. For FUSE, overlayfs
/// and network file systems the behaviour is unknown, so the result is false.
pub fn writes_in_place(file: &File) -> io::Result<bool> {
    on_linux!({
        // The `statfs` magic numbers of ext2 to ext4, XFS and tmpfs.
        Ok(
            [0xEF53, 0x5846_5342, 0x0102_1994]
                .contains(&(rustix::fs::fstatfs(file)?.f_type as u64)),
        )
    });
    Ok(false)
}

/// Loads pages of a mapping ahead of their use. Where that is not possible, the first access loads them.
pub fn populate(map: &MmapRaw, range: Range<usize>, for_writing: bool) -> io::Result<()> {
    on_linux!({
        let advice = if for_writing {
            memmap2::Advice::PopulateWrite
        } else {
            memmap2::Advice::PopulateRead
        };
        match map.advise_range(advice, range.start, range.len()) {
            // Kernels before 5.14 do not support this advice.
            Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
            result => result,
        }
    });
    Ok(())
}

/// Whether `path` is a mount point, such as a single file that is bind-mounted into a container.
pub fn is_mount_point(path: &Path) -> bool {
    on_linux!({
        use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
        statx(CWD, path, AtFlags::empty(), StatxFlags::empty())
            .is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
    });
    false
}

/// Monotonic time that includes system suspend. On macOS, the ordinary monotonic clock already includes it.
pub fn time_since_boot() -> Duration {
    let read = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    on_linux!({ read(ClockId::Boottime) });
    read(ClockId::Monotonic)
}

/// The address of a Unix socket in Linux's abstract namespace. Such a socket leaves no file behind.
pub fn socket_without_file(name: &str) -> io::Result<SocketAddr> {
    on_linux!({ <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name) });
    Err(ErrorKind::Unsupported.into())
}

/// The memory of the machine, in bytes.
pub fn total_memory() -> u64 {
    on_linux!({ rustix::system::sysinfo().totalram as u64 });
    static SYSCTL_MEMORY: LazyLock<Option<u64>> = LazyLock::new(|| {
        let output = std::process::Command::new("/usr/sbin/sysctl")
            .args(["-n", "hw.memsize"])
            .output()
            .ok()?;
        String::from_utf8(output.stdout).ok()?.trim().parse().ok()
    });
    SYSCTL_MEMORY.unwrap_or(DEFAULT_TOTAL_MEMORY)
}

/// A file below `/proc`.
pub fn read_proc(name: &str) -> io::Result<String> {
    on_linux!({ std::fs::read_to_string(Path::new("/proc").join(name)) });
    Err(ErrorKind::Unsupported.into())
}

/// The text of `/proc/PID/status`. There is no portable fallback: this fails where `/proc` is missing.
pub fn process_status(process: impl std::fmt::Display) -> io::Result<String> {
    let path = format!("/proc/{process}/status");
    std::fs::read_to_string(&path)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot read {path}: {error}")))
}

/// The CPU time of this process, user plus system.
pub fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// The number of files and connections that this process has open.
pub fn open_files() -> Option<usize> {
    Some(
        std::fs::read_dir(if is_portable() {
            "/dev/fd"
        } else {
            "/proc/self/fd"
        })
        .ok()?
        .count(),
    )
}
