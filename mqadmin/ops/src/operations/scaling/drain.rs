//! `broker drain` and `broker resume`: moves producers away from a set, or back to it.
//!
//! For most topics it is enough to mark the set as draining or active. Two kinds of topic also need a resize, which is
//! planned as a `TopicMove`:
//!
//! - A topic that only the drained set can serve gets a placement at another set.
//! - An ordered topic's keys move to other queues, so its sends are paused until the old messages are consumed.
//!
//! `plan` finds these topics, and `execute_moves` then takes these steps:
//!
//! 1. Pause the ordered topics, and switch all moved topics to their new write queues.
//! 2. Change the set's state, and wait for producers to fetch the new routes.
//! 3. For a drain, seal the set, so that it refuses sends.
//! 4. Unpause each topic once its groups have no lag.
//!
//! An unfinished resize is recorded in its topic's catalog entry, with the set's name in `for_set`. After an
//! interruption, the same command continues from these records, and the opposite command undoes what was done.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::catalog::entries::{
    Placement, Placements, ResizeStep, SetEntry, SetState, TopicEntry,
};
use minimq_protocol::perm;

use super::moves::{TopicMove, paused_error};
use super::reopen::reopen;
use super::routes::wait_for_routes;
use super::session::{Session, concurrent_change_error};
use super::survey::TopicsSnapshot;
use crate::failure::Failure;
use crate::operations::order_config::parse_order_config;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Drain,
    Resume,
}

impl Direction {
    pub fn state(self) -> SetState {
        match self {
            Self::Drain => SetState::Draining,
            Self::Resume => SetState::Active,
        }
    }

    /// Whether an ordered topic has the placements that this direction aims for: no write queues at `set` after a
    /// drain, and some after a resume.
    fn is_goal_reached(self, set: &str, placements: &Placements) -> bool {
        let has_write_queues = placements.get(set).is_some_and(|at_set| at_set.write > 0);
        has_write_queues == (self == Self::Resume)
    }
}

/// Returns the topic moves that the drain or resume required.
pub async fn drain_or_resume(
    session: &Session<'_>,
    set: &str,
    direction: Direction,
) -> Result<Vec<TopicMove>, Failure> {
    check_transition(session, set, direction)?;
    // If an interrupted run in the opposite direction has paused topics but not yet switched their queues, cancel those
    // pauses.
    if !session.cx.dry_run {
        session
            .unpause_unswitched(&|_, resize| {
                resize.for_set.as_deref() == Some(set)
                    && !direction.is_goal_reached(set, &resize.to)
            })
            .await?;
    }
    session.wait_for_set(set).await?;
    // The set may have been retired with unconsumed messages. Make them readable again.
    if direction == Direction::Resume && session.require_broker_set(set)?.state == SetState::Retired
    {
        reopen(session, set).await?;
    }
    let mut moves = plan(session, set, direction).await?;
    if session.cx.dry_run {
        // Warn if a real run would have to wait: for a name server that is down, for a set that cannot host a topic, or
        // for lag that would make a pause long.
        session.warn_of_obstacle(&moves).await;
        return Ok(moves);
    }
    let undo_command = match direction {
        Direction::Drain => format!("broker resume {set}"),
        Direction::Resume => format!("broker drain {set}"),
    };
    let with_undo_hint = |failure| session.with_paused_topics(failure, &undo_command);
    execute_moves(session, set, direction, &moves)
        .await
        .map_err(with_undo_hint)?;
    if direction == Direction::Drain {
        // Plan again: the set accepted new topics until its state became draining.
        let late_moves = plan(session, set, direction).await?;
        execute_moves(session, set, direction, &late_moves)
            .await
            .map_err(with_undo_hint)?;
        moves.extend(late_moves);
    }
    Ok(moves)
}

/// Whether a topic with these placements has queues at `set`, and no other active set can take over the topic's sends.
pub(super) fn is_only_set(session: &Session<'_>, set: &str, placements: &Placements) -> bool {
    let takes_sends =
        |placement: &Placement| placement.write > 0 && perm::is_writable(placement.perm);
    placements.get(set).is_some_and(|at_set| {
        let mut others = placements
            .iter()
            .filter(|(other, _)| *other != set && session.is_active(other));
        // Another set can take over if it accepts the topic's sends. If `set` itself accepts none, there are no sends
        // to take over, so the other set only needs to have the topic.
        !others.any(|(_, placement)| takes_sends(placement) || !takes_sends(at_set))
    })
}

fn check_transition(session: &Session<'_>, set: &str, direction: Direction) -> Result<(), Failure> {
    let state = session.require_broker_set(set)?.state;
    if direction == Direction::Resume {
        return Ok(());
    }
    if state == SetState::Retired {
        return Err(Failure::Refused(format!("set {set} is retired already")));
    }
    if !session
        .all::<SetEntry>()?
        .keys()
        .any(|other| other != set && session.is_active(other))
    {
        return Err(no_other_set(set));
    }
    Ok(())
}

