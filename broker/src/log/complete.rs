//! Fills in topics, groups and offsets from the exports, when a repair finds that journal records are lost. The exports
//! may be some seconds older than the last change.

use minimq_common::atomic_file::AtomicFileError;
use minimq_protocol::body::{ConsumerOffsetWrapper, DelayOffsetWrapper};

use crate::base::{decode_table, read_saved};
use crate::log::exports::{DELAYS, Exports, GROUPS, OFFSETS, TOPICS};
use crate::log::journal::{Journal, StoreLog};
use crate::state::{Item, OffsetTable, Table};

/// Returns a line for the operator about each restored or removed item.
pub(crate) fn restore_from_exports(
    journal: &Journal<StoreLog>,
) -> Result<Vec<String>, AtomicFileError> {
    let exports = &journal.log().exports;
    let tables = journal.tables();
    let mut report_lines = merge_exported_table(exports, TOPICS, &tables.topics)?;
    report_lines.extend(merge_exported_table(exports, GROUPS, &tables.groups)?);
    // The exported consumer offsets overwrite the journal's, even if they are lower. A lost record may have reset a
    // group to an earlier offset, and the journal's offset from before the reset would make the group skip messages.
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
            report_lines.push(format!(
                "the offsets of group {group} in topic {topic} are restored from {OFFSETS}"
            ));
        }
    }
    // Advance each delay level's delivery offset to at least the exported one, so that delayed messages are not
    // delivered again.
    let delays = read_saved(&exports.path(DELAYS), DelayOffsetWrapper::from_json)?;
    for (level, next_offset) in delays.unwrap_or_default().offset_table {
        tables.delay.raise(level, next_offset);
    }
    Ok(report_lines)
}

/// If the exported `file` is at least as new as `table`, it replaces the table. An older file only adds missing items.
fn merge_exported_table<V: Item>(
    exports: &Exports,
    file: &str,
    table: &Table<V>,
) -> Result<Vec<String>, AtomicFileError> {
    let Some((exported_version, mut items)) = read_saved(&exports.path(file), V::read)? else {
        return Ok(Vec::new());
    };
    let (current_version, current) = table.entries();
    let added = items.keys().filter(|name| !current.contains_key(*name));
    let mut report_lines: Vec<String> = added
        .map(|name| format!("{name} is restored from {file}"))
        .collect();
    if exported_version.counter >= current_version.counter {
        let removed = current.keys().filter(|name| !items.contains_key(*name));
        report_lines.extend(
            removed.map(|name| format!("{name} is removed, because {file} does not have it")),
        );
        table.replace(exported_version, items);
    } else {
        // The table's items overwrite the exported ones of the same name.
        items.extend(current);
        table.replace(current_version, items);
    }
    Ok(report_lines)
}
