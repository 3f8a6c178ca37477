//! Scripted simulation tests of what consumers get from a slave whose master is unreachable, or which catches up.

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{PullMessageRequest, QueryConsumerOffsetRequest};
use minimq_protocol::message::sys_flag::pull as pull_flag;
use tokio::task::JoinHandle;

use super::model::{PULL_GROUP, RECREATED_TOPIC};
use super::scenario::Scenario;
use super::world::World;
use super::{actors, run};

const SEED: u64 = 0;
const SET: usize = 0;
const MASTER: usize = 0;
const SLAVE: usize = 2;

/// An elected set of three members, which all have messages in the only queue of [`RECREATED_TOPIC`].
struct Fixture(World);

impl Fixture {
    fn new(mut world: World) -> Self {
        let scenario = Scenario {
            initial_queues: 1,
            ..Scenario::three_nodes(&mut world.rng)
        };
        world.start_cluster(&[scenario]);
        world.finish_set_up(SET);
        let mut fixture = Self(world);
        fixture.send();
        fixture.wait_until_slave_serves();
        fixture
    }

    fn queue_end(&self, host: usize) -> i64 {
        let store = &self.0.sets[SET].hosts[host].broker().store;
        store.reader().max_offset(RECREATED_TOPIC, 0).get()
    }

    /// Sends messages to random topics until the queue has grown.
    fn send(&mut self) {
        let end = self.queue_end(MASTER);
        while self.queue_end(MASTER) == end {
            self.0.retry_at_master(SET, actors::SEND);
        }
    }

    fn wait_until_slave_serves(&mut self) {
        self.0.poll_until_done(SET, |world| {
            let call = start_call(world, pull(0));
            (world.tick_until_finished(call).unwrap() != Some(response::SUCCESS))
                .then(|| "the slave does not serve its messages".to_owned())
        });
    }

    /// Separates the slave from its master, and waits until the slave no longer tries to forward requests.
    fn cut_off_slave(&mut self) {
        self.0.network.get().partition(MASTER, SLAVE);
        self.0.poll_until_done(SET, |world| {
            let slave = world.sets[SET].hosts[SLAVE].broker();
            (slave.master.unreachable_for() < 3 * slave.timings.master_wait)
                .then(|| "the slave does not miss its master".to_owned())
        });
    }

    fn slave_reports_that_it_serves_nobody(&self) -> bool {
        let _runtime = self.0.runtime.enter();
        let health = self.0.sets[SET].hosts[SLAVE].broker().check_health();
        let mut reasons = health.problems.iter().map(|problem| &problem.reason);
        reasons.any(|reason| reason.contains("serves no consumers"))
    }

    fn call_slave(&mut self, request: Command) -> Option<i32> {
        let call = start_call(&mut self.0, request);
        self.0.tick_until_finished(call).unwrap()
    }
}

/// Starts a request at the slave. The task returns the response code, or `None` if the connection was closed.
fn start_call(world: &mut World, request: Command) -> JoinHandle<Option<i32>> {
    let client = world.connect(SET, SLAVE);
    world.runtime.spawn(async move {
        let answer = client.await.unwrap().call(request).await;
        Some(answer.0?.code)
    })
}

fn pull(offset: i64) -> Command {
    let header = PullMessageRequest {
        consumer_group: PULL_GROUP,
        topic: RECREATED_TOPIC,
        queue_offset: offset,
        max_msg_nums: 1,
        sys_flag: pull_flag::SUBSCRIPTION | pull_flag::SUSPEND,
        suspend_timeout_millis: 30_000,
        subscription: Some("*"),
        ..PullMessageRequest::default()
    };
    Command::request_with(request::PULL_MESSAGE, &header)
}

fn query_offset() -> Command {
    let header = QueryConsumerOffsetRequest {
        consumer_group: PULL_GROUP,
        topic: RECREATED_TOPIC,
        ..Default::default()
    };
    Command::request_with(request::QUERY_CONSUMER_OFFSET, &header)
}

/// Asserts how a slave that has restarted, and cannot reach its master, answers `request`. `expected` is the response
/// code, or `None` if the slave closes the connection.
fn assert_answer_after_restart(world: World, request: Command, expected: Option<i32>) {
    let mut fixture = Fixture::new(world);
    let slave = &mut fixture.0.sets[SET].hosts[SLAVE];
    slave.flush();
    slave.kill();
    slave.start();
    fixture.cut_off_slave();
    assert_eq!(fixture.call_slave(request), expected);
    assert!(fixture.slave_reports_that_it_serves_nobody());
    fixture.0.network.get().heal();
    fixture.wait_until_slave_serves();
}

#[test]
fn a_restarted_slave_serves_no_message_until_it_has_caught_up() {
    run(SEED, |world| {
        assert_answer_after_restart(world, pull(0), Some(response::PULL_NOT_FOUND))
    });
}

#[test]
fn a_restarted_slave_reports_no_offset_until_it_has_caught_up() {
    run(SEED, |world| {
        assert_answer_after_restart(world, query_offset(), None)
    });
}

#[test]
fn a_slave_that_had_caught_up_serves_consumers_without_its_master() {
    run(SEED, |world| {
        let mut fixture = Fixture::new(world);
        fixture.cut_off_slave();
        assert_eq!(fixture.call_slave(pull(0)), Some(response::SUCCESS));
        assert!(fixture.call_slave(query_offset()).is_some());
        assert!(!fixture.slave_reports_that_it_serves_nobody());
    });
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_long_poll_gets_no_message_of_a_deleted_topic_from_a_slave_that_catches_up() {
    run(SEED, |world| {
        let mut fixture = Fixture::new(world);
        fixture.cut_off_slave();
        // With so many messages, the slave gets the first one several ticks before the deletion.
        (0..60).for_each(|_| fixture.send());
        fixture.0.retry_at_master(SET, |client| async move {
            let deletion = Command::request(request::DELETE_TOPIC_IN_BROKER);
            client
                .call(deletion.with_ext("topic", RECREATED_TOPIC))
                .await
                .ok()
        });
        let at_end = pull(fixture.queue_end(SLAVE));
        let poll = start_call(&mut fixture.0, at_end);
        fixture.0.poll_until_done(SET, |world| {
            let held = &world.sets[SET].hosts[SLAVE].broker().held;
            held.is_empty().then(|| "the poll is not held".to_owned())
        });
        fixture.0.network.get().heal();
        let code = fixture.0.tick_until_finished(poll).unwrap();
        assert_eq!(code, Some(response::PULL_NOT_FOUND));
    });
}
