//! The read-only queries that `mqadmin`'s commands and the web console share.

pub(crate) mod answers;
pub(crate) mod body;
pub(crate) mod body_text;
pub(crate) mod brokers;
pub(crate) mod by_name;
pub(crate) mod by_set;
pub(crate) mod catalog;
pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod dead_letters;
pub(crate) mod diagnosis;
pub(crate) mod disk;
pub(crate) mod effects;
pub(crate) mod failed_delivery;
pub(crate) mod filter_deploy;
pub(crate) mod health;
pub(crate) mod lag;
pub(crate) mod locate;
pub(crate) mod losses;
pub(crate) mod members;
pub(crate) mod messages;
pub(crate) mod one_queue;
pub(crate) mod overview;
pub(crate) mod placements;
pub(crate) mod progress;
pub(crate) mod proxies;
pub(crate) mod quotas;
pub(crate) mod ranking;
pub(crate) mod reading;
pub(crate) mod remains;
pub(crate) mod replication;
pub(crate) mod search;
pub(crate) mod selection;
pub(crate) mod settings;
pub(crate) mod statistics;
pub(crate) mod timers;
pub(crate) mod topics;
pub(crate) mod traces;
pub(crate) mod where_filter;
pub(crate) mod where_trial;

use std::collections::BTreeMap;

use minimq_common::properties_file::PropertiesFile;

/// The settings in a server's answer. As in RocketMQ's tool, an answer with a broken escape has none.
pub(crate) fn parse_properties(properties: &str) -> BTreeMap<String, String> {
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
