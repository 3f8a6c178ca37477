//! Compares tables. They are read one by one, since a snapshot cannot show what it leaves out.

use std::sync::Arc;

use crate::selector::registered::RegisteredFilters;
use crate::state::{Change, Step, Tables};

/// The content of the tables, in a form that is equal on all members.
pub(super) fn content_of(tables: &Tables) -> Vec<String> {
    // Without `..`, so that a new table has to be added here. Each member has SQL filters of its own.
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
    for topic in topics.snapshot().1 {
        content.push(format!("{:?}", topics.entry(&topic.topic_name)));
    }
    for topic in low_watermarks.topics() {
        content.push(format!("{topic} {:?}", low_watermarks.get(&topic)));
    }
    for group in groups.snapshot().1 {
        content.push(format!("{:?}", groups.entry(&group.group_name)));
    }
    for group in locks.groups() {
        // Renewals are not in the journal.
        for (queue, lock) in locks.of_group(&group) {
            content.push(format!("{group} {queue:?} {:?}", lock.client_id));
        }
    }
    content.extend(offsets.all().map(|offsets| format!("offsets {offsets:?}")));
    let changes = archived
        .snapshot_items(usize::MAX)
        .chain(catalog.snapshot_items())
        .chain(account_quotas.snapshot_items())
        .chain(late_starts.snapshot_items())
        .chain(dropped_topics.snapshot_items())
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
            // Only a master knows for whom it renews.
            for (_, step) in &mut steps {
                if let Step::AddPending(_, run) = step {
                    run.holder = 0;
                }
            }
            format!("{group} receives {topic} {steps:?}")
        }
        change => format!("{change:?}"),
    }));
    content.sort();
    content
}

/// A snapshot builds all tables again.
pub(super) fn check_snapshot(tables: &Tables) {
    let built = Tables::empty(Arc::new(RegisteredFilters::unsaved()));
    // Small limits split the items.
    tables
        .snapshot(3, 256)
        .flatten()
        .for_each(|change| built.apply(change));
    let whole = |tables: &Tables| {
        let mut content = content_of(tables);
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
        &whole(tables),
        &whole(&built),
        "the tables and their snapshot",
    );
}

/// Fails with the lines that only one of the two has.
pub(super) fn assert_same(one: &[String], other: &[String], what: &str) {
    let only = |own: &[String], others: &[String]| -> Vec<String> {
        own.iter()
            .filter(|line| !others.contains(line))
            .cloned()
            .collect()
    };
    assert!(
        one == other,
        "{what}: {:#?} against {:#?}",
        only(one, other),
        only(other, one)
    );
}
