//! Random histories with power cuts. After each cut, any subset of the unsynced sectors is kept. Then all messages that
//! were acknowledged as durable must be there, and none that was never sent. Queues and index must agree with the log,
//! deleted topics stay deleted, and the store continues.
//!
//! The power is cut between two events or during one: before any of its changes to the disk, while messages are being
//! sent.
mod check;
mod history;
mod world;

use minimq_store::FlushDiskType;
use minimq_store::io::Operation;
use minimq_testkit::errno::EIO;
use proptest::prelude::*;

use self::check::queue_of;
use self::history::{Event, Interruption, Kept, Messages, Setup, TOPICS, Work, event, setup};
use self::world::World;

fn config() -> ProptestConfig {
    ProptestConfig {
        cases: 48,
        max_shrink_iters: 200,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn sync_flush_keeps_every_acknowledged_message(
        setup in setup(),
        events in prop::collection::vec(event(), 1..40),
    ) {
        let mut world = World::new(FlushDiskType::SyncFlush, setup);
        events.iter().for_each(|event| world.happen(event));
    }

    #[test]
    fn async_flush_keeps_the_start_of_the_log_and_reports_what_is_lost(
        setup in setup(),
        events in prop::collection::vec(event(), 1..40),
    ) {
        let mut world = World::new(FlushDiskType::AsyncFlush, setup);
        events.iter().for_each(|event| world.happen(event));
    }
}

#[test]
fn a_log_can_be_cut_at_a_message_whose_file_was_deleted() {
    let mut world = World::new(FlushDiskType::SyncFlush, Setup::PLAIN);
    let big: Messages = (0..6).map(|_| (0, 0, 9_000)).collect();
    let events = [
        Event::Append(big),
        Event::WaitFlushed,
        Event::Dispatched,
        Event::Do(Work::Clean),
        Event::Interrupted(
            Work::CutLog(5),
            Interruption {
                // More changes than the work makes, so the power fails after it.
                changes: 1_000,
                sent: (1_000, vec![]),
                kept: Kept::EVERYTHING,
            },
        ),
    ];
    events.iter().for_each(|event| world.happen(event));
}

/// A queue entry counts as proof that its record was synced, so it must not reach the disk first.
#[test]
fn a_power_cut_during_the_start_after_a_kill_leaves_no_damage() {
    let setup = Setup {
        ext: true,
        queue_file: 2_000,
        ..Setup::PLAIN
    };
    let one_in_each_queue = Messages::from_iter((0..6).map(|n| (n % 3, n as i32 % 2, 500)));
    for (changes, seed) in (0..30).flat_map(|changes| (1..5_u64).map(move |seed| (changes, seed))) {
        let mut world = World::new(FlushDiskType::SyncFlush, setup);
        world.append(&one_in_each_queue);
        world.happen(&Event::Reopen);
        // After this, a recovery rewrites the queues while it scans the log, and not only at the next flush.
        world.happen(&Event::Cut(Kept::EVERYTHING));
        world
            .disk
            .fail(Operation::Sync, "commitlog/00000000000000000000", EIO);
        world.append(&one_in_each_queue);
        world.kill();
        world.disk.heal();
        world.disk.fail_power_before(changes);
        drop(world.try_open());
        world.cut(Kept(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15), 2));
        assert_eq!(world.store().log_store().report().damaged, []);
    }
}

/// A closed store with ten messages in one queue. Its next start truncates the last eight.
fn world_that_is_about_to_truncate(setup: Setup) -> World {
    let mut world = World::new(FlushDiskType::SyncFlush, setup);
    world.append(&vec![(0, 0, 500); 10]);
    world.wait_flushed();
    world.wait_dispatched();
    world.work(&Work::CutLog(7)).unwrap();
    world.kill();
    world
}

/// Entries that came back would show a log that has lost its end, and readers would skip new messages in that range.
#[test]
fn the_entries_of_a_truncated_log_do_not_come_back_after_a_power_cut() {
    // The entries are erased in the middle of a file, or go with whole files.
    for queue_file in [400, 60] {
        let mut world = world_that_is_about_to_truncate(Setup {
            queue_file,
            ..Setup::PLAIN
        });
        world.open();
        world.check();
        world.happen(&Event::Cut(Kept::NOTHING));
        assert_eq!(queue_of(world.store(), TOPICS[0], 0).len(), 3);
    }
}

/// Kills a start that truncates before each of its changes to the disk in turn. `check` gets the store after the next
/// start.
fn after_each_killed_truncation(setup: Setup, check: impl Fn(&mut World)) {
    for changes in 0.. {
        let mut world = world_that_is_about_to_truncate(setup);
        world.disk.fail_power_before(changes);
        let has_started = world.try_open().is_ok();
        // The disk keeps what is not synced, as it does after a kill.
        world.disk.heal();
        world.open();
        world.check();
        check(&mut world);
        if has_started {
            return;
        }
    }
}

#[test]
fn entries_that_a_killed_start_has_erased_do_not_come_back_either() {
    after_each_killed_truncation(Setup::PLAIN, |world| {
        world.happen(&Event::Cut(Kept::NOTHING))
    });
}

#[test]
fn a_file_that_a_killed_start_has_left_short_does_not_set_the_size_of_files() {
    for ext in [false, true] {
        let setup = Setup {
            ext,
            ..Setup::PLAIN
        };
        after_each_killed_truncation(setup, |world| {
            world.store().flush_queues().unwrap();
            let file = "/s/consumequeue/TopicA/0/00000000000000000000";
            let content = world.disk.content(file.as_ref()).unwrap();
            assert_eq!(content.len() as u64, setup.queue_file);
        });
    }
}

/// Below the checkpoint's entered offset, a record whose queue has no files counts as deleted.
#[test]
fn messages_in_the_place_of_lost_ones_are_not_taken_for_those_of_a_deleted_topic() {
    let mut world = World::new(FlushDiskType::AsyncFlush, Setup::PLAIN);
    world.config.flush_interval_commit_log_ms = 3_600_000;
    world.happen(&Event::Reopen);
    // The checkpoint covers the entry of a message that the cut then takes.
    world.append(&vec![(2, 0, 1_000)]);
    world.wait_dispatched();
    world.work(&Work::FlushQueues).unwrap();
    world.happen(&Event::Cut(Kept::NOTHING));
    world.happen(&Event::Kill);
    world.store().log_store().checkpoint().write().unwrap();
    world.happen(&Event::Kill);
    assert_eq!(queue_of(world.store(), TOPICS[0], 0).len(), 1);
}
