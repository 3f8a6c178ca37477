//! Three name servers that agree on the masters of broker sets: they elect a leader, survive the kill of one and the
//! restart of all, and refuse what does not belong to them.

use std::time::Instant;

use minimq_protocol::Command;
use minimq_protocol::body::{BrokerReplicasInfo, ReplicasInfo};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    AgreeRequest, GetMetaDataResponse, ReportMemberRequest, ReportMemberResponse,
};
use minimq_testkit::{Program, Signal, ports};
use tempfile::TempDir;

use super::harness::{Broker, NameServer, WAIT, program, with_fields};

/// `controllerDLegerPeers` for free ports, and the addresses in it.
pub(super) fn peers(ids: &[u64]) -> (String, Vec<String>) {
    let first = ports::free(u16::try_from(ids.len()).unwrap());
    let addrs = (first..)
        .take(ids.len())
        .map(|port| format!("127.0.0.1:{port}"));
    let addrs: Vec<String> = addrs.collect();
    let list = ids
        .iter()
        .zip(&addrs)
        .map(|(id, addr)| format!("n{id}-{addr}"));
    (list.collect::<Vec<_>>().join(";"), addrs)
}

pub(super) fn start(folder: TempDir, list: &str, id: u64, addr: &str) -> NameServer {
    let own = format!("controllerDLegerSelfId=n{id}");
    let list = format!("controllerDLegerPeers={list}");
    let sets = ["enableControllerInNamesrv=true", &own, &list];
    NameServer::start_in(folder, &sets, &["--listen", addr])
}

pub(super) fn start_all(list: &str, addrs: &[String]) -> Vec<NameServer> {
    let one = |(id, addr): (u64, &String)| start(tempfile::tempdir().unwrap(), list, id, addr);
    (0..).zip(addrs).map(one).collect()
}

/// Waits until all of these name the same one of them as the leader. Returns its address.
pub(super) fn leader(servers: &[NameServer]) -> String {
    WAIT.until("a leader", || {
        let told = servers.iter().map(|server| {
            let answer = server
                .peer()
                .call(Command::request(request::CONTROLLER_GET_METADATA_INFO));
            let header: GetMetaDataResponse<'_> = answer.header().unwrap();
            header
                .controller_leader_address
                .map(|addr| addr.into_owned())
        });
        let mut told: Vec<Option<String>> = told.collect();
        told.dedup();
        let [Some(leader)] = told.as_slice() else {
            return None;
        };
        let alive = servers
            .iter()
            .any(|server| server.addr.to_string() == *leader);
        alive.then(|| leader.clone())
    })
}

/// Whether `mqadmin cluster health` says that this name server knows no leader.
fn is_diagnosed(server: &NameServer) -> bool {
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_mqadmin"))
        .args(["cluster", "health", "-n", &server.addr.to_string()])
        .output()
        .unwrap();
    let finding = format!("ERROR name server without leader: {}", server.addr);
    String::from_utf8_lossy(&output.stdout).contains(&finding)
}

/// A broker of the set `broker-a` reports to all of them, as brokers do every second. Returns the newest epoch and
/// version of the in-sync set that they know.
pub(super) fn report(
    servers: &[NameServer],
    id: i64,
    (epoch, version): (i64, i64),
    in_sync: Option<&str>,
) -> (i64, i64) {
    let header = ReportMemberRequest {
        broker_name: "broker-a",
        broker_id: id,
        store_id: &format!("store {id}"),
        broker_addr: &format!("127.0.0.1:{}", 1000 + id),
        ha_server_addr: &format!("127.0.0.1:{}", 2000 + id),
        epoch,
        newest_epoch: epoch,
        log_epoch: epoch,
        log_end: 77,
        intact: true,
        electable: true,
        leaving: false,
        in_sync: in_sync.map(Into::into),
        version: in_sync.map(|_| version),
    };
    let known = servers.iter().map(|server| {
        let answer = server
            .peer()
            .call(Command::request_with(request::REPORT_MEMBER, &header));
        assert_eq!(answer.code, 0, "{}", answer.remark());
        let answer: ReportMemberResponse<'_> = answer.header().unwrap();
        (answer.epoch, answer.version)
    });
    known.max().unwrap()
}

