//! The proxy program.
#![forbid(unsafe_code)]

mod allocator;

use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::release_free_memory_periodically();
    minimq_proxy::internal::run_with_broker(std::env::args_os(), minimq::command_line::broker)
}
