//! A request that is refused changes nothing, and one that succeeds is done completely.

use std::sync::Arc;

use minimq_broker::Environment;
use minimq_common::clock::Clock;
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::body::{LockBatchBody, MessageQueue};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::MoveQueueOffsetRequest;
use minimq_protocol::refusal::RefusalKind;
use minimq_store::io::{Operation, SimulatedDisk};
use minimq_test_servers::LocalBroker;
use minimq_testkit::Keys;
use minimq_testkit::errno::ENOSPC;
use minimq_testkit::wait::until_async;
use serde_json::json;

use super::journal::{commit, delete_topic, done, gets_lock};
use super::promotion::{elect, texts};
use super::replication::{FILES, NameServer, SLAVE, has_all};
use super::support::{Harness, consumer};

async fn assert_refused(broker: &Harness, request: Command, words: &str) {
    let answer = broker.call(request).await;
    assert!(
        answer.code != 0 && answer.remark().contains(words),
        "{} {}",
        answer.code,
        answer.remark()
    );
}

fn setting(pair: String) -> Command {
    Command::request(request::UPDATE_BROKER_CONFIG).with_body(pair)
}

fn on(disk: &SimulatedDisk) -> Environment {
    let mut environment = Environment::default();
    environment.disk = Arc::new(disk.clone());
    environment
}

/// The offset in `T` that the broker tells a consumer.
async fn offset(broker: &Harness, group: &str) -> i64 {
    let query = Command::request(request::QUERY_CONSUMER_OFFSET).with_ext("consumerGroup", group);
    let answer = broker
        .call(query.with_ext("topic", "T").with_ext("queueId", "0"))
        .await;
    answer.ext.get("offset").unwrap().parse().unwrap()
}

/// Commits without waiting for an answer, and returns the offset that the broker tells then.
async fn commit_one_way(broker: &Harness, group: &str, to: i64) -> i64 {
    broker
        .client
        .oneway(&broker.addr, commit(group, "T", to))
        .await
        .unwrap();
    offset(broker, group).await
}

