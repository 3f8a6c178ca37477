//! Members receive under load while one master is killed and the next one stops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use minimq_client::{Client, StartFrom};
use minimq_testkit::Ledger;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::WAIT;
use super::elections::{elected_set, in_sync, master_of, quick_name_servers};
use super::load::{Load, QUEUES, Sent};

const TOPIC: &str = "T";

/// What the members have done. A message is identified by its queue and offset.
#[derive(Default)]
struct Events {
    /// For each message whose acknowledgement was answered, the number of that event.
    acknowledged: BTreeMap<(i32, i64), u64>,
    /// How many acknowledgements have been answered. It serves as a logical clock.
    events: u64,
    /// Those that a member has tried to acknowledge.
    settled: Ledger<(i32, i64)>,
    came_again: BTreeSet<(i32, i64)>,
}

/// Three members of a group that receive what a [`Load`] sends.
pub(crate) struct Receivers {
    ledger: Arc<Mutex<Events>>,
    members: Vec<JoinHandle<()>>,
}

impl Receivers {
    pub(crate) async fn start(name_servers: &str) -> Self {
        let ledger = Arc::<Mutex<Events>>::default();
        let mut members = Vec::new();
        for member in 0..3 {
            let (own, ledger) = (Client::connect(name_servers).await.unwrap(), ledger.clone());
            let receiver = own
                .receiver("G")
                .subscribe(TOPIC, "*")
                .start_from(StartFrom::Beginning);
            let receiver = receiver
                .invisible_for(Duration::from_secs(2))
                .max_retries(1000)
                .start()
                .await
                .unwrap();
            members.push(tokio::spawn(async move {
                let mut ticks = tokio::time::interval(Duration::from_millis(20));
                ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
                loop {
                    // A message has come again only if its acknowledgement was answered before this receive began. An
                    // earlier receive may rightly have had it under way. Each receive asks only one broker.
                    let asked = ledger.lock().events;
                    let mut messages = receiver
                        .receive(32, Duration::ZERO)
                        .await
                        .unwrap_or_default();
                    let place =
                        |one: &minimq_client::Taken| (one.queue().queue_id, one.queue_offset());
                    for one in messages.iter().map(place) {
                        let ledger = &mut *ledger.lock();
                        ledger.came_again.extend(
                            ledger
                                .acknowledged
                                .get(&one)
                                .filter(|event| **event <= asked)
                                .map(|_| one),
                        );
                    }
                    // Member 0 drops the first delivery of every fifth message, as if it had crashed.
                    messages.retain(|one| {
                        member > 0 || one.attempts() > 0 || one.queue_offset() % 5 > 0
                    });
                    for message in &messages {
                        ledger.lock().settled.deliver(place(message));
                    }
                    if messages.is_empty() {
                        ticks.tick().await;
                    } else if receiver.ack_all(&messages).await.is_ok() {
                        let ledger = &mut *ledger.lock();
                        ledger.events += 1;
                        ledger
                            .acknowledged
                            .extend(messages.iter().map(|one| (place(one), ledger.events)));
                    }
                }
            }));
        }
        Self { ledger, members }
    }

    /// Waits for more acknowledgements.
    pub(crate) fn go_on(&self) {
        let before = self.ledger.lock().events;
        WAIT.until("acknowledgements", || {
            self.ledger.lock().events > before + 10
        });
    }

    /// Ends the members, and checks that they got all that was sent, and nothing again after its acknowledgement.
    pub(crate) async fn check(self, client: &Client, sent: &Sent) {
        // A batch with one stale handle counts as not acknowledged here, so the broker says when all is done.
        WAIT.until_async("the end", async || {
            let queues = client
                .admin()
                .received_queues("G")
                .await
                .unwrap_or_default();
            queues.len() >= QUEUES as usize
                && queues.iter().all(|one| one.waiting + one.in_flight == 0)
        })
        .await;
        self.members.iter().for_each(JoinHandle::abort);
        let mut ledger = self.ledger.lock();
        assert_eq!(ledger.came_again, BTreeSet::new());
        for message in &sent.copied {
            ledger.settled.acknowledge((message.queue, message.offset));
        }
        ledger.settled.check();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a soak; .ci/run runs it"]
async fn no_acknowledged_message_comes_again_and_none_is_lost_through_failovers() {
    let folder = tempfile::tempdir().unwrap();
    let (_servers, addresses) = quick_name_servers(folder.path());
    let settings = ["brokerRole=SYNC_MASTER", "minInSyncReplicas=2"];
    let (client, mut brokers) = elected_set(folder.path(), &addresses, &settings).await;
    let producer = client
        .producer("P")
        .new_topic_queues(QUEUES)
        .build()
        .await
        .unwrap();
    let load = Load::slowly(&producer, 0, Duration::from_millis(2));
    let receivers = Receivers::start(&addresses).await;
    for is_killed in [true, false] {
        in_sync(&client, &addresses, 3).await;
        let master = master_of(&load);
        receivers.go_on();
        let master = brokers
            .iter_mut()
            .find(|broker| broker.address == master)
            .unwrap();
        if is_killed {
            master.kill()
        } else {
            master.stop()
        }
        master_of(&load);
        master.start_again();
    }
    receivers.check(&client, &load.end().await).await;
}
