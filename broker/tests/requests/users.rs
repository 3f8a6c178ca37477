//! ACL 2.0: the requests about users and policies, and their keys.

use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::code::request::*;
use minimq_protocol::code::response::{NO_PERMISSION, SUCCESS, SYSTEM_ERROR};
use minimq_protocol::header::REVEAL_PASSWORDS;

use super::support::{Harness, send_request, signed};

pub(crate) const KEYS: [&str; 2] = [
    "authenticationEnabled=true",
    r#"initAuthenticationUser={"username":"root","password":"root-secret"}"#,
];

/// Signs as a user whose password is `NAME-secret`, and checks the result code. Returns the body.
pub(crate) async fn expect(broker: &Harness, name: &str, request: Command, code: i32) -> String {
    let answer = broker
        .call(signed(request.clone(), name, &format!("{name}-secret")))
        .await;
    assert_eq!(
        answer.code,
        code,
        "{name}: {request:?}: {}",
        answer.remark()
    );
    assert!(!answer.remark().contains("-secret"), "{}", answer.remark());
    String::from_utf8_lossy(&answer.body).into_owned()
}

pub(crate) fn user(code: i32, name: &str, members: &str) -> Command {
    Command::request(code)
        .with_ext("username", name)
        .with_body(format!("{{{members}}}"))
}

