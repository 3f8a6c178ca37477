//! What a master has acknowledged besides messages survives its loss, and clients with an old route go on.

use std::sync::Arc;

use minimq_broker::Environment;
use minimq_common::clock::Clock;
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::TRANSACTION_COMMIT;
use minimq_protocol::refusal::{FORWARDED, RefusalKind};
use minimq_store::io::SimulatedDisk;
use minimq_testkit::wait::until_async;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::in_sync::{Slave, in_sync};
use super::journal::{
    commit, delete_topic, done, gets_lock, lock, newest, query_offset, send_back, set_group,
};
use super::promotion::{elect, texts};
use super::replication::{GREETING_LEN, NameServer, SLAVE, end, has_all};
use super::support::{Harness, TIMEOUT, new_client, pull_request, records, send_request};
use super::transactions::{self, GROUP, TX, half};

const SYNC: &str = "brokerRole=SYNC_MASTER";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_writer_waits_for_the_slaves_and_says_if_they_do_not_answer() {
    let settings = [SYNC, "slaveTimeout=100", "haMaxTimeSlaveNotCatchup=600000"];
    let master = Harness::start(&settings[1..]).await;
    master.create_topic(TX, 1).await;
    master.send("T", &[], "x").await;
    let (at, open) = (newest(&master, "T").await.start, half(&master, &[]).await);
    let master = master.restart_as(&[SYNC]).await;
    let clone = Command::request(request::CLONE_GROUP_OFFSET)
        .with_ext("srcGroup", "G")
        .with_ext("destGroup", "H");
    let changes = |offset| {
        [
            set_group("G"),
            commit("G", "T", offset),
            clone.clone().with_ext("offline", "true"),
            delete_topic("Gone"),
        ]
    };
    let refusal = async |request: Command| {
        let answer = master.call(request).await;
        (answer.code, RefusalKind::of(&answer))
    };
    for request in changes(1) {
        assert_eq!(
            refusal(request).await,
            (response::SLAVE_NOT_AVAILABLE, Some(RefusalKind::NoSlave))
        );
    }
    assert_eq!(
        refusal(send_back(at)).await,
        (
            response::SERVICE_NOT_AVAILABLE,
            Some(RefusalKind::TooFewInSync)
        )
    );

    let mut silent = Slave::join(&master, 1).await;
    silent.receive(end(&master)).await;
    silent.acknowledge().await;
    in_sync(&master, 1).await;
    // The second lock is a renewal of one that is not confirmed.
    let others = [
        send_back(at),
        transactions::end(&open, GROUP, TRANSACTION_COMMIT),
        lock("first"),
        lock("first"),
    ];
    for request in changes(0).into_iter().chain(others) {
        let code = request.code;
        assert_eq!(
            refusal(request).await,
            (
                response::FLUSH_SLAVE_TIMEOUT,
                Some(RefusalKind::Unconfirmed)
            ),
            "{code}"
        );
    }
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_slave_needs_only_the_log_and_has_every_change_as_master() {
    let names = NameServer::default();
    let (_server, name_server) = names.start();
    let master = Harness::start(&["enablePropertyFilter=true", &name_server]).await;
    for topic in ["T", "Gone", "Anew", "Emptied"] {
        master.send(topic, &[], "old").await;
        done(&master, commit("G", topic, 1)).await;
    }
    for topic in ["Gone", "Anew", "Emptied"] {
        done(&master, delete_topic(topic)).await;
    }
    master.send("Anew", &[], "new").await;
    master.create_topic("Emptied", 3).await;
    done(&master, set_group("G")).await;
    master
        .register_consumer("G", "T", ("SQL92", "a > 1"), 1)
        .await;
    assert!(gets_lock(&master, "first").await);
    // The slave cannot reach the master's port for clients.
    let nowhere = minimq_remoting::address::reserve("127.0.0.1:0".parse().unwrap()).unwrap();
    let log = master.broker.identity.ha_address.clone();
    *names.master.lock().unwrap() = Some((log, nowhere.local_addr().unwrap().to_string()));
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    has_all(&slave, &master).await;
    let refused = slave.call(lock("second")).await;
    assert_eq!(RefusalKind::of(&refused), Some(RefusalKind::NotMaster));
    let tables = |broker: &Harness| {
        let mut topics = broker.broker.topics.to_body().topic_config_table;
        topics.retain(|name, _| ["T", "Gone", "Anew", "Emptied"].contains(&name.as_str()));
        let filter = broker
            .broker
            .registered_filters
            .get("T", "G")
            .map(|filter| filter.expression);
        (
            topics,
            broker.broker.groups.to_body(),
            broker.broker.offsets.to_wrapper(),
            filter,
        )
    };
    let acknowledged = tables(&master);
    master.stop().await;

    assert_eq!(elect(&slave, false).await.code, 0);
    assert_eq!(tables(&slave), acknowledged);
    assert!(!gets_lock(&slave, "second").await && gets_lock(&slave, "first").await);
    for (topic, offset) in [("Gone", "0"), ("Anew", "1"), ("Emptied", "0")] {
        assert_eq!(
            slave.send(topic, &[], "next").await.ext.get("queueOffset"),
            Some(offset),
            "{topic}"
        );
    }
    let master = slave.cut_at(i64::MAX, &[]).await;
    assert_eq!(texts(&master, "Anew").await, ["new", "next"]);
    assert_eq!(texts(&master, "Gone").await, ["next"]);
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_that_the_master_lost_is_undone_on_its_slave() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    master.send("T", &[], "kept").await;
    // The master's store has epochs only after a slave has joined.
    has_all(&slave, &master).await;
    let (before, spare) = (end(&master), master.copy_of_store());
    done(&master, delete_topic("T")).await;
    has_all(&slave, &master).await;
    slave.broker.settle().await;
    assert!(slave.broker.store.queues().of_topic("T").is_empty());
    master.stop().await;
    let master = Harness::start_in(spare, &[&name_server]).await;
    assert_eq!(end(&master), before);
    // The name server names the old address until the new master has registered.
    until_async("the slave's restart", async || {
        slave.broker.registration.changed();
        slave.broker.start_again.is_cancelled()
    })
    .await;
    let slave = slave.restart().await;
    until_async("the message", async || texts(&slave, "T").await == ["kept"]).await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_master_passes_on_the_requests_of_its_clients() {
    let (_server, name_server) = NameServer::default().start();
    let former = Harness::start(&[&name_server]).await;
    let master = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    former.send("T", &[], "0").await;
    assert!(gets_lock(&former, "first").await);
    has_all(&master, &former).await;
    let mut sent = 1;
    let sending = async {
        loop {
            let answer = former.send("T", &[], &sent.to_string()).await;
            assert_eq!(answer.ext.get("queueOffset"), Some(&*sent.to_string()));
            sent += 1;
            if answer.ext.contains(FORWARDED) {
                break;
            }
        }
    };
    assert_eq!(tokio::join!(elect(&master, false), sending).0.code, 0);
    assert!(gets_lock(&former, "first").await && !gets_lock(&former, "second").await);
    done(&former, commit("G", "T", 1)).await;
    assert_eq!(master.broker.offsets.get("G", "T", 0), Some(1));
    let newcomer = new_client().0;
    let refused = newcomer
        .call(&former.addr, send_request("T", &[], "x"), TIMEOUT)
        .await
        .unwrap();
    assert_eq!(
        (refused.code, RefusalKind::of(&refused)),
        (
            response::SERVICE_NOT_AVAILABLE,
            Some(RefusalKind::NotMaster)
        )
    );
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_that_read_lost_messages_gets_the_new_ones_at_their_offsets() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    master.send("T", &[], "copied").await;
    has_all(&slave, &master).await;
    master.stop().await;
    assert_eq!(elect(&slave, false).await.code, 0);
    for _ in 0..4 {
        slave.send("T", &[], "new").await;
    }
    slave.broker.settle().await;
    // The bits of `flags` are 1 for a commit, 2 for a long poll, and 4 for a subscription in the request. The pulls at
    // offset 3 are those of consumers that have read two messages which the slave never got.
    let pull_at = async |group: &str, flags: &str, offset: i64| {
        let mut pull = pull_request(group, "T", offset, ("TAG", "*"));
        pull.ext.set("sysFlag", flags);
        pull.ext.set("commitOffset", &offset.to_string());
        slave.call(pull).await
    };
    let first_at = async |group, flags| records(&pull_at(group, flags, 3).await)[0].queue_offset();
    let moved = pull_at("Running", "7", 3).await;
    assert_eq!(
        (moved.code, moved.ext.get("nextBeginOffset")),
        (response::PULL_OFFSET_MOVED, Some("1"))
    );
    assert_eq!(slave.broker.offsets.get("Running", "T", 0), Some(1));
    assert_eq!(records(&pull_at("Running", "7", 1).await).len(), 4);
    assert_eq!(first_at("Running", "7").await, 3, "it goes back only once");
    assert_eq!(first_at("Broadcasting", "6").await, 1);
    assert_eq!(first_at("Tool", "4").await, 3);
    let query = Command::request(request::QUERY_CONSUMER_OFFSET).with_ext("consumerGroup", "New");
    slave
        .call(query.with_ext("topic", "T").with_ext("queueId", "0"))
        .await;
    assert_eq!(first_at("New", "7").await, 3, "it has begun at this master");
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_that_stops_leaves_the_in_sync_set_first() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[SYNC, "haMaxTimeSlaveNotCatchup=600000", &name_server]).await;
    let stopping = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    let staying = Harness::start(&[SLAVE[0], "brokerId=2", &name_server]).await;
    in_sync(&master, 2).await;
    stopping.stop().await;
    master.send("T", &[], "confirmed by the other one").await;
    staying.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_that_do_not_sign_in_are_limited_in_number_size_and_time() {
    let patient = ["haHousekeepingInterval=600000"];
    let master =
        Harness::start_timed(&patient, |timings| timings.handshake_step = TIMEOUT * 2).await;
    let connect = async |master: &Harness| {
        let mut stream = TcpStream::connect(&master.broker.identity.ha_address)
            .await
            .unwrap();
        stream.write_i64(-1).await.unwrap();
        stream.read_exact(&mut [0; GREETING_LEN]).await.unwrap();
        stream
    };
    let is_closed = async |stream: &mut TcpStream| {
        tokio::time::timeout(TIMEOUT, stream.read_u8())
            .await
            .unwrap()
            .is_err()
    };
    // The header of a `Join` frame that announces a payload of `len` bytes.
    let head = |len: u32| {
        let head = [&len.to_be_bytes()[..], &1_u32.to_be_bytes(), &[0; 28]].concat();
        [&head[..], &crc32fast::hash(&head).to_be_bytes()].concat()
    };
    let mut strangers = Vec::new();
    // The replication port keeps at most 64 connections that have not signed in.
    for _ in 0..65 {
        strangers.push(connect(&master).await);
    }
    assert!(is_closed(&mut strangers[0]).await, "the oldest");
    strangers[64].write_all(&head(1 << 20)).await.unwrap();
    assert!(
        is_closed(&mut strangers[64]).await,
        "it announces a long frame"
    );
    Slave::join(&master, 1).await;
    master.stop().await;

    let master =
        Harness::start_timed(&patient, |timings| timings.handshake_step = TIMEOUT / 100).await;
    let mut dripping = connect(&master).await;
    dripping.write_all(&head(4096)).await.unwrap();
    let mut bytes = 0;
    until_async("the end of the handshake", async || {
        bytes += 1;
        dripping.write_u8(0).await.is_err()
    })
    .await;
    assert!(bytes < 4096);
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_master_answers_its_successor_s_offsets_or_else_its_own() {
    let (_server, name_server) = NameServer::default().start();
    let former = Harness::start(&[&name_server]).await;
    let master = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    former.send("T", &[], "0").await;
    done(&former, commit("Idle", "T", 1)).await;
    has_all(&master, &former).await;
    assert_eq!(elect(&master, false).await.code, 0);
    done(&former, commit("G", "T", 1)).await;
    let answer = former.call(query_offset("G", "T")).await;
    assert_eq!(answer.ext.get("offset"), Some("1"));
    assert!(answer.ext.contains(FORWARDED));

    master.stop().await;
    let answer = former.call(query_offset("Idle", "T")).await;
    assert_eq!(answer.ext.get("offset"), Some("1"), "{}", answer.remark());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_agrees_to_the_deletion_of_a_topic_while_it_has_a_master() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    master.create_topic("T", 1).await;
    until_async("the topic", async || slave.broker.topics.contains("T")).await;
    let agrees = async || slave.call(delete_topic("T")).await.code == 0;
    until_async("the slave's agreement", &agrees).await;
    assert!(slave.broker.topics.contains("T"));
    done(&master, delete_topic("T")).await;
    until_async("the deletion", async || !slave.broker.topics.contains("T")).await;
    let answer = slave.call(delete_topic("T")).await;
    assert_eq!(answer.code, 0);
    assert_eq!(RefusalKind::of(&answer), Some(RefusalKind::NotMaster));
    master.stop().await;
    until_async("the refusal", async || !agrees().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_master_passes_a_deletion_on_or_refuses_it() {
    let (_server, name_server) = NameServer::default().start();
    let former = Harness::start(&[&name_server]).await;
    let master = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    former.create_topic("T", 1).await;
    has_all(&master, &former).await;
    assert_eq!(elect(&master, false).await.code, 0);
    in_sync(&master, 1).await;
    let (later_client, _) = new_client();
    for request in [
        delete_topic("T"),
        Command::request(request::CLEAN_UNUSED_TOPIC),
    ] {
        let refused = later_client.call(&former.addr, request.clone(), TIMEOUT);
        assert_eq!(refused.await.unwrap().code, response::SYSTEM_ERROR);
        let answer = former.call(request).await;
        assert_eq!(answer.code, 0, "{}", answer.remark());
        assert!(answer.ext.contains(FORWARDED));
    }
    assert!(!master.broker.topics.contains("T"));
    former.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_master_passes_on_no_send_before_an_earlier_recall_is_answered() {
    let (_server, name_server) = NameServer::default().start();
    let former = Harness::start(&[&name_server]).await;
    let disk = SimulatedDisk::new();
    let mut environment = Environment::default();
    environment.disk = Arc::new(disk.clone());
    let keys = [SLAVE[0], SLAVE[1], &name_server, "syncFlushTimeout=300"];
    let master = Harness::start_as(environment, TemporaryFolder::new().unwrap(), &keys).await;
    let timer = [("UNIQ_KEY", "A"), ("TIMER_DELAY_MS", "3600000")];
    let sent = former.call(send_request("T", &timer, "x")).await;
    has_all(&master, &former).await;
    assert_eq!(elect(&master, false).await.code, 0);
    let recall = Command::request(request::RECALL_MESSAGE)
        .with_ext("topic", "T")
        .with_ext("recallHandle", sent.ext.get("recallHandle").unwrap());

    disk.hold_syncs(true);
    let begun_ms = Clock::system().now_ms();
    let (recalled, sent) = tokio::join!(
        former.call(recall),
        former.call(send_request("T", &[], "x"))
    );
    disk.hold_syncs(false);
    assert_eq!(
        [recalled.code, sent.code],
        [response::FLUSH_DISK_TIMEOUT, 0]
    );
    master.broker.settle().await;
    assert!(master.messages("T", 0).await[0].store_timestamp() >= begun_ms + 250);
}
