//! The proxy program.
#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    minimq_proxy::run(std::env::args_os())
}
