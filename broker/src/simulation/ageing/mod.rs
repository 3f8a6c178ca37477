//! The last part of a run, in which months pass for one topic. Leaps of time would void what the other actors rely on, such as locks
//! and invisible times.
//!
//! | module | what |
//! |---|---|
//! | `times` | episodes in which time elapses, clocks step, and expired messages are brought back |
//! | `losses` | episodes with lost objects and a damaged journal |
//! | `requests` | the frames |
//! | `model` | what is right |

mod losses;
mod model;
mod requests;
mod times;

use std::time::Duration;

use fastrand::Rng;
use minimq_archive::Condition;
use minimq_protocol::Command;

use super::set::Set;
use super::world::World;
use super::{faults, now_ms};

use model::{Lifetimes, MINUTE_MS, Reading};

const EPISODES: usize = 2;
/// Above and below `fileReservedTime`.
const ARCHIVED_HOURS: i64 = 200;
const LOCAL_HOURS: i64 = 20;

struct Ageing<'w> {
    world: &'w mut World,
    index: usize,
    rng: Rng,
    model: Lifetimes,
    /// No clock has been further behind.
    max_behind_ms: i64,
}

pub(super) fn run(world: &mut World, index: usize) {
    let uses_archive = world.sets[index].scenario.uses_archive;
    let mut ageing = Ageing {
        rng: world.sets[index].rng.fork(),
        world,
        index,
        model: Lifetimes::default(),
        max_behind_ms: 0,
    };
    ageing.begin(if uses_archive {
        ARCHIVED_HOURS
    } else {
        LOCAL_HOURS
    });
    for _ in 0..if uses_archive { EPISODES } else { 1 } {
        ageing.send();
        match ageing.rng.u8(..if uses_archive { 8 } else { 4 }) {
            0 => ageing.approach_expiry(),
            1 | 2 => ageing.step_one_clock(),
            3 => ageing.step_all_clocks(),
            4 => ageing.expire_and_recover(),
            _ => ageing.lose_segment(),
        }
        ageing.settle();
    }
    ageing.expire_all();
}

impl Ageing<'_> {
    fn set(&mut self) -> &mut Set {
        &mut self.world.sets[self.index]
    }

    fn begin(&mut self, hours: i64) {
        // The first leap would deliver waiting messages early.
        let model = self.set().model.clone();
        let last_due_ms = model
            .get()
            .messages
            .iter()
            .filter_map(|message| message.due_ms)
            .max();
        while Some(now_ms()) < last_due_ms {
            self.world.tick();
        }
        self.model.hours = hours;
        let queues = self.set().scenario.first_queues;
        self.call(&requests::create_topic(queues, hours));
        // The other set is finished, and would only cost time.
        for (index, set) in self.world.sets.iter_mut().enumerate() {
            if index != self.index {
                set.hosts.clear();
            }
        }
    }

    /// Repeats a request until the master acknowledges it.
    fn call(&mut self, request: &Command) {
        self.world.complete(self.index, |client| {
            let answer = client.call(request.clone());
            async { answer.await.ok() }
        });
    }

    /// As [`Ageing::call`]. A fault may end a first attempt between two of its steps.
    fn call_with_fault(&mut self, request: &Command) {
        if self.rng.bool() {
            let slow = Condition::Slow(Duration::from_millis(50));
            self.set().archive.get().objects.set(slow);
            self.world.complete(self.index, |client| {
                tokio::spawn(client.call(request.clone()));
                async { Some(()) }
            });
            (0..self.rng.u8(..6)).for_each(|_| self.world.tick());
            self.disturb();
        }
        self.call(request);
    }

    /// A restart, a failover or a new member.
    fn disturb(&mut self) {
        match self.rng.u8(..4) {
            0 => faults::hand_over(self.set()),
            1 => faults::replace_member(self.set()),
            _ => faults::kill(self.set()),
        }
        faults::mend_all(self.set());
    }

    fn send(&mut self) {
        for sent in self.world.complete(self.index, requests::send_batch) {
            self.set().note(format!("an ageing message is at {sent:?}"));
            match sent {
                Some(position) => self.model.add(position),
                None => self.model.failed_sends += 1,
            }
        }
    }

    /// Waits until the archive has all messages. Members may then delete them from their logs.
    fn upload(&mut self) {
        if !self.set().scenario.uses_archive {
            return;
        }
        // This asks for a snapshot, without which no file goes.
        faults::delete_old_files(self.set());
        for host in &self.set().hosts {
            host.flush();
        }
        self.elapse(MINUTE_MS);
        self.world.complete(self.index, |client| async {
            requests::status(client)
                .await
                .filter(|status| status.waiting_messages == 0)
        });
        faults::delete_old_files(self.set());
    }

    /// Tries to read each message, and fails if one is skipped too early.
    fn read(&mut self) {
        read(self.world, self.index, &mut self.model);
    }

    /// Reads until no reader stops, and nothing is left that has to expire.
    fn settle(&mut self) -> Vec<Reading> {
        let mut readings = Vec::new();
        self.world.repeat(self.index, |world| {
            readings = read(world, self.index, &mut self.model);
            self.model.missing(&readings)
        });
        readings
    }
}

fn read(world: &mut World, index: usize, model: &mut Lifetimes) -> Vec<Reading> {
    let positions = Vec::from_iter(model.messages.iter().map(|message| message.position));
    let readings = world.complete(index, |client| {
        requests::read_all(client, positions.clone())
    });
    world.sets[index].note(format!("the ageing messages are {readings:?}"));
    model.check(&readings);
    readings
}
