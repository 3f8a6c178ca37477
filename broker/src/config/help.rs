//! Generates the reference of the broker's configuration keys, for `mqbroker --help-keys` and
//! `docs/reference/broker-keys.md`.

use std::collections::HashSet;
use std::fmt::Write as _;

use minimq_common::config::Section;

use super::BrokerConfig;
use super::values::default_broker_name;

/// Returns two Markdown tables: the effective keys with their defaults, and the RocketMQ keys that are accepted but
/// ignored.
pub(crate) fn list() -> String {
    let home = std::env::var("HOME").ok().filter(|home| home.len() > 1);
    let host_name = default_broker_name();
    let mut config = BrokerConfig::default();
    let is_set_by_user = |_: &str| false;
    config.derive(&is_set_by_user);
    let mut effective =
        String::from("| key | default | at run time | what it does |\n|---|---|---|---|\n");
    let mut ignored =
        String::from("| key | what it does in RocketMQ | why it has no effect |\n|---|---|---|\n");
    let mut seen = HashSet::new();
    config.show(&mut |key, value| {
        if !seen.insert(key.name) {
            return;
        }
        let doc = key
            .doc
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .replace('|', "\\|");
        // Replace the host name and home folder with placeholders, so that the output is the same on every machine.
        let default = match value.filter(|value| !value.is_empty()) {
            None => String::new(),
            Some(value) if value == host_name => "the machine's name".to_owned(),
            Some(value) => match &home {
                Some(home) => format!("`{}`", value.replace(home, "~")),
                None => format!("`{value}`"),
            },
        };
        let _ = match key.ignored {
            Some(why) => writeln!(ignored, "| `{}` | {doc} | {why} |", key.name),
            None => {
                let at_run_time = if key.mutable { "yes" } else { "" };
                writeln!(
                    effective,
                    "| `{}` | {default} | {at_run_time} | {doc} |",
                    key.name
                )
            }
        };
    });
    format!("{effective}\nAccepted, without an effect here:\n\n{ignored}")
}
