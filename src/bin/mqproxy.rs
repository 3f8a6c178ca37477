//! Entry point of `mqproxy`, the proxy that serves RocketMQ's gRPC clients and forwards their calls to the brokers.
#![forbid(unsafe_code)]

mod allocator;

use std::process::ExitCode;

fn main() -> ExitCode {
    allocator::release_free_memory_periodically();
    minimq::command_line::proxy()
}
