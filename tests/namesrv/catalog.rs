//! Catalogs in the Raft log: old members, load, growth, power cuts and access. The name server's unit tests cover the
//! map.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::catalog::map::*;
use minimq_protocol::code::{request, response};
use minimq_remoting::{
    Answers, CatalogClient, Client, ClientConfig, Connection, Credentials, FixedNameServers,
    Server, ServerConfig, ServerHandle, Service,
};
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};
use tokio::task::JoinSet;

use super::consensus::{elect_first, leader, peers, report, start, start_all, told};
use super::faults::{begin_fault, log_has, start_faulty};
use super::harness::{Broker, NameServer, PATIENCE, WAIT};

const CLUSTER: &str = "DefaultCluster";
const ID: &str = "the-id";
const FILLER_BYTES: usize = 16 << 10;
/// With this many fillers a catalog is full.
const FULL: usize = (MAX_CATALOG_BYTES - RESERVED_BYTES) / FILLER_BYTES;

fn client_as(addresses: &[String], account: Option<&str>) -> CatalogClient {
    let signer = account.map(|name| Arc::new(Credentials::new(name, "12345678")) as _);
    let client = Client::new(ClientConfig {
        signer,
        ..ClientConfig::default()
    })
    .unwrap();
    let addresses = addresses.to_vec();
    CatalogClient::new(Arc::new(FixedNameServers { client, addresses }), CLUSTER)
        .retrying_for(PATIENCE)
}

fn client(addresses: &[String]) -> CatalogClient {
    client_as(addresses, None)
}

async fn init(client: &CatalogClient, fillers: usize) -> Result<Version, Refusal> {
    let value = Opaque("x".repeat(FILLER_BYTES));
    let entries = (0..fillers).map(|number| Entry::new(number.to_string(), ABSENT, value.clone()));
    let version = Version::new(ID.to_owned(), 1);
    client
        .publish(client.stage(version, None, entries.collect()).await?)
        .await
}

async fn entry(client: &CatalogClient, key: &str) -> Result<Option<Entry>, Refusal> {
    let mut read = Read::default();
    read.keys = Some([key.to_owned()].into());
    Ok(client.read(&read).await?.entries.pop())
}

async fn set(client: &CatalogClient, key: &str, value: &str) -> Result<Version, Refusal> {
    let seen = entry(client, key)
        .await?
        .map_or(ABSENT, |entry| entry.revision);
    let mut proposal = Proposal::new(ID);
    proposal.edit(key, seen, Some(value.to_owned()));
    client.propose(&proposal).await
}

fn log_file(folder: &TempDir, id: usize) -> PathBuf {
    folder.path().join(format!("namesrv/controller/n{id}/log"))
}

fn announces(server: &NameServer) -> bool {
    announces_catalog(
        &server
            .peer()
            .call(Command::request(request::GET_BROKER_CLUSTER_INFO)),
        CLUSTER,
    )
}

/// A name server that says hello, and never stores anything.
struct Idle(Value);

impl Idle {
    /// Without further fields, its hello is that of 0.1.3.
    fn start(list: &str, addr: &str, mut hello: Value) -> ServerHandle {
        hello["server"] = json!({ "store": "idle" });
        hello["run"] = json!(1);
        hello["peers"] = json!(list);
        hello["members"] = json!({});
        let config = ServerConfig {
            addrs: vec![addr.parse().unwrap()],
            ..ServerConfig::default()
        };
        Server::bind(config, Arc::new(Self(hello))).unwrap().spawn()
    }
}

impl Service for Idle {
    type Session = ();

    fn open(&self, _: &Connection) {}

