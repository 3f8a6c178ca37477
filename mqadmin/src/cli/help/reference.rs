//! Generates `docs/reference/commands.md` from the declarations of `mqadmin`'s commands, and tests that the page is up
//! to date.

use std::fmt::Write as _;

use clap::{Arg, ArgAction, Args, Command};
use minimq_ops::options::common_args::CommonArgs;

use crate::cli::command_list::{all, is_stock, verb_for, verbs};
use crate::cli::nouns::NOUNS;
use crate::syntax::command::{CommandSpec, is_command_specific, name_of, takes_value};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/commands.md");
const REGENERATE: &str = "MQADMIN_REFERENCE=write cargo test --workspace --lib help::reference";

const INTRODUCTION: &str = "# Commands

Everyday tasks have the form `mqadmin NOUN VERB NAME`. `mqadmin help COMMAND` prints the same facts in a terminal.
";

const STOCK_INTRODUCTION: &str = "
## RocketMQ's commands

They have [the options of RocketMQ's tool](stock-commands.md), which `mqadmin help NAME` lists with an example.

| command | job | our verb |
|---|---|---|
";

fn escape_markdown(text: &str) -> String {
    let mut is_code = false;
    let mut out = String::new();
    for character in text.chars() {
        is_code ^= character == '`';
        if character == '|' || !is_code && "*<[".contains(character) {
            out.push('\\');
        }
        out.push(if character == '\n' { ' ' } else { character });
    }
    out
}

/// An argument as the table shows it, such as `-t, --topic X` or `NAME...`.
fn arg_syntax(arg: &Arg) -> String {
    if arg.is_positional() {
        let ellipsis = if matches!(arg.get_action(), ArgAction::Append) {
            "..."
        } else {
            ""
        };
        return format!("{}{ellipsis}", name_of(arg));
    }
    let short = arg.get_short().map(|letter| format!("-{letter}, "));
    let value = match arg.get_value_names() {
        _ if !takes_value(arg) => String::new(),
        Some([name, ..]) if name != "VALUE" => format!(" {name}"),
        _ => " X".to_owned(),
    };
    format!("{}--{}{value}", short.unwrap_or_default(), name_of(arg))
}

fn option_table(options: &[&Arg]) -> String {
    let mut table = "| option | meaning |\n|---|---|\n".to_owned();
    for arg in options {
        let mut help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        if let ([default], true) = (arg.get_default_values(), takes_value(arg)) {
            _ = write!(help, " [default: {}]", default.display());
        }
        _ = writeln!(
            table,
            "| `{}` | {} |",
            arg_syntax(arg),
            escape_markdown(&help)
        );
    }
    table
}

fn synopsis(name: &str, options: &[&Arg]) -> String {
    let mut line = name.to_owned();
    for arg in options {
        _ = match (arg.is_positional(), arg.is_required_set()) {
            (true, true) => write!(line, " {}", arg_syntax(arg)),
            (true, false) => write!(line, " [{}]", arg_syntax(arg)),
            (false, true) => write!(line, " --{} X", name_of(arg)),
            (false, false) => Ok(()),
        };
    }
    line
}

fn command_section(name: &str, spec: &CommandSpec) -> String {
    let parser = spec.to_clap_as(name);
    let specific_args = parser
        .get_arguments()
        .filter(|arg| is_command_specific(arg) && !arg.is_hide_set());
    let mut options = Vec::from_iter(specific_args);
    options.sort_by_key(|arg| !arg.is_positional());
    let mut text = format!(
        "\n### {name}\n\n`{}`: {}.",
        synopsis(name, &options),
        escape_markdown(spec.about)
    );
    if spec.confirmation.is_some() {
        text.push_str(" Asks first on a terminal.");
    }
    // Several examples are separated by a line break and two spaces. Give each its own code span.
    let examples = spec.example_as(name).replace("\n  ", "`, `");
    _ = writeln!(text, "\nExample: `{examples}`");
    if !options.is_empty() {
        _ = write!(text, "\n{}", option_table(&options));
    }
    text
}

fn link(name: &str, label: &str) -> String {
    format!("[{label}](#{})", name.to_lowercase().replace(' ', "-"))
}

fn page() -> String {
    let mut page = format!(
        "{INTRODUCTION}\n<!-- Generated. To update it, run: {REGENERATE} -->\n\n| noun | verbs |\n|---|---|\n"
    );
    for noun in NOUNS {
        let links = Vec::from_iter(
            verbs(noun).map(|(verb, _)| link(&format!("{} {verb}", noun.name), verb)),
        );
        _ = writeln!(page, "| `{}` | {} |", noun.name, links.join(", "));
    }
    let common = CommonArgs::augment_args(Command::new("mqadmin"));
    let common = option_table(&Vec::from_iter(common.get_arguments()));
    _ = write!(page, "\n## Options of every command\n\n{common}");
    for noun in NOUNS {
        _ = writeln!(page, "\n## {}", noun.name);
        for (verb, spec) in verbs(noun) {
            page.push_str(&command_section(&format!("{} {verb}", noun.name), spec));
        }
    }
    let (stock, own): (Vec<_>, Vec<_>) = all().partition(|spec| is_stock(spec.name));
    page.push_str("\n## Commands without a noun\n");
    for spec in own {
        page.push_str(&command_section(spec.name, spec));
    }
    page.push_str(STOCK_INTRODUCTION);
    for spec in stock {
        let verb = verb_for(spec.name).map(|verb| link(&verb, &verb));
        let about = escape_markdown(spec.about);
        _ = writeln!(
            page,
            "| `{}` | {about} | {} |",
            spec.name,
            verb.unwrap_or_default()
        );
    }
    page
}

#[test]
fn the_reference_of_commands_is_up_to_date() {
    if std::env::var("MQADMIN_REFERENCE").is_ok_and(|value| value == "write") {
        std::fs::write(PAGE, page()).unwrap();
    }
    let is_current = std::fs::read_to_string(PAGE).is_ok_and(|stored| stored == page());
    assert!(
        is_current,
        "docs/reference/commands.md is stale. Regenerate it with: {REGENERATE}"
    );
}
