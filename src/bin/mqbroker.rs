//! The broker program.

mod allocator;

use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::release_free_memory_periodically();
    minimq::command_line::broker(std::env::args_os())
}
