//! Where a group that pulls goes on: at its first start, after a seek, and after its queue has lost messages.

use std::sync::Arc;

use minimq_broker::Environment;
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::body::ResetOffsetBody;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::BY_CONSUMER_FIELD;
use minimq_protocol::{Command, Language};
use minimq_store::io::SimulatedDisk;
use minimq_test_servers::LocalCluster;
use minimq_testkit::wait::until_async;

use super::in_sync::in_sync;
use super::journal::{delete_topic, done};
use super::low_watermarks::purge;
use super::promotion::elect;
use super::replication::{NameServer, SLAVE, end};
use super::support::wire::{Consumer, Pull, Send, Wire, number, ok};
use super::support::{Harness, START_MS, manual_time};
use super::timers::{DAY, RETENTION, Time, clean, fill};

const QUEUES: i32 = 3;
const FOUND: i32 = response::SUCCESS;
const MOVED: i32 = response::PULL_OFFSET_MOVED;
const NOTHING_NEW: i32 = response::PULL_NOT_FOUND;
const MEMBER: Consumer<'_> = Consumer {
    group: "G",
    broadcasting: false,
    topics: &[("T", "*")],
};

/// Sends `count` messages to each queue of T.
async fn send(broker: &Harness, count: i64) {
    let mut producer = broker.connect().await;
    for queue_id in 0..QUEUES {
        let mut end = 0;
        for _ in 0..count {
            let answer = producer.send(&Send::new("T", queue_id, b"x")).await;
            end = number(&answer, "queueOffset") + 1;
        }
        broker.until_readable("T", queue_id, end).await;
    }
}

/// Creates T. In each queue, message 0 has expired, and messages 1 and 2 are old.
async fn with_old_topic(broker: Harness) -> Harness {
    broker.create_topic("T", QUEUES).await;
    send(&broker, 1).await;
    done(&broker, purge("T")).await;
    send(&broker, 2).await;
    broker
}

fn queue_request(code: i32, queue_id: i32) -> Command {
    Command::request(code)
        .with_ext("consumerGroup", "G")
        .with_ext("topic", "T")
        .with_ext("queueId", &queue_id.to_string())
}

async fn query(wire: &mut Wire, queue_id: i32) -> Option<i64> {
    let answer = wire
        .call(&queue_request(request::QUERY_CONSUMER_OFFSET, queue_id))
        .await;
    (answer.code != response::QUERY_NOT_FOUND).then(|| number(&answer, "offset"))
}

async fn commit(wire: &mut Wire, offset: i64) {
    ok(&wire.call(&awaited_commit(offset)).await);
}

fn awaited_commit(offset: i64) -> Command {
    queue_request(request::UPDATE_CONSUMER_OFFSET, 0).with_ext("commitOffset", &offset.to_string())
}

/// The broker answers a commit of the Go client, but treats it as one-way, so it waits for nothing.
fn one_way_commit(offset: i64) -> Command {
    let mut commit = awaited_commit(offset);
    commit.language = Language::Go;
    commit
}

/// The answer's code and next offset, for a long poll of queue 0 that ends at once.
async fn pull(wire: &mut Wire, offset: i64, commit: Option<i64>) -> (i32, i64) {
    let pull = Pull {
        suspend_ms: Some(0),
        commit,
        ..Pull::new("T", 0, offset)
    };
    let pulled = wire.pull(&pull).await;
    (pulled.code, pulled.next)
}

/// Begins to read queue 0 as a new consumer does: at the answer to `lookup`, or else at offset 0.
async fn start(broker: &Harness, lookup: Option<Command>) {
    let mut wire = broker.connect().await;
    assert_eq!(query(&mut wire, 0).await, None);
    let offset = match lookup {
        Some(lookup) => number(&wire.call(&lookup).await, "offset"),
        None => 0,
    };
    wire.pull(&Pull::new("T", 0, offset)).await;
}

fn lookup_of_end() -> Option<Command> {
    Some(queue_request(request::GET_MAX_OFFSET, 0))
}

