//! The journal on a log in memory. `ha::simulated_elections` runs it through failovers.

use minimq_journal::decode_changes;
use minimq_protocol::body::{
    DataVersion, MessageQueue, SubscriptionData, SubscriptionGroupConfig, TopicConfig,
};
use proptest::prelude::*;

use crate::state::{
    Change, Fork, PendingQueues, PendingRun, QUEUE_ENDS_GROUP, Step, module_changes,
};

use super::memory::{Content, MemoryLog, MemoryLogState};
use super::*;

const VERSION: DataVersion = DataVersion {
    counter: 3,
    timestamp: 1 << 41,
};

fn topic(name: &str) -> Change {
    Change::Topic(VERSION, TopicConfig::new(name).into())
}

fn one_of_each() -> Vec<Change> {
    let subscription = SubscriptionData {
        topic: "T".into(),
        expression_type: "SQL92".into(),
        sub_string: "a > 1".into(),
        ..SubscriptionData::default()
    };
    let queue = MessageQueue::new("T", "b", 2);
    vec![
        topic("T"),
        Change::TopicDeleted(VERSION, "Gone".into()),
        Change::TopicsVersion(VERSION),
        Change::Group(VERSION, SubscriptionGroupConfig::new("G").into()),
        Change::GroupDeleted(VERSION, "Gone".into()),
        Change::Offsets {
            group: "G".into(),
            topic: "T".into(),
            queues: vec![(0, -1), (-7, i64::MAX), (9, 128)],
        },
        Change::OffsetsDeleted {
            group: "Gone".into(),
            topic: None,
        },
        Change::Lock {
            group: "G".into(),
            queue,
            holder: Some("ü".into()),
            at_ms: 5,
        },
        Change::Filter {
            group: "G".into(),
            subscription: subscription.into(),
        },
        Change::Delivered { level: 18, next: 7 },
        Change::TransactionsEnded(4..9),
        Change::CopiesFollow,
        Change::CopiesRecorded,
        Change::MessagesDeleted {
            topic: "Old".into(),
            below: 1,
        },
    ]
}

/// A master whose records hold few changes each.
fn master() -> (MemoryLog, Journal<MemoryLog>) {
    let log = MemoryLog::default();
    *log.0.borrow_mut() = MemoryLogState {
        max_entries: usize::MAX,
        max_body_len: 200,
        ..MemoryLogState::default()
    };
    let journal = log.open_journal();
    journal.become_master(0).unwrap();
    (log, journal)
}

/// The tables, in an order that does not depend on hashes.
fn content(journal: &Journal<MemoryLog>) -> Vec<String> {
    let mut all: Vec<_> = journal
        .tables
        .snapshot(1, 100)
        .flatten()
        .map(|change| format!("{change:?}"))
        .collect();
    all.sort();
    all
}

#[test]
fn every_change_is_read_as_it_was_written_and_its_bytes_stay_the_same() {
    let mut bytes = Vec::new();
    one_of_each()
        .iter()
        .for_each(|change| change.encode(&mut bytes));
    assert_eq!(decode_changes(&bytes), Some(one_of_each()));
    assert_eq!(
        crc32fast::hash(&bytes),
        1_792_032_285,
        "stores of released versions have these bytes"
    );
    assert_eq!(decode_changes(&bytes[..bytes.len() - 1]), None);
}

#[test]
fn earlier_releases_read_a_former_reader_as_a_deletion_of_offsets_that_nobody_has() {
    let reader = Change::FormerReader(PendingQueues {
        group: "G".into(),
        topic: "T".into(),
        queue_ids: [0, 2].into(),
        is_pending: true,
    });
    let disguise = Change::OffsetsDeleted {
        group: "minimq.formerReader".into(),
        topic: Some("true\n0 2\nT\nG".into()),
    };
    let (mut bytes, mut expected) = (Vec::new(), Vec::new());
    reader.encode(&mut bytes);
    disguise.encode(&mut expected);
    assert_eq!(bytes, expected);
    assert_eq!(decode_changes(&bytes), Some(vec![reader]));
}

