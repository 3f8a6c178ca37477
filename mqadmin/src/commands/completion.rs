//! Scripts for shells that complete commands and options.

use clap::Command;
use clap_complete::{Shell, generate};

use crate::command::{CommandSpec, Outcome, word};
use crate::context::Context;
use crate::failure::Failure;
use crate::report::Report;

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "completion",
    about: "Print a script that completes commands and options in a shell",
    example: "completion bash > /etc/bash_completion.d/mqadmin",
    options: &[word("SHELL", "bash, zsh or fish")],
    danger: None,
    run: |cx| Box::pin(async move { script(cx) }),
}];

fn script(cx: &Context) -> Outcome {
    let name = cx.text("SHELL")?;
    let shell = match name.to_ascii_lowercase().as_str() {
        "bash" => Shell::Bash,
        "zsh" => Shell::Zsh,
        "fish" => Shell::Fish,
        _ => {
            return Err(Failure::Usage(format!(
                "\"{name}\" is not a supported shell: use bash, zsh or fish"
            )));
        }
    };
    let mut whole = Command::new("mqadmin").subcommands(super::all().map(CommandSpec::to_clap));
    let mut text = Vec::new();
    generate(shell, &mut whole, "mqadmin", &mut text);
    let text = String::from_utf8_lossy(&text).into_owned();
    Ok(
        Report::new(serde_json::json!({ "shell": name, "script": text }))
            .paragraph(text.trim_end()),
    )
}
