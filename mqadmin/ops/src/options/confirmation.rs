//! The yes/no confirmation prompt before a destructive command.

use std::io::IsTerminal;

use minimq_common::escape::escape_line;

use super::common_args::CommonArgs;
use crate::failure::Failure;

pub fn should_ask(args: &CommonArgs) -> bool {
    !args.yes && !args.dry_run && std::io::stdin().is_terminal()
}

/// Prints the command's `effect`, and fails unless the user answers yes.
#[expect(clippy::print_stderr, reason = "the answer follows on the same line")]
pub fn ask(effect: &str) -> Result<(), Failure> {
    eprint!("{}. Go on? [y/N] ", escape_line(effect));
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
