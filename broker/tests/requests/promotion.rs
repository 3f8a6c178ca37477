//! A slave becomes master by command, with and without the master before.

use std::collections::BTreeMap;

use std::time::Duration;

use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::TRANSACTION_COMMIT;
use minimq_protocol::header::{DeleteTopicRequest, ElectMasterRequest, ElectMasterResponse};
use minimq_protocol::refusal::FORWARDED;
use minimq_testkit::wait::until_async;
use tokio::net::{TcpListener, TcpStream};

use super::in_sync::{Slave, in_sync};
use super::replication::{NameServer, SLAVE, end, has_all};
use super::rights::HALF;
use super::support::{Harness, send_request, signed};
use super::transactions::Half;

pub(crate) async fn elect(slave: &Harness, force: bool) -> Command {
    let header = ElectMasterRequest { force };
    let command = Command::request_with(request::ELECT_MASTER, &header);
    slave.call(command).await
}

/// What the messages of a topic say, in order.
pub(crate) async fn texts(broker: &Harness, topic: &str) -> Vec<String> {
    let messages = broker.messages(topic, 0).await;
    let text = |body: &[u8]| String::from_utf8_lossy(body).into_owned();
    messages
        .iter()
        .map(|message| text(message.body()))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_replaces_a_lost_master_and_continues_its_work() {
    let (_server, name_server) = NameServer::default().start();
    let delays = "messageDelayLevel=4s";
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], delays, &name_server]).await;
    let master = Harness::start(&["brokerRole=SYNC_MASTER", delays, &name_server]).await;
    in_sync(&master, 1).await;
    for text in ["0", "1", "2"] {
        master.send("T", &[], text).await;
    }
    for (group, topic, offset) in [("G", "T", 2), ("G", "LOST", 50), ("AHEAD", "T", 9)] {
        master.broker.offsets.commit(group, topic, 0, offset);
    }
    until_async("the tables", async || {
        slave.broker.offsets.get("AHEAD", "T", 0) == Some(9)
    })
    .await;
    master.send("T", &[("DELAY", "1")], "later").await;
    has_all(&slave, &master).await;
    // A consumer that has registered with the slave must still be a member after the promotion.
    slave.register_consumer("G", "T", ("TAG", "*"), 1).await;
    master.stop().await;

    let elected = elect(&slave, false).await;
    assert_eq!(elected.code, 0, "{}", elected.remark());
    let header: ElectMasterResponse<'_> = elected.header().unwrap();
    assert_eq!(header.broker_role, "SYNC_MASTER", "as its master was");
    assert!(!header.handed_over);
    assert_eq!(slave.broker.clients.members_of("G").len(), 1);
    let offsets = [("G", "T"), ("G", "LOST"), ("AHEAD", "T")];
    let offsets = offsets.map(|(group, topic)| slave.broker.offsets.get(group, topic, 0));
    assert_eq!(
        offsets,
        [Some(2), Some(50), Some(9)],
        "as they were committed"
    );
    // The new master has no slave yet.
    let sent = slave.call(send_request("T", &[], "3")).await;
    assert_eq!(
        sent.code,
        response::SLAVE_NOT_AVAILABLE,
        "{}",
        sent.remark()
    );
    until_async("the delayed message", async || {
        texts(&slave, "T").await.len() == 5
    })
    .await;
    let mut found = texts(&slave, "T").await;
    found[3..].sort();
    assert_eq!(found, ["0", "1", "2", "3", "later"]);
    assert_eq!(elect(&slave, false).await.code, 0, "it is master");

    let after = slave.restart().await;
    let sent = after.call(send_request("NEW", &[], "x")).await;
    assert_eq!(sent.code, response::SLAVE_NOT_AVAILABLE, "still a master");
    after.stop().await;
}

/// The slave shows messages only as far as its master has confirmed them. That limit must end with the promotion.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_that_has_shown_everything_shows_new_messages_as_master() {
    let (_server, name_server) = NameServer::default().start();
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    let master = Harness::start(&["brokerRole=SYNC_MASTER", &name_server]).await;
    in_sync(&master, 1).await;
    master.send("T", &[], "old").await;
    until_async("the topic", async || slave.broker.topics.contains("T")).await;
    until_async("the confirmation", async || {
        texts(&slave, "T").await == ["old"]
    })
    .await;
    master.stop().await;

    assert_eq!(elect(&slave, false).await.code, 0);
    let sent = slave.call(send_request("T", &[], "new")).await;
    assert_eq!(sent.code, response::SLAVE_NOT_AVAILABLE);
    until_async("the new message", async || {
        texts(&slave, "T").await == ["old", "new"]
    })
    .await;
    slave.stop().await;
}

