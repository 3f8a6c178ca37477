//! The proxy program.
#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    minimq_proxy::internal::run_with_broker(std::env::args_os(), minimq::command_line::broker)
}
