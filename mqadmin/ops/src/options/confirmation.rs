//! The yes/no confirmation prompt before a destructive command.

use minimq_common::escape::escape_line;

use super::common_args::CommonArgs;
use crate::failure::Failure;
use crate::process::{self, Stream};

pub fn should_ask(args: &CommonArgs) -> bool {
    !args.yes && !args.dry_run && process::is_terminal(Stream::Input)
}

/// Prints the command's `effect`, and fails unless the user answers yes.
pub fn ask(effect: &str) -> Result<(), Failure> {
    process::write_error(&format!("{}. Go on? [y/N] ", escape_line(effect)));
    let mut answer = String::new();
    std::io::stdin()
        .read_line(&mut answer)
        .map_err(|error| Failure::io("cannot read the answer", error))?;
    if ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) {
        Ok(())
    } else {
        Err(Failure::Declined(
            "the answer was not y (--yes answers, --dry-run only shows)".to_owned(),
        ))
    }
}
