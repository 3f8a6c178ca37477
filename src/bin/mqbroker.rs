//! The broker program.

use std::process::ExitCode;

fn main() -> ExitCode {
    minimq::command_line::broker(std::env::args_os())
}