/// With the master's progress but without its log, the new master would take messages for delivered that it never got.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_delivers_a_delayed_message_whose_delivery_it_has_not_copied() {
    let settings = ["messageDelayLevel=2s", "haHousekeepingInterval=600000"];
    let master = Harness::start(&settings).await;
    // The slave copies the log through a relay, and could ask for the tables directly.
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let fake = NameServer::default();
    *fake.master.lock().unwrap() =
        Some((relay.local_addr().unwrap().to_string(), master.addr.clone()));
    let (_server, name_server) = fake.start();
    let keys = [SLAVE[0], SLAVE[1], settings[0], settings[1], &name_server];
    let slave = Harness::start_timed(&keys, |timings| timings.table_copy = Duration::ZERO).await;
    let mut streams = None;
    let relaying = async {
        loop {
            let (near, _) = relay.accept().await.unwrap();
            let far = TcpStream::connect(&master.broker.identity.ha_address)
                .await
                .unwrap();
            let (near, far) = streams.insert((near, far));
            let _ = tokio::io::copy_bidirectional(near, far).await;
        }
    };
    let copying = async {
        in_sync(&master, 1).await;
        master.send("T", &[("DELAY", "1")], "later").await;
        let sent = end(&master);
        until_async("the copy", async || end(&slave) >= sent).await;
    };
    tokio::select! {
        () = relaying => {}
        () = copying => {}
    }
    // The connection stays open, but nothing passes any more.
    master.send("OTHER", &[], "not copied").await;
    until_async("the delivery", async || {
        texts(&master, "T").await == ["later"]
    })
    .await;
    master.stop().await;

    assert_eq!(elect(&slave, true).await.code, 0);
    until_async("the delayed message", async || {
        !texts(&slave, "T").await.is_empty()
    })
    .await;
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_master_hands_over_and_becomes_a_slave() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    master.send("T", &[], "first").await;
    has_all(&slave, &master).await;
    master.broker.offsets.commit("G", "T", 0, 1);

    let elected = elect(&slave, false).await;
    assert_eq!(elected.code, 0, "{}", elected.remark());
    let header: ElectMasterResponse<'_> = elected.header().unwrap();
    assert!(header.handed_over);
    assert_eq!(slave.broker.offsets.get("G", "T", 0), Some(1), "the newest");
    slave.send("T", &[], "second").await;
    has_all(&master, &slave).await;
    assert!(
        !master.broker.start_again.is_cancelled(),
        "it needs no restart"
    );

    let follower = master.restart().await;
    has_all(&follower, &slave).await;
    until_async("both messages", async || {
        texts(&follower, "T").await == ["first", "second"]
    })
    .await;
    // A handover back gives both their configured roles, so neither needs a file that overrides its role.
    let elected = elect(&follower, false).await;
    assert_eq!(elected.code, 0, "{}", elected.remark());
    for broker in [&follower, &slave] {
        let file = broker.folder.path().join("store/config/role.properties");
        assert!(!file.exists());
    }
    follower.send("T", &[], "third").await;
    has_all(&slave, &follower).await;
    let slave = slave.restart().await;
    has_all(&slave, &follower).await;
    slave.stop().await;
    follower.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_that_cannot_hand_over_stays_master_unless_the_slave_is_forced() {
    // It stands for a master of 4.9.8, which does not know the request.
    let stock = NameServer::default();
    let (server, name_server) = stock.start();
    let address = server.local_addr().to_string();
    *stock.master.lock().unwrap() = Some((address.clone(), address.clone()));
    let figures = [("commitLogMinOffset", "0"), ("commitLogMaxOffset", "0")];
    let figures: BTreeMap<_, _> = figures.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
    stock.figures.lock().unwrap().table = figures;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    until_async("the master's place", async || {
        slave.broker.master.places().is_some()
    })
    .await;

    let refused = elect(&slave, false).await;
    assert_eq!(refused.code, response::SYSTEM_ERROR);
    for part in [&*address, "Stop that one first", "--force"] {
        assert!(refused.remark().contains(part), "{}", refused.remark());
    }
    let sent = slave.call(send_request("T", &[], "x")).await;
    assert_eq!(sent.code, response::SERVICE_NOT_AVAILABLE);
    assert_eq!(elect(&slave, true).await.code, 0);
    slave.send("T", &[], "x").await;
    assert_eq!(texts(&slave, "T").await, ["x"]);
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_topic_is_found_though_its_messages_were_not_shown_yet() {
    let (_server, name_server) = NameServer::default().start();
    let settings = [
        "brokerRole=SYNC_MASTER",
        "slaveTimeout=100",
        "haMaxTimeSlaveNotCatchup=600000",
        &name_server,
    ];
    let master = Harness::start(&settings).await;
    // This slave is in sync but acknowledges nothing more, so the next message is never confirmed.
    let mut slow = Slave::join(&master, 2).await;
    slow.receive(end(&master)).await;
    slow.acknowledge().await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    in_sync(&master, 2).await;
    let sent = master.call(send_request("NEW", &[], "x")).await;
    assert_eq!(sent.code, response::FLUSH_SLAVE_TIMEOUT);
    has_all(&slave, &master).await;
    assert!(slave.broker.store.queues().of_topic("NEW").is_empty());
    master.stop().await;

    let elected = elect(&slave, true).await;
    assert_eq!(elected.code, 0, "{}", elected.remark());
    assert!(slave.broker.topics.contains("NEW"));
    until_async("the message", async || texts(&slave, "NEW").await == ["x"]).await;
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_topic_of_an_open_transaction_is_kept() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    let rounds = ["transactionCheckInterval=100", "transactionTimeOut=0"];
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], rounds[0], rounds[1], &name_server]).await;
    let half = [("TRAN_MSG", "true"), ("PGROUP", "P")];
    master.send("NEW", &half, "open").await;
    has_all(&slave, &master).await;
    master.stop().await;

    assert_eq!(elect(&slave, true).await.code, 0);
    until_async("the topic", async || slave.broker.topics.contains("NEW")).await;
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_message_does_not_bring_back_a_topic_that_the_new_master_has_deleted() {
    let (_server, name_server) = NameServer::default().start();
    let settings = [SLAVE[0], SLAVE[1], "messageDelayLevel=3s", &name_server];
    let master = Harness::start(&settings).await;
    assert_eq!(elect(&master, true).await.code, 0);
    master.send("GONE", &[("DELAY", "1")], "later").await;
    // Messages of one delay level leave their queue in order.
    master.send("KEPT", &[("DELAY", "1")], "after it").await;
    let header = DeleteTopicRequest { topic: "GONE" };
    let delete = Command::request_with(request::DELETE_TOPIC_IN_BROKER, &header);
    assert_eq!(master.call(delete).await.code, 0);
    until_async("the delivery", async || {
        master.messages("KEPT", 0).await.pop()
    })
    .await;
    assert!(!master.broker.topics.contains("GONE"));
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_that_never_knew_a_master_is_promoted_only_by_force() {
    let (_server, name_server) = NameServer::default().start();
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    let status = slave
        .call(Command::request(request::GET_BROKER_HA_STATUS))
        .await;
    assert!(String::from_utf8_lossy(&status.body).contains("where its master is"));
    let refused = elect(&slave, false).await;
    assert_eq!(refused.code, response::SYSTEM_ERROR);
    assert!(refused.remark().contains("--force"), "{}", refused.remark());
    assert_eq!(elect(&slave, true).await.code, 0);
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_that_restarted_without_its_master_knows_whom_it_replaces() {
    let names = NameServer::default();
    let (_server, name_server) = names.start();
    let master = Harness::start(&[&name_server]).await;
    let address = master.broker.identity.address.clone();
    master.create_topic("T", 1).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    until_async("the tables", async || slave.broker.topics.contains("T")).await;
    master.stop().await;
    *names.master.lock().unwrap() = None;

    let slave = slave.restart().await;
    let elected = elect(&slave, false).await;
    assert_eq!(elected.code, 0, "{}", elected.remark());
    let header: ElectMasterResponse<'_> = elected.header().unwrap();
    assert_eq!(header.old_master, Some(&*address));
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_master_passes_sends_on_with_its_own_signature_or_else_the_client_s() {
    let folder = TemporaryFolder::new().unwrap();
    let file = folder.path().join("plain_acl.yml");
    let accounts = "accounts:
- {accessKey: operator, secretKey: a-long-secret, admin: true}
- {accessKey: orders-app, secretKey: orders-secret, defaultTopicPerm: PUB}
- {accessKey: no-rights, secretKey: another-secret}
";
    std::fs::write(&file, accounts).unwrap();
    let account = ["accessKey=operator", "secretKey=a-long-secret"];
    for own in [&[][..], &account] {
        let (_server, name_server) = NameServer::default().start();
        let both = [
            "aclEnable=true",
            &format!("aclFile={}", file.display()),
            &name_server,
        ];
        let master = Harness::start(&[&both, own].concat()).await;
        let slave = Harness::start(&[&both[..], &SLAVE, &account].concat()).await;
        in_sync(&master, 1).await;
        let send = |secret| master.call(signed(send_request("T", &[], "x"), "orders-app", secret));
        assert_eq!(send("orders-secret").await.code, 0);
        let elect =
            Command::request_with(request::ELECT_MASTER, &ElectMasterRequest { force: false });
        let elected = slave.call(signed(elect, "operator", "a-long-secret")).await;
        assert_eq!(elected.code, 0, "{}", elected.remark());
        let answer = send("orders-secret").await;
        assert_eq!(
            (answer.code, answer.ext.contains(FORWARDED)),
            (0, true),
            "{own:?}: {}",
            answer.remark()
        );
        assert_ne!(send("another-secret").await.code, 0, "{own:?}");
        if !own.is_empty() {
            // The broker's own signature must not lend its rights on the message.
            let of_orders = |request| master.call(signed(request, "orders-app", "orders-secret"));
            let half = Half::of(&of_orders(send_request("T", &HALF, "x")).await);
            let commit = || super::transactions::end(&half, "PG", TRANSACTION_COMMIT);
            until_async("the refusal", async || {
                let answer = master
                    .call(signed(commit(), "no-rights", "another-secret"))
                    .await;
                assert_ne!(answer.code, 0);
                answer.remark().contains("topic:T")
            })
            .await;
            assert_eq!(of_orders(commit()).await.code, 0);
        }
        master.stop().await;
        slave.stop().await;
    }
}
