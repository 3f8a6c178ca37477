//! Completes the tables of a journal with gaps from the exported files. These may be some seconds older than the last change.

use minimq_common::atomic_file::AtomicFileError;
use minimq_protocol::body::{ConsumerOffsetWrapper, DelayOffsetWrapper};

use crate::base::{decode_table, read_saved};
use crate::log::exports::{DELAYS, Exports, GROUPS, OFFSETS, TOPICS};
use crate::log::journal::{Journal, StoreLog};
use crate::state::{Item, OffsetTable, Table};

/// Returns what the files have changed, line by line.
pub(crate) fn complete_from_exports(
    journal: &Journal<StoreLog>,
) -> Result<Vec<String>, AtomicFileError> {
    let exports = &journal.log().exports;
    let tables = journal.tables();
    let mut lines = complete_table(exports, TOPICS, &tables.topics)?;
    lines.extend(complete_table(exports, GROUPS, &tables.groups)?);
    // An exported offset was right at some time, so it skips no message. One of the journal may be from before a lost reset.
    let exported = read_saved(
        &exports.path(OFFSETS),
        decode_table::<ConsumerOffsetWrapper>,
    )?;
    for (group, topic, queues) in OffsetTable::of(exported.unwrap_or_default()).all() {
        let before = tables.offsets.queues(&group, &topic);
        tables
            .offsets
            .set(&group, &topic, &queues.into_iter().collect::<Vec<_>>());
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

/// A file that is as new as the table replaces it. An older one only adds what the table lacks.
fn complete_table<V: Item>(
    exports: &Exports,
    file: &str,
    table: &Table<V>,
) -> Result<Vec<String>, AtomicFileError> {
    let Some((version, mut items)) = read_saved(&exports.path(file), V::read)? else {
        return Ok(Vec::new());
    };
    let (known_version, known) = table.entries();
    let added = items.keys().filter(|name| !known.contains_key(*name));
    let mut lines: Vec<String> = added
        .map(|name| format!("{name} is restored from {file}"))
        .collect();
    if version.counter >= known_version.counter {
        let gone = known.keys().filter(|name| !items.contains_key(*name));
        lines
            .extend(gone.map(|name| format!("{name} is removed, because {file} does not have it")));
        table.replace(version, items);
    } else {
        items.extend(known);
        table.replace(known_version, items);
    }
    Ok(lines)
}
