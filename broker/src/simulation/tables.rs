//! Compares a broker's tables between replicas, and with tables rebuilt from a snapshot. The comparison goes table by
//! table, because comparing two snapshots would miss a table that the snapshot code omits.

use std::sync::Arc;

use crate::selector::registered::RegisteredFilters;
use crate::state::{Change, Step, Tables};

/// Renders the tables as sorted lines, leaving out whatever may differ between replicas.
pub(super) fn render_tables(tables: &Tables) -> Vec<String> {
    // The pattern has no `..`, so a new table fails to compile until it is handled here. SQL filters are left out,
    // because they are local to each broker. Forks are left out, because a new master knows them before its journal
    // records them.
    let Tables {
        topics,
        low_watermarks,
        expiry,
        archived,
        groups,
        catalog,
        account_quotas,
        offsets,
        late_starts,
        dropped_topics,
        seeks,
        former_readers,
        skips,
        forks: _,
        locks,
        delay,
        ended_transactions,
        timers,
        deployed,
        in_flight,
        filters: _,
    } = tables;
    let mut content = vec![
        format!("versions {:?} {:?}", topics.version(), groups.version()),
        format!("levels {:?}", delay.to_wrapper().offset_table),
        format!(
            "expiry {:?} {:?}",
            expiry.retention_periods(),
            expiry.corrections()
        ),
        format!("ended {:?}", ended_transactions.ranges()),
    ];
    let (_version, all_topics) = topics.snapshot();
    for topic in all_topics {
        content.push(format!("{topic:?}"));
    }
    for topic in low_watermarks.topics() {
        content.push(format!("{topic} {:?}", low_watermarks.get(&topic)));
    }
    let (_version, all_groups) = groups.snapshot();
    for group in all_groups {
        content.push(format!("{group:?}"));
    }
    for group in locks.groups() {
        // Compare only the holder: lock renewals are not replicated.
        for (queue, lock) in locks.of_group(&group) {
            content.push(format!("{group} {queue:?} {:?}", lock.client_id));
        }
    }
    content.extend(offsets.all().map(|offsets| format!("offsets {offsets:?}")));
    // The remaining tables are rendered as the changes that would rebuild them. `usize::MAX` keeps entries from being
    // split.
    let changes = archived
        .snapshot_items(usize::MAX)
        .chain(catalog.snapshot_items())
        .chain(account_quotas.snapshot_items())
        .chain(late_starts.snapshot_items())
        .chain(dropped_topics.snapshot_items())
        .chain(seeks.snapshot_items(Change::Seek))
        .chain(former_readers.snapshot_items(Change::FormerReader))
        .chain(skips.snapshot_items())
        .chain(in_flight.snapshot_items(usize::MAX))
        .flatten()
        .chain(timers.changes())
        .chain(deployed.changes(usize::MAX));
    content.extend(changes.map(|change| match change {
        Change::ModulePart { at, bytes } => format!("module {at} {}", crc32fast::hash(&bytes)),
        Change::Received {
            group,
            topic,
            mut steps,
        } => {
            // Only the master knows who holds unacknowledged POP messages, and which of them are to blame.
            for (_, step) in &mut steps {
                if let Step::AddPending(_, run) = step {
                    run.holder = 0;
                    run.recipient = 0;
                    run.blame = crate::state::Blame::default();
                }
            }
            format!("{group} receives {topic} {steps:?}")
        }
        change => format!("{change:?}"),
    }));
    content.sort();
    content
}

pub(super) fn check_snapshot(tables: &Tables) {
    let rebuilt = Tables::empty(Arc::new(RegisteredFilters::unsaved()));
    // Allow only 3 queues and 256 module bytes per change, so that large entries are split into parts.
    tables
        .snapshot(3, 256)
        .flatten()
        .for_each(|change| rebuilt.apply(change));
    let content_with_filters = |tables: &Tables| {
        let mut content = render_tables(tables);
        content.extend(
            tables
                .filters
                .subscriptions()
                .iter()
                .map(|filter| format!("{filter:?}")),
        );
        content.sort();
        content
    };
    assert_same(
        &content_with_filters(tables),
        &content_with_filters(&rebuilt),
        "the tables and their snapshot",
    );
}

pub(super) fn assert_same(left: &[String], right: &[String], what: &str) {
    let difference = |lines: &[String], others: &[String]| -> Vec<String> {
        lines
            .iter()
            .filter(|line| !others.contains(line))
            .cloned()
            .collect()
    };
    assert!(
        left == right,
        "{what}: {:#?} against {:#?}",
        difference(left, right),
        difference(right, left)
    );
}
