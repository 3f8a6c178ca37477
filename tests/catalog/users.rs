//! Users, policies and the quotas of accounts belong to the cluster.

use std::fs;
use std::path::{Path, PathBuf};

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use serde_json::json;

use super::probes::{admits, first_answer, pull, reports, send, until_listening};
use crate::mqadmin::support::{WAIT, exit};
use crate::processes::{Account, BROKERS, OPERATOR, Setup, TestCluster};

const APP: Account<'static> = Account {
    name: "app",
    secret: "secret-of-app",
};
const LEAVER: Account<'static> = Account {
    name: "leaver",
    secret: "secret-of-leaver",
};
const WAITS_FOR_EVER: &str = "catalogWaitMillis=-1";
/// The copy that a broker keeps when it replaces a `users.json` that has changes of its own.
const KEPT_COPY: &str = "users.json.kept-1";

fn user_request(code: i32, account: Account<'_>) -> Command {
    Command::request(code)
        .with_ext("username", account.name)
        .with_body(json!({ "password": account.secret }).to_string())
}

fn quota(changes: &str) -> Command {
    Command::request(request::UPDATE_ACCOUNT_QUOTA)
        .with_ext("account", APP.name)
        .with_ext("attributes", changes)
}

/// Whether the broker has the quota with the rate 7654321, a number that nothing else in its answer has.
fn has_marker_quota(cluster: &TestCluster, broker: &str) -> bool {
    let answer = first_answer(
        cluster,
        broker,
        BROKERS,
        &Command::request(request::GET_QUOTAS),
    );
    String::from_utf8_lossy(&answer.body).contains("7654321")
}

#[track_caller]
fn assert_succeeds(cluster: &TestCluster, broker: &str, request: Command) {
    let answer = first_answer(cluster, broker, BROKERS, &request);
    assert_eq!(answer.code, response::SUCCESS, "{broker}: {answer:?}");
}

#[track_caller]
fn assert_refused(cluster: &TestCluster, broker: &str, request: Command, words: &str) {
    let answer = cluster.call(broker, request);
    assert!(
        answer.code != response::SUCCESS && answer.remark().contains(words),
        "{answer:?}"
    );
}

/// Creates the topic, [`APP`] with rights on it, and the Super user [`LEAVER`].
fn populate(cluster: &TestCluster) {
    cluster.ok("updateTopic -c DefaultCluster -t T -r 1 -w 1");
    cluster.ok("user create leaver -p secret-of-leaver -t Super");
    cluster.ok("user create app -p secret-of-app");
    cluster.ok("createAcl -c DefaultCluster -s User:app -r Topic:T,Group:G -a Pub,Sub -d Allow");
}

fn config(cluster: &TestCluster, broker: &str, file: &str) -> PathBuf {
    cluster.folder(broker).join("config").join(file)
}

fn users_file(cluster: &TestCluster, broker: &str) -> String {
    fs::read_to_string(config(cluster, broker, "users.json")).unwrap()
}

fn write_users_file(cluster: &TestCluster, broker: &str, text: &str) {
    fs::rename(
        cluster.write("edited", text),
        config(cluster, broker, "users.json"),
    )
    .unwrap();
}

fn edit_users_file(cluster: &TestCluster, broker: &str, old: &str, new: &str) {
    write_users_file(
        cluster,
        broker,
        &users_file(cluster, broker).replace(old, new),
    );
}

fn assert_no_password_in(path: &Path) {
    if path.is_dir() {
        return fs::read_dir(path)
            .unwrap()
            .for_each(|entry| assert_no_password_in(&entry.unwrap().path()));
    }
    if !path.to_string_lossy().contains("config/users.json")
        && !path.to_string_lossy().contains("consumequeue")
    {
        assert!(
            !String::from_utf8_lossy(&fs::read(path).unwrap()).contains("secret-of-"),
            "{path:?}"
        );
    }
}

