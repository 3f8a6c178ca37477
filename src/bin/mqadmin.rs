//! Entry point of `mqadmin`, the command-line tool that administers a cluster. The crate `minimq_mqadmin` implements
//! it.

mod allocator;

use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::release_free_memory_periodically();
    minimq_mqadmin::run(std::env::args())
}