pub(crate) fn new_user(name: &str) -> Command {
    user(
        AUTH_CREATE_USER,
        name,
        &format!(r#""username":"overridden","password":"{name}-secret""#),
    )
}

pub(crate) fn about_app(code: i32) -> Command {
    Command::request(code).with_ext("subject", "User:app")
}

fn entry(resource: &str, actions: &[&str], decision: &str, addresses: &[&str]) -> Command {
    about_app(AUTH_CREATE_ACL).with_body(format!(
        "{{\"policies\":[{{\"entries\":[{{\"resource\":\"{resource}\",\"actions\":{actions:?},\
         \"decision\":\"{decision}\",\"sourceIps\":{addresses:?}}}]}}]}}"
    ))
}

pub(crate) fn allow(resource: &str, action: &str) -> Command {
    entry(resource, &[action], "allow", &[])
}

pub(crate) fn send() -> Command {
    send_request("T", &[], "body")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_of_users_and_policies_count_at_once_and_after_a_restart() {
    let broker = Harness::start(&KEYS).await;
    assert_eq!(broker.call(send()).await.code, NO_PERMISSION);
    // The changes add up. After each, the user tries to send.
    for (change, code_of_send) in [
        (new_user("app"), NO_PERMISSION),
        (allow("Topic:T", "Pub"), SUCCESS),
        (
            user(AUTH_UPDATE_USER, "app", r#""userStatus":"DISABLE""#),
            NO_PERMISSION,
        ),
        (
            user(AUTH_UPDATE_USER, "app", r#""userStatus":"enable""#),
            SUCCESS,
        ),
        (
            user(AUTH_UPDATE_USER, "app", r#""password":"other""#),
            NO_PERMISSION,
        ),
        (user(AUTH_DELETE_USER, "app", ""), NO_PERMISSION),
        (new_user("app"), NO_PERMISSION),
        (
            entry("Topic:T", &["All"], "Allow", &["127.0.0.0/8"]),
            SUCCESS,
        ),
        (
            entry("Topic:T", &["All"], "Allow", &["192.0.2.1"]),
            NO_PERMISSION,
        ),
        (allow("*", "All"), SUCCESS),
        (about_app(AUTH_DELETE_ACL), NO_PERMISSION),
        (allow("topic:*", "pub"), SUCCESS),
        (entry("Topic:T", &["Pub"], "Deny", &[]), NO_PERMISSION),
        (
            about_app(AUTH_DELETE_ACL).with_ext("resource", "Topic:T"),
            SUCCESS,
        ),
    ] {
        expect(&broker, "root", change, 0).await;
        expect(&broker, "app", send(), code_of_send).await;
    }
    let broker = broker.restart().await;
    expect(&broker, "app", send(), 0).await;
    let app = r#"{"userStatus":"enable","userType":"Normal","username":"app"}"#;
    let acl = concat!(
        r#"{"policies":[{"entries":[{"actions":["Pub"],"decision":"Allow","resource":"Topic:*","sourceIps":[]}],"#,
        r#""policyType":"Custom"}],"subject":"User:app"}"#,
    );
    let with = |code, name, value| Command::request(code).with_ext(name, value);
    for (question, body) in [
        (user(AUTH_GET_USER, "app", ""), app),
        (user(AUTH_GET_USER, "overridden", ""), ""),
        (with(AUTH_LIST_USER, "filter", "pp"), &format!("[{app}]")),
        (with(AUTH_LIST_USER, "filter", "none"), ""),
        (about_app(AUTH_GET_ACL), acl),
        (with(AUTH_GET_ACL, "subject", "User:root"), ""),
        (
            with(AUTH_LIST_ACL, "subjectFilter", "r:a"),
            &format!("[{acl}]"),
        ),
        (with(AUTH_LIST_ACL, "resourceFilter", "Group"), ""),
    ] {
        assert_eq!(expect(&broker, "root", question, 0).await, body);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shorter_time_needs_the_right_to_delete_the_topic() {
    let broker = Harness::start(&KEYS).await;
    for request in [
        new_user("app"),
        entry("*", &["Create", "Update"], "Allow", &[]),
    ] {
        expect(&broker, "root", request, 0).await;
    }
    let set = |changes| super::limits::create("T").with_ext("attributes", changes);
    // The broker's `fileReservedTime` is 72 hours.
    let key = Command::request(UPDATE_BROKER_CONFIG).with_body("fileReservedTime=71");
    expect(&broker, "app", key, NO_PERMISSION).await;
    for not_shorter in [
        set("+reserve.time=2"),
        set("+reserve.time=2"),
        set("-reserve.time"),
    ] {
        expect(&broker, "app", not_shorter, 0).await;
    }
    let list = r#"{"topicConfigList":[{"topicName":"T","attributes":{"+reserve.time":"1"}}]}"#;
    let shorter = [
        set("+reserve.time=71"),
        Command::request(UPDATE_AND_CREATE_TOPIC_LIST).with_body(list),
    ];
    for request in shorter.clone() {
        let answer = broker.call(signed(request, "app", "app-secret")).await;
        assert!(
            answer.code == NO_PERMISSION && answer.remark().contains("instead of 72"),
            "{}",
            answer.remark()
        );
    }
    expect(&broker, "root", allow("Topic:T", "All"), 0).await;
    for request in shorter {
        expect(&broker, "app", request, 0).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_requests_get_the_codes_of_rocketmq() {
    let broker = Harness::start(&KEYS).await;
    // 16 is `NO_PERMISSION`, and 29 is `INVALID_PARAMETER`. The user exists from the first valid `new_user` on.
    for (request, code) in [
        (user(AUTH_UPDATE_USER, "app", ""), 16),
        (user(AUTH_DELETE_USER, "app", ""), 0),
        (allow("*", "All"), 16),
        (about_app(AUTH_GET_ACL), 16),
        (user(AUTH_CREATE_USER, "app", ""), 16),
        (user(AUTH_CREATE_USER, "app", r#""password":" ""#), 16),
        (new_user("app").with_body(r#""app-secret""#), 16),
        (new_user("app"), 0),
        (new_user("app"), 16),
        (new_user(" "), 29),
        (new_user(&"x".repeat(256)), 29),
        (Command::request(AUTH_UPDATE_USER), 29),
        (Command::request(AUTH_GET_USER), 29),
        (user(AUTH_UPDATE_USER, "app", r#""userType":"Boss""#), 16),
        (user(AUTH_UPDATE_USER, "app", r#""userStatus":"off""#), 16),
        (allow("T", "Pub"), 16),
        (allow("Topic:", "Pub"), 16),
        (allow("Topic:a*b", "Pub"), 16),
        (allow("Queue:T", "Pub"), 16),
        (allow("*", "Any"), 16),
        (entry("*", &[], "Allow", &[]), 16),
        (entry("*", &["Pub", "Fly"], "Allow", &[]), 16),
        (entry("*", &["Pub"], "Maybe", &[]), 16),
        (entry("*", &["Pub"], "Allow", &["10.0.0.0/33"]), 16),
        (entry("*", &["Pub"], "Allow", &["10.0.0.1"; 257]), 16),
        (entry("Namespace:n", &["All"], "Deny", &[]), 16),
        (about_app(AUTH_UPDATE_ACL).with_body("{}"), 16),
        (about_app(AUTH_DELETE_ACL), 16),
    ] {
        expect(&broker, "root", request, code).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_normal_user_that_manages_users_gets_neither_passwords_nor_super_users() {
    let broker = Harness::start(&KEYS).await;
    let passwords = || Command::request(AUTH_LIST_USER).with_ext("reveal", REVEAL_PASSWORDS);
    // Who asks, the request, and its answer. The rights that root grants add up.
    for (name, request, code) in [
        ("root", new_user("app"), SUCCESS),
        ("app", Command::request(AUTH_LIST_USER), NO_PERMISSION),
        ("root", allow("Cluster:C1", "Get"), SUCCESS),
        ("app", Command::request(AUTH_LIST_USER), SUCCESS),
        ("app", new_user("other"), NO_PERMISSION),
        ("root", allow("Cluster:C1", "All"), SUCCESS),
        ("app", new_user("other"), SUCCESS),
        (
            "app",
            user(
                AUTH_CREATE_USER,
                "boss",
                r#""password":"p","userType":"super""#,
            ),
            SYSTEM_ERROR,
        ),
        (
            "app",
            user(AUTH_UPDATE_USER, "app", r#""userType":"Super""#),
            SYSTEM_ERROR,
        ),
        (
            "app",
            user(AUTH_UPDATE_USER, "root", r#""password":"mine""#),
            NO_PERMISSION,
        ),
        ("app", user(AUTH_DELETE_USER, "root", ""), NO_PERMISSION),
        ("app", user(AUTH_GET_USER, "root", ""), SUCCESS),
        ("app", passwords(), NO_PERMISSION),
        ("root", Command::request(GET_BROKER_CONFIG), SUCCESS),
    ] {
        assert!(
            !expect(&broker, name, request, code)
                .await
                .contains("-secret")
        );
    }
    assert!(
        expect(&broker, "root", passwords(), 0)
            .await
            .contains("app-secret")
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_switch_and_white_list_skips_only_its_own_check() {
    // 10 and 310 are the request codes of sends.
    let no_signature = "authenticationWhitelist=10, 310";
    let no_rights = "authorizationWhitelist=10,310";
    // The codes for a user without rights, for a wrong signature of a Super user, and for no account.
    for (keys, codes) in [
        (
            &["authorizationEnabled=false"][..],
            [SUCCESS, NO_PERMISSION, NO_PERMISSION],
        ),
        (&[no_rights], [SUCCESS, NO_PERMISSION, NO_PERMISSION]),
        (&[no_signature], [NO_PERMISSION, SUCCESS, NO_PERMISSION]),
        (&[no_signature, no_rights], [SUCCESS, SUCCESS, SUCCESS]),
    ] {
        let broker = Harness::start(&[&KEYS, keys].concat()).await;
        expect(&broker, "root", new_user("app"), 0).await;
        let sends = [
            signed(send(), "app", "app-secret"),
            signed(send(), "root", "wrong"),
            send(),
        ];
        for (send, code) in sends.into_iter().zip(codes) {
            assert_eq!(broker.call(send).await.code, code, "{keys:?}");
        }
        assert_eq!(broker.call(new_user("other")).await.code, NO_PERMISSION);
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accounts_work_beside_users_and_become_users_once() {
    let accounts = "accounts:
- {accessKey: operator, secretKey: operator-secret, admin: true}
- {accessKey: producer, secretKey: producer-secret, topicPerms: [T=PUB]}";
    let folder = TemporaryFolder::new().unwrap();
    std::fs::create_dir(folder.path().join("conf")).unwrap();
    std::fs::write(folder.path().join("conf/plain_acl.yml"), accounts).unwrap();
    let broker = Harness::start_in(folder, &[KEYS[0], "aclEnable=true"]).await;
    let delete = || user(AUTH_DELETE_USER, "producer", "");
    expect(&broker, "producer", send(), 0).await;
    expect(&broker, "producer", new_user("app"), SYSTEM_ERROR).await;
    expect(&broker, "operator", new_user("app"), 0).await;
    expect(&broker, "operator", new_user("producer"), NO_PERMISSION).await;
    expect(&broker, "operator", delete(), NO_PERMISSION).await;

    let broker = broker
        .restart_as(&["aclEnable=false", "migrateAuthFromV1Enabled=true"])
        .await;
    expect(&broker, "producer", send(), 0).await;
    expect(
        &broker,
        "producer",
        send_request("Other", &[], "body"),
        NO_PERMISSION,
    )
    .await;
    expect(&broker, "operator", delete(), 0).await;
    let broker = broker.restart().await;
    expect(&broker, "producer", send(), NO_PERMISSION).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_initial_user_stays_deleted() {
    let list = || Command::request(AUTH_LIST_USER);
    let broker = Harness::start(&KEYS).await;
    expect(&broker, "root", user(AUTH_DELETE_USER, "root", ""), 0).await;
    let broker = broker.restart().await;
    expect(&broker, "root", list(), NO_PERMISSION).await;

    let of_earlier_release =
        r#"{"users":[{"username":"boss","password":"boss-secret","userType":"Super"}]}"#;
    let broker = broker
        .restart_after(|config| {
            std::fs::write(config.join("users.json"), of_earlier_release).unwrap()
        })
        .await;
    expect(&broker, "boss", list(), 0).await;
    expect(&broker, "root", list(), NO_PERMISSION).await;
    broker.stop().await;
}
