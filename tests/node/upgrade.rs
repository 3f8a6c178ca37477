//! The nodes of a release are replaced by today's. `MINIMQ_RELEASED_NODE` is the path of its `minimq`;
//! `.ci/run node-upgrade` builds that.

use std::sync::Arc;
use std::time::Duration;

use minimq_client::{Outcome, PushConsumer, StartFrom};
use minimq_testkit::Ledger;
use parking_lot::Mutex;

use super::*;
use crate::replication::load::{Load, QUEUES, until_more_copied};

const ALL: [usize; 3] = [0, 1, 2];
const WITH_KEY: &str = "--key cluster.key";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Stored {
    queue: i32,
    offset: i64,
    body: String,
}

/// A group that consumes the topic `T` from its beginning.
struct Group {
    ledger: Arc<Mutex<Ledger<Stored>>>,
    consumer: PushConsumer,
}

impl Group {
    async fn start(client: &Client, name: &str) -> Self {
        let ledger = Arc::<Mutex<Ledger<Stored>>>::default();
        let shared = ledger.clone();
        let consumer = client
            .push_consumer(name)
            .subscribe("T", "*")
            .start_from(StartFrom::Beginning)
            .run(move |message| {
                shared.lock().deliver(Stored {
                    queue: message.queue().queue_id,
                    offset: message.queue_offset(),
                    body: String::from_utf8_lossy(message.body()).into_owned(),
                });
                async { Outcome::Done }
            });
        let consumer = consumer.await.unwrap();
        Self { ledger, consumer }
    }

    async fn assert_gets(self, acknowledged: &[Stored]) {
        for message in acknowledged {
            self.ledger.lock().acknowledge(message.clone());
        }
        // After a timeout, the ledger names what is missing.
        let _ = WAIT.attempt(|| self.ledger.lock().is_complete());
        _ = self.consumer.stop().await;
        self.ledger.lock().check();
    }
}

/// Which release has the master while both are in the set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MixedMaster {
    Released,
    Upgraded,
}

async fn upgrade(mixed_master: MixedMaster) {
    let released = std::env::var("MINIMQ_RELEASED_NODE");
    let mut machines = Machines::new(3);
    let today = std::mem::replace(
        &mut machines.program,
        released
            .expect("MINIMQ_RELEASED_NODE names a program")
            .into(),
    );
    machines.start_all(&ALL, WITH_KEY);
    machines.ok(&format!("topic create T --queues {QUEUES}"));
    machines.ok("user create shop -p secret-of-shop -t Super");
    let client = machines.client("shop", "secret-of-shop").await;
    let producer = client.producer("P").build().await.unwrap();
    let load = Load::slowly(&producer, 0, Duration::from_millis(2));
    let steady = Group::start(&client, "steady").await;
    let sends_go_on = || until_more_copied(|| load.sent.lock().copied.len());

    let first_master = machines.master();
    let mut order = ALL.map(|step| (first_master + step) % ALL.len());
    if mixed_master == MixedMaster::Released {
        order.reverse();
    }
    machines.program = today;
    for machine in order {
        sends_go_on();
        machines.node(machine).stop();
        sends_go_on();
        machines.spawn(machine, &ALL, WITH_KEY).wait_for_line(READY);
        if mixed_master == MixedMaster::Upgraded {
            let election = format!("electMaster -b {} --yes", machines.broker(machine));
            WAIT.until("the upgraded node is master", || {
                machines.run(&election);
                machines.master() == machine
            });
        }
        // A change of the catalog shows that name servers of both releases agree with each other.
        machines.eventually(&format!("topic create After{machine}"));
    }
    sends_go_on();

    let sent = load.end().await;
    let acknowledged = Vec::from_iter(sent.copied.iter().map(|taken| Stored {
        queue: taken.queue,
        offset: taken.offset,
        body: taken.number.to_string(),
    }));
    steady.assert_gets(&acknowledged).await;
    let late = Group::start(&client, "late").await;
    late.assert_gets(&acknowledged).await;
    assert_says(&machines.ok("topic list"), &["After0", "After1", "After2"]);
    client.shutdown().await;
    for machine in ALL {
        machines.stop_and_verify(machine);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the minimq of a release"]
async fn three_nodes_lose_nothing_when_they_are_upgraded_with_their_master_last() {
    minimq_testkit::turn::take_alone();
    upgrade(MixedMaster::Released).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the minimq of a release"]
async fn three_nodes_lose_nothing_when_each_becomes_master_after_its_upgrade() {
    minimq_testkit::turn::take_alone();
    upgrade(MixedMaster::Upgraded).await;
}
