//! A disk damages messages of which another member of the set has a sound copy.

use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_broker::{Broker, Environment, repair_journal};
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::code::response;
use minimq_store::io::{Operation, SimulatedDisk};
use minimq_store::{PhysicalOffset, common_point};
use minimq_test_servers::LocalCluster;
use minimq_testkit::errno::EIO;
use minimq_testkit::wait::until_async;

use super::addresses::{configure, trouble};
use super::in_sync::in_sync;
use super::journal::newest;
use super::promotion::{elect, texts};
use super::queries::found;
use super::receiving::pop;
use super::replication::{FILES, SLAVE, end, has_all};
use super::support::{Harness, TIMEOUT, records};
use super::timers::{Time, fill};

const FILE_SIZE: i64 = 65_536;
const ALL: [&str; 3] = ["first", "second", "third"];
const SKIP: &str = "skipDamagedRecords=true";
const NEW_SLAVE: [&str; 2] = ["brokerRole=SLAVE", "brokerId=2"];
/// For each of these fields of a record, the distance of one of its bytes from the record's start.
const SIZE: i64 = 2;
const MAGIC: i64 = 5;
const QUEUE_OFFSET: i64 = 26;
const BODY: i64 = 90;

/// A master and a slave that have the messages [`ALL`] in topic T.
struct Set {
    master: Harness,
    slave: Harness,
    /// Where each message is in the log.
    places: Vec<Range<i64>>,
    time: Time,
    /// The setting `namesrvAddr` of both brokers.
    name_server: String,
    _cluster: LocalCluster,
}

impl Set {
    async fn start() -> Self {
        let cluster = LocalCluster::start(1);
        let name_server = format!("namesrvAddr={}", cluster.name_servers()[0]);
        let time = Time::new();
        let master = time.broker(&[FILES, &name_server]).await;
        let slave = time
            .broker(&[SLAVE[0], SLAVE[1], FILES, &name_server])
            .await;
        in_sync(&master, 1).await;
        master.create_topic("T", 1).await;
        has_all(&slave, &master).await;
        let places = send_all(&master).await;
        has_all(&slave, &master).await;
        Self {
            master,
            slave,
            places,
            time,
            name_server,
            _cluster: cluster,
        }
    }

    /// Lets the messages become too old for a start to check them, and leave the memory of both brokers.
    async fn aged(mut self) -> Self {
        fill(&self.master).await;
        fill(&self.master).await;
        has_all(&self.slave, &self.master).await;
        self.master = self.master.restart().await;
        self.slave = self.slave.restart().await;
        self
    }
}

async fn send_all(broker: &Harness) -> Vec<Range<i64>> {
    let mut places = Vec::new();
    for text in ALL {
        broker.send("T", &[("KEYS", text)], text).await;
        places.push(newest(broker, "T").await);
    }
    places
}

fn log_file(folder: &Path, at: i64) -> PathBuf {
    folder.join(format!("store/commitlog/{:020}", at - at % FILE_SIZE))
}

/// Writes `bytes` at the log offset `at`.
pub(super) fn overwrite(folder: &Path, at: i64, bytes: &[u8]) {
    let file = std::fs::File::options()
        .write(true)
        .open(log_file(folder, at));
    file.unwrap()
        .write_all_at(bytes, (at % FILE_SIZE) as u64)
        .unwrap();
}

/// Stops a broker, and returns its store as a kill would have left it.
async fn killed(broker: Harness) -> TemporaryFolder {
    let folder = broker.copy_of_store();
    broker.stop().await;
    folder
}

async fn restart_with_damage(broker: Harness, at: i64) -> Harness {
    let folder = broker.folder.clone();
    broker
        .restart_after(|_| overwrite(folder.path(), at, b"?"))
        .await
}

/// Pulls T to its end as a consumer does: it repeats a pull that fails, and follows the offset in each answer.
async fn consume(broker: &Harness) -> Vec<String> {
    let (mut bodies, mut offset) = (Vec::new(), 0);
    until_async("the end of the queue", async || {
        let answer = broker.pull("T", offset, ("TAG", "*")).await;
        if let Some(next) = answer.ext.get("nextBeginOffset") {
            offset = next.parse().unwrap();
            for record in records(&answer) {
                bodies.push(String::from_utf8_lossy(record.body()).into_owned());
            }
        }
        offset >= ALL.len() as i64
    })
    .await;
    bodies
}