#[test]
fn a_returning_set_and_a_new_one_never_admit_a_deleted_user() {
    let mut cluster = Setup::sets("ab")
        .users()
        .keys([WAITS_FOR_EVER])
        .start_without_catalog();
    populate(&cluster);
    assert_succeeds(&cluster, "a", quota("+send.rate=5"));
    assert!(!users_file(&cluster, "a").contains("catalog"));
    cluster.ok("cluster init");
    let slave = cluster.define_broker("b", 1);
    cluster.start(&slave);
    WAIT.until("the slave has the user", || admits(&cluster, "b1", LEAVER));
    assert_eq!(
        cluster.call_as(LEAVER, "b", send(1)).code,
        response::SUCCESS
    );
    for server in ["b1", "b", "n0"] {
        cluster.stop(server);
    }
    cluster.start("n0");
    cluster.wait_for_registration("a");
    cluster.ok("deleteUser -c DefaultCluster -u leaver");
    assert_succeeds(
        &cluster,
        "a",
        user_request(request::AUTH_DELETE_USER, OPERATOR),
    );
    assert_succeeds(&cluster, "a", quota("+send.rate=7654321"));

    cluster.stop("n0");
    cluster.spawn("b");
    cluster.spawn("b1");
    for (broker, request) in [("b", send(2)), ("b1", pull("G"))] {
        until_listening(&cluster, broker);
        assert_ne!(
            cluster.call_as(LEAVER, broker, request).code,
            response::SUCCESS,
            "{broker}"
        );
    }
    cluster.start("n0");
    assert!(!admits(&cluster, "b1", LEAVER));
    assert!(!admits(&cluster, "b", LEAVER));
    assert!(has_marker_quota(&cluster, "b"));

    // The configuration of new brokers still names the deleted operator as their first user.
    for id in 0..2 {
        let new = cluster.define_broker("c", id);
        cluster.spawn(&new);
        assert!(!admits(&cluster, &new, OPERATOR), "{new}");
        assert!(admits(&cluster, &new, APP), "{new}");
        WAIT.until("the quota", || has_marker_quota(&cluster, &new));
    }
    cluster.stop("a");
    fs::remove_file(config(&cluster, "a", "users.json")).unwrap();
    cluster.spawn("a");
    assert!(!admits(&cluster, "a", OPERATOR));
    assert!(admits(&cluster, "a", APP));
    for broker in ["a", "b", "b1", "c", "c1"] {
        assert!(!config(&cluster, broker, KEPT_COPY).exists(), "{broker}");
    }
}

#[test]
fn a_promoted_slave_refuses_a_user_whose_deletion_it_has_missed() {
    let mut cluster = Setup::sets("a").slaves(1).users().start();
    populate(&cluster);
    WAIT.until("the slave has the users", || admits(&cluster, "a1", APP));
    cluster.stop("a1");
    assert_succeeds(
        &cluster,
        "a",
        user_request(request::AUTH_DELETE_USER, LEAVER),
    );
    assert_succeeds(&cluster, "a", quota("+send.rate=7654321"));
    cluster.kill("a");
    cluster.set_keys("a1", ["catalogWaitMillis=1000"]);
    cluster.start("a1");
    cluster.ok("electMaster -b broker-a --force");
    assert_eq!(
        first_answer(&cluster, "a1", LEAVER, &send(1)).code,
        response::NO_PERMISSION
    );
    assert!(has_marker_quota(&cluster, "a1"));

    cluster.start("a");
    assert_succeeds(&cluster, "a1", user_request(request::AUTH_DELETE_USER, APP));
    // The former master restarts to truncate its log, which would end the connection of a probe.
    cluster.program("a").wait_for_output("has caught up");
    WAIT.until("the former master follows", || !admits(&cluster, "a", APP));
    assert!(!config(&cluster, "a", KEPT_COPY).exists());
}

