//! Entry point of the `minimq` program, which by default runs a whole cluster in one process.

mod allocator;

use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::release_free_memory_periodically();
    minimq::command_line::run()
}
