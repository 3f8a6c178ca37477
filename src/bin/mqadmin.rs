//! The administration tool.

use std::process::ExitCode;

fn main() -> ExitCode {
    minimq_mqadmin::run(std::env::args())
}