#[test]
fn a_slave_that_is_up_to_date_learns_of_a_fork_from_the_next_snapshot() {
    let (log, master) = master();
    master.writer().unwrap().write([topic("T")]).unwrap();
    let slave = log.open_journal();
    slave.catch_up().unwrap();
    let fork = Fork {
        log_offset: 7,
        at_ms: 5,
    };
    master.tables.forks.add(fork);
    master.writer().unwrap().snapshot().unwrap();
    slave.catch_up().unwrap();
    assert_eq!(slave.tables.forks.all(), [fork]);
}

#[test]
fn deployed_filters_are_in_records_and_snapshots_and_a_module_counts_only_whole() {
    use minimq_protocol::body::{FilterAttachment, FilterVersion};

    let deploy = |number: i32| {
        let mut version = FilterVersion::default();
        version.name = "f".into();
        version.version = number;
        version.hash = number.to_string();
        version.size = 1000;
        let module: Vec<_> = (0..1000).map(|at| (at * number) as u8).collect();
        module_changes(version, module.into(), 100)
    };
    let attach = |group| {
        let mut attachment = FilterAttachment::new("f", group, "T");
        attachment.version = 2;
        attachment.hash = "2".into();
        Change::FilterAttached(attachment.into())
    };
    let (log, master) = master();
    let slave = log.open_journal();
    let group = "Gone".to_owned();
    let topic = "T".to_owned();
    // A crash has ended the deployment of version 9.
    let changes = deploy(1).chain(deploy(9).take(3)).chain(deploy(2)).chain([
        attach("G"),
        attach("Gone"),
        Change::FilterDetached { group, topic },
        Change::FilterDeleted("f".into(), 1),
    ]);
    master.writer().unwrap().write(changes).unwrap();
    let wanted: Vec<_> = deploy(2).chain([attach("G")]).collect();
    let has =
        |journal: &Journal<MemoryLog>| journal.tables.deployed.changes(100).collect::<Vec<_>>();
    for _ in 0..2 {
        slave.catch_up().unwrap();
        for journal in [&master, &slave, &log.open_journal()] {
            assert_eq!(has(journal), wanted);
        }
        master.writer().unwrap().snapshot().unwrap();
    }
}

proptest! {
    #[test]
    fn any_bytes_are_read_without_a_panic(kind in 0_u8..24, rest: Vec<u8>) {
        let bytes = [&[kind], &rest[..]].concat();
        let _ = (decode_changes(&bytes), RecordHeader::decode(&bytes));
    }

    #[test]
    fn an_origin_is_read_as_it_was_written(level in 1..1 << 16, offset in 0_i64..1 << 44) {
        for origin in [
            Origin::Journal,
            Origin::Delayed { level, offset },
            Origin::EndsTransaction(offset),
            Origin::ContinuesTransaction(offset),
        ] {
            prop_assert_eq!(Origin::decode(origin.encode()), Some(origin));
        }
        prop_assert_eq!(Origin::decode(offset), None);
    }
}

#[test]
fn a_start_and_a_slave_have_the_masters_tables_with_and_without_a_new_snapshot() {
    let (log, master) = master();
    let slave = log.open_journal();
    master.writer().unwrap().write(one_of_each()).unwrap();
    master.tables.offsets.commit("G", "T", 3, 40);
    master.writer().unwrap().write_buffered().unwrap();
    slave.catch_up().unwrap();
    assert_eq!(content(&master).len(), 10);
    assert_eq!(
        [content(&slave), content(&log.open_journal())],
        [content(&master), content(&master)]
    );

    let before = log.end() as usize;
    master.writer().unwrap().snapshot().unwrap();
    assert!(log.end() as usize > before + 2, "it has several parts");
    let deleted = std::mem::take(&mut log.0.borrow_mut().deleted);
    log.0.borrow_mut().entries[..before]
        .iter_mut()
        .for_each(|entry| entry.content = Content::Damaged);
    assert_eq!(content(&log.open_journal()), content(&master));
    assert_eq!(
        log.deleted_topics(),
        deleted,
        "a replica that missed a deletion makes up for it"
    );
}

