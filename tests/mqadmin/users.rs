//! The commands for users and policies, and the audit log that they leave.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use minimq::Role;
use minimq_testkit::Program;

use super::support::{Lab, WAIT, bare, exit, finish, rows, runtime};
use crate::broker_process::start_broker;
use crate::readme::blocks;
use crate::safe_start::files;

pub(super) const KEYS: [&str; 3] = [
    "authenticationEnabled=true",
    "authorizationEnabled=true",
    r#"innerClientAuthenticationCredentials={"accessKey":"root","secretKey":"root-hidden"}"#,
];
pub(super) const ROOT: &str = "--access-key root --secret-key root-hidden";
const APP: &str = "--access-key app --secret-key app-hidden";

/// Brokers with ACL 2.0, each with so many copies.
pub(crate) fn with_users(brokers: usize, replicas: usize) -> Lab {
    let mut builder = crate::cluster_builder()
        .brokers(brokers)
        .replicas(replicas)
        .filter_servers(0);
    for (key, value) in KEYS.map(|pair| pair.split_once('=').unwrap()) {
        builder = builder.set(key, value);
    }
    Lab {
        cluster: runtime().block_on(builder.start()).unwrap(),
    }
}

#[test]
fn a_member_that_was_away_leads_with_the_users_of_its_set() {
    let lab = with_users(1, 3);
    let run = |line: &str| lab.line(&format!("{line} {ROOT}"));
    let ok = |line: &str| lab.ok(&format!("{line} {ROOT}"));
    let slave = &lab.cluster.slaves()[0];
    ok("createUser -b broker-a -u gone -p gone-hidden");
    runtime()
        .block_on(lab.cluster.stop_role(Role::Slave(0)))
        .unwrap();
    WAIT.until("the set without it", || {
        run("createUser -b broker-a -u app -p app-hidden").status == 0
    });
    ok("deleteUser -b broker-a -u gone");
    runtime()
        .block_on(lab.cluster.start_role(Role::Slave(0)))
        .unwrap();
    WAIT.until("the election", || {
        run(&format!("electMaster -b {slave}")).status == 0
    });
    let users = ok(&format!("listUser -b {slave}"));
    assert!(users.contains("app") && !users.contains("gone"), "{users}");
    assert!(!run("cluster health").out.contains("users.json"));
}

#[test]
fn an_election_warns_about_users_that_the_new_master_lacks() {
    let lab = with_users(1, 2);
    let run = |line: &str| lab.line(&format!("{line} {ROOT}"));
    let slave = &lab.cluster.slaves()[0];
    WAIT.until("the slave", || {
        run("createUser -b broker-a -u shared -p shared-hidden").status == 0
            && run("clusterList").out.contains(slave)
    });
    // The users are written to a temporary file first. A folder with its name makes each write at the slave fail.
    std::fs::create_dir(config_folder(&lab, slave).join("users.json.tmp")).unwrap();
    run("createUser -b broker-a -u app -p app-hidden");
    let election = run(&format!("electMaster -b {slave} --dry-run"));
    let lacks = format!("{slave} lacks 1 user that {} has (app)", lab.broker(0));
    assert!(election.err.contains(&lacks), "{election:?}");
    assert!(run("cluster health").out.contains("accounts differ"));
}

fn config_folder(lab: &Lab, broker: &str) -> PathBuf {
    let keys = lab.ok(&format!("getBrokerConfig -b {broker} {ROOT}"));
    let line = keys
        .lines()
        .find(|line| line.starts_with("storePathRootDir"))
        .unwrap();
    PathBuf::from(line.split_once('=').unwrap().1.trim()).join("config")
}