/// Waits for a leader, and returns what it says about `broker-a`.
pub(super) fn told(servers: &[NameServer]) -> Option<ReplicasInfo> {
    let leader = leader(servers);
    let server = servers
        .iter()
        .find(|server| server.addr.to_string() == leader)?;
    let request = Command::request(request::CONTROLLER_GET_SYNC_STATE_DATA);
    let answer = server.peer().call(request.with_body(r#"["broker-a"]"#));
    if answer.code == response::CONTROLLER_NOT_LEADER {
        return None;
    }
    assert_eq!(answer.code, 0, "{}", answer.remark());
    let mut info = BrokerReplicasInfo::from_json(&answer.body).unwrap();
    info.replicas_info_table.remove("broker-a")
}

/// The ids of the brokers that are in sync, and of the others.
fn ids(info: &ReplicasInfo) -> (Vec<i64>, Vec<i64>) {
    let ids = |all: &[minimq_protocol::body::ReplicaIdentity]| {
        all.iter().map(|one| one.broker_id).collect()
    };
    (ids(&info.in_sync_replicas), ids(&info.not_in_sync_replicas))
}

#[test]
fn three_agree_though_one_is_killed_and_all_start_again() {
    let (list, addrs) = peers(&[0, 1, 2]);
    let mut servers = start_all(&list, &addrs);
    let mut known = (0, 0);
    let first = WAIT.until("a master", || {
        // A master that does not report its epoch in time is elected anew.
        let reports_epoch = known.0 > 0;
        known = report(&servers, 0, known, None);
        report(&servers, 1, known, None);
        told(&servers).filter(|info| reports_epoch && ids(info) == (vec![0], vec![1]))
    });
    assert_eq!((first.master_broker_id, first.master_epoch), (Some(0), 1));
    assert_eq!(first.master_address.as_deref(), Some("127.0.0.1:1000"));
    assert!(first.in_sync_replicas[0].alive);

    // The leader is killed. The others go on, and agree on what is new.
    let dead = leader(&servers);
    let place = addrs.iter().position(|addr| *addr == dead).unwrap();
    let mut killed = servers.remove(place);
    killed.program.kill();
    let folder = killed.folder;
    let begin = Instant::now();
    WAIT.until("the in-sync set without the killed one", || {
        // The master reports last. If it fell silent before its slave, that one could be elected.
        report(&servers, 1, known, None);
        known = report(&servers, 0, known, Some("0,1"));
        told(&servers).filter(|info| ids(info) == (vec![0, 1], vec![]))
    });
    println!(
        "agreed again {:?} after the kill of the leader",
        begin.elapsed()
    );

    // The killed one returns, and then all restart with their stored data.
    let id = u64::try_from(place).unwrap();
    servers.insert(place, start(folder, &list, id, &dead));
    WAIT.until("the killed one to follow", || {
        let log = servers[place].program.log();
        log.contains("leads the name servers").then_some(())
    });
    let folders: Vec<TempDir> = servers.into_iter().map(NameServer::stop).collect();
    let again = (0..).zip(&addrs).zip(folders);
    let servers: Vec<_> = again
        .map(|((id, addr), folder)| start(folder, &list, id, addr))
        .collect();
    let info = WAIT.until("the state of before", || told(&servers));
    assert_eq!(ids(&info), (vec![0, 1], vec![]));
    assert_eq!((info.master_broker_id, info.master_epoch), (Some(0), 1));
    assert!(
        !info.in_sync_replicas[0].alive,
        "no broker has reported since"
    );

    // A broker with the id of the master and another store, as after the loss of a disk, is not told to be master.
    let other = ReportMemberRequest {
        broker_name: "broker-a",
        store_id: "another",
        broker_addr: "127.0.0.1:1000",
        ha_server_addr: "127.0.0.1:2000",
        ..ReportMemberRequest::default()
    };
    for server in &servers {
        let request = Command::request_with(request::REPORT_MEMBER, &other);
        let answer = server.peer().call(request);
        let answer: ReportMemberResponse<'_> = answer.header().unwrap();
        assert_eq!((answer.epoch, answer.master_broker_id), (0, None));
    }

    // Without a majority, the leader refuses to answer, because its state may be outdated.
    let last = leader(&servers);
    let mut servers = servers;
    servers.retain(|server| server.addr.to_string() == last);
    let answer = servers[0]
        .peer()
        .call(Command::request(request::CONTROLLER_GET_SYNC_STATE_DATA));
    assert_eq!(answer.code, response::CONTROLLER_NOT_LEADER);
    let remark = answer.remark();
    assert!(remark.contains("more than half"), "{remark}");
    WAIT.until("the diagnosis", || is_diagnosed(&servers[0]).then_some(()));
}

#[test]
fn a_flood_of_requests_from_tools_keeps_out_no_heartbeat_hello_or_question_for_the_leader() {
    const FLOOD: usize = 500;
    let (list, addrs) = peers(&[0, 1]);
    let mut servers = start_all(&list, &addrs);
    let leading = usize::from(leader(&servers) == addrs[1]);
    // Without its follower, the leader lets each request for the in-sync sets wait.
    servers[1 - leading].program.signal(Signal::STOP);
    let heartbeat = ReportMemberRequest {
        broker_name: "broker-a",
        store_id: "store",
        broker_addr: "127.0.0.1:1000",
        ha_server_addr: "127.0.0.1:2000",
        ..ReportMemberRequest::default()
    };
    let hello = AgreeRequest {
        step: "hello",
        to: &format!("n{leading}"),
        store: None,
    };
    let mut requests = vec![Command::request(request::CONTROLLER_GET_SYNC_STATE_DATA); FLOOD];
    requests.extend(vec![
        Command::request(request::CONTROLLER_GET_METADATA_INFO);
        FLOOD
    ]);
    requests.push(Command::request_with(request::REPORT_MEMBER, &heartbeat));
    requests.push(Command::request_with(request::AGREE, &hello));
    let mut frames = Vec::new();
    for (opaque, request) in (0..).zip(&mut requests) {
        request.opaque = opaque;
        frames.extend(request.to_frame());
    }
    let mut peer = servers[leading].peer();
    peer.send(&frames);
    for _ in &requests {
        let answer = peer.answer();
        let code = requests[answer.opaque as usize].code;
        if code != request::CONTROLLER_GET_SYNC_STATE_DATA {
            assert_eq!(
                answer.code,
                response::SUCCESS,
                "{code}: {}",
                answer.remark()
            );
        }
    }
}

/// Reports as broker 0 until that is the master.
pub(super) fn elect_first(servers: &[NameServer]) {
    WAIT.until("a master", || report(servers, 0, (0, 0), None).0 > 0);
}

fn first_master() -> Broker {
    Broker::new("broker-a", "127.0.0.1:1000", 0).topic("Orders", 1, 1)
}

#[test]
fn after_a_restart_a_request_for_a_route_waits_for_the_master() {
    let (list, addrs) = peers(&[0]);
    let mut servers = start_all(&list, &addrs);
    elect_first(&servers);
    let folder = servers.remove(0).stop();
    let begun = Instant::now();
    let server = start(folder, &list, 0, &addrs[0]);
    let (mut client, mut broker) = (server.peer(), server.peer());
    let route = with_fields(request::GET_ROUTEINFO_BY_TOPIC, &[("topic", "Orders")]);
    client.send(&route.to_frame());
    leader(std::slice::from_ref(&server));
    assert_eq!(broker.register(&first_master()).code, 0);
    // The request waits only during the first 2.5 s after the start, so a slow run proves nothing.
    let in_time = begun.elapsed().as_millis() < 2_400;
    assert!(client.answer().code == 0 || !in_time);
}

#[test]
fn a_name_server_that_is_cut_off_sends_clients_away_if_a_master_may_have_changed() {
    let (list, addrs) = peers(&[0, 1]);
    let mut servers = start_all(&list, &addrs);
    elect_first(&servers);
    WAIT.until("n0 to know it", || {
        report(&servers[..1], 0, (1, 1), None).0 > 0
    });
    let mut brokers = servers[0].peer();
    let other = Broker::new("broker-b", "127.0.0.1:1010", 0).topic("Other", 1, 1);
    for broker in [first_master(), other] {
        assert_eq!(brokers.register(&broker).code, 0);
    }
    servers.truncate(1);
    let answers = |topic| {
        let mut client = servers[0].peer();
        let route = with_fields(request::GET_ROUTEINFO_BY_TOPIC, &[("topic", topic)]);
        client.send(&route.to_frame());
        client.try_answer().is_some()
    };
    WAIT.until("a closed connection", || !answers("Orders"));
    assert!(answers("Other"));
    WAIT.until("an answer when all in sync are heard", || {
        report(&servers, 0, (1, 1), None);
        answers("Orders")
    });
}

#[test]
fn metrics_say_whether_a_name_server_knows_a_leader() {
    let (list, addrs) = peers(&[0, 1]);
    let port = ports::free(1);
    let sets = [
        "enableControllerInNamesrv=true",
        "controllerDLegerSelfId=n0",
        &format!("controllerDLegerPeers={list}"),
        "metricsExporterType=PROM",
        "metricsPromExporterHost=127.0.0.1",
        &format!("metricsPromExporterPort={port}"),
    ];
    let folder = || tempfile::tempdir().unwrap();
    let _first = NameServer::start_in(folder(), &sets, &["--listen", &addrs[0]]);
    let leaderless_becomes = |value: &str| {
        WAIT.until(&format!("the value {value}"), || {
            let answer = ureq::get(format!("http://127.0.0.1:{port}/metrics")).call();
            let text = answer.ok()?.body_mut().read_to_string().ok()?;
            let mut lines = text.lines();
            let line = lines.find(|line| line.starts_with("minimq_nameserver_leaderless"))?;
            line.ends_with(value).then_some(())
        });
    };
    leaderless_becomes("1");
    let second = start(folder(), &list, 1, &addrs[1]);
    leaderless_becomes("0");
    drop(second);
    leaderless_becomes("1");
}

/// What the name server at this index says about itself.
fn hello(servers: &[NameServer], index: usize) -> serde_json::Value {
    let header = AgreeRequest {
        step: "hello",
        to: &format!("n{index}"),
        store: None,
    };
    let answer = servers[index]
        .peer()
        .call(Command::request_with(request::AGREE, &header));
    serde_json::from_slice(&answer.body).unwrap()
}

/// Three name servers that all have the entry that names the members.
fn formed_group() -> (String, Vec<String>, Vec<NameServer>) {
    let (list, addrs) = peers(&[0, 1, 2]);
    let servers = start_all(&list, &addrs);
    leader(&servers);
    for index in 0..3 {
        WAIT.until("the members", || {
            (hello(&servers, index)["members"].as_object()?.len() == 3).then_some(())
        });
    }
    (list, addrs, servers)
}

/// Waits until the name server at this index has begun a new log and has its vote. Returns its id in Raft.
fn wait_until_rejoined(servers: &[NameServer], index: usize, cause: &str) -> String {
    servers[index]
        .program
        .wait_for_output(&format!("n{index} {cause}"));
    WAIT.until("its second start", || {
        servers[index]
            .program
            .output()
            .matches("boot success")
            .count()
            == 2
    });
    wait_until_admitted(servers, index)
}

/// Waits until the name server at this index is one of three members. Returns its id in Raft.
fn wait_until_admitted(servers: &[NameServer], index: usize) -> String {
    let member = hello(servers, index)["member"].to_string();
    WAIT.until("its vote", || {
        let members = hello(servers, index)["members"].as_object()?.clone();
        (members.len() == 3 && members.contains_key(&member)).then_some(())
    });
    member
}

#[test]
fn a_name_server_that_lost_its_store_rejoins_and_its_old_store_is_never_readmitted() {
    let (list, addrs, mut servers) = formed_group();
    // With an empty store, n0 would found a new group if it did not ask the others first.
    let old_store = servers.remove(0).stop();
    servers.insert(0, start(tempfile::tempdir().unwrap(), &list, 0, &addrs[0]));
    let second = wait_until_rejoined(&servers, 0, "has lost its store");
    assert_ne!(second, "0");

    drop(servers.remove(0));
    servers.insert(0, start(old_store, &list, 0, &addrs[0]));
    let third = wait_until_rejoined(&servers, 0, "has the store of a member that was replaced");
    assert!(third != "0" && third != second);
    servers.truncate(2);
    elect_first(&servers);
}

#[test]
fn a_name_server_whose_store_was_restored_rejoins() {
    let (list, addrs, mut servers) = formed_group();
    let follower = if leader(&servers) == addrs[2] { 1 } else { 2 };
    let log = log_file(&servers[follower].folder, follower);
    let snapshot = std::fs::read(&log).unwrap();
    elect_first(&servers);
    wait_for_election(&servers[follower]);
    let folder = servers.remove(follower).stop();
    std::fs::write(log, snapshot).unwrap();
    servers.insert(
        follower,
        start(folder, &list, follower as u64, &addrs[follower]),
    );
    wait_until_rejoined(&servers, follower, "has an older store");
    wait_for_election(&servers[follower]);
}

/// n0 and n1 get older logs back, and elect a leader. Returns them, and the folder of n2, which has the later history.
fn restored_majority(
    restarts_since_copy: usize,
) -> (String, Vec<String>, Vec<NameServer>, TempDir) {
    let (list, addrs, mut servers) = formed_group();
    let logs = [0, 1].map(|index| log_file(&servers[index].folder, index));
    let copies = logs.each_ref().map(|log| std::fs::read(log).unwrap());
    let stop_all =
        |servers: Vec<NameServer>| Vec::from_iter(servers.into_iter().map(NameServer::stop));
    let start_again = |folders: Vec<TempDir>| {
        let folders = folders.into_iter().enumerate();
        let servers = Vec::from_iter(
            folders.map(|(index, folder)| start(folder, &list, index as u64, &addrs[index])),
        );
        leader(&servers);
        servers
    };
    for _ in 0..restarts_since_copy {
        servers = start_again(stop_all(servers));
    }
    elect_first(&servers);
    wait_for_election(&servers[2]);
    let mut folders = stop_all(servers);
    let intact = folders.remove(2);
    for (log, copy) in logs.iter().zip(copies) {
        std::fs::write(log, copy).unwrap();
    }
    let servers = start_again(folders);
    (list, addrs, servers, intact)
}

fn wait_for_election(server: &NameServer) {
    WAIT.until("it has the election", || {
        report(std::slice::from_ref(server), 0, (0, 0), None).0 > 0
    });
}

#[test]
fn a_name_server_follows_a_restored_majority_that_lacks_its_committed_entries() {
    let (list, addrs, mut servers, intact) = restored_majority(0);
    servers.push(start(intact, &list, 2, &addrs[2]));
    let member = wait_until_rejoined(&servers, 2, "has committed changes that its leader lacks");
    assert_eq!(member, "2");
    servers.remove(0);
    elect_first(&servers);
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_restored_name_server_keeps_its_vote_when_it_follows_the_intact_one() {
    // Each restart begins a term, so n2's log is newer than what the restored pair goes on to write.
    let (list, addrs, mut servers, intact) = restored_majority(5);
    elect_first(&servers);
    wait_for_election(&servers[0]);
    // Without n1, only n2 can win the next election, and it needs n0 for each commit.
    servers.truncate(1);
    let restored = servers.remove(0).stop();
    servers.push(start(restored, &list, 0, &addrs[0]));
    servers.push(start(intact, &list, 2, &addrs[2]));
    let member = wait_until_rejoined(&servers, 0, "has committed changes that its leader lacks");
    assert_eq!(member, "0");
    wait_for_election(&servers[0]);
}

fn log_file(folder: &TempDir, index: usize) -> std::path::PathBuf {
    let mut files = walk(folder.path()).into_iter();
    let log = files.find(|file| file.ends_with(format!("n{index}/log")));
    log.unwrap()
}

/// Flips a bit in the first record of a stopped name server's log. Returns the file and its content.
fn damage_log(folder: &TempDir) -> (std::path::PathBuf, Vec<u8>) {
    let log = log_file(folder, 0);
    let mut bytes = std::fs::read(&log).unwrap();
    let in_first_payload = 30;
    bytes[in_first_payload] ^= 1;
    std::fs::write(&log, &bytes).unwrap();
    (log, bytes)
}

#[test]
fn a_name_server_with_a_damaged_log_keeps_the_file_and_rejoins() {
    let (list, addrs, mut servers) = formed_group();
    let folder = servers.remove(0).stop();
    let (log, bytes) = damage_log(&folder);
    servers.insert(0, start(folder, &list, 0, &addrs[0]));
    servers[0]
        .program
        .wait_for_output("the Raft log is damaged at byte 0");
    assert_ne!(wait_until_admitted(&servers, 0), "0");
    assert_eq!(std::fs::read(log.with_extension("corrupt")).unwrap(), bytes);
}

#[test]
fn a_damaged_log_without_a_copy_is_not_replaced_by_an_empty_one() {
    let (list, addrs) = peers(&[0, 1]);
    let alone = format!("n0-{}", addrs[0]);
    let servers = start_all(&alone, &addrs[..1]);
    leader(&servers);
    let folder = servers.into_iter().next().unwrap().stop();
    let (log, bytes) = damage_log(&folder);
    let mut refused = spawn_first(&folder, &alone, &addrs[0]);
    assert_eq!(refused.wait().code(), Some(1));
    refused.wait_for_output("no peer to copy it from");
    assert_eq!(std::fs::read(log).unwrap(), bytes);

    // A new peer has no copy either.
    let growing = start(folder, &list, 0, &addrs[0]);
    let _new = start(tempfile::tempdir().unwrap(), &list, 1, &addrs[1]);
    growing
        .program
        .wait_for_output("no other name server has a copy");
}

/// Starts n0, which may end before it is ready.
fn spawn_first(folder: &TempDir, list: &str, addr: &str) -> Program {
    let mut command = program(folder.path(), &["--listen", addr]);
    for set in [
        "enableControllerInNamesrv=true",
        "controllerDLegerSelfId=n0",
        &format!("controllerDLegerPeers={list}"),
    ] {
        command.args(["--set", set]);
    }
    Program::spawn(command)
}

#[test]
fn a_name_server_that_was_once_started_alone_elects_nobody_and_stops() {
    let (list, addrs, servers) = formed_group();
    let mut folders: Vec<TempDir> = servers.into_iter().map(NameServer::stop).collect();
    let alone = start_all(&format!("n0-{}", addrs[0]), &addrs[..1]);
    leader(&alone);
    let of_real_group = ReportMemberRequest {
        broker_name: "broker-a",
        broker_id: 1,
        store_id: "store 1",
        broker_addr: "127.0.0.1:1001",
        ha_server_addr: "127.0.0.1:2001",
        newest_epoch: 5,
        ..ReportMemberRequest::default()
    };
    let of_real_group = Command::request_with(request::REPORT_MEMBER, &of_real_group);
    let assert_refused = |server: &NameServer, request: Command| {
        let answer = server.peer().call(request);
        assert!(answer.remark().contains("no majority"), "{answer:?}");
    };
    assert_refused(
        &alone[0],
        of_real_group.clone().with_ext("nameServerCount", "3"),
    );
    let foreign = alone.into_iter().next().unwrap().stop();

    // While the others are away, it cannot be told from a lone name server that is growing to three.
    let mut foreign = [start(foreign, &list, 0, &addrs[0])];
    leader(&foreign);
    assert_refused(&foreign[0], of_real_group);
    WAIT.until("a broker without epochs is admitted", || {
        report(&foreign, 2, (0, 0), None);
        told(&foreign)
    });

    let mut real = start(folders.remove(1), &list, 1, &addrs[1]);
    assert_eq!(foreign[0].program.wait().code(), Some(1));
    foreign[0]
        .program
        .wait_for_output("of another group than that of n1");
    assert!(real.program.is_running());
}

fn walk(folder: &std::path::Path) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    entries
        .flat_map(|path| {
            if path.is_dir() {
                walk(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

#[test]
fn a_name_server_that_lost_its_store_can_be_replaced_by_one_with_a_new_id() {
    let (list, addrs, mut servers) = formed_group();
    drop(servers.remove(0));
    WAIT.until("the others to have a leader", || {
        (!servers.iter().any(is_diagnosed)).then_some(())
    });

    let list = list.replace("n0-", "n3-");
    let folders: Vec<TempDir> = servers.into_iter().map(NameServer::stop).collect();
    let again = (1..).zip(&addrs[1..]).zip(folders);
    let again = again.map(|((id, addr), folder)| start(folder, &list, id, addr));
    let mut servers: Vec<_> = again.collect();
    servers.push(start(tempfile::tempdir().unwrap(), &list, 3, &addrs[0]));
    WAIT.until("the new one to take part", || {
        let logs: String = servers.iter().map(|server| server.program.log()).collect();
        logs.contains("agree from now on").then_some(())
    });
    leader(&servers);
}

#[test]
fn two_name_servers_that_lost_their_stores_are_named_and_found_no_second_group() {
    let (list, addrs, mut servers) = formed_group();
    let survivor = servers.remove(2).stop();
    drop(servers);
    let mut servers = start_all(&list, &addrs[..2]);
    servers.push(start(survivor, &list, 2, &addrs[2]));
    servers[0]
        .program
        .wait_for_output("remove the Raft log of each");
    assert!(is_diagnosed(&servers[0]));
}

#[test]
fn different_lists_and_two_with_one_id_are_named_and_agree_on_nothing() {
    let (list, addrs) = peers(&[0, 1, 2]);
    let one = start(tempfile::tempdir().unwrap(), &list, 0, &addrs[0]);
    let other = format!("{list};n3-127.0.0.1:1");
    let two = start(tempfile::tempdir().unwrap(), &other, 1, &addrs[1]);
    // A second n0, which does not listen at the address that the list has for n0.
    let twin = start(tempfile::tempdir().unwrap(), &list, 0, "127.0.0.1:0");
    for (server, cause) in [
        (&one, "make it the same everywhere"),
        (
            &two,
            "4 name servers, which survive the loss of 1; 3 do too",
        ),
        (&twin, "another name server answers at"),
    ] {
        WAIT.until(cause, || server.program.log().contains(cause).then_some(()));
    }
    let answer = one
        .peer()
        .call(Command::request(request::CONTROLLER_GET_METADATA_INFO));
    let header: GetMetaDataResponse<'_> = answer.header().unwrap();
    assert_eq!(header.controller_leader_id, None);
    let answer = one
        .peer()
        .call(Command::request(request::CONTROLLER_GET_SYNC_STATE_DATA));
    assert_eq!(answer.code, response::CONTROLLER_NOT_LEADER);
}

#[test]
fn requests_of_strangers_and_large_ones_change_nothing() {
    let (list, addrs) = peers(&[0]);
    let servers = start_all(&list, &addrs);
    leader(&servers);
    let mut peer = servers[0].peer();
    let mut ask = |step, to, store, body: Vec<u8>| {
        let header = AgreeRequest { step, to, store };
        let request = Command::request_with(request::AGREE, &header);
        let answer = peer.call(request.with_body(body));
        (answer.code, answer.remark().to_owned(), answer.body)
    };
    let (_, _, hello) = ask("hello", "n0", None, vec![]);
    let hello: serde_json::Value = serde_json::from_slice(&hello).unwrap();
    let store = hello["server"]["store"].as_str();
    for (step, to, store, body, cause) in [
        (
            "hello",
            "n1",
            None,
            vec![],
            "this name server is n0, and n1 for",
        ),
        ("vote", "n0", None, vec![], "another group"),
        ("vote", "n0", Some("x"), vec![], "another group"),
        ("vote", "n0", store, vec![b' '; 5 << 20], "more than"),
        ("vote", "n0", store, b"{\"vote\"".to_vec(), "EOF"),
        ("snapshot", "n0", store, b"[]".to_vec(), "invalid length"),
        ("else", "n0", store, vec![], "there is no step else"),
    ] {
        let (code, remark, _) = ask(step, to, store, body);
        assert!(
            code == response::SYSTEM_ERROR && remark.contains(cause),
            "{step}: {code} {remark}"
        );
    }
    // It is still the leader.
    report(&servers, 0, (0, 0), None);
    WAIT.until("the broker", || told(&servers));
}

#[test]
fn a_broker_registers_as_soon_as_a_name_server_is_back() {
    let addr = format!("127.0.0.1:{}", ports::free(1));
    let start = || NameServer::start_in(tempfile::tempdir().unwrap(), &[], &["--listen", &addr]);
    let (server, store) = (start(), tempfile::tempdir().unwrap());
    // The period is longer than the test waits.
    let settings = [
        &format!("namesrvAddr={addr}"),
        "registerNameServerPeriod=60000",
    ];
    let _broker = crate::broker_process::start_broker(store.path(), &settings);
    WAIT.until("the route", || server.peer().route("TBW102"));
    server.stop();
    let server = start();
    WAIT.until("the route again", || server.peer().route("TBW102"));
}

#[test]
fn a_name_server_alone_has_no_new_file_and_does_not_know_the_requests() {
    let server = NameServer::start(&[]);
    let codes = [
        request::CONTROLLER_GET_METADATA_INFO,
        request::AGREE,
        request::REPORT_MEMBER,
    ];
    for code in codes {
        assert_eq!(
            server.peer().call(Command::request(code)).code,
            response::REQUEST_CODE_NOT_SUPPORTED
        );
    }
    let files = std::fs::read_dir(server.folder.path()).unwrap();
    let mut names: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["stderr.log", "stdout.log"]);
}
