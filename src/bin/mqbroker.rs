//! The broker program.

use std::process::ExitCode;

fn main() -> ExitCode {
    minimq_broker::run()
}
