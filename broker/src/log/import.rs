//! At startup, imports the JSON files in `config/` that `exports` finds to be foreign.

use std::collections::BTreeSet;
use std::path::Path;

use minimq_common::atomic_file::AtomicFileError;
use minimq_common::user_text;
use minimq_protocol::body::{
    ConsumerOffsetWrapper, DataVersion, DelayOffsetWrapper, SubscriptionGroupConfig, TopicConfig,
};
use minimq_protocol::json::Flavour;
use serde_json::Value;

use super::export::table_json;
use crate::base::{decode_table, read_saved};
use crate::config::BrokerConfig;
use crate::log::exports::{DELAYS, Exports, GROUPS, OFFSETS, TOPICS};
use crate::log::journal::{Journal, StoreLog};
use crate::migrate::table_changes;
use crate::state::{Entries, Item, Table, system_groups, system_topics};

const MAX_LOGGED_CHANGES: usize = 100;

/// Replaces each table whose file is foreign and is accepted. If the log has no journal, replaces all tables.
pub(crate) fn import_files(
    journal: &Journal<StoreLog>,
    config: &BrokerConfig,
    now_ms: i64,
) -> Result<(), AtomicFileError> {
    let exports = &journal.log().exports;
    let tables = journal.tables();
    // Without a checksum file, this is the first start after an upgrade. If the latest master has written journal
    // records to this log, this broker was the slave of an already upgraded master. This broker's files then lag behind
    // the journal, and must not be imported.
    if !exports.has_checksum_file()
        && journal
            .last_record()
            .is_some_and(|at| journal.log().is_in_last_epoch(at))
    {
        return Ok(());
    }
    let has_journal = journal.is_source_of_tables();
    for name in [TOPICS, GROUPS, OFFSETS, DELAYS] {
        if has_journal && !exports.is_foreign(name)? {
            continue;
        }
        let path = exports.path(name);
        if has_journal && !accept_or_quarantine(name, &path, journal.log(), config) {
            continue;
        }
        let table_as_json = || {
            serde_json::from_slice::<Value>(&table_json(tables, name, Flavour::Standard))
                .unwrap_or_default()
        };
        let before = has_journal.then(table_as_json);
        journal.replace_tables(|| {
            match name {
                TOPICS => {
                    import_table(exports, name, &tables.topics, system_topics(config), now_ms)?
                }
                GROUPS => import_table(exports, name, &tables.groups, system_groups(), now_ms)?,
                OFFSETS => tables.replace_offsets(
                    read_saved(&path, decode_table::<ConsumerOffsetWrapper>)?.unwrap_or_default(),
                ),
                _ => tables
                    .delay
                    .replace(read_saved(&path, DelayOffsetWrapper::from_json)?.unwrap_or_default()),
            }
            Ok::<(), AtomicFileError>(())
        })?;
        if let Some(before) = before {
            log_changes(&path, &before, &table_as_json());
        }
    }
    Ok(())
}

/// Logs what an imported file has changed. No checksum can distinguish an edit from damage, so an operator has to see
/// the changes.
fn log_changes(path: &Path, before: &Value, after: &Value) {
    let mut changes = Vec::new();
    list_changes("", before, after, &mut changes);
    changes.retain(|change| !change.starts_with("/dataVersion"));
    if !changes.is_empty() {
        let listed = changes[..changes.len().min(MAX_LOGGED_CHANGES)].join("; ");
        tracing::warn!(
            path = %path.display(),
            count = changes.len(),
            "the file changes values of the journal: {listed}"
        );
    }
}

fn list_changes(json_path: &str, before: &Value, after: &Value, changes: &mut Vec<String>) {
    match (before, after) {
        _ if before == after => {}
        (Value::Object(old), Value::Object(new)) => {
            for key in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
                list_changes(
                    &format!("{json_path}/{key}"),
                    &before[key],
                    &after[key],
                    changes,
                );
            }
        }
        (Value::Null, _) => changes.push(format!("{json_path} is added as {after}")),
        (_, Value::Null) => changes.push(format!("{json_path} is removed and was {before}")),
        _ => changes.push(format!("{json_path} from {before} to {after}")),
    }
}