/// The number of damaged parts of the log, which the metrics count and `mqadmin damagedRecords` lists.
pub(super) fn damaged_parts(broker: &Harness) -> usize {
    broker.broker.store.log_store().damage().ranges().len()
}

/// Waits until the broker asks for a restart, and restarts it.
pub(super) async fn until_restarted(broker: Harness) -> Harness {
    let wants_restart = broker.broker.start_again.cancelled();
    tokio::time::timeout(TIMEOUT, wants_restart).await.unwrap();
    broker.restart().await
}

/// Asserts that the epochs of both logs agree up to `up_to`. A slave removes what follows their common point.
#[track_caller]
fn assert_slave_keeps(slave: &Harness, master: &Harness, up_to: i64) {
    let epochs = |broker: &Harness| broker.broker.store.log_store().epochs().unwrap().epochs;
    let up_to = PhysicalOffset(up_to);
    let common = common_point((&epochs(slave), up_to), (&epochs(master), up_to));
    assert_eq!(common, Some(up_to));
}

async fn assert_start_is_refused(folder: &TemporaryFolder, settings: &[&str]) {
    let local = Harness::configure(Environment::default(), folder, settings);
    let started = Broker::start_in(local.keys.config(), local.environment, |_| ()).await;
    let refusal = started.err().unwrap().to_string();
    assert!(refusal.contains(SKIP), "{refusal}");
}