#[test]
fn a_slave_without_a_master_refuses_deleted_users() {
    let mut cluster = Setup::sets("ab").users().keys([WAITS_FOR_EVER]).start();
    let slave = cluster.define_broker("b", 1);
    cluster.start(&slave);
    populate(&cluster);
    WAIT.until("the slave has the users", || admits(&cluster, "b1", APP));
    cluster.stop("b");
    assert_succeeds(&cluster, "a", user_request(request::AUTH_DELETE_USER, APP));
    WAIT.until("the user is refused", || !admits(&cluster, "b1", APP));

    cluster.stop("b1");
    assert_succeeds(
        &cluster,
        "a",
        user_request(request::AUTH_DELETE_USER, LEAVER),
    );
    cluster.start("b1");
    WAIT.until("the user is gone", || {
        !users_file(&cluster, "b1").contains(LEAVER.name)
    });
    let elect = Command::request(request::ELECT_MASTER).with_ext("force", "true");
    assert_eq!(
        cluster.call_as(LEAVER, "b1", elect).code,
        response::NO_PERMISSION
    );
    cluster.ok("electMaster -b broker-b --force");
    assert_succeeds(&cluster, "b1", send(1));
}

#[test]
fn access_control_ends_only_with_a_rebuilt_catalog() {
    let mut cluster = Setup::sets("a").users().start();
    populate(&cluster);
    cluster.stop("a");
    cluster.stop("n0");
    cluster.set_keys("n0", ["aclEnable=false"]);
    assert!(
        cluster
            .refused_start("n0")
            .contains("access control is off: set aclEnable=true")
    );

    cluster.wipe("n0");
    cluster.start("n0");
    cluster.set_keys(
        "a",
        [
            "authenticationEnabled=false",
            "authorizationEnabled=false",
            "initAuthenticationUser=",
            "innerClientAuthenticationCredentials=",
        ],
    );
    cluster.start("a");
    cluster.ok("cluster init");
    assert_no_password_in(&cluster.folder("n0"));
}

#[test]
fn a_slave_keeps_newer_users_than_its_master_until_that_has_caught_up() {
    let mut cluster = Setup::sets("a").slaves(1).users().start();
    populate(&cluster);
    let old_file = users_file(&cluster, "a");
    assert_succeeds(
        &cluster,
        "a1",
        user_request(request::AUTH_DELETE_USER, LEAVER),
    );
    cluster.stop("n0");
    cluster.stop("a");
    write_users_file(&cluster, "a", &old_file);
    cluster.set_keys("a", ["catalogWaitMillis=0"]);
    cluster.start("a");
    assert_succeeds(&cluster, "a", send(1));
    WAIT.until("the slave follows", || {
        cluster
            .call("a1", pull("TOOLS_CONSUMER"))
            .ext
            .get("maxOffset")
            == Some("1")
    });
    assert!(!admits(&cluster, "a1", LEAVER));
    cluster.start("n0");
    WAIT.until("the master catches up", || !admits(&cluster, "a", LEAVER));
}

