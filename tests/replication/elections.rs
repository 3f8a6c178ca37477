//! Three brokers elect their master by three name servers, while clients go on: one master is killed, the next one
//! stops, and at last no name server is left.

use std::path::Path;
use std::time::{Duration, Instant};

use minimq_client::{Client, Message};
use minimq_namesrv::Running;
use minimq_protocol::code::response;
use minimq_protocol::refusal::FORWARDED;
use minimq_test_servers::{name_server, name_server_with_heartbeat_timeout};
use minimq_testkit::Keys;
use minimq_testkit::Program;
use minimq_testkit::ports;
use rustix::process::Signal;

use super::load::{Heard, Load, QUEUES, check, now, until_more_copied};
use super::mixed_workload::{Work, send_request};
use super::{WAIT, log};
use crate::broker_process::{Wire, broker_command};

/// How long a broker may be silent before the name servers take it for dead. Shorter than usual, but long enough
/// for the pauses of a process on a busy machine.
const SILENCE: Duration = Duration::from_secs(3);
/// Only a debug build takes a shorter lease.
const LEASE: Duration = Duration::from_secs(if cfg!(debug_assertions) { 3 } else { 6 });

/// Starts a member of an elected set, with the short [`LEASE`]. Unless `settings` say otherwise, it needs no majority,
/// and so does not fail over quickly.
fn start_member(folder: &Path, id: usize, name_servers: &str, settings: &[&str]) -> Program {
    let settings = [&["minInSyncReplicas=1"], settings].concat();
    let mut command = member_command(folder, id, name_servers, &settings);
    command.env("MINIMQ_TEST_LEASE_MS", LEASE.as_millis().to_string());
    let member = Program::start(command);
    if cfg!(debug_assertions) {
        member.wait_for_output(&format!("sets the lease to {} ms", LEASE.as_millis()));
    }
    member
}

fn member_command(
    folder: &Path,
    id: usize,
    name_servers: &str,
    settings: &[&str],
) -> std::process::Command {
    let own = [
        "enableControllerMode=true",
        "brokerHeartbeatInterval=500",
        &format!("brokerId={id}"),
        &format!("namesrvAddr={name_servers}"),
    ];
    broker_command(&folder.join(format!("b{id}")), &[&own, settings].concat())
}

/// Name servers that agree, and their addresses.
pub(crate) fn name_servers(folder: &Path) -> (Vec<Running>, String) {
    three_name_servers(folder, name_server)
}

/// As [`name_servers`], with the short [`SILENCE`]. The brokers of [`elected_set`] report often enough for it.
pub(crate) fn quick_name_servers(folder: &Path) -> (Vec<Running>, String) {
    three_name_servers(folder, |keys| {
        name_server_with_heartbeat_timeout(keys, SILENCE)
    })
}

fn three_name_servers(folder: &Path, start_one: fn(&Keys) -> Running) -> (Vec<Running>, String) {
    let first = ports::free(3);
    let addresses = [0, 1, 2].map(|id| format!("127.0.0.1:{}", first + id));
    let start = |id: usize| {
        let folder = folder.join(format!("n{id}"));
        start_one(&Keys::electing_name_server(&folder, id, &addresses))
    };
    ([0, 1, 2].map(start).into(), addresses.join(";"))
}

/// Waits until the name servers agree on so many brokers in sync.
pub(crate) async fn in_sync(client: &Client, name_servers: &str, wanted: usize) {
    let (admin, any) = (client.admin(), name_servers.split(';').next().unwrap());
    // The leader may change meanwhile.
    let count = async || {
        let leader = admin.leading_name_server(any).await.ok()??;
        let sets = admin.in_sync_sets(&leader, &["b0".to_owned()]).await.ok()?;
        Some(sets.replicas_info_table.get("b0")?.in_sync_replicas.len())
    };
    let what = format!("{wanted} brokers are in sync");
    WAIT.until_async(&what, async || count().await == Some(wanted))
        .await;
}