#[test]
fn a_copy_is_one_change_and_a_replaced_entry_is_named() {
    let lab = with_users(2, 1);
    let warnings = |line: &str| {
        let run = lab.line(&format!("{line} {ROOT}"));
        assert_eq!(run.status, 0, "{run:?}");
        run.err
    };
    let deny = |name: &str, action: &str| {
        warnings(&format!(
            "createAcl -b broker-a -s User:{name} -r topic:Salaries -a {action} -d deny"
        ))
    };
    for name in ["shop-1", "shop-2"] {
        warnings(&format!("createUser -b broker-a -u {name} -p hidden"));
        assert_eq!(deny(name, "Pub"), "");
    }
    let folder = config_folder(&lab, lab.broker(1));
    let count = |file, word| {
        std::fs::read_to_string(folder.join(file))
            .unwrap()
            .matches(word)
            .count()
    };
    // `users.json.bak` is the file before the last write. It has neither of the two, so one write has added both.
    for (command, word) in [("copyUser", "shop"), ("copyAcl", "Salaries")] {
        assert_eq!(warnings(&format!("{command} -f broker-a -t broker-b")), "");
        assert_eq!(
            [count("users.json.bak", word), count("users.json", word)],
            [0, 2]
        );
    }
    assert_eq!(deny("shop-1", "pub"), "");
    for said in [
        deny("shop-1", "Sub"),
        warnings("copyAcl -f broker-a -t broker-b"),
    ] {
        assert!(
            said.contains("`Deny Pub on Topic:Salaries` of User:shop-1")
                && !said.contains("shop-2"),
            "{said}"
        );
    }
    let copy = format!("copyUser -f broker-a -t broker-a {ROOT}");
    assert!(lab.fails(&copy, exit::USAGE).contains("no effect"));
}

#[test]
fn slaves_get_every_change_and_pass_theirs_to_the_master() {
    let lab = with_users(1, 2);
    let ok = |line: &str| lab.ok(&format!("{line} {ROOT}"));
    let differs = || {
        lab.line(&format!("cluster health {ROOT}"))
            .out
            .contains("accounts differ")
    };
    let slave = &lab.cluster.slaves()[0];
    WAIT.until("the slave", || ok("clusterList").contains(slave));
    let create = "createUser -c DefaultCluster -u app -p app-hidden";
    assert!(!ok(&format!("{create} --dry-run")).contains("app-hidden"));
    assert_eq!(rows(&ok(create)).len(), 2);
    ok("updateTopic -c DefaultCluster -t Orders");
    let send = format!("sendMessage -t Orders -p hello {APP}");
    let refused = lab.line(&send).err;
    assert!(
        refused.contains("Pub on Topic:Orders") && refused.contains("user check"),
        "{refused}"
    );
    ok("createAcl -c DefaultCluster -s User:app -r Topic:Ord* -a Pub -d Allow");
    assert_eq!(lab.json(&send)["status"], "SEND_OK");
    assert!(!differs());

    for misspelt in [
        "deleteUser -u User:app",
        "deleteAcl -s User:app -r Topic:ord*",
    ] {
        let said = lab.fails(
            &format!("{misspelt} -c DefaultCluster {ROOT}"),
            exit::NOT_FOUND,
        );
        assert!(said.contains("nothing is deleted"), "{said}");
    }

    let check = format!("user check app Pub Topic:Orders -b {slave}");
    assert!(ok(&check).contains("Custom entry: Allow Pub on Topic:Ord*"));
    ok(&format!("deleteUser -b {slave} -u app"));
    assert!(!differs() && ok(&check).contains("denied"));
}

#[test]
fn the_steps_of_the_manual_work_as_typed() {
    let page = include_str!("../../docs/operate/secure.md");
    let [keys] = <[String; 1]>::try_from(blocks(page, "properties")).unwrap();
    // The page signs in only in its last block, which therefore has to run first.
    let mut steps = blocks(page, "sh");
    steps.rotate_right(1);
    let keys: Vec<_> = keys
        .lines()
        .filter_map(|line| line.split_once('='))
        .collect();
    let lab = Lab::start(&keys, 1);
    let programs = std::path::Path::new(env!("CARGO_BIN_EXE_mqadmin"))
        .parent()
        .unwrap();
    let mut shell = Command::new("/bin/sh");
    shell
        .env_clear()
        .env("PATH", programs)
        .env("NAMESRV_ADDR", lab.name_server());
    let run = finish(shell.args(["-ec", &steps.concat()]));
    assert!(
        run.status == 0 && run.out.contains("Custom entry: Allow Sub on Topic:Orders"),
        "{run:?}"
    );
}