fn no_other_set(set: &str) -> Failure {
    Failure::Refused(format!(
        "no other active set can take the messages of {set}: start one first"
    ))
}

/// Fails if another command has paused this topic, and the topic has or will have queues at the set.
fn refuse_if_paused_by_other(set: &str, topic: &str, entry: &TopicEntry) -> Result<(), Failure> {
    match entry
        .resize
        .as_ref()
        .filter(|resize| entry.is_paused() && resize.for_set.as_deref() != Some(set))
    {
        Some(resize) if entry.sets.contains_key(set) || resize.to.contains_key(set) => {
            Err(paused_error(topic, resize))
        }
        _ => Ok(()),
    }
}

/// Plans a move for each topic that needs another set or a pause.
async fn plan(
    session: &Session<'_>,
    set: &str,
    direction: Direction,
) -> Result<Vec<TopicMove>, Failure> {
    let snapshot = TopicsSnapshot::take(session).await?;
    if let Some(topic) = session
        .ordered_topics
        .iter()
        .find(|topic| !snapshot.topics.contains_key(*topic))
    {
        return Err(Failure::NotFound(format!(
            "no topic {topic}: `mqadmin topic list` shows the topics"
        )));
    }
    // After the drain, some topics could be written only at sets that are down now. Wait for those sets to come back
    // and apply the catalog.
    if direction == Direction::Drain && session.is_active(set) {
        session
            .wait_until_applied(&stopped_alternative_sets(session, set, &snapshot), &[])
            .await?;
    }
    let other_active_sets = snapshot
        .running
        .keys()
        .filter(|other| *other != set && session.is_active(other));
    let write_queues_at = |set| {
        snapshot
            .topics
            .values()
            .filter_map(|entry| entry.sets.get(set))
            .map(|at_set| i64::from(at_set.write))
            .sum()
    };
    let mut planner = Planner {
        session,
        set,
        direction,
        snapshot: &snapshot,
        write_queues_by_set: other_active_sets
            .map(|other| (other.as_str(), write_queues_at(other)))
            .collect(),
    };
    let mut moves = Vec::new();
    for (topic, entry) in &snapshot.topics {
        refuse_if_paused_by_other(set, topic, entry)?;
        moves.extend(planner.plan(topic, entry)?);
    }
    Ok(moves)
}

/// Finds the topics that have write queues at `set` but at no other running set. Returns the stopped sets at which they
/// have write queues.
fn stopped_alternative_sets<'s>(
    session: &Session<'_>,
    set: &str,
    snapshot: &'s TopicsSnapshot,
) -> BTreeSet<&'s str> {
    let mut stopped_sets = BTreeSet::new();
    for entry in snapshot.topics.values() {
        let mut sets = session.write_queues(&entry.sets);
        if sets.remove(set).is_some()
            && !sets
                .keys()
                .any(|other| snapshot.running.contains_key(*other))
        {
            stopped_sets.extend(sets.into_keys());
        }
    }
    stopped_sets
}

struct Planner<'p> {
    session: &'p Session<'p>,
    set: &'p str,
    direction: Direction,
    snapshot: &'p TopicsSnapshot,
    /// The total number of write queues at each set that can take over topics.
    write_queues_by_set: BTreeMap<&'p str, i64>,
}

