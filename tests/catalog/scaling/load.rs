//! Resizes under ordered load, with a killed `mqadmin` and a failover at each step.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use minimq_client::{Client, Filter, Message, OrderedOutcome};
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::entries::{Resize, TopicEntry};
use minimq_protocol::catalog::map::Read;
use minimq_testkit::{Ledger, Program};

use super::{AT_ONCE, WAIT};
use crate::mqadmin::support::exit;
use crate::processes::{Setup, TestCluster};

const TOPIC: &str = "Orders";
const KEYS: usize = 12;
const PAUSE: Duration = Duration::from_millis(20);
const REFRESH: Duration = Duration::from_millis(500);

/// Message N has the key N modulo [`KEYS`].
#[derive(Default)]
struct Load {
    sent: AtomicUsize,
    refused: AtomicUsize,
    /// The consumer does not finish its messages.
    is_held: AtomicBool,
    ledger: Mutex<Ledger<usize>>,
}

impl Load {
    async fn run(self: Arc<Self>, client: Client) {
        let load = self.clone();
        let consumer = client
            .push_consumer("billing")
            .subscribe(TOPIC, Filter::all())
            .commit_every(REFRESH)
            .rebalance_every(REFRESH);
        let consumer = consumer.run_ordered(move |message| {
            let load = load.clone();
            async move {
                while load.is_held.load(SeqCst) {
                    tokio::time::sleep(PAUSE).await;
                }
                let number: usize = String::from_utf8_lossy(message.body()).parse().unwrap();
                load.ledger.lock().unwrap().deliver_in_order(
                    number,
                    number % KEYS,
                    (number / KEYS) as i64,
                );
                OrderedOutcome::Done
            }
        });
        let _consumer = consumer.await.unwrap();
        let producer = client.producer("shop").build().await.unwrap();
        loop {
            let number = self.sent.load(SeqCst);
            match producer
                .send_in_group(
                    &(number % KEYS).to_string(),
                    Message::new(TOPIC, number.to_string()),
                )
                .await
            {
                Ok(_) => self.sent.fetch_add(1, SeqCst),
                _ => self.refused.fetch_add(1, SeqCst),
            };
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Lets the group fall behind with every key.
    fn build_lag(&self) {
        self.is_held.store(true, SeqCst);
        wait_for_round(&self.sent);
    }

    /// Releases the consumer, waits until it has caught up, and asserts that each key arrived complete and in order.
    fn check(&self) {
        self.is_held.store(false, SeqCst);
        let sent = wait_for_round(&self.sent);
        let ledger = || self.ledger.lock().unwrap();
        (0..sent).for_each(|number| ledger().acknowledge(number));
        WAIT.attempt(|| ledger().is_complete());
        ledger().check();
    }
}

/// Waits until `counter` has risen by [`KEYS`], and returns that value.
#[track_caller]
fn wait_for_round(counter: &AtomicUsize) -> usize {
    let wanted = counter.load(SeqCst) + KEYS;
    WAIT.until("more sends", || counter.load(SeqCst) >= wanted);
    wanted
}

/// Leaves the catalog as a command does that is killed right after its first change. That moment is too short to hit.
async fn pause_to_spread(client: &Client) {
    let catalog = client.admin().catalog_client("DefaultCluster");
    let mut content = Content::default();
    content.update(catalog.read(&Read::default()).await.unwrap());
    let mut entry: TopicEntry = content.get(TOPIC).unwrap().unwrap();
    let mut to = entry.sets.clone();
    to.insert("broker-b".to_owned(), entry.sets["broker-a"]);
    entry.resize = Some(Resize {
        from: entry.sets.clone(),
        to,
        ..Resize::default()
    });
    let mut edits = Edits::default();
    edits.set(TOPIC, &entry);
    catalog.propose(&content.proposals(edits)[0]).await.unwrap();
}

fn fail_over(cluster: &mut TestCluster, set: &str, end: fn(&mut TestCluster, &str)) {
    WAIT.until("both brokers are in sync", || {
        let state = cluster.run(&format!("getSyncStateSet -b broker-{set}")).out;
        state
            .lines()
            .filter(|line| line.starts_with("InSyncReplica") && line.contains("alive=true"))
            .count()
            == 2
    });
    let old = cluster.master(set);
    end(cluster, &old);
    // Waits for the election, so that the old master returns as a slave.
    cluster.master(set);
    cluster.start(&old);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes a minute; .ci/run full runs it"]
async fn no_key_loses_its_order_wherever_a_resize_is_interrupted() {
    let mut cluster = Setup::sets("ab").elected_pairs().start();
    cluster.ok("topic create Orders --queues 2 --set order=true -b broker-a");
    let client = Client::builder()
        .name_servers(cluster.name_servers())
        .route_refresh(REFRESH)
        .heartbeat(REFRESH)
        .build()
        .await
        .unwrap();
    let load = Arc::new(Load::default());
    tokio::spawn(load.clone().run(client.clone()));
    load.check();
    // In place of the wait for routes: a producer that is refused looks its queues up again.
    let repeat = |cluster: &TestCluster, line: &str| {
        wait_for_round(&load.refused);
        Program::spawn(cluster.command(&format!("{line} {AT_ONCE}")))
    };

    pause_to_spread(&client).await;
    cluster.ok("topic resize Orders --abort --route-wait 1h");
    load.build_lag();
    pause_to_spread(&client).await;
    fail_over(&mut cluster, "a", TestCluster::kill);
    cluster.refuses_sends("a", TOPIC, "paused");

    cluster.switching("topic resize Orders").kill();
    cluster.switching("topic resize Orders --abort").kill();
    fail_over(&mut cluster, "a", TestCluster::stop);
    assert!(
        repeat(&cluster, "topic resize Orders --abort")
            .wait()
            .success()
    );
    load.build_lag();

    cluster
        .switching("topic resize Orders --sets broker-a,broker-b --queues 3")
        .kill();
    let mut tool = repeat(&cluster, "topic resize Orders");
    tool.wait_for_output("not consumed");
    fail_over(&mut cluster, "b", TestCluster::kill);
    cluster.refuses_sends("b", TOPIC, "paused");
    load.check();
    assert!(tool.wait().success());

    // Another group keeps the old queues readable.
    cluster.ok("group create slow");
    cluster.does(
        "a",
        minimq_protocol::code::request::UPDATE_CONSUMER_OFFSET,
        &[
            ("consumerGroup", "slow"),
            ("topic", TOPIC),
            ("queueId", "2"),
            ("commitOffset", "0"),
        ],
    );
    let shrink = "topic resize Orders --queues 1 --ignore-group slow";
    cluster.switching(shrink).kill();
    assert_eq!(
        repeat(&cluster, shrink).wait().code(),
        Some(exit::INCOMPLETE)
    );
    fail_over(&mut cluster, "a", TestCluster::stop);
    cluster.ok("deleteSubGroup -c DefaultCluster -g slow -r true");
    cluster.ok(&format!("{shrink} {AT_ONCE}"));
    cluster.has_queues(TOPIC, "a:1/1 b:1/1");

    load.build_lag();
    cluster.switching("broker drain broker-a").kill();
    fail_over(&mut cluster, "a", TestCluster::stop);
    let mut tool = repeat(&cluster, "broker drain broker-a");
    tool.wait_for_output("not consumed");
    load.check();
    assert!(tool.wait().success());
    cluster.ok("broker retire broker-a");
    load.check();
}
