//! The last phase of a broker simulation run, which tests retention by letting months pass for one topic. It runs
//! alone, because the jumps in time would expire the locks and invisible times of the other simulated clients.
//!
//! The phase plays random *episodes* on one broker set. Each sends messages, causes an event such as a clock jump, and
//! checks what can still be read.

mod losses;
mod model;
mod requests;
mod times;

use std::time::Duration;

use fastrand::Rng;
use minimq_archive::Condition;
use minimq_protocol::Command;

use super::set::SimulatedSet;
use super::world::World;
use super::{faults, now_ms};

use model::{MINUTE_MS, ReadOutcome, RetentionModel};

const EPISODES: usize = 2;
/// The topic's retention time with an archive: longer than the commit log's (`fileReservedTime`).
const ARCHIVED_HOURS: i64 = 200;
/// The topic's retention time without an archive: shorter than the commit log's.
const LOCAL_HOURS: i64 = 20;

struct Ageing<'w> {
    world: &'w mut World,
    set_index: usize,
    rng: Rng,
    model: RetentionModel,
    /// The furthest that any clock has been set back.
    max_behind_ms: i64,
}

pub(super) fn run(world: &mut World, set_index: usize) {
    let uses_archive = world.sets[set_index].scenario.uses_archive;
    let mut ageing = Ageing {
        rng: world.sets[set_index].rng.fork(),
        world,
        set_index,
        model: RetentionModel::default(),
        max_behind_ms: 0,
    };
    ageing.set_up(if uses_archive {
        ARCHIVED_HOURS
    } else {
        LOCAL_HOURS
    });
    let episodes = if uses_archive { EPISODES } else { 1 };
    for _ in 0..episodes {
        ageing.send();
        // Choices 4 to 7 need an archive.
        match ageing.rng.u8(..if uses_archive { 8 } else { 4 }) {
            0 => ageing.approach_expiry(),
            1 | 2 => ageing.step_one_clock(),
            3 => ageing.step_all_clocks(),
            4 => ageing.expire_and_recover(),
            _ => ageing.lose_segment(),
        }
        ageing.read_until_settled();
    }
    ageing.expire_all();
}

impl Ageing<'_> {
    fn broker_set(&mut self) -> &mut SimulatedSet {
        &mut self.world.sets[self.set_index]
    }

    fn set_up(&mut self, hours: i64) {
        // Wait for all delayed messages, which the first jump in time would deliver early.
        let delivery_model = self.broker_set().model.clone();
        let last_due_ms = delivery_model
            .get()
            .messages
            .iter()
            .filter_map(|message| message.due_ms)
            .max();
        while Some(now_ms()) < last_due_ms {
            self.world.tick();
        }
        self.model.retention_hours = hours;
        let queues = self.broker_set().scenario.initial_queues;
        self.call(&requests::create_topic_request(queues, hours));
        // Stop the other broker set: its checks are done, and it would only slow the run.
        for (index, set) in self.world.sets.iter_mut().enumerate() {
            if index != self.set_index {
                set.hosts.clear();
            }
        }
    }

    fn call(&mut self, request: &Command) {
        self.world.retry_at_master(self.set_index, |client| {
            let answer = client.call(request.clone());
            async { answer.await.ok() }
        });
    }

    /// Like [`Ageing::call`], but may first start an attempt and interrupt it with a fault.
    fn call_with_fault(&mut self, request: &Command) {
        if self.rng.bool() {
            // Slow the archive down and send without waiting, so that the fault can hit the request midway.
            let slow = Condition::Slow(Duration::from_millis(50));
            self.broker_set().archive.get().objects.set(slow);
            self.world.retry_at_master(self.set_index, |client| {
                tokio::spawn(client.call(request.clone()));
                async { Some(()) }
            });
            (0..self.rng.u8(..6)).for_each(|_| self.world.tick());
            self.inject_fault();
        }
        self.call(request);
    }

    fn inject_fault(&mut self) {
        match self.rng.u8(..4) {
            0 => faults::hand_over(self.broker_set()),
            1 => faults::replace_member(self.broker_set()),
            _ => faults::kill(self.broker_set()),
        }
        faults::heal_all(self.broker_set());
    }

    fn send(&mut self) {
        for sent in self
            .world
            .retry_at_master(self.set_index, requests::send_batch)
        {
            self.broker_set()
                .log_event(format!("an ageing message is at {sent:?}"));
            match sent {
                Some(position) => self.model.add(position),
                None => self.model.failed_sends += 1,
            }
        }
    }

    fn wait_until_archived(&mut self) {
        if !self.broker_set().scenario.uses_archive {
            return;
        }
        // A broker deletes a log file only after it has written a newer snapshot of its metadata. This first call only
        // triggers that snapshot; the second call, below, deletes the files.
        faults::delete_old_files(self.broker_set());
        for host in &self.broker_set().hosts {
            host.flush();
        }
        self.elapse(MINUTE_MS);
        self.world.retry_at_master(self.set_index, |client| async {
            requests::status(client)
                .await
                .filter(|status| status.waiting_messages == 0)
        });
        faults::delete_old_files(self.broker_set());
    }

    fn read_and_check(&mut self) {
        read_and_check(self.world, self.set_index, &mut self.model);
    }

    /// Repeats the reads until none is blocked and all overdue messages have expired. Returns the last outcome for each
    /// message.
    fn read_until_settled(&mut self) -> Vec<ReadOutcome> {
        let mut outcomes = Vec::new();
        self.world.poll_until_done(self.set_index, |world| {
            outcomes = read_and_check(world, self.set_index, &mut self.model);
            self.model.unmet_expectation(&outcomes)
        });
        outcomes
    }
}

fn read_and_check(world: &mut World, index: usize, model: &mut RetentionModel) -> Vec<ReadOutcome> {
    let positions = Vec::from_iter(model.messages.iter().map(|message| message.position));
    let outcomes = world.retry_at_master(index, |client| {
        requests::read_all(client, positions.clone())
    });
    world.sets[index].log_event(format!("the ageing messages are {outcomes:?}"));
    model.check(&outcomes);
    outcomes
}