#[test]
fn a_snapshot_without_its_end_does_not_count() {
    let (log, master) = master();
    master
        .writer()
        .unwrap()
        .write(["A", "B", "C"].map(topic))
        .unwrap();
    log.0.borrow_mut().max_entries = log.end() as usize + 3;
    master
        .tables
        .topics
        .set(VERSION, TopicConfig::new("Never written").into());
    assert!(master.writer().unwrap().snapshot().is_err());
    assert_eq!(log.open_journal().tables.topics.len(), 3);
}

#[test]
fn commits_that_could_not_be_written_are_written_later_and_an_idle_master_writes_nothing() {
    let (log, master) = master();
    master.writer().unwrap().ensure_initial_snapshot().unwrap();
    log.0.borrow_mut().max_entries = 0;
    (0..2).for_each(|queue_id| master.tables.offsets.commit("G", "T", queue_id, 1));
    assert!(master.writer().unwrap().write_buffered().is_err());
    master.tables.offsets.commit("G", "T", 1, 2);
    log.0.borrow_mut().max_entries = usize::MAX;
    master.writer().unwrap().write_buffered().unwrap();
    assert_eq!(
        log.open_journal().tables.offsets.queues("G", "T"),
        [(0, 1), (1, 2)].into()
    );
    let end = log.end();
    master.tables.offsets.commit("G", "T", 1, 2);
    master.writer().unwrap().write_buffered().unwrap();
    assert_eq!(log.end(), end);
}

#[test]
fn nothing_is_applied_after_a_gap_and_nobody_leads_with_it_until_the_next_snapshot() {
    let unknown_kind = |record: &Content| match record {
        Content::Journal(body) => Content::Journal([&body[..], &[200]].concat().into()),
        other => unreachable!("{other:?}"),
    };
    for cause in [GapCause::Damaged, GapCause::LaterRelease] {
        let (log, master) = master();
        master.writer().unwrap().write([topic("A")]).unwrap();
        let slave = log.open_journal();
        master.writer().unwrap().write([topic("B")]).unwrap();
        let at = log.end() - 1;
        let record = log.0.borrow().entries[at as usize].content.clone();
        log.0.borrow_mut().entries[at as usize].content = if cause == GapCause::Damaged {
            Content::Damaged
        } else {
            unknown_kind(&record)
        };
        master.writer().unwrap().write([topic("C")]).unwrap();
        slave.catch_up().unwrap();
        assert_eq!(slave.tables.topics.len(), 1);
        for journal in [&slave, &log.open_journal()] {
            assert_eq!(
                journal.gap().map(|gap| (gap.at, gap.cause)),
                Some((at, cause))
            );
            assert!(!journal.has_snapshot() && journal.become_master(0).is_err());
        }
        master.writer().unwrap().snapshot().unwrap();
        slave.catch_up().unwrap();
        assert_eq!((content(&slave), slave.gap()), (content(&master), None));
    }
}

/// A change of one of a few items.
fn any_change(random: &mut fastrand::Rng) -> Change {
    let name = format!("N{}", random.u8(..6));
    let offset = random.i64(..).rem_euclid(20);
    let group = format!("G{}", random.u8(..3));
    let run = PendingRun {
        len: 2,
        attempts: 1,
        group_hash: 0,
        delivered_ms: 1,
        due_ms: 2,
        ..PendingRun::default()
    };
    let step = |step| Change::Received {
        group: group.as_str().into(),
        topic: name.as_str().into(),
        steps: vec![(0, step)],
    };
    match random.u8(..12) {
        0 | 1 => topic(&name),
        2 => Change::TopicDeleted(VERSION, name),
        3 => Change::Group(VERSION, SubscriptionGroupConfig::new(group).into()),
        4 => Change::GroupDeleted(VERSION, group),
        5 | 6 => Change::Offsets {
            group: group.into(),
            topic: name,
            queues: vec![(random.i32(0..2), offset)],
        },
        7 | 8 => step(Step::AddPending(offset, run)),
        9 => step(Step::End(offset..offset + 3)),
        10 => Change::Lock {
            group,
            queue: MessageQueue::new(name, "b", 0),
            holder: random.bool().then(|| "c".into()),
            at_ms: 1,
        },
        _ => Change::timer_done(offset),
    }
}

