//! Simulation tests of what a move between sites asks of three nodes: a fence holds through restarts and failovers, and
//! a promoted store keeps its messages beside old ones. The standby itself is `mqadmin`, which does not run here.

use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::entries::FenceEntry;
use minimq_protocol::catalog::map::Read;
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::header::ElectMemberRequest;
use minimq_protocol::name::JOURNAL_TOPIC;
use minimq_store::backup::LEAVE_CATALOG;
use minimq_store::io::Disk;

use super::actors::{self, Actor};
use super::faults::{self, Fault};
use super::host::Host;
use super::now_ms;
use super::scenario::Scenario;
use super::world::{BUSY_TICK, QUIET_TICK, World};

const SET: usize = 0;
const TICKS_PER_PHASE: u32 = 100;

fn start_nodes(world: &mut World, has_catalog: bool) {
    let scenario = Scenario {
        has_catalog,
        ..Scenario::three_nodes(&mut world.rng)
    };
    world.start_cluster(&[scenario]);
    world.finish_set_up(SET);
    faults::wait_for_three_copies(world, SET);
}

/// Runs a workload under faults, calls `check` after each tick, and heals the set.
fn work(world: &mut World, actors: &[Actor], faults: &[Fault], mut check: impl FnMut(&World)) {
    world.tick_length = BUSY_TICK;
    for _ in 0..TICKS_PER_PHASE {
        world.start_some_work(SET, actors);
        faults::inject_random_fault(&mut world.sets[SET], faults);
        world.tick();
        check(world);
    }
    faults::heal_all(&mut world.sets[SET]);
    world.tick_length = QUIET_TICK;
    faults::wait_for_three_copies(world, SET);
}

/// Edits the catalog, and waits until all members show whether they are fenced as `is_fenced` says.
fn change_fence(world: &mut World, is_fenced: bool, edit: fn(&mut Edits)) {
    world.poll_until_done(SET, |world| {
        let catalog = world.name_servers.catalog();
        let change = world.runtime.spawn(async move {
            let (mut content, mut edits) = (Content::default(), Edits::default());
            content.update(catalog.read(&Read::default()).await.ok()?);
            edit(&mut edits);
            for proposal in content.proposals(edits) {
                catalog.propose(&proposal).await.ok()?;
            }
            Some(())
        });
        world.tick_until_finished(change);
        let lags = |host: &Host| host.broker().log.catch_up.is_fenced() != is_fenced;
        (world.sets[SET].hosts.iter().any(lags)).then(|| "a member ignores the fence".to_owned())
    });
}

/// The number of records that the host's store has ever had, apart from the journal's.
fn message_count(host: &Host) -> i64 {
    let log = host.broker().store.log_store();
    let mut queue_counts = log.queue_counts();
    queue_counts.remove(JOURNAL_TOPIC);
    let ends = queue_counts.iter().flat_map(|(topic, count)| {
        (0..*count).map(|queue_id| log.next_queue_offset(topic, queue_id).get())
    });
    ends.sum()
}

/// Timers are due and producers send while the site is fenced. Nothing may be stored then, and nothing is lost.
pub(super) fn run_fence(mut world: World) {
    let has_catalog = true;
    start_nodes(&mut world, has_catalog);
    work(&mut world, &[actors::SEND], &faults::RESTARTS, |_| {});
    change_fence(&mut world, true, |edits| {
        edits.set("", &FenceEntry::default())
    });
    let at_fence = world.sets[SET].hosts.iter().map(message_count).max();
    work(&mut world, &[actors::SEND], &faults::RESTARTS, |world| {
        for host in world.sets[SET].hosts.iter().filter(|host| host.is_up()) {
            assert!(
                Some(message_count(host)) <= at_fence,
                "{} stores a message behind the fence",
                host.id
            );
        }
    });
    change_fence(&mut world, false, |edits| edits.remove(Kind::Fence, ""));
    // The fence has made timers late.
    world.sets[SET].model.get().last_fault_ms = now_ms();
    world.run_final_checks(SET);
}

/// The first machine gets a promoted store, which has messages that the old folders of the other two lack.
pub(super) fn run_promoted_store(mut world: World) {
    let has_catalog = false;
    start_nodes(&mut world, has_catalog);
    work(&mut world, &[actors::SEND], &faults::RESTARTS, |_| {});
    world.sets[SET].hosts[1..]
        .iter_mut()
        .for_each(Host::take_snapshot);
    work(&mut world, &[actors::SEND], &faults::RESTARTS, |_| {});
    (0..10).for_each(|_| world.tick());

    let set = &mut world.sets[SET];
    set.hosts[0].flush();
    let promoted_count = message_count(&set.hosts[0]);
    set.hosts[0].kill();
    mark_as_promoted(&set.hosts[0]);
    set.hosts[1..].iter_mut().for_each(Host::roll_back);
    // The old master's log is another one than the checks know.
    let audit = std::mem::take(&mut set.audit);
    set.name_servers.forget_committed();
    set.hosts.iter_mut().for_each(Host::start);
    world.poll_until_done(SET, |world| {
        let promoted = &world.sets[SET].hosts[0];
        assert_eq!(
            message_count(promoted),
            promoted_count,
            "the promoted store has changed"
        );
        let trouble = promoted.broker().master.trouble();
        let names_folder =
            trouble.is_some_and(|why| why.contains(promoted.root().to_str().unwrap()));
        (!names_folder).then(|| "the promoted store does not refuse the old master".to_owned())
    });

    // The remedy of the manual.
    let set = &mut world.sets[SET];
    set.hosts[0].kill();
    set.hosts[0].wipe_name_server();
    set.hosts[1..]
        .iter_mut()
        .for_each(Host::replace_with_empty_machine);
    set.audit = audit;
    set.name_servers.forget_committed();
    set.hosts.iter_mut().for_each(Host::start);
    faults::wait_for_three_copies(&mut world, SET);
    world.run_final_checks(SET);
}

/// Leaves a stopped machine as `standby promote` leaves a new one: a log without epochs, and no name server's state.
fn mark_as_promoted(host: &Host) {
    host.disk.remove_file(&host.root().join("epochs")).unwrap();
    std::fs::write(host.root().join(LEAVE_CATALOG), "").unwrap();
    host.wipe_name_server();
}

#[test]
fn a_first_master_whose_records_no_slave_has_got_follows_its_successor() {
    super::run(0, |mut world| {
        let scenario = Scenario::three_nodes(&mut world.rng);
        world.start_cluster(&[scenario]);
        for slave in [1, 2] {
            world.network.get().block(slave, 0);
        }
        let deadline = now_ms() + 120_000;
        while world.sets[SET].hosts[0].broker().log.end() == 0 {
            assert!(now_ms() < deadline, "the first master writes nothing");
            world.tick();
        }
        world.sets[SET].hosts[0].flush();
        world.sets[SET].hosts[0].kill();
        while world.sets[SET].committed().master != Some(1) {
            assert!(now_ms() < deadline, "no other master is elected");
            world.name_servers.request_election(&ElectMemberRequest {
                broker_name: scenario.name,
                broker_id: Some(1),
                force: true,
            });
            (0..5).for_each(|_| world.tick());
        }
        world.network.get().heal();
        world.finish_set_up(SET);
        world.sets[SET].hosts[0].start();
        faults::wait_for_three_copies(&mut world, SET);
    });
}