fn audit_lines(log: &str, parts: &[&str]) -> usize {
    let lines = log
        .lines()
        .filter(|line| line.contains(" audit: ") && line.contains(r#"from="127.0.0.1""#));
    lines
        .filter(|line| parts.iter().all(|part| line.contains(part)))
        .count()
}

#[test]
fn the_audit_log_has_refusals_and_changes_and_only_the_file_of_users_has_passwords() {
    for level in ["logLevel=error", "logLevel=trace"] {
        let store = tempfile::tempdir().unwrap();
        let mut broker = start_broker(
            store.path(),
            &[&KEYS[..], &[level, "mappedFileSizeCommitLog=8388608"]].concat(),
        );
        let run =
            |line: &str, account| bare(&format!("{line} -b {0} -n {0} {account}", broker.address));
        for line in [
            "createUser -u app -p app-hidden",
            "createUser -u app -p app-hidden",
            "createAcl -s User:app -r Topic:Orders -a Pub -d Allow",
            "updateBrokerConfig -k maxTopics -v 77",
            "updateBrokerConfig -k secretKey -v key-hidden",
            "updateAclConfig -a billing -s plain-hidden",
            "listUser",
        ] {
            run(line, ROOT);
        }
        for _ in 0..12 {
            run("deleteAcl -s User:root", APP);
        }
        broker.stop();
        let log = broker.log();
        for parts in [
            [r#"user="root""#, "username=app", r#"result="ok""#],
            ["AUTH_CREATE_USER", "failed with code 16", "exists already"],
            ["User:app", "Topic:Orders", "Allow"],
            ["UPDATE_BROKER_CONFIG", "maxTopics=77", r#"result="ok""#],
            ["UPDATE_BROKER_CONFIG", "secretKey=***", "failed"],
        ] {
            assert_eq!(audit_lines(&log, &parts), 1, "{parts:?}: {log}");
        }
        assert_eq!(audit_lines(&log, &["AUTH_LIST_USER"]), 0);
        // Ten equal refusals in 10 s get a line each, and the other two share a line with `repeated=2`. If a window of
        // 10 s ends in between, they are split differently, but the sum is the same.
        let refusals = audit_lines(
            &log,
            &[
                "refused",
                r#"user="app""#,
                "AUTH_DELETE_ACL",
                "Update on Cluster:DefaultCluster",
            ],
        );
        assert_eq!(refusals + audit_lines(&log, &["repeated=2"]), 12, "{log}");
        assert!(!log.contains("-hidden"), "{log}");
        for folder in ["config", "commitlog"] {
            for (path, content) in files(&store.path().join(folder)) {
                if String::from_utf8_lossy(&content).contains("-hidden") {
                    assert!(path.to_string_lossy().contains("users.json"), "{path:?}");
                    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
                }
            }
        }
    }
}

#[test]
fn a_name_server_has_an_audit_log_too() {
    let home = tempfile::tempdir().unwrap();
    let accounts = "accounts:\n- {accessKey: operator, secretKey: operator-hidden, admin: true}";
    std::fs::write(home.path().join("accounts.yml"), accounts).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_mqnamesrv"));
    command
        .env_clear()
        .env("HOME", home.path())
        .current_dir(home.path());
    command.args("--listen 127.0.0.1:0 --set aclEnable=true --set aclFile=accounts.yml".split(' '));
    let mut server = Program::start(command);
    for account in [APP, "--access-key operator --secret-key operator-hidden"] {
        bare(&format!(
            "updateKvConfig -s space -k colour -v red -n {} {account}",
            server.address
        ));
    }
    server.stop();
    let log = server.log();
    assert_eq!(
        audit_lines(&log, &["refused", r#"user="app""#, "PUT_KV_CONFIG"]),
        1,
        "{log}"
    );
    assert_eq!(
        audit_lines(
            &log,
            &[r#"user="operator""#, "key=colour", r#"result="ok""#]
        ),
        1,
        "{log}"
    );
}
