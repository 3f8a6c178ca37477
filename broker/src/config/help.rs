//! The list of all keys that `mqbroker --help-keys` prints and `docs/reference/broker-keys.md` contains.

use std::collections::HashSet;
use std::fmt::Write as _;

use minimq_common::config::Section;

use super::BrokerConfig;
use super::values::default_broker_name;

/// All keys in Markdown, with defaults and descriptions. Keys without an effect are listed separately.
pub(crate) fn list() -> String {
    let home = std::env::var("HOME").ok().filter(|home| home.len() > 1);
    let host = default_broker_name();
    let mut config = BrokerConfig::default();
    // Compute the defaults that depend on other keys, with no key counting as set by the user.
    config.derive(&|_| false);
    let mut used =
        String::from("| key | default | at run time | what it does |\n|---|---|---|---|\n");
    let mut ignored =
        String::from("| key | what it does in RocketMQ | why it has no effect |\n|---|---|---|\n");
    let mut seen = HashSet::new();
    // `show` visits every key with its value.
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
        // Defaults that depend on the machine are described, so that the list is the same everywhere.
        let default = match value.filter(|value| !value.is_empty()) {
            None => String::new(),
            Some(value) if value == host => "the machine's name".to_owned(),
            Some(value) => match &home {
                Some(home) => format!("`{}`", value.replace(home, "~")),
                None => format!("`{value}`"),
            },
        };
        let _ = match key.ignored {
            Some(why) => writeln!(ignored, "| `{}` | {doc} | {why} |", key.name),
            None => {
                let changes = if key.mutable { "yes" } else { "" };
                writeln!(used, "| `{}` | {default} | {changes} | {doc} |", key.name)
            }
        };
    });
    format!("{used}\nAccepted, without an effect here:\n\n{ignored}")
}
