//! The program `mqadmin`, which the crate `minimq_mqadmin` implements.

mod allocator;

use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::release_free_memory_periodically();
    minimq_mqadmin::run(std::env::args())
}
