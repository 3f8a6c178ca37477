//! The members of a set have their master's users and policies.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use minimq_broker::{Broker, Environment};
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::body::KvTable;
use minimq_protocol::code::request::*;
use minimq_protocol::code::response::{NO_PERMISSION, SLAVE_NOT_AVAILABLE};
use minimq_protocol::header::{REVEAL_PASSWORDS, ReportMemberRequest, ReportMemberResponse};
use minimq_remoting::{Answers, Connection, Server, ServerConfig, Service};
use minimq_testkit::wait::until_async;

use super::in_sync::{Slave, in_sync};
use super::replication::{SLAVE, end, has_all};
use super::support::{Harness, signed};
use super::users::{KEYS, about_app, allow, expect, new_user, send, user};

const INNER: &str =
    r#"innerClientAuthenticationCredentials={"accessKey":"brokers","secretKey":"brokers-secret"}"#;
const SYNC: [&str; 2] = ["brokerRole=SYNC_MASTER", "slaveTimeout=20000"];

fn empty() -> TemporaryFolder {
    TemporaryFolder::new().unwrap()
}

async fn start(folder: TemporaryFolder, keys: &[&str]) -> Harness {
    Harness::start_in(folder, &[&KEYS[..], &[INNER], keys].concat()).await
}

fn following(master: &Harness) -> String {
    format!("haMasterAddress={}", master.broker.identity.ha_address)
}

/// Starts a slave, and waits until it is in sync and has the whole log.
async fn slave_of(master: &Harness, folder: TemporaryFolder) -> Harness {
    let slave = start(folder, &[SLAVE[0], SLAVE[1], &following(master)]).await;
    in_sync(master, 1).await;
    has_all(&slave, master).await;
    slave
}

/// Stops the broker, and returns its files as a crash would have left them.
async fn stopped(broker: Harness) -> TemporaryFolder {
    let folder = broker.copy_of_store();
    broker.stop().await;
    folder
}

fn file(folder: &TemporaryFolder, name: &str) -> PathBuf {
    folder.path().join("store/config").join(name)
}

fn text(broker: &Harness, name: &str) -> String {
    fs::read_to_string(file(&broker.folder, name)).unwrap_or_default()
}

fn edit(folder: &TemporaryFolder, old: &str, new: &str) {
    let content = fs::read_to_string(file(folder, "users.json")).unwrap();
    assert!(content.contains(old));
    fs::write(file(folder, "edited"), content.replace(old, new)).unwrap();
    fs::rename(file(folder, "edited"), file(folder, "users.json")).unwrap();
}

async fn as_root(broker: &Harness, request: Command) -> Command {
    broker.call(signed(request, "root", "root-secret")).await
}

async fn has_user(broker: &Harness, name: &str) -> bool {
    !expect(broker, "root", user(AUTH_GET_USER, name, ""), 0)
        .await
        .is_empty()
}

/// Whether the broker's health says this.
async fn reports(broker: &Harness, words: &str) -> bool {
    expect(broker, "root", Command::request(GET_BROKER_RUNTIME_INFO), 0)
        .await
        .contains(words)
}

