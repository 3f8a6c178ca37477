//! The name server program.
#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    minimq_namesrv::run(std::env::args_os())
}