#[test]
fn each_broker_accepts_a_request_whose_result_holds() {
    let mut cluster = Setup::sets("ab").users().start();
    let slave = cluster.define_broker("a", 1);
    cluster.start(&slave);
    populate(&cluster);
    let new = Account {
        name: "new",
        secret: "secret-of-new",
    };
    for request in [
        user_request(request::AUTH_CREATE_USER, new),
        Command::request(request::AUTH_DELETE_ACL).with_ext("subject", "User:app"),
    ] {
        for broker in ["a1", "b", "a"] {
            assert_succeeds(&cluster, broker, request.clone());
        }
    }
    assert!(!admits(&cluster, "b", APP));
    assert_refused(
        &cluster,
        "b",
        user_request(
            request::AUTH_CREATE_USER,
            Account {
                secret: "other",
                ..new
            },
        ),
        "exists already",
    );
    for (changes, is_set) in [("+send.rate=7654321", true), ("-send.rate", false)] {
        assert_succeeds(&cluster, "a", quota(changes));
        WAIT.until("the other set obeys", || {
            has_marker_quota(&cluster, "b") == is_set
        });
        assert_succeeds(&cluster, "b", quota(changes));
    }
    assert_refused(&cluster, "a", quota("-send.rat"), "cannot be removed");

    let changed = Account {
        secret: "secret-of-today",
        ..LEAVER
    };
    // Each request is signed with the old password. The first set makes the change, so the next set refuses it.
    let codes = ["a", "a1", "b"].map(|broker| {
        cluster
            .call_as(
                LEAVER,
                broker,
                user_request(request::AUTH_UPDATE_USER, changed),
            )
            .code
    });
    assert_eq!(
        codes,
        [
            response::SUCCESS,
            response::SUCCESS,
            response::NO_PERMISSION
        ]
    );
    assert!(admits(&cluster, "b", changed));
    let run = cluster.run_as(changed, "user alter leaver -p secret-of-leaver");
    assert_eq!(run.status, 0, "{run:?}");

    // These users exceed `MAX_COMMAND_BYTES`, so the catalog needs several proposals for them.
    let many = Vec::from_iter((0..400).map(
        |number| json!({ "username": format!("user-{number}"), "password": "x".repeat(200) }),
    ));
    assert_succeeds(
        &cluster,
        "a",
        Command::request(request::COPY_USERS).with_body(json!(many).to_string()),
    );
    WAIT.until("all users", || {
        users_file(&cluster, "b").matches("user-").count() == many.len()
    });
}

