//! When an account loses a right, the broker ends the waiting requests and the memberships that need it.

use minimq_protocol::Command;
use minimq_protocol::code::request::*;
use minimq_testkit::wait::until_async;

use super::receiving::pop;
use super::rights::{ACCOUNTS, BOBS, HALF, QUICK_CHECKS, User, start};
use super::support::{Harness, pull_request};

fn edit_accounts(broker: &Harness, old: &str, new: &str) {
    let file = broker.folder.path().join("conf/plain_acl.yml");
    std::fs::write(file, ACCOUNTS.replace(old, new)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_pulls_and_receives_are_refused_and_the_member_leaves_its_group() {
    for (old, new, why) in [
        ("BB=PUB|SUB", "BB=PUB", "topic:BB"),
        ("G=SUB", "G=DENY", "group:G"),
        ("account-bob", "another-account", "No acl config"),
        (
            "bob, secretKey: the",
            "bob, secretKey: another",
            "signature",
        ),
    ] {
        let (broker, _, bob) = start(&[]).await;
        bob.join_consumers(BOBS).await;
        broker.register_consumer("G", BOBS, ("TAG", "*"), 1).await;
        let mut pull = pull_request("G", BOBS, 0, ("TAG", "*"));
        // The flags `SUBSCRIPTION` and `SUSPEND`.
        pull.ext.set("sysFlag", "6");
        pull.ext.set("suspendTimeoutMillis", "600000");
        let withdrawal = async {
            let edit = async {
                until_async("both pulls", async || broker.broker.held.len() == 2).await;
                edit_accounts(&broker, old, new);
            };
            let receive = pop("G", BOBS, &[("pollTime", "600000")]);
            tokio::join!(
                bob.is_refused(receive, why),
                bob.is_refused(pull.clone(), why),
                edit
            );
            broker.send(BOBS, &[], "later").await;
        };
        let (of_admin, ()) = tokio::join!(broker.call(pull.clone()), withdrawal);
        assert_eq!(of_admin.code, 0, "the pull of another account goes on");
        until_async("one member", async || {
            broker.broker.clients.members_of("G").len() == 1
        })
        .await;
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_the_broker_renewed_go_to_other_members() {
    let (broker, _, bob) = start(&[]).await;
    broker.send(BOBS, &[], "held").await;
    let fields = [
        ("pollTime", "15000"),
        ("invisibleTime", "600000"),
        ("autoRenew", "true"),
    ];
    bob.ok(pop("G", BOBS, &fields)).await;
    edit_accounts(&broker, "G=SUB", "G=DENY");
    assert_eq!(broker.call(pop("G", BOBS, &fields)).await.code, 0);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_account_gets_no_check_backs_and_runs_no_filters() {
    let (broker, _, bob) =
        start(&[&QUICK_CHECKS[..], &["filterServerAccessKey=account-bob"]].concat()).await;
    bob.join_producers().await;
    broker.register_producer("PG", "of-admin").await;
    let filter_server = User::of(&broker, "account-bob");
    filter_server
        .ok(Command::request(REGISTER_FILTER_SERVER).with_ext("filterServerAddr", "127.0.0.1:9"))
        .await;
    let delete = Command::request(DELETE_ACL_CONFIG).with_ext("accessKey", "account-bob");
    assert_eq!(broker.call(delete).await.code, 0);
    broker.send(BOBS, &HALF, "private").await;
    until_async("three checks, and Bob's leaving", async || {
        broker.received.of_code(CHECK_TRANSACTION_STATE).len() >= 3
            && broker.broker.clients.producers_of("PG").unwrap().len() == 1
            && broker.broker.filter_servers.addresses().is_empty()
    })
    .await;
    assert!(bob.received.of_code(CHECK_TRANSACTION_STATE).is_empty());
    broker.stop().await;
}
