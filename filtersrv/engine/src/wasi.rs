//! Stubs for WASI preview 1, which WebAssembly filters written in Go and other languages import. The stubs keep a
//! filter a pure function: there are no files or sockets, the clock is constant, and random bytes are zeros. Standard
//! output and standard error go to the log.

use wasmtime::{FuncType, Linker, Val, ValType};

use crate::host::{Guest, Host, guest_slice, guest_slice_mut, memory_and_host, write_to_guest};
use crate::printed::Stream;

pub(crate) const MODULE: &str = "wasi_snapshot_preview1";
/// The only function that returns no error number.
pub(crate) const EXIT: &str = "proc_exit";

/// All WASI functions, grouped by signature: the bit widths of the parameters, and the names separated by spaces.
const FUNCTIONS: &[(&[u8], &str)] = &[
    (&[], "sched_yield"),
    (&[32], "fd_close fd_datasync fd_sync proc_exit proc_raise"),
    (
        &[32; 2],
        "args_get args_sizes_get clock_res_get environ_get environ_sizes_get fd_fdstat_get fd_fdstat_set_flags \
         fd_filestat_get fd_prestat_get fd_renumber fd_tell random_get sock_shutdown",
    ),
    (
        &[32; 3],
        "fd_prestat_dir_name path_create_directory path_remove_directory path_unlink_file sock_accept",
    ),
    (&[32; 4], "fd_read fd_write poll_oneoff"),
    (&[32; 5], "path_filestat_get path_symlink sock_send"),
    (&[32; 6], "path_readlink path_rename sock_recv"),
    (&[32; 7], "path_link"),
    (&[32, 64], "fd_filestat_set_size"),
    (&[32, 64, 32], "clock_time_get"),
    (&[32, 64, 64], "fd_allocate fd_fdstat_set_rights"),
    (&[32, 64, 32, 32], "fd_seek"),
    (&[32, 64, 64, 32], "fd_advise fd_filestat_set_times"),
    (&[32, 32, 32, 64, 32], "fd_pread fd_pwrite fd_readdir"),
    (&[32, 32, 32, 32, 64, 64, 32], "path_filestat_set_times"),
    (&[32, 32, 32, 32, 32, 64, 64, 32, 32], "path_open"),
];

const SUCCESS: i32 = 0;
const BAD_FILE: i32 = 8;
const BAD_ADDRESS: i32 = 21;

/// The constant value of every clock. It is not 0, because Go's runtime would refuse to start.
const FIXED_TIME_NANOS: u64 = 1_000_000_000;

/// Limits of one `fd_write`. They keep the call short, because a host function cannot be interrupted. A guest that
/// exceeds them sees a short write, and calls again with the rest.
const MAX_BUFFERS: i32 = 64;
const MAX_WRITE: usize = 16 << 10;

pub(crate) fn parameter_bits(function: &str) -> Option<&'static [u8]> {
    let found = FUNCTIONS
        .iter()
        .find(|(_, names)| names.split(' ').any(|name| name == function));
    found.map(|(bits, _)| *bits)
}

/// Runs `action` on the guest's memory, and returns the WASI errno. `None` from `action` means a bad pointer.
fn with_guest_memory(
    guest: &mut Guest<'_>,
    action: impl FnOnce(&mut [u8], &mut Host) -> Option<()>,
) -> i32 {
    let done = memory_and_host(guest).and_then(|(memory, host)| action(memory, host));
    done.map_or(BAD_ADDRESS, |()| SUCCESS)
}

fn zero(memory: &mut [u8], at: i32, length: i32) -> Option<()> {
    guest_slice_mut(memory, at, length).map(|out| out.fill(0))
}

/// Tells the guest that it has no arguments, or no environment variables.
fn empty_list(mut guest: Guest<'_>, count_ptr: i32, size_ptr: i32) -> i32 {
    with_guest_memory(&mut guest, |memory, _| {
        zero(memory, count_ptr, 4).and(zero(memory, size_ptr, 4))
    })
}

fn clock_time_get(mut guest: Guest<'_>, _clock: i32, _precision: i64, out: i32) -> i32 {
    with_guest_memory(&mut guest, |memory, _| {
        write_to_guest(memory, out, &FIXED_TIME_NANOS.to_le_bytes())
    })
}

fn random_get(mut guest: Guest<'_>, out: i32, length: i32) -> i32 {
    with_guest_memory(&mut guest, |memory, _| zero(memory, out, length))
}

/// Returns at once, without events. It must not fail, since Go's runtime also polls during a garbage collection.
fn poll_oneoff(
    mut guest: Guest<'_>,
    _subscriptions: i32,
    _events: i32,
    _count: i32,
    event_count_ptr: i32,
) -> i32 {
    with_guest_memory(&mut guest, |memory, _| zero(memory, event_count_ptr, 4))
}

/// Implements `fd_write`. `buffers` points to `count` pairs of a 32-bit address and length, and `out` receives the
/// number of bytes written.
fn write(mut guest: Guest<'_>, file: i32, buffers: i32, count: i32, out: i32) -> i32 {
    let stream = match file {
        1 => Stream::Stdout,
        2 => Stream::Stderr,
        _ => return BAD_FILE,
    };
    with_guest_memory(&mut guest, |memory, host| {
        let pairs_len = count.min(MAX_BUFFERS).checked_mul(8)?;
        let (words, _) = guest_slice(memory, buffers, pairs_len)?.as_chunks::<4>();
        let (pairs, _) = words.as_chunks::<2>();
        let mut written = 0;
        for [at, length] in pairs {
            let bytes = guest_slice(memory, i32::from_le_bytes(*at), i32::from_le_bytes(*length))?;
            let bytes = bytes.get(..MAX_WRITE - written).unwrap_or(bytes);
            host.print(stream, bytes);
            written += bytes.len();
        }
        write_to_guest(memory, out, &(written as u32).to_le_bytes())
    })
}

fn exit(mut guest: Guest<'_>, status: i32) -> wasmtime::Result<()> {
    let panic_text = &mut guest.data_mut().panic_text;
    let reason = panic_text.get_or_insert_with(|| format!("it exited with status {status}"));
    Err(wasmtime::Error::msg(reason.clone()))
}

/// Every function returns `BAD_FILE`, except those that the guests' language runtimes need.
pub(crate) fn link(linker: &mut Linker<Host>) -> wasmtime::Result<()> {
    for (bits, names) in FUNCTIONS {
        let parameters = bits.iter().map(|bits| match bits {
            64 => ValType::I64,
            _ => ValType::I32,
        });
        let signature = FuncType::new(linker.engine(), parameters, [ValType::I32]);
        for name in names.split(' ') {
            linker.func_new(MODULE, name, signature.clone(), |_, _, results| {
                results.fill(Val::I32(BAD_FILE));
                Ok(())
            })?;
        }
    }
    linker
        .allow_shadowing(true)
        .func_wrap(MODULE, "args_sizes_get", empty_list)?
        .func_wrap(MODULE, "args_get", |_: i32, _: i32| SUCCESS)?
        .func_wrap(MODULE, "environ_sizes_get", empty_list)?
        .func_wrap(MODULE, "environ_get", |_: i32, _: i32| SUCCESS)?
        .func_wrap(MODULE, "clock_time_get", clock_time_get)?
        .func_wrap(MODULE, "random_get", random_get)?
        .func_wrap(MODULE, "poll_oneoff", poll_oneoff)?
        .func_wrap(MODULE, "sched_yield", || SUCCESS)?
        .func_wrap(MODULE, "fd_write", write)?
        .func_wrap(MODULE, EXIT, exit)?;
    Ok(())
}