async fn until_reported(broker: &Harness, words: &str) {
    until_async(words, async || reports(broker, words).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_is_answered_when_the_slave_has_it_and_no_log_has_a_password() {
    let master = start(empty(), &SYNC).await;
    expect(&master, "root", new_user("early"), SLAVE_NOT_AVAILABLE).await;
    let slave = slave_of(&master, empty()).await;
    assert!(has_user(&slave, "early").await);
    for _ in 0..5 {
        expect(&master, "root", new_user("app"), 0).await;
        assert!(text(&slave, "users.json").contains("app-secret"));
        expect(&master, "root", user(AUTH_DELETE_USER, "app", ""), 0).await;
        assert!(!text(&slave, "users.json").contains("app-secret"));
    }
    assert_eq!(text(&slave, "users.json.kept-1"), "");
    let log = fs::read(
        slave
            .folder
            .path()
            .join("store/commitlog/00000000000000000000"),
    )
    .unwrap();
    assert!(!String::from_utf8_lossy(&log).contains("-secret"));
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_that_cannot_store_a_change_does_not_confirm_it() {
    let master = start(empty(), &[SYNC[0], "slaveTimeout=300"]).await;
    let slave = slave_of(&master, empty()).await;
    // A directory in the place of the temporary file makes every write of `users.json` fail.
    let obstacle = file(&slave.folder, "users.json.tmp");
    fs::create_dir(&obstacle).unwrap();
    assert_ne!(as_root(&master, new_user("app")).await.code, 0);
    until_reported(&slave, "cannot store its users").await;
    assert!(end(&slave) < end(&master));
    fs::remove_dir(obstacle).unwrap();
    has_all(&slave, &master).await;
    assert!(has_user(&slave, "app").await);
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tool_may_send_each_change_to_every_member_in_any_order() {
    let master = start(empty(), &SYNC).await;
    let slave = slave_of(&master, empty()).await;
    let boss = user(
        AUTH_CREATE_USER,
        "boss",
        r#""password":"boss-secret","userType":"Super""#,
    );
    let password = |code, name| user(code, name, r#""password":"other""#);
    for members in [[&master, &slave], [&slave, &master]] {
        // Who asks, the change, and the answer of both members. The changes add up.
        for (name, change, code) in [
            ("root", new_user("app"), 0),
            ("root", password(AUTH_CREATE_USER, "app"), NO_PERMISSION),
            ("root", allow("Cluster:C1", "All"), 0),
            ("app", password(AUTH_UPDATE_USER, "root"), NO_PERMISSION),
            ("root", about_app(AUTH_DELETE_ACL), 0),
            ("root", user(AUTH_DELETE_USER, "app", ""), 0),
            ("root", boss.clone(), 0),
            ("boss", password(AUTH_UPDATE_USER, "boss"), 0),
            ("boss", new_user("app"), NO_PERMISSION),
            ("root", user(AUTH_DELETE_USER, "boss", ""), 0),
            ("boss", password(AUTH_UPDATE_USER, "boss"), NO_PERMISSION),
        ] {
            for member in members {
                expect(member, name, change.clone(), code).await;
                assert_eq!(text(&slave, "users.json"), text(&master, "users.json"));
            }
        }
    }
    master.stop().await;
    let refusal = as_root(&slave, new_user("app")).await;
    assert!(
        refusal.remark().contains("changed by the master"),
        "{refusal:?}"
    );
    assert!(!has_user(&slave, "app").await);
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_master_gives_up_a_change_that_was_never_confirmed() {
    let master = start(empty(), &[SYNC[0], SYNC[1], "minInSyncReplicas=2"]).await;
    let slave = slave_of(&master, empty()).await;
    expect(&master, "root", new_user("app"), 0).await;
    has_all(&slave, &master).await;
    let of_slave = stopped(slave).await;
    in_sync(&master, 0).await;
    let answer = as_root(&master, user(AUTH_DELETE_USER, "app", "")).await;
    assert!(
        answer.remark().contains("has made the change"),
        "{answer:?}"
    );
    assert!(!has_user(&master, "app").await);
    let of_master = stopped(master).await;

    let master = start(of_slave, &SLAVE).await;
    expect(
        &master,
        "root",
        Command::request(ELECT_MASTER).with_ext("force", "true"),
        0,
    )
    .await;
    let former = slave_of(&master, of_master).await;
    assert!(has_user(&former, "app").await);
    until_reported(&former, "users.json.kept-1").await;
    former.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_slave_is_neither_ready_nor_electable_without_the_users() {
    let slave = start(empty(), &SLAVE).await;
    assert!(reports(&slave, "yet to get the users").await);
    for request in [
        Command::request(ELECT_MASTER),
        Command::request(ELECT_MASTER).with_ext("force", "true"),
        Command::request(AUTH_LIST_USER).with_ext("reveal", REVEAL_PASSWORDS),
    ] {
        let refusal = as_root(&slave, request).await;
        assert!(
            refusal.remark().contains("yet to get the users"),
            "{refusal:?}"
        );
    }

    let master = start(empty(), &[]).await;
    let slave = slave_of(&master, stopped(slave).await).await;
    assert!(!reports(&slave, "yet to get the users").await);
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_file_brings_back_no_first_password() {
    let master = start(empty(), &[]).await;
    let lose = |config: &std::path::Path| fs::remove_file(config.join("users.json")).unwrap();
    let list = || Command::request(AUTH_LIST_USER);
    let slave = slave_of(&master, empty()).await.restart_after(lose).await;
    until_async("the master's users", async || {
        as_root(&slave, list()).await.code == 0
    })
    .await;

    let master = master.restart_after(lose).await;
    expect(&master, "root", list(), NO_PERMISSION).await;
    fs::copy(
        file(&slave.folder, "users.json"),
        file(&master.folder, "users.json"),
    )
    .unwrap();
    until_async("the copy", async || {
        as_root(&master, new_user("app")).await.code == 0
    })
    .await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edit_spreads_from_the_master_and_is_kept_aside_on_a_slave() {
    let master = start(empty(), &[]).await;
    expect(&master, "root", new_user("app"), 0).await;
    let slave = slave_of(&master, empty()).await;
    edit(&master.folder, r#""app""#, r#""shop""#);
    until_async("the edit", async || has_user(&slave, "shop").await).await;
    assert!(!reports(&slave, "users.json").await);

    edit(&slave.folder, "shop", "stray");
    until_reported(&slave, "users.json.kept-1").await;
    until_async("the master's users", async || {
        has_user(&slave, "shop").await
    })
    .await;
    assert!(text(&slave, "users.json.kept-1").contains("stray"));
    fs::remove_file(file(&slave.folder, "users.json.kept-1")).unwrap();
    assert!(!reports(&slave, "users.json").await);

    // An earlier release leaves a `users.json` without a `users.revision`.
    let folder = stopped(slave).await;
    fs::remove_file(file(&folder, "users.revision")).unwrap();
    edit(&folder, "shop", "outdated");
    in_sync(&master, 0).await;
    let slave = slave_of(&master, folder).await;
    assert!(has_user(&slave, "shop").await);
    assert!(text(&slave, "users.json.kept-1").contains("outdated"));
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_white_list_gives_a_slave_no_passwords() {
    let folder = empty();
    fs::create_dir(folder.path().join("conf")).unwrap();
    fs::write(
        folder.path().join("conf/plain_acl.yml"),
        "globalWhiteRemoteAddresses: [127.0.0.1]",
    )
    .unwrap();
    let master = start(folder, &["aclEnable=true"]).await;
    let slave = Harness::start(&[&KEYS[..], &SLAVE, &[&following(&master)]].concat()).await;
    until_reported(&slave, "no access to passwords").await;
    assert!(!has_user(&slave, "brokers").await);

    // A slave of an earlier release gets the log, and no frame that it does not know.
    let mut earlier = Slave::join(&master, 2).await;
    expect(&master, "root", new_user("app"), 0).await;
    earlier.receive(end(&master)).await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_accounts_of_the_members_cannot_be_changed_unnoticed() {
    let master = start(empty(), &[]).await;
    let next = user(
        AUTH_CREATE_USER,
        "next",
        r#""password":"next-secret","userType":"Super""#,
    );
    expect(&master, "root", next, 0).await;
    let slave = start(
        empty(),
        &[
            SLAVE[0],
            SLAVE[1],
            &following(&master),
            &INNER.replace("brokers", "next"),
        ],
    )
    .await;
    in_sync(&master, 1).await;
    for name in ["brokers", "next"] {
        for change in [
            user(AUTH_UPDATE_USER, name, r#""password":"other""#),
            user(AUTH_UPDATE_USER, name, r#""userStatus":"disable""#),
            user(AUTH_UPDATE_USER, name, r#""userType":"Normal""#),
            user(AUTH_DELETE_USER, name, ""),
        ] {
            let refusal = as_root(&master, change).await;
            assert!(
                refusal.remark().contains("would stop replication"),
                "{refusal:?}"
            );
            expect(&master, name, send(), 0).await;
        }
    }
    edit(&master.folder, "brokers-secret", "other");
    until_reported(
        &master,
        "innerClientAuthenticationCredentials names brokers",
    )
    .await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_many_users_is_one_change_and_names_those_that_it_refuses() {
    let master = start(empty(), &[]).await;
    let slave = slave_of(&master, empty()).await;
    let names = (0..4_000)
        .map(|number| format!("app-{number}"))
        .chain(["brokers".to_owned()]);
    // Together they need more than one frame.
    let users: Vec<_> = names
        .map(|name| format!(r#"{{"username":"{name}","password":"{name:x>250}"}}"#))
        .collect();
    let copy = Command::request(COPY_USERS).with_body(format!("[{}]", users.join(",")));
    let refused = KvTable::from_json(expect(&slave, "root", copy, 0).await.as_bytes()).unwrap();
    assert_eq!(Vec::from_iter(refused.table.keys()), ["brokers"]);
    assert!(has_user(&slave, "app-3999").await);
    assert!(!text(&slave, "users.json.bak").contains("app-"));
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_an_asynchronous_failover_undoes_is_kept_aside() {
    let master = start(empty(), &[]).await;
    expect(&master, "root", send(), 0).await;
    let slave = slave_of(&master, empty()).await;
    let behind = slave.copy_of_store();
    expect(&slave, "root", new_user("undone"), 0).await;
    slave.stop().await;
    let of_master = stopped(master).await;

    let master = start(behind, &SLAVE).await;
    expect(
        &master,
        "root",
        Command::request(ELECT_MASTER).with_ext("force", "true"),
        0,
    )
    .await;
    expect(&master, "root", send(), 0).await;
    expect(&master, "root", new_user("later"), 0).await;
    let former = start(of_master, &[SLAVE[0], SLAVE[1], &following(&master)]).await;
    until_async("the cut of its log", async || {
        former.broker.start_again.is_cancelled()
    })
    .await;
    let former = former.restart().await;
    in_sync(&master, 1).await;
    assert!(has_user(&former, "later").await && !has_user(&former, "undone").await);
    assert!(text(&former, "users.json.kept-1").contains("undone"));
    former.stop().await;
    master.stop().await;
}

/// A name server that notes whether a member reports itself as electable.
#[derive(Default)]
struct Electable(OnceLock<bool>);

impl Service for Electable {
    type Session = ();

    fn open(&self, _connection: &Connection) {}

    fn request(&self, _session: &mut (), request: Command, answers: &mut Answers<'_>) {
        if let Ok(report) = request.header::<ReportMemberRequest<'_>>() {
            self.0.get_or_init(|| report.electable);
        }
        answers.answer(request.id(), Command::response_to(&request, 0));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_lost_its_users_stands_for_no_election() {
    for is_lost in [false, true] {
        let reported = Arc::new(Electable::default());
        let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
        let server = Server::bind(config, reported.clone()).unwrap().spawn();
        let folder = empty();
        if is_lost {
            // A `users.revision` without a `users.json` shows that the member has lost its users.
            fs::create_dir_all(file(&folder, "")).unwrap();
            fs::write(file(&folder, "users.revision"), "1 digest").unwrap();
        }
        let name_server = format!("namesrvAddr={}", server.local_addr());
        let member = start(
            folder,
            &[SYNC[0], "enableControllerMode=true", &name_server],
        )
        .await;
        assert_eq!(
            until_async("a report", async || reported.0.get().copied()).await,
            !is_lost
        );
        member.stop().await;
    }
}

/// A name server that has elected member 0, whatever that reports.
struct Elects {
    epoch: i64,
    refusals: AtomicUsize,
}

impl Service for Elects {
    type Session = ();

    fn open(&self, _connection: &Connection) {}

    fn request(&self, _session: &mut (), request: Command, answers: &mut Answers<'_>) {
        let mut answer = Command::response_to(&request, 0);
        if let Ok(report) = request.header::<ReportMemberRequest<'_>>() {
            self.refusals.fetch_add(
                usize::from(!report.electable && report.newest_epoch == 0),
                Ordering::Relaxed,
            );
            answer = answer.with_header(&ReportMemberResponse {
                epoch: self.epoch,
                master_broker_id: Some(0),
                master_addr: Some(report.broker_addr.into()),
                ha_server_addr: Some(report.ha_server_addr.into()),
                in_sync: "0".into(),
                version: 1,
                member_count: None,
                step_down: false,
                time: None,
            });
        }
        answers.answer(request.id(), answer);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_member_with_the_first_password_takes_only_the_first_epoch() {
    for epoch in [1, 2] {
        let elects = Arc::new(Elects {
            epoch,
            refusals: AtomicUsize::new(0),
        });
        let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
        let server = Server::bind(config, elects.clone()).unwrap().spawn();
        let name_server = format!("namesrvAddr={}", server.local_addr());
        let member = start(
            empty(),
            &[SYNC[0], "enableControllerMode=true", &name_server],
        )
        .await;
        if epoch > 1 {
            until_async("refusals", async || {
                elects.refusals.load(Ordering::Relaxed) > 2
            })
            .await;
            assert!(reports(&member, "cannot become master").await);
            edit(&member.folder, "root-secret", "new-secret");
        }
        until_async("the epoch", async || {
            member
                .broker
                .store
                .log_store()
                .epochs()
                .is_some_and(|own| own.newest_seen == epoch)
        })
        .await;
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_cannot_write_withdraw_a_right_at_once_and_store_that_later() {
    let master = start(empty(), &[]).await;
    expect(&master, "root", new_user("app"), 0).await;
    let slave = slave_of(&master, empty()).await;
    // A directory in the place of the temporary file makes every write of `users.json` fail.
    let obstacle = |member: &Harness| file(&member.folder, "users.json.tmp");
    for member in [&master, &slave] {
        fs::create_dir(obstacle(member)).unwrap();
    }
    let answer = as_root(&master, user(AUTH_DELETE_USER, "app", "")).await;
    assert!(
        answer.code != 0 && answer.remark().contains("in force but not stored"),
        "{answer:?}"
    );
    assert!(reports(&master, "in force but not stored").await);
    assert!(!has_user(&master, "app").await);
    until_reported(&slave, "cannot store its users").await;
    assert!(!has_user(&slave, "app").await);

    for member in [&master, &slave] {
        fs::remove_dir(obstacle(member)).unwrap();
    }
    for member in [&master, &slave] {
        until_async("health", async || {
            !reports(member, "users.json").await
                && !text(member, "users.json").contains("app-secret")
        })
        .await;
    }
    expect(&slave, "root", new_user("later"), 0).await;
    assert_eq!(text(&slave, "users.json.kept-1"), "");
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_masters_may_share_a_folder_of_users() {
    let shared = empty();
    let path = format!("authConfigPath={}", shared.path().display());
    let masters = [
        start(empty(), &[&path]).await,
        start(empty(), &[&path]).await,
    ];
    let folder = empty();
    let keys = [&KEYS[..], &SLAVE, &[&path]].concat();
    let slave = Harness::configure(Environment::default(), &folder, &keys);
    let refusal = Broker::start_in(slave.keys.config(), Environment::default(), |_| ())
        .await
        .err()
        .unwrap();
    assert!(
        refusal.to_string().contains("its own authConfigPath"),
        "{refusal}"
    );
    for master in masters {
        master.stop().await;
    }
    Harness::start(&keys).await.stop().await;
}