#[test]
fn changes_between_the_batches_of_a_snapshot_count() {
    for seed in 0..300 {
        let random = &mut fastrand::Rng::with_seed(seed);
        let (log, master) = master();
        let mut writer = master.writer().unwrap();
        writer.write((0..40).map(|_| any_change(random))).unwrap();
        let mut pauses = 0;
        let written = writer.snapshot_with(|writer| {
            writer.write((0..3).map(|_| any_change(random))).unwrap();
            master.tables.offsets.commit("G0", "N0", 1, pauses);
            pauses += 1;
        });
        drop(writer);
        assert!(written.is_ok() && pauses > 3, "seed {seed}");
        assert_eq!(
            content(&log.open_journal()),
            content(&master),
            "seed {seed}"
        );
    }
}

#[test]
fn a_master_that_loses_its_role_during_a_snapshot_does_not_end_it() {
    let (log, master) = master();
    let mut writer = master.writer().unwrap();
    writer.write(["A", "B", "C"].map(topic)).unwrap();
    let mut end = 0;
    let written = writer.snapshot_with(|writer| {
        MutexGuard::unlocked(&mut writer.state, || master.stop_being_master());
        end = log.end();
    });
    assert!(written.unwrap_err().is_transient());
    assert_eq!(log.end(), end);
}

#[test]
fn a_copy_long_after_an_append_of_copies_has_failed_is_found_by_the_next_master() {
    let (log, master) = master();
    master.writer().unwrap().before_copies().unwrap();
    for number in 0..log.copy_scan_len() as u32 {
        log.0
            .borrow_mut()
            .push(Content::Message("T", number, None))
            .unwrap();
    }
    master.writer().unwrap().before_copies().unwrap();
    log.0
        .borrow_mut()
        .push(Content::Message("T", 0, Some(Origin::Timed(5))))
        .unwrap();
    let next = log.open_journal();
    next.become_master(0).unwrap();
    assert!(next.tables.timers.contains(5));
}

#[test]
fn the_ends_of_queues_are_offsets_to_a_release_that_does_not_know_them() {
    let topic = "T".to_owned();
    let ends = vec![(0, 20), (3, 1)];
    let as_offsets = Change::Offsets {
        group: QUEUE_ENDS_GROUP.into(),
        topic: topic.clone(),
        queues: ends.clone(),
    };
    let mut bytes = Vec::new();
    let mut same = Vec::new();
    let change = Change::QueueEnds { topic, ends };
    change.encode(&mut bytes);
    as_offsets.encode(&mut same);
    assert_eq!((decode_changes(&bytes), bytes), (Some(vec![change]), same));
}

#[test]
fn tables_from_elsewhere_replace_those_of_every_replica() {
    let (log, old) = master();
    old.writer().unwrap().write([topic("Old")]).unwrap();
    let slave = log.open_journal();
    let master = log.open_journal();
    master.replace_tables(|| {
        master
            .tables
            .topics
            .replace(VERSION, [("New".into(), TopicConfig::new("New"))].into())
    });
    master.become_master(0).unwrap();
    master.writer().unwrap().write([topic("Later")]).unwrap();
    slave.catch_up().unwrap();
    assert_eq!(
        ["Old", "New", "Later"].map(|name| slave.tables.topics.contains(name)),
        [false, true, true]
    );
}

#[test]
fn an_optional_change_of_a_later_release_does_not_hide_the_next_one() {
    let (optional_kind, inner_kind, content_len) = (42, 7, 3);
    let mut bytes = vec![optional_kind, inner_kind, content_len, b'n', b'e', b'w'];
    Change::timer_done(5).encode(&mut bytes);
    let changes = decode_changes(&bytes).unwrap();
    assert!(matches!(changes[0], Change::Optional { kind: 7, .. }));
    assert_eq!(changes[1..], [Change::timer_done(5)]);
}
