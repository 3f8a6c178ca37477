//! The entry point of `mqfiltersrv`, the filter server: a process beside a broker that runs consumers' WebAssembly
//! message filters.
#![forbid(unsafe_code)]

mod allocator;

use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::release_free_memory_periodically();
    minimq_filtersrv::run(std::env::args_os())
}
