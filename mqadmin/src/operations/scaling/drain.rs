//! Takes producers away from a set, and brings them back.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::internal::catalog::entries::{
    Placement, Placements, ResizeStep, SetEntry, SetState, TopicEntry,
};
use minimq_protocol::perm;

use super::moves::{Move, busy};
use super::reopen::reopen;
use super::routes::wait_for_routes;
use super::session::{Session, taken_over};
use super::survey::Survey;
use crate::failure::Failure;
use crate::operations::order_config::parse_order_config;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Drain,
    Resume,
}

impl Direction {
    pub(crate) fn state(self) -> SetState {
        match self {
            Self::Drain => SetState::Draining,
            Self::Resume => SetState::Active,
        }
    }

    /// Whether an ordered topic with these placements needs no change.
    fn is_reached(self, set: &str, placements: &Placements) -> bool {
        placements.get(set).is_some_and(|own| own.write > 0) == (self == Self::Resume)
    }
}

/// Returns the changes of topics.
pub(crate) async fn turn(
    session: &Session<'_>,
    set: &str,
    direction: Direction,
) -> Result<Vec<Move>, Failure> {
    check_sets(session, set, direction)?;
    if !session.cx.dry_run {
        session
            .open_unswitched(&|_, resize| {
                resize.for_set.as_deref() == Some(set) && !direction.is_reached(set, &resize.to)
            })
            .await?;
    }
    session.wait_for_set(set).await?;
    if direction == Direction::Resume && session.set(set)?.state == SetState::Retired {
        reopen(session, set).await?;
    }
    let mut moves = plan(session, set, direction).await?;
    if session.cx.dry_run {
        session.warn_of_obstacle(&moves).await;
        return Ok(moves);
    }
    let undo = match direction {
        Direction::Drain => format!("broker resume {set}"),
        Direction::Resume => format!("broker drain {set}"),
    };
    let stopped = |failure| session.with_paused_topics(failure, &undo);
    take_steps(session, set, direction, &moves)
        .await
        .map_err(stopped)?;
    if direction == Direction::Drain {
        // The set took new topics until it was draining.
        let late = plan(session, set, direction).await?;
        take_steps(session, set, direction, &late)
            .await
            .map_err(stopped)?;
        moves.extend(late);
    }
    Ok(moves)
}

/// Whether no active set can stand in for this one.
pub(super) fn is_only_set(session: &Session<'_>, set: &str, placements: &Placements) -> bool {
    let takes_sends =
        |placement: &Placement| placement.write > 0 && perm::is_writable(placement.perm);
    placements.get(set).is_some_and(|own| {
        let mut others = placements
            .iter()
            .filter(|(other, _)| *other != set && session.is_active(other));
        !others.any(|(_, placement)| takes_sends(placement) || !takes_sends(own))
    })
}

fn check_sets(session: &Session<'_>, set: &str, direction: Direction) -> Result<(), Failure> {
    let state = session.set(set)?.state;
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

/// Refuses a topic of the set that something else has paused.
fn check_pause(set: &str, topic: &str, entry: &TopicEntry) -> Result<(), Failure> {
    match entry
        .resize
        .as_ref()
        .filter(|resize| entry.is_paused() && resize.for_set.as_deref() != Some(set))
    {
        Some(resize) if entry.sets.contains_key(set) || resize.to.contains_key(set) => {
            Err(busy(topic, resize))
        }
        _ => Ok(()),
    }
}

async fn plan(
    session: &Session<'_>,
    set: &str,
    direction: Direction,
) -> Result<Vec<Move>, Failure> {
    let survey = Survey::take(session).await?;
    if let Some(topic) = session
        .ordered_topics
        .iter()
        .find(|topic| !survey.topics.contains_key(*topic))
    {
        return Err(Failure::NotFound(format!(
            "no topic {topic}: `mqadmin topic list` shows the topics"
        )));
    }
    if direction == Direction::Drain && session.is_active(set) {
        session
            .wait_until_applied(&stopped_stand_ins(session, set, &survey), &[])
            .await?;
    }
    let others = survey
        .running
        .keys()
        .filter(|other| *other != set && session.is_active(other));
    let queues_at = |set| {
        survey
            .topics
            .values()
            .filter_map(|entry| entry.sets.get(set))
            .map(|own| i64::from(own.write))
            .sum()
    };
    let mut planner = Planner {
        session,
        set,
        direction,
        survey: &survey,
        queues: others
            .map(|other| (other.as_str(), queues_at(other)))
            .collect(),
    };
    let mut moves = Vec::new();
    for (topic, entry) in &survey.topics {
        check_pause(set, topic, entry)?;
        moves.extend(planner.plan(topic, entry)?);
    }
    Ok(moves)
}

/// The other sets of the topics that only this set can take at the moment.
fn stopped_stand_ins<'s>(
    session: &Session<'_>,
    set: &str,
    survey: &'s Survey,
) -> BTreeSet<&'s str> {
    let mut stopped = BTreeSet::new();
    for entry in survey.topics.values() {
        let mut sets = session.write_queues(&entry.sets);
        if sets.remove(set).is_some()
            && !sets.keys().any(|other| survey.running.contains_key(*other))
        {
            stopped.extend(sets.into_keys());
        }
    }
    stopped
}