/// A master with 9 messages in `T`, of which these groups have consumed 5, and its slave.
async fn pair(name_server: &str, groups: &[&str]) -> (Harness, Harness) {
    let master = Harness::start(&[name_server]).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], name_server]).await;
    for _ in 0..9 {
        master.send("T", &[], "x").await;
    }
    for group in groups {
        done(&master, commit(group, "T", 5)).await;
    }
    has_all(&slave, &master).await;
    slave.broker.settle().await;
    (master, slave)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_that_reach_a_slave_by_an_old_route_do_not_count_after_a_handover() {
    let (_server, name_server) = NameServer::default().start();
    let (master, slave) = pair(&name_server, &["G"]).await;
    for to in [1, 8] {
        let answer = slave.call(commit("G", "T", to)).await;
        assert_eq!(RefusalKind::of(&answer), Some(RefusalKind::NotMaster));
        assert_eq!(commit_one_way(&slave, "G", to).await, 5);
    }
    assert_eq!(elect(&slave, false).await.code, 0);
    assert_eq!(offset(&slave, "G").await, 5);
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_without_its_master_keeps_commits_that_go_forward_within_the_queue() {
    let (_server, name_server) = NameServer::default().start();
    // Each group has the offset 5 of 9. The columns are its commit at the slave, and the offset that it has then.
    let commits = [("Back", 1, 5), ("Forward", 7, 7), ("Beyond", 20, 9)];
    let (master, slave) = pair(&name_server, &commits.map(|(group, ..)| group)).await;
    master.stop().await;
    until_async("the loss", async || slave.broker.master.trouble().is_some()).await;
    for (group, to, kept) in commits {
        assert_eq!(commit_one_way(&slave, group, to).await, kept, "{group}");
    }
    assert_eq!(elect(&slave, false).await.code, 0);
    let master = slave.restart().await;
    for (group, _, kept) in commits {
        assert_eq!(offset(&master, group).await, kept, "{group}");
    }
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_does_not_turn_a_stored_offset_beyond_the_end_into_the_end() {
    let (_server, name_server) = NameServer::default().start();
    let (master, slave) = pair(&name_server, &["G"]).await;
    assert_eq!(master.call(commit("G", "T", 1000)).await.code, 0);
    until_async("the offset", async || offset(&slave, "G").await == 1000).await;
    master.stop().await;
    until_async("the loss", async || slave.broker.master.trouble().is_some()).await;
    commit_one_way(&slave, "G", 1000).await;
    // A new master corrects such an offset like this, before it adopts the commits that it got as a slave.
    slave.broker.offsets.commit("G", "T", 0, 0);
    assert_eq!(elect(&slave, false).await.code, 0);
    assert_eq!(offset(&slave, "G").await, 0);
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_forgets_commits_when_its_master_returns() {
    let (_server, name_server) = NameServer::default().start();
    let (master, slave) = pair(&name_server, &["G"]).await;
    let store = master.copy_of_store();
    master.stop().await;
    until_async("the loss", async || slave.broker.master.trouble().is_some()).await;
    assert_eq!(commit_one_way(&slave, "G", 7).await, 7);
    let master = Harness::start_in(store, &[&name_server]).await;
    slave.broker.registration.changed();
    master.send("T", &[], "x").await;
    has_all(&slave, &master).await;
    assert_eq!(elect(&slave, false).await.code, 0);
    assert_eq!(offset(&slave, "G").await, 5);
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_that_would_be_over_a_limit_sets_none_of_its_items() {
    let broker = Harness::start(&[]).await;
    let tables = || {
        (
            broker.broker.topics.to_body(),
            broker.broker.groups.to_body(),
        )
    };
    let (topics, groups) = (broker.broker.topics.len(), broker.broker.groups.len());
    done(
        &broker,
        setting(format!(
            "maxTopics={}\nmaxGroups={}",
            topics + 1,
            groups + 1
        )),
    )
    .await;
    let before = tables();
    let topics = json!({ "topicConfigList": [{ "topicName": "A" }, { "topicName": "B" }] });
    let groups = json!({ "groupConfigList": [{ "groupName": "A" }, { "groupName": "B" }] });
    for (code, list, key) in [
        (request::UPDATE_AND_CREATE_TOPIC_LIST, topics, "maxTopics"),
        (
            request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST,
            groups,
            "maxGroups",
        ),
    ] {
        assert_refused(
            &broker,
            Command::request(code).with_body(list.to_string()),
            key,
        )
        .await;
    }
    assert_eq!(tables(), before);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clone_that_would_be_over_the_limit_copies_no_topic() {
    let broker = Harness::start(&["maxOffsets=30"]).await;
    for topic in ["A", "B"] {
        broker.create_topic(topic, 1).await;
        done(&broker, commit("G", topic, 0)).await;
    }
    // Groups that the broker does not have may use a tenth of the limit.
    let clone = Command::request(request::CLONE_GROUP_OFFSET).with_ext("srcGroup", "G");
    assert_refused(
        &broker,
        clone.with_ext("destGroup", "H").with_ext("offline", "true"),
        "maxOffsets",
    )
    .await;
    assert_eq!(broker.broker.offsets.topics_of("H"), [""; 0]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_that_a_member_cannot_follow_makes_no_dead_letter_and_keeps_the_offset() {
    let broker = Harness::start(&[]).await;
    broker.send("T", &[], "x").await;
    broker.broker.settle().await;
    done(&broker, commit("G", "T", 0)).await;
    let mut member = consumer("G", "T", ("TAG", "*"), 1);
    member.consumer_data_set[0].consume_type =
        Some(minimq_protocol::body::ConsumeType::ConsumePassively);
    let mut beat = Command::request(request::HEART_BEAT).with_body(member.to_wire());
    // A client of this version is too old to follow a move.
    beat.version = 1;
    done(&broker, beat).await;
    let header = MoveQueueOffsetRequest {
        group: "G",
        topic: "T",
        queue_id: 0,
        from: 0,
        to: 1,
        dead_letter: true,
    };
    assert_refused(
        &broker,
        Command::request_with(request::MOVE_QUEUE_OFFSET, &header),
        "version=1",
    )
    .await;
    assert_eq!(offset(&broker, "G").await, 0);
    assert!(!broker.broker.topics.contains("%DLQ%G"));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_the_journal_has_no_room_for_change_nothing() {
    let disk = SimulatedDisk::new();
    let mut environment = on(&disk);
    let (clock, time) = Clock::manual(Clock::system().now_ms());
    environment.clock = clock;
    let settings = [FILES, "enablePropertyFilter=true"];
    let broker = Harness::start_as(environment, TemporaryFolder::new().unwrap(), &settings).await;
    broker.register_consumer("G", "T", ("TAG", "*"), 1).await;
    assert!(gets_lock(&broker, "first").await);
    disk.fail(Operation::Allocate, "commitlog", ENOSPC);
    let list = (0..5000).map(|number| json!({ "groupName": format!("G{number}") }));
    let list = json!({ "groupConfigList": list.collect::<Vec<_>>() }).to_string();
    let list = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST).with_body(list);
    assert_refused(&broker, list, "only a part of the request is done").await;
    let mut acknowledged = None;
    for to in 0.. {
        if broker.call(commit("G", "T", to)).await.code != 0 {
            break;
        }
        acknowledged = Some(to);
    }
    assert_eq!(broker.broker.offsets.get("G", "T", 0), acknowledged);

    let locks = broker.broker.locks.snapshot();
    time.advance(std::time::Duration::from_secs(1));
    let body = LockBatchBody {
        consumer_group: "G".into(),
        client_id: "first".into(),
        mq_set: [0, 1].map(|id| MessageQueue::new("T", "b0", id)).into(),
    };
    let lock = Command::request(request::LOCK_BATCH_MQ).with_body(body.to_wire());
    assert_ne!(broker.call(lock).await.code, 0);
    assert_eq!(broker.broker.locks.snapshot(), locks, "none is renewed");

    assert_ne!(
        broker.call(setting("brokerPermission=4".into())).await.code,
        0
    );
    assert_eq!(broker.broker.config.get().broker.broker_permission, 6);
    // A heartbeat takes effect without the journal, so it is not refused.
    let beat = broker
        .heartbeat(&consumer("G", "T", ("SQL92", "a > 1"), 2))
        .await;
    assert_eq!(beat.code, response::SUCCESS, "{}", beat.remark());
    disk.heal();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_is_deleted_for_good_on_a_disk_without_room_for_the_list_of_queues() {
    let disk = SimulatedDisk::new();
    let folder = TemporaryFolder::new().unwrap();
    let broker = Harness::start_as(on(&disk), folder, &[FILES]).await;
    for topic in ["Gone", "Anew", "Anew"] {
        broker.send(topic, &[], "old").await;
    }
    broker.broker.settle().await;
    broker.broker.store.flush_queues().unwrap();
    disk.fail(Operation::Write, "queues.tmp", ENOSPC);
    for topic in ["Gone", "Anew"] {
        done(&broker, delete_topic(topic)).await;
        assert!(broker.broker.store.queues().of_topic(topic).is_empty());
    }
    broker.send("Anew", &[], "new").await;
    broker.broker.settle().await;
    broker.broker.store.log_store().flush().unwrap();
    let (left, folder) = (disk.cut(|| true), broker.folder.clone());
    disk.heal();
    broker.stop().await;

    // The simulated disk has its files under the paths of the first broker.
    let root = format!("storePathRootDir={}", folder.path().join("store").display());
    let broker =
        Harness::start_as(on(&left), TemporaryFolder::new().unwrap(), &[FILES, &root]).await;
    assert!(!broker.broker.topics.contains("Gone"));
    for topic in ["Gone", "Anew"] {
        broker.send(topic, &[], "next").await;
    }
    broker.broker.settle().await;
    assert_eq!(texts(&broker, "Gone").await, ["next"]);
    assert_eq!(texts(&broker, "Anew").await, ["new", "next"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_while_the_store_closes_is_no_clean_stop() {
    let (disk, folder) = (SimulatedDisk::new(), TemporaryFolder::new().unwrap());
    let mut broker = LocalBroker::new(Keys::broker(folder.path()).with([FILES]));
    broker.environment = on(&disk);
    broker.open().await;
    broker.settle().await;
    disk.before_change(0, || panic!("a fault of the store"));
    let error = broker.take().stop().await.unwrap_err().to_string();
    assert!(error.contains("panicked"), "{error}");
    assert!(disk.content(&folder.path().join("abort")).is_some());
}

#[tokio::test]
async fn a_slave_refuses_a_malformed_send_as_it_refuses_any_send() {
    let slave = Harness::start(&["brokerRole=SLAVE", "brokerId=1"]).await;
    let answer = slave.call(Command::request(request::SEND_MESSAGE_V2)).await;
    assert_eq!(
        answer.code,
        response::SERVICE_NOT_AVAILABLE,
        "{}",
        answer.remark()
    );
    slave.stop().await;
}
