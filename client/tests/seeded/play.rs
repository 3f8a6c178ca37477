//! Performs the steps of a scenario, then waits until every message is accounted for.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use minimq_client::{Message, Producer};
use minimq_testkit::wait::Within;
use tokio::task::JoinHandle;

use super::application::Application;
use super::cluster::{Cluster, DeadLetters, Server, TOPIC};
use super::ledger::{Ledger, MemberId, NUMBER, number_of};
use super::members::{MAX_PLAIN_BODY, Member};
use super::scenario::{Flaw, Scenario, Seat, Step};
use crate::support::WAIT;

/// A member that leaves while a broker hangs may leave locks there, which last for a minute.
const WAIT_AFTER_HANG: Within = Within::seconds(90);
/// A keyed send has only one broker, so it waits for the thaw.
const KEYED_SEND_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn play(scenario: Arc<Scenario>, ledger: Arc<Ledger>, folder: &Path) {
    let cluster = Cluster::start(folder).await;
    let keyed = cluster.client().await.producer("keyed");
    let mut stage = Stage {
        scenario: scenario.clone(),
        ledger,
        free_producer: default_producer(&cluster).await,
        keyed_producer: keyed.timeout(KEYED_SEND_TIMEOUT).build().await.unwrap(),
        cluster,
        free_sends: Vec::new(),
        last_keyed_sends: BTreeMap::new(),
        members: BTreeMap::new(),
        joins: 0,
        final_wait: WAIT,
    };
    for step in &scenario.steps {
        stage.perform(step.clone()).await;
    }
    stage.finish().await;
}

async fn default_producer(cluster: &Cluster) -> Producer {
    cluster
        .client()
        .await
        .producer("free")
        .build()
        .await
        .unwrap()
}

struct Stage {
    scenario: Arc<Scenario>,
    ledger: Arc<Ledger>,
    cluster: Cluster,
    free_producer: Producer,
    keyed_producer: Producer,
    free_sends: Vec<JoinHandle<()>>,
    /// By key. Each send waits for the one before it.
    last_keyed_sends: BTreeMap<usize, JoinHandle<()>>,
    /// The latest member of each seat, even if it has left.
    members: BTreeMap<Seat, Member>,
    joins: usize,
    final_wait: Within,
}

impl Stage {
    async fn perform(&mut self, step: Step) {
        self.ledger.note(format!("{step:?}"));
        match step {
            Step::Pause(time) => tokio::time::sleep(time).await,
            Step::Send(numbers) => numbers.for_each(|number| self.send(number)),
            Step::AwaitSends => self.await_sends().await,
            Step::Join(seat) => self.join(seat),
            Step::AwaitStart(seat) => self.members.get_mut(&seat).unwrap().await_start().await,
            Step::Tell(seat, command) => self.members[&seat].tell(command),
            Step::Hang(server) => self.hang(server).await,
            Step::Thaw(server) => self.cluster.thaw(server),
        }
    }

    fn send(&mut self, number: usize) {
        let job = self.scenario.jobs[number];
        let size = match job.flaw {
            Some(Flaw::Unreadable) => 2 * MAX_PLAIN_BODY,
            _ => 1,
        };
        let message = Message::new(TOPIC, vec![b'x'; size]).property(NUMBER, number.to_string());
        let ledger = self.ledger.clone();
        ledger.offered(number);
        let Some(key) = job.key else {
            let producer = self.free_producer.clone();
            return self.free_sends.push(tokio::spawn(async move {
                let begun = Instant::now();
                let result = producer.send(message).await;
                ledger.sent(number, begun.elapsed(), result);
            }));
        };
        let producer = self.keyed_producer.clone();
        let previous = self.last_keyed_sends.remove(&key);
        let sending = tokio::spawn(async move {
            if let Some(previous) = previous {
                previous.await.unwrap();
            }
            let begun = Instant::now();
            let result = producer.send_in_group(&key.to_string(), message).await;
            ledger.sent(number, begun.elapsed(), result);
        });
        self.last_keyed_sends.insert(key, sending);
    }

    async fn await_sends(&mut self) {
        let keyed = std::mem::take(&mut self.last_keyed_sends).into_values();
        for send in self.free_sends.drain(..).chain(keyed) {
            send.await.unwrap();
        }
    }

    fn join(&mut self, seat: Seat) {
        let app = Application {
            member: MemberId {
                seat,
                serial: self.joins,
            },
            scenario: self.scenario.clone(),
            ledger: self.ledger.clone(),
        };
        self.joins += 1;
        let member = Member::join(
            app,
            self.cluster.client_builder(),
            self.members.remove(&seat),
        );
        self.members.insert(seat, member);
    }

    async fn hang(&mut self, server: Server) {
        self.cluster.hang(server);
        if Server::NAME_SERVERS.contains(&server) {
            // A producer that has its route would not notice.
            self.free_producer = default_producer(&self.cluster).await;
        } else {
            self.final_wait = WAIT_AFTER_HANG;
        }
    }

    async fn finish(self) {
        let settings = self.scenario.settings;
        let client = self.cluster.client().await;
        let mut dead_letters = DeadLetters::new(&client);
        let is_complete = async || {
            if settings.kind.has_dead_letters() {
                for letter in dead_letters.read_more().await {
                    self.ledger.dead_letter(number_of(&letter));
                }
            }
            self.ledger.missing().is_empty()
        };
        self.final_wait.attempt_async(is_complete).await;
        for missing in self.ledger.missing() {
            self.ledger.violation(missing);
        }
        self.ledger.note("all members stop");
        join_all(self.members.into_values().map(Member::end)).await;
        if settings.is_orderly {
            self.ledger.check_no_doubles();
        }
        self.cluster.stop().await;
    }
}