/// What a new member is told about each queue.
async fn offsets(broker: &Harness) -> Vec<i64> {
    let (mut wire, mut offsets) = (broker.connect().await, Vec::new());
    for queue_id in 0..broker.broker.topics.get("T").unwrap().read_queue_nums {
        offsets.extend(query(&mut wire, queue_id).await);
    }
    offsets
}

async fn member(broker: &Harness) -> Wire {
    let mut wire = broker.connect().await;
    ok(&wire.heartbeat("member", &MEMBER).await);
    wire
}

/// Moves G to a time: 0 is the beginning of the queues, and -1 their end.
fn seek(timestamp: i64) -> Command {
    Command::request(request::INVOKE_BROKER_TO_RESET_OFFSET)
        .with_ext("topic", "T")
        .with_ext("group", "G")
        .with_ext("timestamp", &timestamp.to_string())
        .with_ext("isForce", "true")
}

/// A broker on a copy of the store as it is now. As after a restore, the file `abort` is empty, so it does not tell a
/// kill from a power cut.
fn backup(broker: &Harness) -> impl Future<Output = Harness> + use<> {
    let folder = broker.copy_of_store();
    std::fs::write(folder.path().join("store/abort"), "").unwrap();
    Harness::start_in(folder, &[])
}

/// The backup ended at offset 3, with G's commit at 2. Since the restore, each queue has grown to offset 8.
async fn restored_with_new_messages() -> Harness {
    let original = with_old_topic(Harness::start(&[]).await).await;
    commit(&mut original.connect().await, 2).await;
    let broker = backup(&original).await;
    send(&broker, 5).await;
    broker
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_pull_stores_the_start_of_all_queues_and_later_ones_start_at_their_beginning() {
    let broker = with_old_topic(Harness::start(&[]).await).await;
    start(&broker, lookup_of_end()).await;
    send(&broker, 2).await;
    broker.create_topic("T", QUEUES + 1).await;
    let broker = broker.restart().await;
    assert_eq!(offsets(&broker).await, [3, 3, 3, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_end_of_an_empty_queue_is_no_start_at_the_end_for_a_group_that_wants_the_beginning() {
    let broker = with_old_topic(Harness::start(&[]).await).await;
    done(&broker, purge("T")).await;
    let sent = broker.connect().await.send(&Send::new("T", 1, b"x")).await;
    broker
        .until_readable("T", 1, number(&sent, "queueOffset") + 1)
        .await;
    let _member = member(&broker).await;
    start(&broker, lookup_of_end()).await;
    assert_eq!(offsets(&broker).await, [3, 3, 3]);
}

/// The Go client commits -1 for a queue in which it has found no offset, and has not finished a pull yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_of_no_offset_neither_starts_a_group_nor_moves_it_back() {
    let broker = with_old_topic(Harness::start(&[]).await).await;
    let mut wire = member(&broker).await;
    assert_eq!(query(&mut wire, 0).await, None);
    ok(&wire.call(&one_way_commit(-1)).await);
    assert!(offsets(&broker).await.is_empty());

    start(&broker, lookup_of_end()).await;
    ok(&wire.call(&one_way_commit(-1)).await);
    assert_eq!(offsets(&broker).await, [3, 3, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_beside_the_first_pull_never_leads_to_old_messages() {
    let broker = with_old_topic(Harness::start(&[]).await).await;
    let mut wire = broker.connect().await;
    for group in (0..100).map(|n| format!("G{n}")) {
        let query = |queue_id| {
            Command::request(request::QUERY_CONSUMER_OFFSET)
                .with_ext("consumerGroup", &group)
                .with_ext("topic", "T")
                .with_ext("queueId", &i32::to_string(&queue_id))
        };
        wire.call(&query(0)).await;
        wire.call(&queue_request(request::GET_MAX_OFFSET, 0)).await;
        let first_pull = Pull {
            group: &group,
            ..Pull::new("T", 0, 3)
        };
        let asked = wire.write(&query(1)).await;
        wire.write(&first_pull.command()).await;
        let answers = [wire.next().await.unwrap(), wire.next().await.unwrap()];
        let answer = answers.iter().find(|one| one.opaque == asked).unwrap();
        if answer.code != response::QUERY_NOT_FOUND {
            assert_eq!(number(answer, "offset"), 3, "{group}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_starts_at_its_time_in_all_queues() {
    let (environment, time) = manual_time();
    let broker = with_old_topic(Harness::start_with(environment, &[]).await).await;
    time.advance(std::time::Duration::from_secs(10));
    send(&broker, 2).await;
    let search = queue_request(request::SEARCH_OFFSET_BY_TIMESTAMP, 0);
    start(
        &broker,
        Some(search.with_ext("timestamp", &(START_MS + 9000).to_string())),
    )
    .await;
    assert_eq!(offsets(&broker).await, [3, 3, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_that_only_looks_at_the_end_does_not_start_there() {
    let broker = with_old_topic(Harness::start(&[]).await).await;
    let mut wire = member(&broker).await;
    assert_eq!(query(&mut wire, 0).await, None);
    wire.call(&queue_request(request::GET_MAX_OFFSET, 0)).await;
    assert!(offsets(&broker).await.is_empty());
    pull(&mut wire, 0, None).await;
    assert_eq!(offsets(&broker).await, [1, 1, 1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_queue_of_an_old_topic_does_not_make_a_group_read_the_others_from_the_beginning() {
    let broker = with_old_topic(Harness::start(&[]).await).await;
    broker.create_topic("T", QUEUES + 1).await;
    let mut wire = broker.connect().await;
    assert_eq!(query(&mut wire, QUEUES).await, None);
    wire.call(&queue_request(request::GET_MAX_OFFSET, QUEUES))
        .await;
    wire.pull(&Pull::new("T", QUEUES, 0)).await;
    assert_eq!(offsets(&broker).await, [3, 3, 3, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_at_one_set_is_stored_at_the_other_too() {
    let cluster = LocalCluster::start(1);
    let joined = format!("namesrvAddr={}", cluster.name_servers()[0]);
    let first = with_old_topic(Harness::start(&[&joined]).await).await;
    let second = with_old_topic(Harness::start(&[&joined, "brokerName=b1"]).await).await;
    // A set lets a group choose its start once it has heard from the others.
    for set in [&first, &second] {
        until_async("the discovery", async || offsets(set).await.is_empty()).await;
    }
    start(&second, lookup_of_end()).await;
    until_async("the start", async || offsets(&first).await == [3, 3, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seek_moves_a_consumer_that_ignores_its_notice_also_after_a_restart() {
    let broker = with_old_topic(Harness::start(&[]).await).await;
    let mut wire = member(&broker).await;
    commit(&mut wire, 3).await;
    done(&broker, seek(0)).await;
    commit(&mut wire, 3).await;
    let broker = broker.restart().await;
    let mut wire = member(&broker).await;
    assert_eq!(pull(&mut wire, 3, Some(3)).await, (NOTHING_NEW, 1));
    assert_eq!(pull(&mut wire, 3, Some(3)).await, (MOVED, 1));
    assert_eq!(offsets(&broker).await, [1, 1, 1]);
    assert_eq!(pull(&mut wire, 1, Some(3)).await, (FOUND, 3));
    assert_eq!(offsets(&broker).await, [1, 1, 1]);
    assert_eq!(pull(&mut wire, 3, Some(2)).await, (NOTHING_NEW, 3));
    assert_eq!(offsets(&broker).await, [2, 1, 1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_poller_does_not_undo_a_seek_to_the_end_by_repeating_its_last_commit() {
    let broker = with_old_topic(Harness::start(&[]).await).await;
    let mut wire = member(&broker).await;
    done(&broker, seek(-1)).await;
    assert_eq!(pull(&mut wire, 2, None).await, (NOTHING_NEW, 3));
    assert_eq!(pull(&mut wire, 3, None).await, (NOTHING_NEW, 3));
    commit(&mut wire, 2).await;
    assert_eq!(offsets(&broker).await, [3, 3, 3]);
}

/// Seeks from offset 3 back to 1 many times, each time amid a burst of `request` from a member.
async fn assert_seeks_hold_against(request: Command) {
    const BURST: usize = 40;
    let broker = with_old_topic(Harness::start(&[]).await).await;
    let (mut consumer, mut operator) = (member(&broker).await, broker.connect().await);
    for round in 0..200 {
        commit(&mut operator, 3).await;
        let mut seek_id = 0;
        for number in 0..BURST {
            if number == round % BURST {
                seek_id = operator.write(&seek(0)).await;
            }
            consumer.write(&request).await;
        }
        ok(&operator.answer(seek_id).await);
        // The broker handles requests in order, but delays the answers of redirected pulls.
        let last_id = consumer
            .write(&queue_request(request::GET_MIN_OFFSET, 0))
            .await;
        let is_last = |frame: Command| frame.is_response() && frame.opaque == last_id;
        while !is_last(consumer.next().await.unwrap()) {}

        // The broker ignores this commit only if the seek is still pending.
        ok(&operator.call(&one_way_commit(3)).await);
        assert_eq!(query(&mut operator, 0).await, Some(1), "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_one_way_commit_beside_a_seek_does_not_undo_it() {
    assert_seeks_hold_against(one_way_commit(3)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_awaited_commit_beside_a_seek_does_not_undo_it() {
    assert_seeks_hold_against(awaited_commit(3)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_beside_a_seek_does_not_undo_it() {
    assert_seeks_hold_against(Pull::new("T", 0, 3).command()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seek_ends_a_long_poll_and_its_notice_has_the_form_that_the_member_reads() {
    let broker = with_old_topic(Harness::start(&[]).await).await;
    let mut wire = broker.connect().await;
    let mut heartbeat = Command::request(request::HEART_BEAT).with_body(MEMBER.heartbeat("cpp"));
    heartbeat.language = Language::Cpp;
    ok(&wire.call(&heartbeat).await);
    let long_poll = Pull {
        suspend_ms: Some(600_000),
        ..Pull::new("T", 0, 3)
    };
    let mut poller = broker.connect().await;
    let opaque = poller.write(&long_poll.command()).await;
    until_async("the poll", async || broker.broker.held.len() == 1).await;
    let moved = ResetOffsetBody::from_json(&broker.call(seek(0)).await.body).unwrap();
    assert_eq!(poller.answer(opaque).await.code, NOTHING_NEW);
    let notice = loop {
        let command = wire.next().await.unwrap();
        if command.code == request::RESET_CONSUMER_CLIENT_OFFSET {
            break command;
        }
    };
    assert_eq!(notice.body, moved.to_json_for_cpp());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seek_of_broadcasting_pollers_is_refused() {
    let broker = with_old_topic(Harness::start(&[]).await).await;
    let broadcasting = Consumer {
        broadcasting: true,
        ..MEMBER
    };
    let body = broadcasting
        .heartbeat("cache@1")
        .replace("PASSIVELY", "ACTIVELY");
    done(
        &broker,
        Command::request(request::HEART_BEAT).with_body(body),
    )
    .await;
    let refusal = broker.call(seek(0)).await;
    assert!(refusal.remark().contains("cache@1 polls"), "{refusal:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offset_from_before_a_restore_leads_to_the_restored_end_also_after_a_restart() {
    let broker = restored_with_new_messages().await;
    let broker = broker.restart().await;

    // The consumer had read up to 6 at the original.
    let poll = Pull::new("T", 0, 6);
    assert_eq!(broker.connect().await.pull(&poll).await.messages.len(), 5);
    let mut wire = member(&broker).await;
    commit(&mut wire, 6).await;
    assert_eq!(pull(&mut wire, 6, Some(6)).await, (MOVED, 3));
    assert_eq!(query(&mut wire, 0).await, Some(3));
    assert_eq!(pull(&mut wire, 3, None).await, (FOUND, 8));
    commit(&mut wire, 5).await;

    // Its offsets are now those of the new history.
    let broker = broker.restart().await;
    assert_eq!(
        pull(&mut member(&broker).await, 7, Some(6)).await,
        (FOUND, 8)
    );
    assert_eq!(offsets(&broker).await[0], 6);
}

/// Our client asks for the start of queue 0 to learn whether a broker still answers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn asking_for_the_start_of_a_queue_does_not_make_an_offset_from_before_a_restore_believed() {
    let broker = restored_with_new_messages().await;
    let start_of_queue = queue_request(request::GET_MIN_OFFSET, 0);

    let mut wire = member(&broker).await;
    ok(&wire.call(&start_of_queue).await);
    assert_eq!(pull(&mut wire, 6, Some(6)).await, (MOVED, 3));

    let mut wire = broker.connect().await;
    let start = number(&wire.call(&start_of_queue).await, "offset");
    assert_eq!(wire.pull(&Pull::new("T", 0, start)).await.messages.len(), 7);
}

/// An application may ask for a queue's end to show its lag, on the connection that its push consumer uses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn asking_for_the_end_of_a_queue_does_not_make_a_commit_from_before_a_restore_believed() {
    let broker = restored_with_new_messages().await;
    let member_that_asked = async || {
        let mut wire = member(&broker).await;
        let end = wire.call(&queue_request(request::GET_MAX_OFFSET, 0)).await;
        assert_eq!(number(&end, "offset"), 8);
        wire
    };

    let mut pusher = member_that_asked().await;
    assert_eq!(pull(&mut pusher, 6, Some(6)).await, (MOVED, 3));
    assert_eq!(offsets(&broker).await[0], 3);

    // A seek of Java's polling consumer, which first checks its target against the end.
    let mut poller = member_that_asked().await;
    assert_eq!(poller.pull(&Pull::new("T", 0, 6)).await.messages.len(), 2);

    commit(&mut member_that_asked().await, 8).await;
    assert_eq!(offsets(&broker).await[0], 8);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_whose_first_request_after_a_restore_is_a_commit_is_not_taken_for_an_operator() {
    let original = with_old_topic(Harness::start(&[]).await).await;
    let broker = backup(&original).await;
    send(&broker, 5).await;
    let by_tool = || awaited_commit(6);
    let by_go = one_way_commit(6);
    let by_our_client = by_tool().with_ext(BY_CONSUMER_FIELD, "true");
    // A consumer's commit goes back to the restored end at 3. Only an operator's is believed.
    for (commit, stored) in [(by_go, 3), (by_our_client, 3), (by_tool(), 6)] {
        ok(&broker.connect().await.call(&commit).await);
        assert_eq!(offsets(&broker).await[0], stored);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offset_of_a_deleted_topic_is_not_believed_from_a_consumer_that_was_elsewhere() {
    let broker = with_old_topic(Harness::start(&[]).await).await;
    done(&broker, delete_topic("T")).await;
    broker.create_topic("T", QUEUES).await;
    send(&broker, 5).await;
    let broker = broker.restart().await;
    assert_eq!(pull(&mut member(&broker).await, 3, None).await, (MOVED, 0));

    // Nor after another member has read a part of the new topic.
    let mut other = member(&broker).await;
    other
        .pull(&Pull {
            max_count: 2,
            ..Pull::new("T", 0, 0)
        })
        .await;
    commit(&mut other, 1).await;
    assert_eq!(
        pull(&mut member(&broker).await, 3, Some(3)).await,
        (MOVED, 1)
    );
    assert_eq!(offsets(&broker).await[0], 1);
}

/// G commits offset 3 of T, and T is deleted. Retention passes the deletion at all `brokers`, whose first is the
/// master. Then T returns, with five messages in each queue. Returns a member that has read the old T.
async fn recreate_after_retention(time: &Time, brokers: &[&Harness]) -> Wire {
    let master = brokers[0];
    master.create_topic("T", QUEUES).await;
    send(master, 3).await;
    let mut paused = member(master).await;
    assert_eq!(pull(&mut paused, 0, None).await, (FOUND, 3));
    commit(&mut paused, 3).await;
    done(master, delete_topic("T")).await;
    let deleted_at = end(master);
    fill(master).await;
    time.manual.set_ms(time.start + 4 * DAY);
    for broker in brokers {
        clean(broker, deleted_at).await;
    }
    master.create_topic("T", QUEUES).await;
    send(master, 5).await;
    paused
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offset_of_a_deleted_topic_is_not_believed_after_retention_has_passed_the_deletion() {
    let time = Time::new();
    let broker = time.broker(&RETENTION).await;
    let mut paused = recreate_after_retention(&time, &[&broker]).await;
    assert_eq!(pull(&mut paused, 3, None).await, (MOVED, 0));
    // The answer to this pull is lost.
    assert_eq!(pull(&mut paused, 0, None).await, (FOUND, 5));

    let broker = broker.restart().await;
    let mut unregistered = broker.connect().await;
    assert_eq!(pull(&mut unregistered, 3, None).await, (MOVED, 0));

    // A paused consumer keeps repeating its last commit, also while messages expire.
    done(&broker, purge("T")).await;
    send(&broker, 5).await;
    let mut paused = member(&broker).await;
    for _ in 0..2 {
        ok(&paused.call(&one_way_commit(7)).await);
    }
    assert_eq!(pull(&mut paused, 7, None).await, (MOVED, 5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_master_knows_the_former_readers_of_a_topic() {
    let (_server, name_server) = NameServer::default().start();
    let time = Time::new();
    let settings = [&RETENTION[..], &[&name_server]].concat();
    let master = time.broker(&settings).await;
    let slave = time.broker(&[&settings[..], &SLAVE].concat()).await;
    in_sync(&master, 1).await;
    recreate_after_retention(&time, &[&master, &slave]).await;
    slave.until_readable("T", 0, 5).await;
    until_async("the slave has the new topic", async || {
        slave.broker.topics.contains("T")
    })
    .await;

    // A slave cannot record the group's arrival, and still lets it read on.
    let mut reader = member(&slave).await;
    let retry = response::PULL_RETRY_IMMEDIATELY;
    assert_eq!(pull(&mut reader, 3, None).await, (retry, 0));
    assert_eq!(pull(&mut reader, 0, None).await, (FOUND, 5));
    assert_eq!(pull(&mut reader, 5, None).await, (NOTHING_NEW, 5));

    ok(&elect(&slave, false).await);
    assert_eq!(pull(&mut member(&slave).await, 3, None).await, (MOVED, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_reader_that_never_commits_goes_back_only_once() {
    let time = Time::new();
    let broker = time.broker(&RETENTION).await;
    let mut reader = recreate_after_retention(&time, &[&broker]).await;
    assert_eq!(pull(&mut reader, 3, None).await, (MOVED, 0));
    assert_eq!(pull(&mut reader, 0, None).await, (FOUND, 5));
    assert_eq!(pull(&mut reader, 5, None).await, (NOTHING_NEW, 5));

    let broker = broker.restart().await;
    let mut reader = member(&broker).await;
    assert_eq!(pull(&mut reader, 5, None).await, (NOTHING_NEW, 5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_consumer_of_a_former_reader_still_chooses_its_start() {
    let time = Time::new();
    let broker = time.broker(&RETENTION).await;
    recreate_after_retention(&time, &[&broker]).await;
    done(&broker, purge("T")).await;
    send(&broker, 2).await;
    start(&broker, lookup_of_end()).await;
    assert_eq!(offsets(&broker).await, [7; 3]);
}

/// A former master, two connections whose requests it forwards, and the new master. The first connection has pulled
/// from queue 0.
async fn handed_over(name_server: &str) -> (Harness, [Wire; 2], Harness) {
    let former = with_old_topic(Harness::start(&[name_server]).await).await;
    let master = Harness::start(&[SLAVE[0], SLAVE[1], name_server]).await;
    in_sync(&former, 1).await;
    let (mut puller, mut other) = (former.connect().await, former.connect().await);
    pull(&mut puller, 1, None).await;
    ok(&other.call(&queue_request(request::GET_MIN_OFFSET, 0)).await);
    ok(&elect(&master, false).await);
    (former, [puller, other], master)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_commit_of_a_consumer_is_not_taken_for_an_operators() {
    let (_server, name_server) = NameServer::default().start();
    let (_former, [mut wire, _], master) = handed_over(&name_server).await;
    done(&master, delete_topic("T")).await;
    master.create_topic("T", QUEUES).await;
    send(&master, 5).await;

    let commit_in = |queue_id: &str| awaited_commit(3).with_ext("queueId", queue_id);
    let (after_pull, mut one_way, by_tool) = (commit_in("0"), commit_in("1"), commit_in("2"));
    one_way.mark_oneway();
    ok(&wire.call(&after_pull).await);
    wire.write(&one_way).await;
    ok(&wire.call(&by_tool).await);
    assert_eq!(offsets(&master).await, [0, 0, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_query_does_not_make_the_commit_of_another_consumer_believed() {
    let (_server, name_server) = NameServer::default().start();
    let (_former, [mut puller, mut other], master) = handed_over(&name_server).await;
    done(&master, delete_topic("T")).await;
    master.create_topic("T", QUEUES).await;
    send(&master, 5).await;

    query(&mut other, 0).await;
    commit(&mut puller, 3).await;
    assert_eq!(offsets(&master).await[0], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_commit_of_a_consumer_does_not_undo_a_seek() {
    let (_server, name_server) = NameServer::default().start();
    let (_former, [mut wire, _], master) = handed_over(&name_server).await;
    let _member = member(&master).await;
    commit(&mut wire, 3).await;
    done(&master, seek(0)).await;
    commit(&mut wire, 3).await;
    assert_eq!(offsets(&master).await, [1, 1, 1]);
}

/// A broker that has removed the offsets of T, and waits for `disk` before it deletes T's queues.
struct HeldDeletion {
    broker: Harness,
    disk: SimulatedDisk,
    /// Has read the three messages of queue 0.
    consumer: Wire,
    operator: Wire,
    opaque: i32,
}

impl HeldDeletion {
    async fn begin() -> Self {
        let disk = SimulatedDisk::new();
        let mut environment = Environment::default();
        environment.disk = Arc::new(disk.clone());
        let broker = Harness::start_as(environment, TemporaryFolder::new().unwrap(), &[]).await;
        broker.create_topic("T", QUEUES).await;
        send(&broker, 3).await;
        let mut consumer = member(&broker).await;
        pull(&mut consumer, 0, Some(0)).await;

        disk.hold_syncs(true);
        let mut operator = broker.connect().await;
        let opaque = operator.write(&delete_topic("T")).await;
        until_async("the offsets are removed", async || {
            broker.broker.offsets.get("G", "T", 0).is_none()
        })
        .await;
        Self {
            broker,
            disk,
            consumer,
            operator,
            opaque,
        }
    }

    async fn finish(&mut self) {
        self.disk.hold_syncs(false);
        ok(&self.operator.answer(self.opaque).await);
    }

    async fn assert_next_topic_is_read_from_its_start(mut self) {
        self.broker.create_topic("T", QUEUES).await;
        send(&self.broker, 5).await;
        assert_eq!(pull(&mut self.consumer, 3, Some(3)).await, (MOVED, 0));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_during_the_deletion_of_its_topic_skips_nothing_of_the_next_topic() {
    let mut deletion = HeldDeletion::begin().await;
    ok(&deletion.consumer.call(&one_way_commit(3)).await);
    deletion.finish().await;
    deletion.assert_next_topic_is_read_from_its_start().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_awaited_commit_that_waits_for_the_deletion_skips_nothing_of_the_next_topic() {
    let mut deletion = HeldDeletion::begin().await;
    let opaque = deletion.consumer.write(&awaited_commit(3)).await;
    deletion.finish().await;
    ok(&deletion.consumer.answer(opaque).await);
    deletion.assert_next_topic_is_read_from_its_start().await;
}