async fn until_it_names_the_remedy(broker: &Harness) {
    until_async("the report of the damage", async || {
        trouble(broker)
            .await
            .is_some_and(|text| text.contains(SKIP))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_master_copies_a_damaged_message_from_its_slave_wherever_it_is() {
    for (message, byte) in [
        (0, BODY),
        (1, BODY),
        (1, MAGIC),
        (1, QUEUE_OFFSET),
        (2, BODY),
        (2, MAGIC),
        (2, SIZE),
    ] {
        let set = Set::start().await;
        let folder = killed(set.master).await;
        overwrite(folder.path(), set.places[message].start + byte, b"?");
        let master = set.time.broker_in(folder, &[FILES, &set.name_server]).await;
        master.broker.settle().await;
        assert_eq!(texts(&master, "T").await, ALL, "byte {byte} of {message}");
        assert_eq!(found(&master, ALL[message]).await, [ALL[message]]);
        assert_eq!(damaged_parts(&master), 0);
        assert_slave_keeps(&set.slave, &master, set.places[2].end);
        set.slave.stop().await;
        master.stop().await;
    }
}

const DOUBTFUL: &str = "fourth";

/// Sends [`DOUBTFUL`]. Then kills the master, and gives that record the zeros of an incomplete write.
async fn killed_with_doubtful_end(master: Harness, slave: &Harness) -> TemporaryFolder {
    // Neither the checkpoint nor the queue of this copy knows the message.
    let folder = master.copy_of_store();
    master.send("T", &[], DOUBTFUL).await;
    let Range { start: at, end } = newest(&master, "T").await;
    has_all(slave, &master).await;
    std::fs::copy(
        log_file(master.folder.path(), at),
        log_file(folder.path(), at),
    )
    .unwrap();
    master.stop().await;
    overwrite(folder.path(), end - 10, &[0; 10]);
    folder
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_copies_a_damaged_last_message_that_looks_like_an_incomplete_write() {
    let set = Set::start().await;
    let folder = killed_with_doubtful_end(set.master, &set.slave).await;
    let master = set.time.broker_in(folder, &[FILES, &set.name_server]).await;
    assert_eq!(texts(&master, "T").await[ALL.len()..], [DOUBTFUL]);
    // A slave that cuts its log would wait for a restart instead.
    master.send("T", &[], "fifth").await;
    has_all(&set.slave, &master).await;
    set.slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_master_copies_last_messages_that_have_left_no_trace_in_its_store() {
    let set = Set::start().await;
    let (folder, erased) = (set.master.copy_of_store(), ["fourth", "fifth"]);
    for text in erased {
        set.master.send("T", &[], text).await;
    }
    has_all(&set.slave, &set.master).await;
    set.master.stop().await;
    let master = set.time.broker_in(folder, &[FILES, &set.name_server]).await;
    assert_eq!(texts(&master, "T").await[ALL.len()..], erased);
    assert_slave_keeps(&set.slave, &master, newest(&master, "T").await.end);
    set.slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_starts_as_slave_copies_such_a_message_and_stays_intact() {
    let set = Set::start().await;
    let folder = killed_with_doubtful_end(set.master, &set.slave).await;
    let member = Harness::start_in(folder, &[[FILES, &set.name_server], NEW_SLAVE].concat()).await;
    let log = std::fs::read(log_file(member.folder.path(), 0)).unwrap();
    assert!(
        log.windows(DOUBTFUL.len())
            .any(|bytes| bytes == DOUBTFUL.as_bytes())
    );
    assert!(member.broker.store.log_store().epochs().unwrap().intact);
    set.slave.stop().await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incomplete_write_is_not_replaced_by_the_record_of_a_later_master() {
    let set = Set::start().await;
    let folder = killed(set.master).await;
    let at = end(&set.slave);
    // An incomplete write: the size of a record, and nothing of the rest.
    overwrite(folder.path(), at, &1_000_i32.to_be_bytes());
    assert_eq!(elect(&set.slave, true).await.code, 0);
    set.slave.send("T", &[], "fourth").await;
    let old = Harness::start_in(folder, &[[FILES, &set.name_server], NEW_SLAVE].concat()).await;
    assert!(old.broker.store.log_store().report().end.get() <= at);
    has_all(&old, &set.slave).await;
    old.stop().await;
    set.slave.stop().await;
}

/// Zeroes a master's log from byte `first_zero` of its last replicated message into a message that its successor lacks.
/// Only the replicated message may be copied from that successor.
async fn repair_damage_across_a_failover(first_zero: i64) {
    let set = Set::start().await;
    let settings = [FILES, &set.name_server];
    let store_of_slave = killed(set.slave).await;
    let mut unreplicated = Vec::new();
    for _ in 0..2 {
        set.master.send("T", &[], &"x".repeat(20_000)).await;
        unreplicated.push(newest(&set.master, "T").await);
    }
    set.master.broker.store.flush_queues().unwrap();
    let folder = killed(set.master).await;
    let hole = set.places[2].start + first_zero..unreplicated[0].start + BODY;
    overwrite(
        folder.path(),
        hole.start,
        &vec![0; (hole.end - hole.start) as usize],
    );

    let successor = Harness::start_in(store_of_slave, &[settings, SLAVE].concat()).await;
    let common_end = end(&successor) as usize;
    assert_eq!(elect(&successor, true).await.code, 0);
    successor.send("T", &[], "of the successor").await;
    let old = Harness::start_in(folder, &[settings, NEW_SLAVE].concat()).await;
    let [repaired, source] =
        [&old, &successor].map(|broker| std::fs::read(log_file(broker.folder.path(), 0)).unwrap());
    assert!(
        repaired[..common_end] == source[..common_end],
        "the common part is not repaired"
    );
    assert!(
        repaired[common_end..hole.end as usize]
            .iter()
            .all(|byte| *byte == 0),
        "the log has records of another epoch"
    );

    let old = until_restarted(old).await;
    has_all(&old, &successor).await;
    assert_eq!(consume(&old).await[..ALL.len()], ALL);
    assert_eq!(damaged_parts(&old), 0);
    old.stop().await;
    successor.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repair_copies_no_record_from_beyond_the_point_where_two_logs_diverge() {
    repair_damage_across_a_failover(BODY).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repair_copies_up_to_the_point_where_two_logs_diverge_even_if_no_byte_can_be_compared() {
    repair_damage_across_a_failover(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_waits_for_no_slave_after_what_looks_like_an_incomplete_write() {
    let set = Set::start().await;
    let folder = killed_with_doubtful_end(set.master, &set.slave).await;
    set.slave.stop().await;
    let master = set.time.broker_in(folder, &[FILES, &set.name_server]).await;
    assert_eq!(texts(&master, "T").await, ALL);
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_start_does_not_forget_what_looks_like_an_incomplete_write() {
    let set = Set::start().await;
    let settings = [FILES, &set.name_server];
    let folder = killed_with_doubtful_end(set.master, &set.slave).await;
    overwrite(folder.path(), set.places[1].start + BODY, b"?");
    let store_of_slave = killed(set.slave).await;
    assert_start_is_refused(&folder, &settings).await;
    let slave = Harness::start_in(store_of_slave, &[settings, SLAVE].concat()).await;
    let master = Harness::start_in(folder, &settings).await;
    assert_eq!(texts(&master, "T").await[ALL.len()..], [DOUBTFUL]);
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repair_keeps_the_role_that_a_promotion_has_assigned() {
    let set = Set::start().await;
    assert_eq!(elect(&set.slave, false).await.code, 0);
    let promoted = restart_with_damage(set.slave, set.places[1].start + BODY).await;
    let promoted = promoted.restart().await;
    assert!(!promoted.broker.config.get().is_slave());
    set.master.stop().await;
    promoted.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repair_of_the_journal_does_not_give_up_a_damaged_last_message() {
    let set = Set::start().await;
    let settings = [FILES, &set.name_server];
    let folder = killed(set.master).await;
    overwrite(folder.path(), set.places[2].start + BODY, b"?");
    let local = Harness::configure(Environment::default(), &folder, &settings);
    let lines =
        tokio::task::block_in_place(|| repair_journal(&local.keys.config().to_arc())).unwrap();
    assert!(
        lines[0].contains("messages are damaged at offset"),
        "{lines:?}"
    );
    let master = Harness::start_in(folder, &settings).await;
    assert_eq!(texts(&master, "T").await, ALL);
    set.slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_copies_lost_files_from_its_slave() {
    let set = Set::start().await.aged().await;
    has_all(&set.slave, &set.master).await;
    let (folder, last) = (set.master.folder.clone(), end(&set.master));
    let lose_files = |_: &Path| {
        for at in [FILE_SIZE, last] {
            std::fs::remove_file(log_file(folder.path(), at)).unwrap();
        }
    };
    let master = set.master.restart_after(lose_files).await;
    // `aged` has sent 32 messages to this topic.
    for offset in 0..32 {
        let messages = master.messages("Other", offset).await;
        assert_eq!(messages[0].queue_offset(), offset);
    }
    assert_slave_keeps(&set.slave, &master, last);
    set.slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_copies_its_oldest_file_from_its_slave() {
    let set = Set::start().await.aged().await;
    has_all(&set.slave, &set.master).await;
    let oldest = log_file(set.master.folder.path(), 0);
    let lose_it = |_: &Path| std::fs::remove_file(oldest).unwrap();
    let master = set.master.restart_after(lose_it).await;
    assert_eq!(consume(&master).await, ALL);
    assert_eq!(damaged_parts(&master), 0);
    set.slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_says_that_a_lone_broker_has_lost_its_oldest_file() {
    let broker = Harness::start(&[FILES]).await;
    fill(&broker).await;
    let folder = broker.folder.clone();
    let lose_it = |_: &Path| {
        std::fs::remove_file(log_file(folder.path(), 0)).unwrap();
        // That file had the snapshot of the journal too.
        let local = Harness::configure(Environment::default(), &folder, &[FILES]);
        tokio::task::block_in_place(|| repair_journal(&local.keys.config().to_arc())).unwrap();
    };
    let broker = broker.restart_after(lose_it).await;
    let health = trouble(&broker).await.unwrap();
    assert!(
        health.contains("oldest files of the log are gone"),
        "{health}"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_master_refuses_each_start_until_its_slave_is_back() {
    for message in [1, 2] {
        let set = Set::start().await;
        let settings = [FILES, &set.name_server];
        until_async("the master has saved who is in sync", async || {
            !set.master
                .broker
                .store
                .log_store()
                .epochs()
                .unwrap()
                .in_sync
                .is_empty()
        })
        .await;
        let folder = killed(set.master).await;
        let store_of_slave = killed(set.slave).await;
        overwrite(folder.path(), set.places[message].start + BODY, b"?");
        let empty_slave = Harness::start(&[settings, NEW_SLAVE].concat()).await;
        for _ in 0..2 {
            assert_start_is_refused(&folder, &settings).await;
        }
        empty_slave.stop().await;
        let slave = Harness::start_in(store_of_slave, &[settings, SLAVE].concat()).await;
        let master = Harness::start_in(folder, &settings).await;
        assert_eq!(consume(&master).await, ALL);
        assert_slave_keeps(&slave, &master, set.places[2].end);
        slave.stop().await;
        master.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_keeps_its_copy_of_a_message_that_its_master_has_given_up() {
    let set = Set::start().await;
    let folder = killed(set.slave).await;
    let master = set.master.restart_as(&[SKIP]).await;
    let master = restart_with_damage(master, set.places[1].start + BODY).await;
    let master = master.restart_as(&["skipDamagedRecords=false"]).await;
    assert_eq!(consume(&master).await, ["first", "third"]);
    let settings = [SLAVE[0], SLAVE[1], FILES, &set.name_server];
    let slave = Harness::start_in(folder, &settings).await;
    in_sync(&master, 1).await;
    assert_eq!(consume(&slave).await, ALL);
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_slave_serves_nothing_and_cannot_be_promoted_until_it_is_repaired() {
    let set = Set::start().await;
    // A slave compares the end of its log with its master's when it connects. This puts the damage before that part.
    fill(&set.master).await;
    has_all(&set.slave, &set.master).await;
    let folder = killed(set.master).await;
    let slave = restart_with_damage(set.slave, set.places[1].start + BODY).await;
    for refused in [
        slave.pull("T", 0, ("TAG", "*")).await,
        elect(&slave, true).await,
    ] {
        assert_eq!(refused.code, response::SERVICE_NOT_AVAILABLE);
        assert!(refused.remark().contains(SKIP), "{}", refused.remark());
    }
    until_it_names_the_remedy(&slave).await;
    let master = Harness::start_in(folder, &[FILES, &set.name_server]).await;
    let slave = until_restarted(slave).await;
    assert_eq!(consume(&slave).await, ALL);
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_whose_last_message_is_damaged_is_promoted_only_by_force() {
    let set = Set::start().await;
    let folder = killed(set.slave).await;
    set.master.stop().await;
    overwrite(folder.path(), set.places[2].start + BODY, b"?");
    let slave = Harness::start_in(folder, &[SLAVE[0], SLAVE[1], FILES, &set.name_server]).await;
    let refused = elect(&slave, false).await;
    assert!(
        refused.remark().contains("the end of this slave's log"),
        "{refused:?}"
    );
    assert_eq!(elect(&slave, true).await.code, 0);
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulls_and_receives_get_old_messages_that_were_damaged_while_the_broker_ran() {
    let set = Set::start().await.aged().await;
    let (master, slave) = (set.master, set.slave);
    overwrite(slave.folder.path(), set.places[1].start + BODY, b"?");
    assert_eq!(consume(&slave).await, ALL);

    let all_messages = vec![0; (set.places[2].end - set.places[0].start) as usize];
    overwrite(master.folder.path(), set.places[0].start, &all_messages);
    let mut received = 0;
    until_async("all messages", async || {
        received += records(&master.call(pop("G", "T", &[])).await).len();
        received == ALL.len()
    })
    .await;
    has_all(&slave, &master).await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_timer_is_delivered() {
    let set = Set::start().await;
    let at = end(&set.master);
    set.master
        .send("T", &[("TIMER_DELAY_MS", "60000")], &"x".repeat(3_000))
        .await;
    let set = set.aged().await;
    overwrite(set.master.folder.path(), at + 2_000, b"?");
    set.time.manual.set_ms(set.time.start + 60_000);
    until_async("the timer", async || {
        set.time
            .manual
            .advance(std::time::Duration::from_millis(10));
        texts(&set.master, "T").await.last() == Some(&"x".repeat(3_000))
    })
    .await;
    set.slave.stop().await;
    set.master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_wait_for_a_member_that_is_away_until_the_operator_gives_the_message_up() {
    let set = Set::start().await.aged().await;
    set.slave.stop().await;
    let master = set.master;
    overwrite(master.folder.path(), set.places[1].start + BODY, b"?");
    assert_eq!(texts(&master, "T").await, ["first"]);
    until_it_names_the_remedy(&master).await;
    let refused = master.pull("T", 1, ("TAG", "*")).await;
    assert!(refused.remark().contains("is damaged"), "{refused:?}");
    assert_eq!(configure(&master, SKIP).await.code, 0);
    assert_eq!(consume(&master).await, ["first", "third"]);
    until_async("health", async || trouble(&master).await.is_none()).await;
    assert_eq!(damaged_parts(&master), 1);
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_is_damaged_on_all_members_is_skipped_and_reported() {
    let set = Set::start().await.aged().await;
    for broker in [&set.master, &set.slave] {
        overwrite(broker.folder.path(), set.places[1].start + BODY, b"?");
    }
    assert_eq!(consume(&set.master).await, ["first", "third"]);
    assert_eq!(damaged_parts(&set.master), 1);
    set.slave.stop().await;
    set.master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_without_replicas_reports_the_damage_that_a_consumer_has_skipped() {
    let broker = Harness::start(&[FILES]).await;
    let places = send_all(&broker).await;
    let broker = broker.restart().await;
    overwrite(broker.folder.path(), places[1].start + BODY, b"?");
    assert_eq!(texts(&broker, "T").await, ["first", "third"]);
    until_async("the report", async || damaged_parts(&broker) == 1).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_by_key_reports_the_damage_that_it_meets() {
    let broker = Harness::start(&[FILES, "scrubBytesPerSecond=0"]).await;
    let places = send_all(&broker).await;
    let broker = broker.restart().await;
    broker.broker.settle().await;
    overwrite(broker.folder.path(), places[1].start + BODY, b"?");
    assert_eq!(found(&broker, ALL[1]).await, [""; 0]);
    until_async("the report", async || damaged_parts(&broker) == 1).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_on_both_members_costs_only_the_message_that_neither_has() {
    for is_found_by_start in [true, false] {
        let mut set = Set::start().await;
        if is_found_by_start {
            fill(&set.master).await;
            has_all(&set.slave, &set.master).await;
            set.slave = set.slave.restart().await;
        } else {
            set = set.aged().await;
        }
        let (places, folder) = (set.places, set.master.folder.clone());
        // The slave lacks a message within the master's hole, and the record after that hole.
        for at in [places[1].start, places[2].end] {
            overwrite(set.slave.folder.path(), at + MAGIC, b"?");
        }
        let hole = vec![0; (places[2].end - places[0].start) as usize];
        let damage = |_: &Path| overwrite(folder.path(), places[0].start, &hole);
        let master = set.master.restart_after(damage).await;
        assert_eq!(
            consume(&master).await,
            ["first", "third"],
            "{is_found_by_start}"
        );
        set.slave.stop().await;
        master.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_repairs_old_damage_for_a_new_slave() {
    let set = Set::start().await.aged().await;
    overwrite(set.master.folder.path(), set.places[0].start + BODY, b"?");
    overwrite(set.master.folder.path(), set.places[2].start + MAGIC, b"?");
    let new = Harness::start(&[[FILES, &set.name_server], NEW_SLAVE].concat()).await;
    has_all(&new, &set.master).await;
    assert_eq!(consume(&new).await, ALL);
    for broker in [new, set.slave, set.master] {
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_slave_does_not_deliver_a_damaged_body_that_it_had_to_copy() {
    let set = Set::start().await;
    set.slave.stop().await;
    let master = set.master.restart_as(&[SKIP]).await;
    let master = restart_with_damage(master, set.places[1].start + BODY).await;
    let new = Harness::start(&[[FILES, &set.name_server], NEW_SLAVE].concat()).await;
    has_all(&new, &master).await;
    assert_eq!(consume(&new).await, ["first", "third"]);
    new.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_gets_back_the_end_of_its_log_behind_a_message_that_both_have_lost() {
    let set = Set::start().await;
    set.master.broker.store.flush_queues().unwrap();
    let folder = killed(set.master).await;
    let lost = set.places[1].start..set.places[2].end;
    overwrite(
        folder.path(),
        lost.start,
        &vec![0; (lost.end - lost.start) as usize],
    );
    let slave = restart_with_damage(set.slave, lost.start + BODY).await;
    let master = Harness::start_in(folder, &[FILES, &set.name_server]).await;
    assert_eq!(consume(&master).await, ["first", "third"]);
    assert_eq!(damaged_parts(&master), 1);
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_message_of_a_lone_broker_counts_as_lost_for_its_reader() {
    let broker = Harness::start(&[FILES]).await;
    broker.create_topic("T", 1).await;
    let places = send_all(&broker).await;
    assert_eq!(
        broker.call(super::journal::commit("G", "T", 0)).await.code,
        0
    );
    let broker = restart_with_damage(broker, places[1].start + BODY).await;
    for _ in 0..2 {
        assert_eq!(texts(&broker, "T").await, ["first", "third"]);
    }
    assert_eq!(super::lost_messages::lost(&broker, "G").await, 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_slave_copies_a_hole_as_it_is_and_can_take_over() {
    // Zeros from the start of the record, a size that promises more bytes than the log has, and a wrong queue offset.
    for (byte, bytes) in [(0, &[0; 100][..]), (1, b"?"), (QUEUE_OFFSET, b"?")] {
        let cluster = LocalCluster::start(1);
        let name_server = format!("namesrvAddr={}", cluster.name_servers()[0]);
        let settings = [FILES, &name_server, "haSendHeartbeatInterval=100"];
        let master = Harness::start(&settings).await;
        let (places, folder) = (send_all(&master).await, master.folder.clone());
        let damage = |_: &Path| overwrite(folder.path(), places[1].start + byte, bytes);
        let master = master.restart_after(damage).await;
        let new = Harness::start(&[&settings[..], &NEW_SLAVE].concat()).await;
        has_all(&new, &master).await;
        assert_eq!(consume(&new).await, ["first", "third"]);
        master.stop().await;
        let new = new.restart().await;
        assert_eq!(elect(&new, true).await.code, 0);
        assert_eq!(consume(&new).await, ["first", "third"]);
        assert_eq!(damaged_parts(&new), 1);
        new.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_slave_gets_past_a_file_that_its_master_has_lost() {
    let set = Set::start().await.aged().await;
    set.slave.stop().await;
    let master = set.master.restart_as(&[SKIP]).await;
    let lost_from = (end(&master) / FILE_SIZE + 1) * FILE_SIZE;
    fill(&master).await;
    master.send("T", &[], "behind the hole").await;
    let lost = log_file(master.folder.path(), lost_from);
    let master = master
        .restart_after(|_| std::fs::remove_file(lost).unwrap())
        .await;
    let new = Harness::start(&[[FILES, &set.name_server], NEW_SLAVE].concat()).await;
    until_async("the last message", async || {
        texts(&new, "T").await.len() == ALL.len() + 1
    })
    .await;
    assert_eq!(damaged_parts(&new), 1);
    new.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_cannot_be_read_to_its_end_is_repaired_while_the_broker_runs() {
    let set = Set::start().await.aged().await;
    let path = log_file(set.master.folder.path(), 0);
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.set_len(set.places[1].start as u64 + 10).unwrap();
    assert_eq!(consume(&set.master).await, ALL);
    has_all(&set.slave, &set.master).await;
    set.slave.stop().await;
    set.master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_broker_reports_a_read_error_and_gives_nothing_up_because_it_may_pass() {
    let disk = SimulatedDisk::new();
    let mut environment = Environment::default();
    environment.disk = Arc::new(disk.clone());
    let broker = Harness::start_as(environment, TemporaryFolder::new().unwrap(), &[FILES]).await;
    send_all(&broker).await;
    let broker = broker.restart().await;
    disk.fail(Operation::Read, "commitlog", EIO);
    assert_ne!(broker.pull("T", 0, ("TAG", "*")).await.code, 0);
    until_it_names_the_remedy(&broker).await;
    disk.heal();
    until_async("health", async || trouble(&broker).await.is_none()).await;
    assert_eq!(consume(&broker).await, ALL);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_waits_for_a_recent_record_that_is_missing_in_memory() {
    let set = Set::start().await;
    overwrite(set.master.folder.path(), set.places[1].start, &[0; 100]);
    assert_eq!(consume(&set.master).await, ALL);
    set.slave.stop().await;
    set.master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_check_the_recent_records_that_they_serve() {
    let set = Set::start().await;
    for (broker, place) in [&set.master, &set.slave].into_iter().zip(&set.places) {
        overwrite(broker.folder.path(), place.start + BODY, b"?");
        assert_eq!(consume(broker).await, ALL);
    }
    set.slave.stop().await;
    set.master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_names_a_log_file_that_was_deleted_while_the_broker_runs() {
    let set = Set::start().await;
    std::fs::remove_file(log_file(set.slave.folder.path(), 0)).unwrap();
    until_async("the report", async || {
        trouble(&set.slave)
            .await
            .is_some_and(|text| text.contains("was deleted"))
    })
    .await;
    set.slave.stop().await;
    set.master.stop().await;
}
