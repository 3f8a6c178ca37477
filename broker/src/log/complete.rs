//! Part of journal repair. When records of the journal (the metadata changes in the commit log) are lost, this fills in
//! topics, groups and offsets from the JSON files that the broker exports to `config/`. Those files may be some seconds
//! older than the last change.

use minimq_common::atomic_file::AtomicFileError;
use minimq_protocol::body::{ConsumerOffsetWrapper, DelayOffsetWrapper};

use crate::base::{decode_table, read_saved};
use crate::log::exports::{DELAYS, Exports, GROUPS, OFFSETS, TOPICS};
use crate::log::journal::{Journal, StoreLog};
use crate::state::{Item, OffsetTable, Table};

/// Merges the exported files into the tables. Returns a line for the operator about each restored or removed item.
pub(crate) fn complete_from_exports(
    journal: &Journal<StoreLog>,
) -> Result<Vec<String>, AtomicFileError> {
    let exports = &journal.log().exports;
    let tables = journal.tables();
    let mut lines = complete_table(exports, TOPICS, &tables.topics)?;
    lines.extend(complete_table(exports, GROUPS, &tables.groups)?);
    // Prefer the exported offsets: they were valid at some time, so they skip no message. An offset in the journal may
    // predate a reset whose record is lost.
    let exported = read_saved(
        &exports.path(OFFSETS),
        decode_table::<ConsumerOffsetWrapper>,
    )?;
    for (group, topic, queues) in OffsetTable::from_wrapper(exported.unwrap_or_default()).all() {
        let before = tables.offsets.queues(&group, &topic);
        tables
            .offsets
            .set_persisted(&group, &topic, &queues.into_iter().collect::<Vec<_>>());
        if before != tables.offsets.queues(&group, &topic) {
            lines.push(format!(
                "the offsets of group {group} in topic {topic} are restored from {OFFSETS}"
            ));
        }
    }
    let delays = read_saved(&exports.path(DELAYS), DelayOffsetWrapper::from_json)?;
    for (level, next) in delays.unwrap_or_default().offset_table {
        tables.delay.raise(level, next);
    }
    Ok(lines)
}

/// Merges one file into its table. A file that is at least as new as the table replaces it; an older file only adds
/// missing items.
fn complete_table<V: Item>(
    exports: &Exports,
    file: &str,
    table: &Table<V>,
) -> Result<Vec<String>, AtomicFileError> {
    let Some((version, mut items)) = read_saved(&exports.path(file), V::read)? else {
        return Ok(Vec::new());
    };
    let (current_version, current) = table.entries();
    let added = items.keys().filter(|name| !current.contains_key(*name));
    let mut lines: Vec<String> = added
        .map(|name| format!("{name} is restored from {file}"))
        .collect();
    if version.counter >= current_version.counter {
        let removed = current.keys().filter(|name| !items.contains_key(*name));
        lines.extend(
            removed.map(|name| format!("{name} is removed, because {file} does not have it")),
        );
        table.replace(version, items);
    } else {
        items.extend(current);
        table.replace(current_version, items);
    }
    Ok(lines)
}