/// Waits until more messages are copied to a slave, and returns the address of the broker that took the last one.
pub(crate) fn master_of(load: &Load) -> String {
    until_more_copied(|| load.sent.lock().copied.len());
    load.sent.lock().copied.last().unwrap().id.host.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long scenario; .ci/run runs it"]
async fn a_lost_master_is_replaced_and_nothing_acknowledged_is_lost() {
    let folder = tempfile::tempdir().unwrap();
    let (servers, addresses) = quick_name_servers(folder.path());
    let store = |id: usize| folder.path().join(format!("b{id}"));
    let start = |id| start_member(folder.path(), id, &addresses, &["brokerRole=SYNC_MASTER"]);
    let mut brokers = [0, 1, 2].map(|id| Some(start(id)));
    let client = Client::connect(&addresses).await.unwrap();
    let in_sync = async |wanted| in_sync(&client, &addresses, wanted).await;
    in_sync(3).await;
    let producer = client.producer("P").new_topic_queues(QUEUES);
    let producer = producer.build().await.unwrap();
    let load = Load::start(&producer);
    let work = Work::start(&addresses);
    let master = || master_of(&load);
    let place = |brokers: &[Option<Program>; 3], address: &str| {
        let is_it =
            |broker: &Option<Program>| broker.as_ref().is_some_and(|b| b.address == address);
        brokers.iter().position(is_it).unwrap()
    };

    let first = master();
    let killed = place(&brokers, &first);
    let delayed = Message::new("Later", "delayed").delay_level(2);
    producer.send(delayed).await.unwrap();
    brokers[killed].take().unwrap().kill();
    let begun = Instant::now();
    let second = master();
    assert_ne!(first, second);
    println!("messages are taken {:?} after a kill", begun.elapsed());
    let later = Heard::start(&client, "later", "Later").await;
    later.until(&["delayed"]);
    later.end().await;

    brokers[killed] = Some(start(killed));
    let stopped = place(&brokers, &second);
    // The one that comes back may take over when it has all.
    in_sync(3).await;
    let begun = Instant::now();
    brokers[stopped].take().unwrap().stop();
    let third = master();
    assert_ne!(second, third);
    println!("messages are taken {:?} after a stop", begun.elapsed());

    // Without name servers, the master goes on as long as the other member of its in-sync set answers.
    in_sync(2).await;
    assert_eq!(work.check().await, 0, "messages that arrived twice");
    for server in servers {
        server.stop(Duration::ZERO).await;
    }
    let leases_end = now() + LEASE;
    WAIT.until("a message that was sent after the present leases", || {
        let sent = load.sent.lock();
        sent.copied
            .last()
            .is_some_and(|last| last.sent > leases_end)
    });
    assert_eq!(master(), third);

    let sent = load.end().await;
    let left: Vec<usize> = (0..3).filter(|id| brokers[*id].is_some()).collect();
    WAIT.until("the same log on both", || {
        log(&store(left[0])) == log(&store(left[1]))
    });
    let master = brokers[place(&brokers, &third)].as_ref().unwrap();
    check(master, sent.copied.iter());
    println!(
        "{} messages copied, {} not, {} failures",
        sent.copied.len(),
        sent.alone.len(),
        sent.failures.len()
    );
    client.shutdown().await;
}

/// The brokers of an elected set of three, when all are in sync.
pub(crate) async fn elected_set(
    folder: &Path,
    name_servers: &str,
    settings: &[&str],
) -> (Client, [Program; 3]) {
    start_set(name_servers, |id| {
        start_member(folder, id, name_servers, settings)
    })
    .await
}

async fn start_set(name_servers: &str, start: impl Fn(usize) -> Program) -> (Client, [Program; 3]) {
    let (brokers, client) = (
        [0, 1, 2].map(start),
        Client::connect(name_servers).await.unwrap(),
    );
    in_sync(&client, name_servers, 3).await;
    // The master learns of the in-sync set a moment after the name servers.
    let mut wire = Wire::connect(&brokers[0].address).unwrap();
    WAIT.until("a master that takes messages", || {
        wire.call(&send_request("Probe", "x", "")).code == response::SUCCESS
    });
    (client, brokers)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_finds_the_new_master_without_a_periodic_refresh() {
    let folder = tempfile::tempdir().unwrap();
    let (_servers, addresses) = quick_name_servers(folder.path());
    let settings = ["brokerRole=SYNC_MASTER", "slaveReadEnable=true"];
    let (other, mut brokers) = elected_set(folder.path(), &addresses, &settings).await;
    let hour = Duration::from_secs(3600);
    let client = Client::builder().name_servers(&addresses);
    let client = client.route_refresh(hour).heartbeat(hour).build();
    let heard = Heard::start(&client.await.unwrap(), "finding", "Probe").await;
    heard.until(&["x"]);

    brokers[0].kill();
    let producer = other.producer("P").build().await.unwrap();
    let sent = async || producer.send(Message::new("Probe", "after")).await.is_ok();
    WAIT.until_async("a new master", sent).await;
    let soon = minimq_testkit::wait::Within::seconds(15);
    soon.until("the message", || heard.has("after"));
    heard.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_with_the_old_route_loses_no_send_to_a_handover() {
    let folder = minimq_testkit::folder_in_memory();
    let (_servers, addresses) = quick_name_servers(folder.path());
    let start = |id| {
        let settings = ["brokerRole=SYNC_MASTER", "minInSyncReplicas=2"];
        let mut command = member_command(folder.path(), id, &addresses, &settings);
        // On a busy machine, a handover outlasts the usual hold of 2.5 s.
        command.env("MINIMQ_TEST_HOLD_MS", "15000");
        Program::start(command)
    };
    let (_client, brokers) = start_set(&addresses, start).await;
    let send = || {
        Wire::connect(&brokers[0].address)
            .unwrap()
            .call(&send_request("T", "x", ""))
    };
    let mut offset = 0;
    let mut is_passed_on = || {
        let answer = send();
        assert_eq!(
            (answer.code, answer.ext.get("queueOffset")),
            (response::SUCCESS, Some(&*offset.to_string())),
            "{}",
            answer.remark()
        );
        offset += 1;
        answer.ext.contains(FORWARDED)
    };
    assert!(!is_passed_on());
    let mut elect = std::process::Command::new(env!("CARGO_BIN_EXE_mqadmin"));
    elect.args(["electMaster", "-n", &addresses, "-b", "b0"]);
    let mut electing = Program::spawn(elect);
    WAIT.until("a send that is passed on", &mut is_passed_on);
    assert!(electing.wait().success() && is_passed_on());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_of_an_elected_async_master_see_only_what_the_slaves_have() {
    let folder = tempfile::tempdir().unwrap();
    let (_servers, addresses) = quick_name_servers(folder.path());
    let (_client, mut brokers) = elected_set(
        folder.path(),
        &addresses,
        &["brokerRole=ASYNC_MASTER", "haMaxTimeSlaveNotCatchup=600000"],
    )
    .await;
    let mut wire = Wire::connect(&brokers[0].address).unwrap();
    assert_eq!(
        wire.call(&send_request("T", "copied", "")).code,
        response::SUCCESS
    );
    WAIT.until("the first message", || {
        wire.pull(0, 0).code == response::SUCCESS
    });
    brokers[1].kill();
    assert_eq!(
        wire.call(&send_request("T", "not on all", "")).code,
        response::SUCCESS
    );
    assert_eq!(wire.pull(0, 1).code, response::PULL_NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it waits for two whole leases; .ci/run runs it"]
async fn the_lease_of_a_frozen_master_runs_out_during_the_election() {
    minimq_testkit::turn::take_alone();
    let folder = tempfile::tempdir().unwrap();
    let (_servers, addresses) = name_servers(folder.path());
    let settings = ["haSendHeartbeatInterval=100", "minInSyncReplicas=1"];
    let [mut master, slave] =
        [0, 1].map(|id| Program::start(member_command(folder.path(), id, &addresses, &settings)));
    let client = Client::connect(&addresses).await.unwrap();
    in_sync(&client, &addresses, 2).await;
    master.signal(Signal::STOP);
    slave.wait_for_output("was elected master");
    let elected = Instant::now();
    slave.wait_for_output("is master now");
    // About 1 s is left. A lease that was renewed until the election would take 6 s.
    assert!(elected.elapsed() < Duration::from_millis(5_500));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_set_waits_for_all_members_and_loses_only_what_none_of_them_has() {
    let folder = minimq_testkit::folder_in_memory();
    let (_servers, addresses) = quick_name_servers(folder.path());
    // A start after a kill rewrites all slots of the index.
    let settings = [
        "brokerRole=SYNC_MASTER",
        "minInSyncReplicas=3",
        "maxHashSlotNum=1000",
    ];
    let (client, mut brokers) = elected_set(folder.path(), &addresses, &settings).await;
    let mut wire = Wire::connect(&brokers[0].address).unwrap();
    for body in ["lost by two", "lost by all", "sound"] {
        // On a busy machine a slave may fall out of sync. A repeat would put the body into the log twice.
        WAIT.until("a stored message", || {
            wire.call(&send_request("T", body, ""))
                .ext
                .contains("msgId")
        });
    }
    WAIT.until("all have the messages", || {
        wire.call(&send_request("Probe", "x", "")).code == response::SUCCESS
    });
    brokers.iter_mut().for_each(Program::kill);
    let restart_with_damaged = |id: usize, bodies: &[&str]| {
        let path = folder.path().join(format!("b{id}/commitlog/{:020}", 0));
        let mut log = std::fs::read(&path).unwrap();
        for body in bodies {
            let at = log
                .windows(body.len())
                .position(|bytes| bytes == body.as_bytes());
            log[at.unwrap()] ^= 1;
        }
        std::fs::write(path, log).unwrap();
        start_member(folder.path(), id, &addresses, &settings)
    };
    let early = [1, 2].map(|id| restart_with_damaged(id, &["lost by two", "lost by all"]));
    early[1].wait_for_output("does not answer");
    let _late = restart_with_damaged(0, &["lost by all"]);
    let producer = client.producer("P").build().await.unwrap();
    let sent = async || producer.send(Message::new("T", "later")).await.is_ok();
    WAIT.until_async("a new master", sent).await;
    let heard = Heard::start(&client, "all", "T").await;
    WAIT.until("the messages", || {
        heard.has("lost by two") && heard.has("sound")
    });
    // The damage has flipped one bit of the first letter.
    assert!(!heard.has("most by all"), "a damaged message was delivered");
    heard.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_one_copy_and_no_role_a_master_waits_for_the_members_in_sync_and_succeeds_alone() {
    let folder = tempfile::tempdir().unwrap();
    let (servers, addresses) = name_servers(folder.path());
    let client = Client::connect(&addresses).await.unwrap();
    let start = |id| {
        Program::start(member_command(
            folder.path(),
            id,
            &addresses,
            &["slaveTimeout=6000", "minInSyncReplicas=1"],
        ))
    };
    let master = start(0);
    let send = || {
        let mut wire = Wire::connect(&master.address).unwrap();
        wire.call(&send_request("T", "body", "")).code
    };
    WAIT.until("a set of one takes messages", || {
        send() == response::SUCCESS
    });
    let mut slave = start(1);
    in_sync(&client, &addresses, 2).await;
    slave.kill();
    assert_eq!(
        send(),
        response::SUCCESS,
        "it waits until the slave cannot be elected"
    );

    slave = start(1);
    in_sync(&client, &addresses, 2).await;
    // Cut off from all others, the master cannot know whether the slave takes over.
    for server in &servers {
        server.stop(Duration::ZERO).await;
    }
    slave.kill();
    assert_ne!(send(), response::SUCCESS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long scenario; .ci/run runs it"]
async fn by_default_a_send_needs_a_majority_of_the_set() {
    let folder = tempfile::tempdir().unwrap();
    let (_servers, addresses) = name_servers(folder.path());
    let client = Client::connect(&addresses).await.unwrap();
    // A quick failover could replace the master on a busy machine.
    let settings = ["quickFailover=false"];
    let start = |id| Program::start(member_command(folder.path(), id, &addresses, &settings));
    let master = start(0);
    let send = || {
        let mut wire = Wire::connect(&master.address).unwrap();
        wire.call(&send_request("T", "body", ""))
    };
    let until_refused = |cause: &str| WAIT.until(cause, || send().remark().contains(cause));
    let until_confirmed = || WAIT.until("a confirmed send", || send().code == response::SUCCESS);
    until_refused("1 of 2 brokers are in sync (minInSyncReplicas)");

    let mut slaves = Vec::from_iter((1..5).map(start));
    in_sync(&client, &addresses, 5).await;
    for mut slave in slaves.drain(2..) {
        slave.stop();
    }
    in_sync(&client, &addresses, 3).await;
    until_confirmed();

    slaves[1].kill();
    assert_ne!(send().code, response::SUCCESS);
    // The lost slave stays in the in-sync set, because it has all confirmed messages.
    until_refused("brokerId=2 is silent");
    slaves[1] = start(2);
    until_confirmed();
}