struct Planner<'p> {
    session: &'p Session<'p>,
    set: &'p str,
    direction: Direction,
    survey: &'p Survey,
    /// The write queues of the sets that can take topics.
    queues: BTreeMap<&'p str, i64>,
}

impl Planner<'_> {
    fn plan(&mut self, topic: &str, entry: &TopicEntry) -> Result<Option<Move>, Failure> {
        let Self {
            session,
            set,
            direction,
            ..
        } = *self;
        let Some(own) = entry.sets.get(set).copied() else {
            return Ok(None);
        };
        let unfinished = entry.resize.as_ref().filter(|_| entry.is_paused());
        let mut to = unfinished.map_or(&entry.sets, |resize| &resize.to).clone();
        let needs_other_set = direction == Direction::Drain && is_only_set(session, set, &to);
        if needs_other_set {
            self.place_elsewhere(topic, entry, own, &mut to)?;
        }
        let pauses = unfinished.is_some()
            || self.survey.is_ordered(topic)
                && (needs_other_set || self.moves_keys(topic, entry, own));
        if !pauses && !needs_other_set {
            return Ok(None);
        }
        let mut change = Move::new(session, topic, entry, to, pauses)?;
        let resize = &mut change.resize;
        resize.for_set = Some(set.to_owned());
        if unfinished.is_some()
            && !direction.is_reached(set, &resize.to)
            && direction.is_reached(set, &resize.from)
        {
            resize.step = ResizeStep::Aborting;
        } else if pauses {
            if resize.step == ResizeStep::Aborting {
                resize.step = ResizeStep::Switched;
            }
            // `updateTopic -c` may have given a draining set write queues, which no producer has seen.
            if unfinished.is_none() && !session.is_active(set) {
                resize
                    .from
                    .insert(set.to_owned(), Placement { write: 0, ..own });
            }
            if !direction.is_reached(set, &resize.to) {
                let write = if direction == Direction::Drain {
                    0
                } else {
                    own.read
                };
                resize.to.insert(set.to_owned(), Placement { write, ..own });
            }
        }
        Ok(Some(change))
    }

    fn moves_keys(&self, topic: &str, entry: &TopicEntry, own: Placement) -> bool {
        let is_active = self.session.is_active(self.set);
        match self.direction {
            Direction::Drain => {
                let config = self
                    .survey
                    .order_configs
                    .get(topic)
                    .map_or("", String::as_str);
                is_active && own.write > 0
                    || parse_order_config(config).any(|(set, count)| set == self.set && count > 0)
            }
            Direction::Resume => {
                let is_leaving = entry
                    .resize
                    .as_ref()
                    .is_some_and(|resize| !resize.to.contains_key(self.set));
                !is_active && !is_leaving && own.read > 0
            }
        }
    }

    fn place_elsewhere(
        &mut self,
        topic: &str,
        entry: &TopicEntry,
        own: Placement,
        placements: &mut Placements,
    ) -> Result<(), Failure> {
        let emptiest = self.queues.iter_mut().min_by_key(|(other, queues)| {
            let is_unfit = !self.survey.running[**other].suits(topic, entry);
            (is_unfit, placements.contains_key(**other), **queues)
        });
        let (other, queues) = emptiest.ok_or_else(|| no_other_set(self.set))?;
        *queues += i64::from(own.write);
        let read = placements
            .get(*other)
            .map_or(0, |old| old.read)
            .max(own.read);
        placements.insert((*other).to_owned(), Placement { read, ..own });
        Ok(())
    }
}

async fn take_steps(
    session: &Session<'_>,
    set: &str,
    direction: Direction,
    moves: &[Move],
) -> Result<(), Failure> {
    session.switch(moves).await?;
    set_state(session, set, direction).await?;
    // Each set has a topic of its own name with one queue, which shows whether a name server knows its state.
    let own_queues = BTreeMap::from_iter((direction == Direction::Resume).then_some((set, 1)));
    wait_for_routes(session, &BTreeMap::from([(set, own_queues)])).await?;
    let seals = direction == Direction::Drain && !session.set(set)?.sealed;
    if seals || moves.iter().any(Move::pauses) {
        session.spread_routes(moves).await?;
    }
    session
        .change(&|edits| {
            let mut entry = session.set(set)?;
            if entry.state != direction.state() {
                return Err(taken_over(set));
            }
            entry.sealed = direction == Direction::Drain;
            edits.is_urgent = true;
            edits.set(set, &entry);
            Ok(())
        })
        .await?;
    session.wait_for_set(set).await?;
    session.open(moves).await
}

async fn set_state(session: &Session<'_>, set: &str, direction: Direction) -> Result<(), Failure> {
    session
        .change(&|edits| {
            let entry = session.set(set)?;
            if entry.state == direction.state() {
                return Ok(());
            }
            check_sets(session, set, direction)?;
            for (topic, entry) in session.all::<TopicEntry>()? {
                check_pause(set, &topic, &entry)?;
            }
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