#[test]
fn no_set_changes_the_user_that_another_signs_as() {
    let mut cluster = Setup::sets("ab").users().start();
    cluster.stop("b");
    let own = json!({ "accessKey": OPERATOR.name, "secretKey": OPERATOR.secret });
    cluster.set_keys("b", [format!("innerClientAuthenticationCredentials={own}")]);
    cluster.start("b");
    WAIT.until("the set has told its account", || {
        let settings = cluster.call("a", Command::request(request::GET_SET_SETTINGS));
        String::from_utf8_lossy(&settings.body).contains(r#"[\"operator\"]"#)
    });
    assert_refused(
        &cluster,
        "a",
        user_request(request::AUTH_DELETE_USER, OPERATOR),
        "brokers sign as operator",
    );
}

#[test]
fn an_edited_password_is_proposed_and_other_edits_are_undone() {
    let mut cluster = Setup::sets("ab").users().start();
    populate(&cluster);
    cluster.settle();
    let old_file = users_file(&cluster, "a");
    let with_secret = |secret| Account { secret, ..APP };
    edit_users_file(&cluster, "a", APP.secret, "second");
    WAIT.until("the other set has the password", || {
        admits(&cluster, "b", with_secret("second"))
    });
    cluster.stop("b");
    edit_users_file(&cluster, "b", "second", "third");
    cluster.start("b");
    WAIT.until("the other set has the password", || {
        admits(&cluster, "a", with_secret("third"))
    });
    assert!(!config(&cluster, "a", KEPT_COPY).exists());

    cluster.ok("user delete leaver");
    cluster.settle();
    write_users_file(&cluster, "a", &old_file.replace("Topic:T", "Topic:*"));
    WAIT.until("the edit is undone", || {
        !users_file(&cluster, "a").contains("Topic:*") && !admits(&cluster, "a", LEAVER)
    });
    assert!(reports(&cluster, "a", KEPT_COPY));
    assert!(admits(&cluster, "a", with_secret("third")));

    cluster.stop("n0");
    edit_users_file(&cluster, "b", "Allow", "Deny");
    WAIT.until("the edit counts", || {
        !admits(&cluster, "b", with_secret("third"))
    });
    assert_refused(
        &cluster,
        "b",
        user_request(request::AUTH_CREATE_USER, LEAVER),
        "name server",
    );
    assert!(!admits(&cluster, "b", with_secret("third")));
}

#[test]
fn an_older_file_revives_no_user_and_is_replaced() {
    let mut cluster = Setup::sets("a").slaves(1).users().start();
    populate(&cluster);
    let older = users_file(&cluster, "a");
    assert_succeeds(
        &cluster,
        "a1",
        user_request(request::AUTH_DELETE_USER, LEAVER),
    );
    let mut edited: serde_json::Value = serde_json::from_str(&older).unwrap();
    edited["catalog"]["id"] = json!("another");
    let of_other_catalog = edited.to_string();
    edited.as_object_mut().unwrap().remove("catalog");
    for file in [&older, &of_other_catalog, &edited.to_string()] {
        for broker in ["a", "a1"] {
            write_users_file(&cluster, broker, file);
        }
        WAIT.until("both files are replaced", || {
            ["a", "a1"].iter().all(|broker| {
                assert!(!admits(&cluster, broker, LEAVER), "{broker}");
                !users_file(&cluster, broker).contains(LEAVER.name)
            })
        });
    }

    cluster.stop("n0");
    write_users_file(&cluster, "a", &older);
    WAIT.until("health names the file", || {
        assert!(!admits(&cluster, "a", LEAVER));
        reports(&cluster, "a", "is older than the users in force")
    });
    assert!(admits(&cluster, "a", APP));
}

#[test]
fn a_master_that_cannot_write_revokes_a_user() {
    let mut cluster = Setup::sets("ab").users().start();
    populate(&cluster);
    cluster.stop("b");
    // Without slaves, its journal refuses changes.
    cluster.set_keys(
        "b",
        [
            "brokerRole=SYNC_MASTER",
            "minInSyncReplicas=2",
            "inSyncReplicas=2",
        ],
    );
    cluster.start("b");
    assert_ne!(
        cluster.call("b", quota("+send.rate=1")).code,
        response::SUCCESS
    );
    assert_succeeds(
        &cluster,
        "b",
        user_request(request::AUTH_DELETE_USER, LEAVER),
    );
    assert!(!admits(&cluster, "b", LEAVER));
    WAIT.until("the other set obeys", || !admits(&cluster, "a", LEAVER));

    // A new `users.json` is first written under this name, so a folder here makes each write fail.
    let obstacle = config(&cluster, "b", "users.json.tmp");
    fs::create_dir(&obstacle).unwrap();
    assert_succeeds(&cluster, "a", user_request(request::AUTH_DELETE_USER, APP));
    WAIT.until("the other set obeys", || !admits(&cluster, "b", APP));
    assert_refused(
        &cluster,
        "b",
        user_request(request::AUTH_CREATE_USER, LEAVER),
        "users.json",
    );
    fs::remove_dir(&obstacle).unwrap();
    WAIT.until("the file is written", || {
        users_file(&cluster, "b").contains(LEAVER.secret)
    });
    assert!(!users_file(&cluster, "b").contains(APP.secret));
    assert!(!config(&cluster, "b", KEPT_COPY).exists());
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_backup_has_no_password_and_revives_no_user() {
    let mut cluster = Setup::sets("ab").users().keys(["logLevel=trace"]).start();
    populate(&cluster);
    cluster.settle();
    cluster.write("phrase", "a long passphrase for the users");
    cluster.ok("backup saved -b broker-b --users --passphrase-file phrase");
    cluster.ok("user delete leaver");
    cluster.stop("b");
    for folder in ["saved", "b"] {
        assert_no_password_in(&cluster.folder(folder));
    }
    for server in ["a", "b", "n0"] {
        assert!(
            !cluster.program(server).log().contains("secret-of-"),
            "{server}"
        );
    }
    assert_eq!(
        cluster
            .call_as(APP, "a", Command::request(request::GET_SET_SETTINGS))
            .code,
        response::NO_PERMISSION
    );

    // Without users, the store gets those of its configuration.
    let list = Command::request(request::AUTH_LIST_USER);
    let first = json!({ "username": LEAVER.name, "password": LEAVER.secret });
    cluster.wipe("b");
    cluster.ok("restore saved b --without-users");
    cluster.set_keys("b", [format!("initAuthenticationUser={first}")]);
    cluster.spawn("b");
    assert_succeeds(&cluster, "b", list.clone());
    assert_ne!(
        cluster.call_as(LEAVER, "b", list.clone()).code,
        response::SUCCESS
    );
    cluster.kill("b");

    cluster.wipe("b");
    cluster.ok("restore saved b --users --passphrase-file phrase");
    assert!(users_file(&cluster, "b").contains(LEAVER.secret));
    cluster.spawn("b");
    assert_succeeds(&cluster, "b", list.clone());
    assert_ne!(cluster.call_as(LEAVER, "b", list).code, response::SUCCESS);
    cluster.wait_for_registration("b");
    assert!(!cluster.ok("cluster join broker-b").contains("secret-of-"));
    cluster.settle();
    for broker in ["a", "b"] {
        assert!(
            !admits(&cluster, broker, LEAVER) && admits(&cluster, broker, APP),
            "{broker}"
        );
    }
}

#[test]
fn a_rebuilt_catalog_lacks_a_user_that_only_an_older_copy_has() {
    let mut cluster = Setup::sets("ab").users().start();
    populate(&cluster);
    cluster.settle();
    cluster.stop("a");
    cluster.ok("user delete leaver");
    cluster.stop("n0");
    cluster.wipe("n0");
    cluster.start("n0");
    cluster.set_keys("a", ["catalogWaitMillis=0"]);
    cluster.start("a");
    cluster.wait_for_registration("b");
    cluster.ok("cluster init");
    for broker in ["a", "b"] {
        assert!(
            !admits(&cluster, broker, LEAVER) && admits(&cluster, broker, APP),
            "{broker}"
        );
    }
}

#[test]
fn the_first_master_with_users_gives_them_to_a_catalog_without_any() {
    let without_users = [
        "authenticationEnabled=false",
        "authorizationEnabled=false",
        "initAuthenticationUser=",
        "innerClientAuthenticationCredentials=",
    ];
    let with_users = |first: Account<'_>| {
        let first = json!({ "username": first.name, "password": first.secret });
        [
            "authenticationEnabled=true".to_owned(),
            format!("initAuthenticationUser={first}"),
        ]
    };
    let mut cluster = Setup::sets("ab")
        .users()
        .keys(without_users)
        .keys(["accessKey=brokers", "secretKey=secret-of-brokers"])
        .start();
    cluster.stop("a");
    cluster.set_keys("a", with_users(OPERATOR));
    cluster.start("a");
    WAIT.until("a warning", || {
        reports(&cluster, "b", "which this broker ignores")
    });
    cluster.stop("b");
    cluster.set_keys("b", with_users(LEAVER));
    cluster.start("b");
    assert!(!admits(&cluster, "b", LEAVER) && admits(&cluster, "b", OPERATOR));
}

#[test]
fn the_name_servers_follow_the_password_of_a_super_user() {
    let cluster = Setup::sets("a").users().start();
    let change_as = |secret| {
        cluster
            .run_as(
                Account {
                    name: OPERATOR.name,
                    secret,
                },
                "updateKvConfig -s a -k b -v c",
            )
            .status
    };
    assert_eq!(change_as(OPERATOR.secret), 0);
    cluster.ok("user create normal -p secret-of-normal");
    cluster.ok("user alter operator -p the-new-secret");
    WAIT.until("the new password counts", || {
        change_as("the-new-secret") == 0
    });
    assert_eq!(change_as(OPERATOR.secret), exit::REFUSED);
    let normal = Account {
        name: "normal",
        secret: "secret-of-normal",
    };
    assert_eq!(cluster.run_as(normal, "kvList -s a").status, 0);
    assert_eq!(
        cluster
            .run_as(normal, "updateKvConfig -s a -k b -v c")
            .status,
        exit::REFUSED
    );
}