/// Returns true if a foreign file is to replace its table. Otherwise keeps a copy of the file as `*.json.refused`.
fn accept_or_quarantine(name: &str, path: &Path, log: &StoreLog, config: &BrokerConfig) -> bool {
    let Some(reason) = validation_error(name, path)
        .or_else(|| reason_to_refuse_edits(log, config).map(str::to_owned))
    else {
        let caveat = if config.store.enable_controller_mode {
            ", unless this broker becomes a slave"
        } else {
            ""
        };
        tracing::warn!(
            path = %path.display(),
            "the file is not as this broker exported it: its content replaces the table{caveat}"
        );
        return true;
    };
    let quarantine_path = path.with_extension("json.refused");
    let _ = std::fs::copy(path, &quarantine_path);
    tracing::error!(
        path = %path.display(),
        "the file is not used ({reason}): the table comes from the journal, and the file is kept as {}",
        quarantine_path.display()
    );
    false
}

fn reason_to_refuse_edits(log: &StoreLog, config: &BrokerConfig) -> Option<&'static str> {
    if config.store.enable_controller_mode {
        // With elected masters, refuse edits once the store has taken part in replication and has exported its files. A
        // damaged file looks like an edited one, and would replace the intact tables of all replicas if this broker
        // were elected.
        (log.has_epochs() && log.exports.has_checksums()).then_some(
            "it is damaged or was edited, and a set with elections takes changes only from requests such as those of \
             mqadmin",
        )
    } else {
        (config.is_slave() && log.exports.has_checksum_file())
            .then_some("a slave has the tables of its master")
    }
}

/// `None` if the file is valid or unreadable. An invalid file is not replaced by its backup, which is older than the
/// journal.
fn validation_error(name: &str, path: &Path) -> Option<String> {
    let bytes = std::fs::read(path).ok()?;
    let json = user_text::decode(&bytes);
    let (table, error) = match name {
        TOPICS => ("topicConfigTable", TopicConfig::read(&json).err()),
        GROUPS => (
            "subscriptionGroupTable",
            SubscriptionGroupConfig::read(&json).err(),
        ),
        OFFSETS => (
            "offsetTable",
            decode_table::<ConsumerOffsetWrapper>(&json).err(),
        ),
        _ => ("offsetTable", DelayOffsetWrapper::from_json(&json).err()),
    };
    let lacks_table = || memchr::memmem::find(&json, format!("\"{table}\"").as_bytes()).is_none();
    error
        .map(|error| error.to_string())
        .or_else(|| lacks_table().then(|| format!("it has no {table}")))
}

/// Rebuilds `table` from the `built_in` items, then the file, and then any change logs of releases up to 0.1.1.
fn import_table<V: Item>(
    exports: &Exports,
    name: &str,
    table: &Table<V>,
    built_in: impl IntoIterator<Item = V>,
    now_ms: i64,
) -> Result<(), AtomicFileError> {
    let path = exports.path(name);
    let named = |item: V| (item.name().to_owned(), item);
    let mut items: Entries<V> = built_in.into_iter().map(named).collect();
    let version = read_saved(&path, V::read)?.map(|(version, saved)| {
        items.extend(saved);
        version
    });
    let initial_version = DataVersion {
        counter: 0,
        timestamp: now_ms,
    };
    let version =
        table_changes::replay::<V>(&path, version, &mut items)?.unwrap_or(initial_version);
    for (name, entry) in &mut items {
        for reason in entry.remove_unsupported() {
            tracing::warn!(path = %path.display(), "{name} loses an attribute: {reason}");
        }
    }
    table.replace(version, items);
    Ok(())
}