impl Planner<'_> {
    /// `None` if changing the set's state is enough for this topic.
    fn plan(&mut self, topic: &str, entry: &TopicEntry) -> Result<Option<TopicMove>, Failure> {
        let Self {
            session,
            set,
            direction,
            ..
        } = *self;
        let Some(at_set) = entry.sets.get(set).copied() else {
            return Ok(None);
        };
        // If an interrupted run has left the topic paused, start from that run's target.
        let unfinished = entry.resize.as_ref().filter(|_| entry.is_paused());
        let mut to = unfinished.map_or(&entry.sets, |resize| &resize.to).clone();
        let needs_other_set = direction == Direction::Drain && is_only_set(session, set, &to);
        if needs_other_set {
            self.place_elsewhere(topic, entry, at_set, &mut to)?;
        }
        let pauses = unfinished.is_some()
            || self.snapshot.is_ordered(topic)
                && (needs_other_set || self.moves_keys(topic, entry, at_set));
        if !pauses && !needs_other_set {
            return Ok(None);
        }
        // If the topic is paused, the move continues the interrupted run's resize, and keeps its `from` and its step.
        let mut topic_move = TopicMove::new(session, topic, entry, to, pauses)?;
        let resize = &mut topic_move.resize;
        resize.for_set = Some(set.to_owned());
        // If the interrupted run went in the opposite direction, undo it: the step `Aborting` makes the move end at
        // `from`, the placements before that run.
        if unfinished.is_some()
            && !direction.is_goal_reached(set, &resize.to)
            && direction.is_goal_reached(set, &resize.from)
        {
            resize.step = ResizeStep::Aborting;
        } else if pauses {
            // If the interrupted run was undoing the resize, go forward again.
            if resize.step == ResizeStep::Aborting {
                resize.step = ResizeStep::Switched;
            }
            // An abort restores `from`, so `from` must have the write queues that producers used before this move. At
            // an inactive set they used none, even if `updateTopic -c` has configured some there.
            if unfinished.is_none() && !session.is_active(set) {
                resize
                    .from
                    .insert(set.to_owned(), Placement { write: 0, ..at_set });
            }
            // A drain takes the set's write queues away. A resume makes all its readable queues writable.
            if !direction.is_goal_reached(set, &resize.to) {
                let write = if direction == Direction::Drain {
                    0
                } else {
                    at_set.read
                };
                resize
                    .to
                    .insert(set.to_owned(), Placement { write, ..at_set });
            }
        }
        Ok(Some(topic_move))
    }

    /// Whether draining or resuming the set changes the queue to which producers map a key of this topic.
    fn moves_keys(&self, topic: &str, entry: &TopicEntry, at_set: Placement) -> bool {
        let is_active = self.session.is_active(self.set);
        match self.direction {
            Direction::Drain => {
                let config = self
                    .snapshot
                    .order_configs
                    .get(topic)
                    .map_or("", String::as_str);
                // Producers use the set if the route offers it, or if the topic's order configuration names it.
                is_active && at_set.write > 0
                    || parse_order_config(config).any(|(set, count)| set == self.set && count > 0)
            }
            Direction::Resume => {
                // The set gets write queues back, unless a resize is removing it from the topic.
                let is_leaving = entry
                    .resize
                    .as_ref()
                    .is_some_and(|resize| !resize.to.contains_key(self.set));
                !is_active && !is_leaving && at_set.read > 0
            }
        }
    }

    /// Adds a placement like `at_set` at another set. Prefers a set that supports the topic's retention and filters,
    /// then one that lacks the topic, then the one with the fewest write queues.
    fn place_elsewhere(
        &mut self,
        topic: &str,
        entry: &TopicEntry,
        at_set: Placement,
        placements: &mut Placements,
    ) -> Result<(), Failure> {
        let best_set = self
            .write_queues_by_set
            .iter_mut()
            .min_by_key(|(other, queues)| {
                let is_unfit = !self.snapshot.running[**other].can_host(topic, entry);
                (is_unfit, placements.contains_key(**other), **queues)
            });
        let (other, queues) = best_set.ok_or_else(|| no_other_set(self.set))?;
        *queues += i64::from(at_set.write);
        let read = placements
            .get(*other)
            .map_or(0, |old| old.read)
            .max(at_set.read);
        placements.insert((*other).to_owned(), Placement { read, ..at_set });
        Ok(())
    }
}

/// Takes the four steps listed at the top of this file.
async fn execute_moves(
    session: &Session<'_>,
    set: &str,
    direction: Direction,
    moves: &[TopicMove],
) -> Result<(), Failure> {
    session.switch(moves).await?;
    set_state(session, set, direction).await?;
    // Wait until all name servers know the new state. The topic that is named after the set shows the state: its route
    // has one write queue while the set is active, and none otherwise.
    let expected_queues = BTreeMap::from_iter((direction == Direction::Resume).then_some((set, 1)));
    wait_for_routes(session, &BTreeMap::from([(set, expected_queues)])).await?;
    // A sealed set refuses sends, so producers must have the new routes first.
    let seals = direction == Direction::Drain && !session.require_broker_set(set)?.sealed;
    if seals || moves.iter().any(TopicMove::pauses) {
        session.propagate_routes(moves).await?;
    }
    session
        .edit_catalog(&|edits| {
            let mut entry = session.require_broker_set(set)?;
            if entry.state != direction.state() {
                return Err(concurrent_change_error(set));
            }
            entry.sealed = direction == Direction::Drain;
            // An urgent edit is accepted even if the catalog is full.
            edits.is_urgent = true;
            edits.set(set, &entry);
            Ok(())
        })
        .await?;
    session.wait_for_set(set).await?;
    session.unpause(moves).await
}

async fn set_state(session: &Session<'_>, set: &str, direction: Direction) -> Result<(), Failure> {
    session
        .edit_catalog(&|edits| {
            let entry = session.require_broker_set(set)?;
            if entry.state == direction.state() {
                return Ok(());
            }
            check_transition(session, set, direction)?;
            for (topic, entry) in session.all::<TopicEntry>()? {
                refuse_if_paused_by_other(set, &topic, &entry)?;
            }
            // The checks above rely on entries that this edit does not write, so any concurrent change of the catalog
            // must cause a retry.
            edits.needs_same_revision = true;
            edits.is_urgent = true;
            edits.set(
                set,
                &SetEntry {
                    state: direction.state(),
                    sealed: false,
                    ..entry
                },
            );
            Ok(())
        })
        .await
}
