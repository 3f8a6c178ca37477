//! The filter server program.
#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    minimq_filtersrv::run(std::env::args_os())
}
