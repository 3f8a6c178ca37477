//! The workload. An actor is an `async fn(Client) -> Option<()>`: it sends requests, checks the answers, and records in
//! the model what the broker has guaranteed.
//!
//! To add an actor, list it in [`ALL`]. State that must outlive one run of an actor goes into `ActorState`.

mod dead_letters;
mod locks;
mod operators;
mod producers;
mod pulls;
mod receives;
mod releases;
mod transactions;
mod users;

use fastrand::Rng;
use futures_util::future::BoxFuture;

use super::client::Client;
use super::model::{FILTERED_GROUP, GROUPS, PULL_GROUP, RECREATED_GROUP, TOPICS};
use super::now_ms;

pub(super) use dead_letters::INSPECTOR_GROUP;
pub(super) use operators::group_request;
pub(super) use pulls::QueueReader;
pub(super) use transactions::SimulatedProducers;
pub(super) use users::log_in_all;

pub(super) type Actor = fn(Client) -> BoxFuture<'static, Option<()>>;

macro_rules! actor {
    ($function:path) => {
        |client| Box::pin($function(client))
    };
}

/// The actors, each with its relative frequency. Each simulation run (seed) uses a random two thirds of them.
const ALL: &[(Actor, usize)] = &[
    (SEND, 2),
    (actor!(producers::send_again), 3),
    (actor!(producers::send_changed), 1),
    (actor!(producers::send_with_delay_level), 2),
    (actor!(producers::send_with_priority), 2),
    (actor!(producers::send_timer), 2),
    (actor!(producers::send_and_recall), 1),
    (actor!(transactions::send), 2),
    (actor!(transactions::send_duplicates), 1),
    (actor!(transactions::answer_checks), 1),
    (actor!(pulls::pull), 6),
    (actor!(pulls::pull_on), 2),
    (actor!(pulls::seek_back), 1),
    (actor!(pulls::heartbeat), 1),
    (actor!(receives::receive), 6),
    (actor!(releases::consume_as_old_member), 2),
    (actor!(locks::lock_or_unlock), 1),
    (actor!(dead_letters::replay), 1),
    (actor!(operators::change_topic), 1),
    (actor!(operators::purge), 1),
    (actor!(operators::change_group), 1),
    (actor!(operators::change_account_quota), 1),
    (actor!(operators::deploy_filter), 1),
    (actor!(operators::set_offset_beyond_end), 1),
];

pub(super) const SEND: Actor = actor!(producers::send);
const CHANGE_USERS: Actor = actor!(users::change);
/// Creates the topics and groups. The simulation reruns this actor until it has succeeded.
pub(super) const SET_UP: Actor = actor!(operators::set_up);
/// Actors that run repeatedly after fault injection has ended, until all expected messages are delivered.
pub(super) const FINAL_ACTORS: &[Actor] = &[actor!(transactions::answer_checks), actor!(drain)];

#[derive(Default)]
pub(super) struct ActorState {
    resendable_drafts: Vec<producers::Draft>,
    pending_transactions: Vec<transactions::HalfMessage>,
    pub(super) receives: receives::ReceiveState,
    running_offsets: pulls::RunningOffsets,
    locks: locks::LockState,
    operators: operators::OperatorState,
    users: Vec<users::UserState>,
}

/// Picks a random subset of the actors for one seed. Each is listed as many times as its frequency in `ALL` says.
pub(super) fn choose(rng: &mut Rng) -> Vec<Actor> {
    let used = ALL.iter().filter(|_| rng.u8(..3) > 0);
    used.flat_map(|(actor, weight)| std::iter::repeat_n(*actor, *weight))
        .chain([SEND, CHANGE_USERS, CHANGE_USERS])
        .collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ConsumeStyle {
    /// Fetches small batches, and fails to process some messages.
    Flaky,
    /// Fetches large batches, and processes every message.
    Reliable,
}

impl ConsumeStyle {
    fn batch_size(self, rng: &mut Rng) -> i32 {
        match self {
            Self::Flaky => rng.i32(1..6),
            Self::Reliable => 32,
        }
    }
}

/// Lets each group consume the topics from which it must still get messages. `PULL_GROUP` pulls. `FILTERED_GROUP` and
/// `RECREATED_GROUP`, which have both pulled and received so far, now use only one of the two modes. All other
/// groups receive.
async fn drain(mut client: Client) -> Option<()> {
    let model = client.model.clone();
    let model = model.get();
    // A coin flip that gives the same result on each call, since the number of messages no longer changes.
    let prefers_pulls = model.messages.len().is_multiple_of(2);
    for group in GROUPS {
        for topic in TOPICS {
            let messages = model.messages.iter().enumerate();
            let undelivered = messages.filter(|(number, message)| {
                message.topic == topic && model.must_still_deliver(group, *number)
            });
            // Skip the topic if nothing is left, or until its last message is due. A message without a due time is in
            // an uncommitted transaction.
            let last_due_ms = undelivered
                .map(|(_, message)| message.due_ms.unwrap_or(i64::MAX))
                .max();
            if last_due_ms.is_none_or(|due_ms| due_ms > now_ms()) {
                continue;
            }
            if group == PULL_GROUP
                || [FILTERED_GROUP, RECREATED_GROUP].contains(&group) && prefers_pulls
            {
                tokio::spawn(pulls::drain(client.fork(), group, topic));
            } else {
                tokio::spawn(receives::drain(client.fork(), group, topic));
            }
            tokio::spawn(dead_letters::read(client.fork(), group));
        }
    }
    Some(())
}
