//! The read-only queries that `mqadmin`'s commands and the web console share.

pub mod answers;
pub mod body;
pub mod body_text;
pub mod brokers;
pub mod by_name;
pub mod by_set;
pub mod catalog;
pub mod clients;
pub mod cluster;
pub mod dead_letters;
pub mod diagnosis;
pub mod disk;
pub mod effects;
pub mod failed_delivery;
pub mod filter_deploy;
pub mod health;
pub mod lag;
pub mod locate;
pub mod losses;
pub mod members;
pub mod messages;
pub mod one_queue;
pub mod overview;
pub mod placements;
pub mod progress;
pub mod proxies;
pub mod quotas;
pub mod ranking;
pub mod reading;
pub mod remains;
pub mod replication;
pub mod search;
pub mod selection;
pub mod settings;
pub mod statistics;
pub mod timers;
pub mod topics;
pub mod traces;
pub mod where_filter;
pub mod where_trial;

use std::collections::BTreeMap;

use minimq_common::properties_file::PropertiesFile;

/// The settings in a server's answer. As in RocketMQ's tool, an answer with a broken escape has none.
pub fn parse_properties(properties: &str) -> BTreeMap<String, String> {
    let file = PropertiesFile::parse(properties.as_bytes()).unwrap_or_default();
    let entries = file.entries();
    entries
        .map(|entry| (entry.key.to_owned(), entry.value.trim().to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_read_as_the_server_has_it() {
        let mut answer = String::new();
        minimq_common::properties_file::append_pair(&mut answer, "a:b", r"C:\store");
        assert_eq!(parse_properties(&answer)["a:b"], r"C:\store");
    }
}
