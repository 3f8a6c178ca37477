//! Generates mqadmin's completion scripts for bash, zsh and fish.

use clap::{Args, Command};
use clap_complete::{Shell, generate};
use minimq_ops::output::report::Report;

#[derive(Args)]
pub(crate) struct CompletionArgs {
    /// bash, zsh or fish
    #[arg(value_parser = parse_shell)]
    shell: Shell,
}

fn parse_shell(name: &str) -> Result<Shell, String> {
    match name.trim().to_ascii_lowercase().parse() {
        Ok(shell @ (Shell::Bash | Shell::Zsh | Shell::Fish)) => Ok(shell),
        _ => Err(format!(
            "\"{name}\" is not a supported shell: use bash, zsh or fish"
        )),
    }
}

pub(crate) fn script(args: &CompletionArgs, commands: impl Iterator<Item = Command>) -> Report {
    let mut root = Command::new("mqadmin").subcommands(commands);
    let mut text = Vec::new();
    generate(args.shell, &mut root, "mqadmin", &mut text);
    let text = String::from_utf8_lossy(&text).into_owned();
    Report::new(serde_json::json!({ "shell": args.shell.to_string(), "script": text }))
        .paragraph(text.trim_end())
}