    fn request(&self, (): &mut (), request: Command, answers: &mut Answers<'_>) {
        if request.ext.get("step") != Some("hello") {
            return answers.unknown_code(&request);
        }
        answers.answer(
            request.id(),
            Command::response_to(&request, response::SUCCESS).with_body(self.0.to_string()),
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_about_a_catalog_is_written_while_a_member_is_away() {
    let (list, addrs) = peers(&[0, 1, 2]);
    let idle = Idle::start(&list, &addrs[2], json!({ "member": 2 }));
    let servers = start_all(&list, &addrs[..2]);
    let client = client(&addrs[1..2]);
    WAIT.until("the admission", || {
        (0..)
            .zip(&servers)
            .all(|(id, server)| log_has(server.folder.path(), id, "idle"))
    });
    idle.shutdown(PATIENCE).await;
    let refusal = init(&client, 1).await.unwrap_err();
    assert!(refusal.remark.contains("n2 does not answer"), "{refusal}");
    assert_eq!(
        set(&client, "key", "").await.unwrap_err().reason,
        Reason::Lost
    );
    for (id, server) in (0..).zip(&servers) {
        assert!(!log_has(server.folder.path(), id, CLUSTER) && !announces(server));
    }

    let plain = NameServer::start(&[]);
    let refusal = init(&client_as(&[plain.addr.to_string()], None), 1)
        .await
        .unwrap_err();
    assert!(
        refusal.reason == Reason::Unsupported
            && refusal
                .remark
                .contains("catalog: start `minimq` with --catalog")
            && refusal.remark.contains("enableControllerInNamesrv")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_name_server_is_not_admitted_and_a_slow_one_holds_up_no_election() {
    let (list, addrs) = peers(&[0, 1]);
    let alone = start(
        tempdir().unwrap(),
        &format!("n0-{}", addrs[0]),
        0,
        &addrs[0],
    );
    let client = client(&addrs[..1]);
    init(&client, 1).await.unwrap();
    let old = Idle::start(&list, &addrs[1], json!({}));
    let servers = [start(alone.stop(), &list, 0, &addrs[0])];
    let is_admitted = || log_has(servers[0].folder.path(), 0, "idle");
    servers[0]
        .program
        .wait_for_output("n1 runs mini-MQ 0.1.4 or earlier");
    assert!(!is_admitted());

    old.shutdown(PATIENCE).await;
    let _slow = Idle::start(&list, &addrs[1], json!({ "member": 1 }));
    WAIT.until("the admission", is_admitted);
    elect_first(&servers);
    set(&client, "key", "").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_cluster_with_a_catalog_loses_the_routes_that_a_master_no_longer_registers() {
    let (list, addrs) = peers(&[0]);
    let servers = start_all(&list, &addrs);
    init(&client(&addrs), 0).await.unwrap();
    let mut peer = servers[0].peer();
    for (cluster, addr) in [(CLUSTER, "127.0.0.1:1000"), ("Other", "127.0.0.1:1010")] {
        let broker = Broker {
            cluster: cluster.to_owned(),
            ..Broker::new(cluster, addr, 0)
        };
        peer.register(&broker.clone().topic("Orders", 1, 1));
        peer.register(&broker.version(2, 2));
        assert_eq!(peer.route("Orders").is_none(), cluster == CLUSTER);
    }
}

/// One name server with a full catalog becomes three, and the first is lost.
async fn grow_to_three(has_elected_set: bool) {
    let (list, addrs) = peers(&[0, 1, 2]);
    let mut servers = start_all(&format!("n0-{}", addrs[0]), &addrs[..1]);
    let client = client(&addrs);
    if has_elected_set {
        elect_first(&servers);
    }
    init(&client, FULL).await.unwrap();
    assert_eq!(
        set(&client, "more", "").await.unwrap_err().reason,
        Reason::Full
    );
    let before = client.read(&Read::default()).await.unwrap();
    WAIT.until("a purge after few, large commands", || {
        log_has(servers[0].folder.path(), 0, "Purge")
    });

    let folders = [
        servers.remove(0).stop(),
        tempdir().unwrap(),
        tempdir().unwrap(),
    ];
    for ((id, addr), folder) in (0..).zip(&addrs).zip(folders) {
        servers.push(start(folder, &list, id, addr));
    }
    for (id, server) in servers.iter().enumerate() {
        WAIT.until("three voters", || {
            log_has(server.folder.path(), id as u64, r#""configs":[[0,1,2]]"#)
        });
        assert_eq!(
            log_file(&server.folder, id)
                .metadata()
                .unwrap()
                .permissions()
                .mode()
                & 0o077,
            0
        );
    }
    servers.remove(0);
    assert!(client.read(&Read::default()).await.unwrap() == before);
    assert_eq!(set(&client, "0", "").await.unwrap().revision, 2);
    assert!(servers.iter().all(announces));
    if has_elected_set {
        assert_eq!(
            WAIT.until("the set", || told(&servers)).master_broker_id,
            Some(0)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_name_server_grows_to_three_with_a_full_catalog() {
    grow_to_three(false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes 15 s; .ci/run runs it"]
async fn one_name_server_grows_to_three_with_a_full_catalog_and_an_elected_set() {
    grow_to_three(true).await;
}

/// `report` fails if a name server is too busy for it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "loads the machine for 15 s; .ci/run runs it"]
async fn a_master_is_replaced_beside_a_full_catalog_a_flood_of_changes_and_200_polls() {
    let (list, addrs) = peers(&[0, 1, 2]);
    let servers = start_all(&list, &addrs);
    let client = client(&addrs);
    let first = init(&client, FULL).await.unwrap();
    let mut known = (0, 0);
    WAIT.until("two brokers in sync", || {
        report(&servers, 1, known, None);
        known = report(&servers, 0, known, (known.0 > 0).then_some("0,1"));
        told(&servers).is_some_and(|set| set.in_sync_replicas.len() == 2)
    });

    let mut load = JoinSet::<()>::new();
    for client in vec![client.clone(); 200] {
        let mut poll = Read::default();
        poll.known = Some(first.clone());
        poll.wait_ms = MAX_WAIT_MS;
        load.spawn(async move {
            loop {
                poll.known = client.read(&poll).await.unwrap().version;
            }
        });
    }
    for (number, client) in vec![client.clone(); 100].into_iter().enumerate() {
        load.spawn(async move {
            loop {
                // On a loaded machine a change may time out.
                let _ = set(&client, &number.to_string(), &"y".repeat(500)).await;
            }
        });
    }
    let begun = std::time::Instant::now();
    WAIT.until("a new master", || {
        report(&servers, 1, known, None).0 > known.0
    });
    let took = begun.elapsed();
    let revision = client
        .status(&StatusQuery::default())
        .await
        .unwrap()
        .version
        .unwrap()
        .revision;
    println!(
        "a new master after {took:?}, of which 5 s are the old one's silence, beside {revision} changes"
    );
    assert!(revision > first.revision && load.try_join_next().is_none());
}

/// Kills a name server, and removes its log's last record, as a power cut may. That record says what is committed, and
/// is not synced.
fn cut_power(server: NameServer, id: usize) -> TempDir {
    const RECORD_HEADER_LEN: usize = 20;
    drop(server.program);
    let path = log_file(&server.folder, id);
    let log = std::fs::read(&path).unwrap();
    let last = |text: &[u8]| {
        log.windows(text.len())
            .rposition(|part| part == text)
            .unwrap()
    };
    let committed = last(br#"{"Committed""#);
    assert!(committed > last(br#"{"Entry""#));
    std::fs::write(&path, &log[..committed - RECORD_HEADER_LEN]).unwrap();
    server.folder
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_power_cut_the_leader_shows_no_old_revision() {
    let (list, addrs) = peers(&[0, 1, 2]);
    let mut servers = start_all(&list, &addrs);
    let client = client(&addrs);
    init(&client, 0).await.unwrap();
    let lead = leader(&servers);
    let leading = addrs.iter().position(|addr| *addr == lead).unwrap();
    let lagging = (leading + 1) % 3;
    servers.rotate_left(leading);
    let folder = servers.remove(1).stop();
    for key in ["a", "b", "c", "d"] {
        set(&client, key, &"x".repeat(60_000)).await.unwrap();
    }
    let acknowledged = set(&client, "user", "revoked").await.unwrap();
    servers.truncate(1);
    let after_cut = cut_power(servers.remove(0), leading);

    // With its slow disk, this follower confirms the leader long before it has the last entry.
    let follower = start_faulty(folder, &list, lagging as u64, &addrs[lagging]);
    begin_fault(&follower, "sluggish");
    let _leader = start(after_cut, &list, leading as u64, &lead);
    let status = client_as(&addrs, None)
        .status(&StatusQuery::default())
        .await
        .unwrap();
    assert_eq!(status.version, Some(acknowledged));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_timed_out_says_that_it_may_take_effect() {
    let (list, addrs) = peers(&[0]);
    let server = start_faulty(tempdir().unwrap(), &list, 0, &addrs[0]);
    let client = client(&addrs);
    init(&client, 0).await.unwrap();
    begin_fault(&server, "stuck");
    let refusal = set(&client, "key", "late").await.unwrap_err();
    assert!(
        refusal.reason == Reason::Uncertain && refusal.remark.contains("may still take effect"),
        "{refusal}"
    );
    std::fs::remove_file(server.folder.path().join("stuck")).unwrap();
    assert_eq!(
        entry(&client, "key").await.unwrap().unwrap().value.0,
        "late"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_a_catalog_is_announced_but_neither_read_nor_changed() {
    let (list, addrs) = peers(&[0, 1]);
    let mut servers = start_all(&list, &addrs);
    init(&client(&addrs), 0).await.unwrap();
    let leading = usize::from(leader(&servers) == addrs[1]);
    let folder = cut_power(servers.remove(leading), leading);
    drop(servers);
    let server = start(folder, &list, leading as u64, &addrs[leading]);
    let registered = server
        .peer()
        .register(&Broker::new("broker-a", "127.0.0.1:1000", 0));
    assert!(announces(&server) && announces_catalog(&registered, CLUSTER));
    for code in [request::READ_CATALOG, request::CHANGE_CATALOG] {
        let request = Command::request(code)
            .with_ext("clusterName", CLUSTER)
            .with_body("{}");
        assert_eq!(
            Refusal::of_answer(&server.peer().call(request))
                .unwrap()
                .reason,
            Reason::NoLeader
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_signed_admins_reach_a_catalog_and_no_value_is_logged() {
    const PASSWORD: &str = "a-password-in-a-value";
    let (list, addrs) = peers(&[0, 1]);
    let accounts = tempfile::NamedTempFile::new().unwrap();
    let yaml = "accounts:
  - {accessKey: operator, secretKey: '12345678', admin: true}
  - {accessKey: brokers, secretKey: '12345678'}
  - {accessKey: whitelisted, secretKey: another-secret, admin: true, whiteRemoteAddress: 127.0.0.1}";
    std::fs::write(&accounts, yaml).unwrap();
    let start = |folder, id: usize, checks_access: bool| {
        let keys = [
            "enableControllerInNamesrv=true",
            "accessKey=operator",
            "secretKey=12345678",
            "brokerAccessKeys=brokers",
            "logLevel=debug,openraft=debug",
            &format!("aclEnable={checks_access}"),
            &format!("aclFile={}", accounts.path().display()),
            &format!("controllerDLegerSelfId=n{id}"),
            &format!("controllerDLegerPeers={list}"),
        ];
        NameServer::start_in(folder, &keys, &["--listen", &addrs[id]])
    };
    let (closed, open) = (
        start(tempdir().unwrap(), 0, true),
        start(tempdir().unwrap(), 1, false),
    );
    let operator = client_as(&addrs, Some("operator")).needs_access_control(true);
    assert_eq!(
        init(&operator, 0).await.unwrap_err().reason,
        Reason::Unprotected
    );
    let servers = [closed, start(open.stop(), 1, true)];
    init(&operator, 0).await.unwrap();
    set(&operator, "user", PASSWORD).await.unwrap();
    for account in [None, Some("brokers"), Some("whitelisted")] {
        let client = client_as(&addrs, account);
        for refusal in [
            entry(&client, "user").await.unwrap_err(),
            client.propose(&Proposal::new(ID)).await.unwrap_err(),
            client.status(&StatusQuery::default()).await.unwrap_err(),
            init(&client, 0).await.unwrap_err(),
        ] {
            assert_eq!(refusal.reason, Reason::Denied, "{account:?}: {refusal}");
        }
    }
    let logs = || String::from_iter(servers.iter().map(|server| server.program.log()));
    WAIT.until("the audit line", || {
        logs()
            .lines()
            .any(|line| line.contains("CHANGE_CATALOG") && line.contains("operator"))
    });
    assert!(!logs().contains(PASSWORD));

    let [first, _] = servers.map(NameServer::stop);
    assert_eq!(
        log_file(&first, 0).metadata().unwrap().permissions().mode() & 0o077,
        0
    );
}
