//! Clients and operators. An actor is an `async fn(Client) -> Option<()>` that sends frames, checks the answers, and records in the
//! model what it was promised. With `?` it gives up, as after a refusal or a lost connection.
//!
//! To add one, name it in [`ALL`]. What it has to remember between its runs goes into [`Notes`].

mod dead_letters;
mod locks;
mod operators;
mod producers;
mod pulls;
mod receives;
mod transactions;
mod users;

use fastrand::Rng;
use futures_util::future::BoxFuture;

use super::client::Client;
use super::model::{CHANGING, FILTERED, GROUPS, PULLING, TOPICS};
use super::now_ms;

pub(super) use dead_letters::INSPECTOR;
pub(super) use operators::group_request;
pub(super) use pulls::Reader;
pub(super) use transactions::SimulatedProducers;
pub(super) use users::log_in_all;

pub(super) type Actor = fn(Client) -> BoxFuture<'static, Option<()>>;

macro_rules! actor {
    ($function:path) => {
        |client| Box::pin($function(client))
    };
}

/// The actors, each with its weight. A seed uses about two thirds of them.
const ALL: &[(Actor, usize)] = &[
    (SEND, 2),
    (actor!(producers::send_again), 3),
    (actor!(producers::send_changed), 1),
    (actor!(producers::send_with_level), 2),
    (actor!(producers::send_with_priority), 2),
    (actor!(producers::send_timer), 2),
    (actor!(producers::send_and_recall), 1),
    (actor!(transactions::send), 2),
    (actor!(transactions::send_twins), 1),
    (actor!(transactions::answer_checks), 1),
    (actor!(pulls::pull), 6),
    (actor!(pulls::heartbeat), 1),
    (actor!(receives::receive), 6),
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
/// Runs until the model says that the set is set up.
pub(super) const SET_UP: Actor = actor!(operators::set_up);
/// These run after the faults, until nothing is missing.
pub(super) const AT_THE_END: &[Actor] = &[actor!(transactions::answer_checks), actor!(drain)];

/// What actors remember between their runs.
#[derive(Default)]
pub(super) struct Notes {
    repeatable: Vec<producers::Draft>,
    questions: Vec<transactions::Half>,
    pub(super) receives: receives::Notes,
    locks: locks::Notes,
    operators: operators::Notes,
    users: Vec<users::User>,
}

/// The actors of a seed, each as often as its weight says.
pub(super) fn choose(rng: &mut Rng) -> Vec<Actor> {
    let used = ALL.iter().filter(|_| rng.u8(..3) > 0);
    used.flat_map(|(actor, weight)| std::iter::repeat_n(*actor, *weight))
        .chain([SEND, CHANGE_USERS, CHANGE_USERS])
        .collect()
}

/// How a consumer treats its messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Manner {
    /// It takes few, and fails at some.
    Careless,
    /// It takes many, and handles all.
    Thorough,
}

impl Manner {
    fn count(self, rng: &mut Rng) -> i32 {
        match self {
            Self::Careless => rng.i32(1..6),
            Self::Thorough => 32,
        }
    }
}

/// Each group consumes the topics in which it lacks messages. Those that have pulled and received in turn now keep to one way.
async fn drain(mut client: Client) -> Option<()> {
    let model = client.model.clone();
    let model = model.get();
    let prefers_pulls = model.messages.len().is_multiple_of(2);
    for group in GROUPS {
        for topic in TOPICS {
            let messages = model.messages.iter().enumerate();
            let owed = messages
                .filter(|(number, message)| message.topic == topic && model.owes(group, *number));
            // Asking before the last one is due would only cost time.
            if owed
                .map(|(_, message)| message.due_ms.unwrap_or(i64::MAX))
                .max()
                .is_none_or(|due_ms| due_ms > now_ms())
            {
                continue;
            }
            if group == PULLING || [FILTERED, CHANGING].contains(&group) && prefers_pulls {
                tokio::spawn(pulls::drain(client.fork(), group, topic));
            } else {
                tokio::spawn(receives::drain(client.fork(), group, topic));
            }
            tokio::spawn(dead_letters::read(client.fork(), group));
        }
    }
    Some(())
}
