//! The steps that give topics other placements. All topics of one command share their waits.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::internal::catalog::entries::{
    Placement, Placements, Resize, ResizeStep, TopicEntry,
};
use minimq_protocol::internal::remains::{Remainder, Remains, RemainsQuery};

use super::fitness::Fitness;
use super::routes::{KeyMapping, check_name_servers, store_order_configs, wait_for_routes};
use super::session::{Session, not_yet, taken_over};
use crate::failure::Failure;
use crate::output::report;
use crate::queries::remains::summary;

/// The change of one topic.
pub(crate) struct Move {
    pub(crate) topic: String,
    /// The entry from which it was planned.
    seen: TopicEntry,
    /// Whether the catalog has that entry. A topic that first use has created has none.
    has_entry: bool,
    /// With the step at which this run begins.
    pub(super) resize: Resize,
}

impl Move {
    /// A new resize, or the rest of the one that has paused the topic.
    pub(super) fn new(
        session: &Session<'_>,
        topic: &str,
        seen: &TopicEntry,
        to: Placements,
        pauses: bool,
    ) -> Result<Self, Failure> {
        let resize = seen
            .resize
            .clone()
            .filter(|_| seen.is_paused())
            .unwrap_or_else(|| Resize {
                from: seen.sets.clone(),
                step: if pauses {
                    ResizeStep::Closed
                } else {
                    ResizeStep::Shrinking
                },
                ..Resize::default()
            });
        Ok(Self {
            topic: topic.to_owned(),
            seen: seen.clone(),
            has_entry: session.get::<TopicEntry>(topic)?.is_some(),
            resize: Resize {
                to,
                owner: session.owner,
                ..resize
            },
        })
    }

    pub(crate) fn pauses(&self) -> bool {
        self.resize.step != ResizeStep::Shrinking
    }

    fn aborts(&self) -> bool {
        self.resize.step == ResizeStep::Aborting
    }

    /// The placements in the end.
    pub(crate) fn target(&self) -> &Placements {
        if self.aborts() {
            &self.resize.from
        } else {
            &self.resize.to
        }
    }

    /// The target, with the queues that go still readable.
    pub(super) fn switched(&self) -> Placements {
        with_readable(self.target(), &self.resize.from)
    }

    /// The old placements, with the queues that come already readable.
    fn widened(&self) -> Placements {
        with_readable(&self.seen.sets, self.target())
    }

    fn grows(&self) -> bool {
        self.target().keys().any(|set| self.grows_at(set))
    }

    fn grows_at(&self, set: &str) -> bool {
        let write_queues = |placements: &Placements| placements.get(set).map_or(0, |own| own.write);
        write_queues(self.target()) > write_queues(&self.seen.sets)
    }

    /// The sets that have the topic before or afterwards.
    fn sets(&self) -> impl Iterator<Item = &str> {
        self.resize
            .from
            .keys()
            .chain(self.target().keys())
            .map(String::as_str)
    }

    /// The topic's entry, or the one that it is about to get.
    fn entry(&self, session: &Session<'_>) -> Result<TopicEntry, Failure> {
        session
            .get(&self.topic)?
            .or_else(|| (!self.has_entry).then(|| self.seen.clone()))
            .ok_or_else(|| taken_over(&self.topic))
    }

    /// Whether no other command has changed the placements since this change was planned.
    fn is_based_on(&self, entry: &TopicEntry) -> bool {
        entry.resize == self.seen.resize
            && (entry.sets == self.seen.sets || entry.sets == self.widened())
    }

    pub(super) fn shrinks(&self) -> bool {
        self.switched() != *self.target()
    }

    /// The entry's resize once sends go on.
    fn rest(&self) -> Option<Resize> {
        self.shrinks().then(|| Resize {
            step: ResizeStep::Shrinking,
            ..self.resize.clone()
        })
    }

    fn key_mapping(&self, session: &Session<'_>) -> KeyMapping<'_> {
        let Resize {
            from, to, for_set, ..
        } = &self.resize;
        let mut queues = session.write_queues(self.target());
        // A set that is resumed becomes active only after the switch.
        let own = for_set
            .as_deref()
            .and_then(|set| Some((set, self.target().get(set)?.write)));
        queues.extend(own.filter(|(_, count)| *count > 0));
        let loses_a_set = from
            .keys()
            .chain(to.keys())
            .any(|set| !queues.contains_key(set.as_str()));
        KeyMapping {
            topic: &self.topic,
            queues,
            loses_a_set,
        }
    }
}

/// Adds the queues of `others` for consumers only.
fn with_readable(placements: &Placements, others: &Placements) -> Placements {
    let mut placements = placements.clone();
    for (set, other) in others.iter() {
        let own = placements
            .entry(set.clone())
            .or_insert(Placement { write: 0, ..*other });
        own.read = own.read.max(other.read);
    }
    placements
}

/// Refuses a topic that another kind of command has paused.
pub(super) fn busy(topic: &str, resize: &Resize) -> Failure {
    Failure::Refused(match &resize.for_set {
        Some(set) => format!(
            "topic {topic} is paused for set {set}: first finish `mqadmin broker drain {set}` or `mqadmin broker resume {set}`"
        ),
        None if resize.step == ResizeStep::Aborting => format!(
            "a resize of {topic} is being undone: first finish `mqadmin topic resize {topic} --abort`"
        ),
        None => format!(
            "another resize of {topic} is under way: finish it with `mqadmin topic resize {topic}`, or add --abort"
        ),
    })
}

pub(super) fn replace_placements(entry: &mut TopicEntry, placements: &Placements) {
    for set in entry.sets.clone().keys() {
        entry.leave(set);
    }
    for (set, placement) in placements.iter() {
        entry.place(set, *placement);
    }
}

impl Session<'_> {
    /// Pauses the ordered topics, and gives all topics their new write counts.
    pub(super) async fn switch(&self, moves: &[Move]) -> Result<(), Failure> {
        self.wait_until_applied(&sets_of(moves), &[]).await?;
        self.until(async || self.check(moves).await).await?;
        self.prepare_broadcasters(moves).await?;
        self.claim(moves).await?;
        let paused = Vec::from_iter(moves.iter().filter(|one| one.pauses()));
        for one in paused.iter().filter(|one| !one.aborts()) {
            report::warn(&format!(
                "sends to {} are paused, and stay so if this command is interrupted",
                one.topic
            ));
        }
        let topics = Vec::from_iter(moves.iter().map(|one| one.topic.as_str()));
        self.wait_until_applied(&sets_of(moves), &[]).await?;
        // From here on, producers may have seen the new queues, and an abort has to wait for them too.
        self.edit_own(&paused, &|_, entry| {
            if let Some(resize) = entry
                .resize
                .as_mut()
                .filter(|resize| resize.step == ResizeStep::Closed)
            {
                resize.step = ResizeStep::Switched;
            }
        })
        .await?;
        // Before the routes: producers read the order configuration when their route changes.
        self.store_key_mappings(moves).await?;
        self.edit_own(&paused, &|one, entry| {
            replace_placements(entry, &one.switched())
        })
        .await?;
        self.wait_until_applied(&sets_of(moves), &topics).await?;
        self.wait_for_new_routes(moves).await
    }

    /// Waits until all producers use the new queues.
    pub(super) async fn spread_routes(&self, moves: &[Move]) -> Result<(), Failure> {
        loop {
            self.wait_for_new_routes(moves).await?;
            self.wait_for_clients(self.args.route_wait, "producers to fetch the new routes")
                .await?;
            // A command that was taken over may have written its order configuration late.
            if !self.store_key_mappings(moves).await? {
                return Ok(());
            }
        }
    }

    /// Lets the sends to each topic go on as soon as its groups have no lag.
    pub(super) async fn open(&self, moves: &[Move]) -> Result<(), Failure> {
        let mut paused = Vec::from_iter(moves.iter().filter(|one| one.pauses()));
        while !paused.is_empty() {
            let ready = self
                .until(async || {
                    let lag = self.lag(&paused).await?;
                    let lagging =
                        BTreeSet::from_iter(lag.iter().filter_map(|item| item.topic.as_ref()));
                    let ready =
                        Vec::from_iter(paused.extract_if(.., |one| !lagging.contains(&one.topic)));
                    if ready.is_empty() {
                        return not_yet(format!(
                            "the old queues are not consumed (see --ignore-group and --ignore-unread): {}",
                            summary(&lag)
                        ));
                    }
                    Ok(ready)
                })
                .await?;
            self.finish_own(&ready, &|one, entry| entry.resize = one.rest())
                .await?;
        }
        self.wait_until_applied(&sets_of(moves), &[]).await
    }

    /// Opens the paused topics that `is_meant` chooses, if nothing else about them has changed yet.
    pub(super) async fn open_unswitched(
        &self,
        is_meant: &dyn Fn(&str, &Resize) -> bool,
    ) -> Result<(), Failure> {
        self.change(&|edits| {
            for (topic, mut entry) in self.all::<TopicEntry>()? {
                if entry.resize.take().is_some_and(|resize| {
                    resize.step == ResizeStep::Closed && is_meant(&topic, &resize)
                }) {
                    edits.set(&topic, &entry);
                }
            }
            Ok(())
        })
        .await
    }

    /// For a dry run, which does not wait.
    pub(super) async fn warn_of_obstacle(&self, moves: &[Move]) {
        if let Err(failure) = self.check(moves).await {
            report::warn(&format!(
                "warning: the command would wait: {}",
                failure.describe()
            ));
        }
    }

    /// Fails if these changes cannot begin yet.
    async fn check(&self, moves: &[Move]) -> Result<(), Failure> {
        let mut open = Vec::from_iter(moves.iter().filter(|one| !one.seen.is_paused()));
        // A topic that is paused already must not wait for them.
        if !open.is_empty() && open.len() == moves.len() {
            check_name_servers(self).await?;
        }
        self.check_fitness(&open).await?;
        open.retain(|one| one.pauses());
        let (mut running, lag): (Vec<_>, Vec<_>) = self
            .lag(&open)
            .await?
            .into_iter()
            .partition(|item| item.has_members);
        running.retain(|item| item.count > self.args.max_lag.into());
        if !running.is_empty() {
            return not_yet(format!(
                "the pause would be long, so it waits for a smaller lag (see --max-lag): {}",
                summary(&running)
            ));
        }
        if lag.is_empty() {
            return Ok(());
        }
        if lag.iter().all(|item| item.group.is_none()) {
            return not_yet(format!(
                "no group reads these messages yet, so start one or add --ignore-unread: {}",
                summary(&lag)
            ));
        }
        not_yet(format!(
            "stopped groups would hold up the pause, so start them or name them in --ignore-group: {}",
            summary(&lag)
        ))
    }

    async fn check_fitness(&self, moves: &[&Move]) -> Result<(), Failure> {
        let mut by_set = BTreeMap::new();
        for one in moves {
            for set in one.sets().filter(|set| !self.is_lost(set)) {
                if !by_set.contains_key(set) {
                    by_set.insert(
                        set,
                        Fitness::ask(self, set, &self.master(set).await?).await?,
                    );
                }
                // Also at the old sets: the switch would wait in vain for one that cannot apply the topic's entry.
                by_set[set].check_retention(&one.topic, &one.seen)?;
                if one.grows_at(set) {
                    by_set[set].check_filters(&one.topic)?;
                }
            }
        }
        Ok(())
    }

    /// A broadcasting member starts at the end of a queue that it does not know, so it has to find the new ones while they are empty.
    async fn prepare_broadcasters(&self, moves: &[Move]) -> Result<(), Failure> {
        let mut growing = Vec::from_iter(
            moves
                .iter()
                .filter(|one| one.grows() && !one.seen.is_paused()),
        );
        let topics = self
            .until(async || self.unconsumed(&growing).await)
            .await?
            .broadcast_topics;
        growing.retain(|one| topics.contains(&one.topic));
        if growing.is_empty() {
            return Ok(());
        }
        // Only the members keep their offsets, so no broker knows of a stopped one.
        self.cx.reach.warn("a broadcasting group reads the topic: its stopped members miss what the new queues get until they start".to_owned());
        self.change(&|edits| {
            for one in &growing {
                let mut entry = one.entry(self)?;
                if !one.is_based_on(&entry) {
                    return Err(taken_over(&one.topic));
                }
                replace_placements(&mut entry, &one.widened());
                edits.set(&one.topic, &entry);
            }
            Ok(())
        })
        .await?;
        self.wait_until_applied(
            &sets_of(moves),
            &Vec::from_iter(topics.iter().map(String::as_str)),
        )
        .await?;
        // A stock member fetches its route, and rebalances up to 20 s later.
        self.wait_for_clients(
            self.args.route_wait.saturating_mul(2),
            "broadcasting groups to find the new queues",
        )
        .await
    }

    /// Stores the first step. A topic without order is switched at once.
    async fn claim(&self, moves: &[Move]) -> Result<(), Failure> {
        self.change(&|edits| {
            for one in moves {
                let current = one.entry(self)?;
                let mut entry = TopicEntry {
                    resize: Some(one.resize.clone()),
                    ..current.clone()
                };
                if !one.pauses() {
                    replace_placements(&mut entry, &one.switched());
                    entry.resize = one.rest();
                }
                if current != entry && !one.is_based_on(&current) {
                    return Err(taken_over(&one.topic));
                }
                edits.set(&one.topic, &entry);
            }
            Ok(())
        })
        .await?;
        let owned = moves.iter().filter(|one| one.pauses() || one.shrinks());
        self.owned
            .borrow_mut()
            .extend(owned.map(|one| one.topic.clone()));
        Ok(())
    }

    async fn edit_own(
        &self,
        moves: &[&Move],
        edit: &dyn Fn(&Move, &mut TopicEntry),
    ) -> Result<(), Failure> {
        self.change(&|edits| {
            // A full catalog must not keep a topic paused.
            edits.is_urgent = true;
            for one in moves {
                let mut entry: TopicEntry = self
                    .get(&one.topic)?
                    .ok_or_else(|| taken_over(&one.topic))?;
                if self.owns(&entry) {
                    edit(one, &mut entry);
                    edits.set(&one.topic, &entry);
                } else if entry.resize.is_some() || entry.sets != *one.target() {
                    return Err(taken_over(&one.topic));
                }
            }
            Ok(())
        })
        .await
    }

    /// For an edit that may end the resize, and with it this run's claim.
    pub(super) async fn finish_own(
        &self,
        moves: &[&Move],
        edit: &dyn Fn(&Move, &mut TopicEntry),
    ) -> Result<(), Failure> {
        for one in moves {
            self.owned.borrow_mut().remove(&one.topic);
        }
        self.edit_own(moves, edit).await
    }

    async fn store_key_mappings(&self, moves: &[Move]) -> Result<bool, Failure> {
        let mappings = moves
            .iter()
            .filter(|one| one.pauses())
            .map(|one| one.key_mapping(self));
        store_order_configs(self, &Vec::from_iter(mappings)).await
    }

    async fn wait_for_new_routes(&self, moves: &[Move]) -> Result<(), Failure> {
        let routes = moves
            .iter()
            .map(|one| (one.topic.as_str(), self.write_queues(one.target())));
        wait_for_routes(self, &routes.collect()).await
    }

    /// The messages that later ones could pass.
    async fn lag(&self, moves: &[&Move]) -> Result<Vec<Remainder>, Failure> {
        let mut lag = self.unconsumed(moves).await?.items;
        lag.retain(|item| match &item.group {
            Some(group) => !self.args.ignore_group.contains(group),
            None => !self.args.ignore_unread,
        });
        Ok(lag)
    }

    /// Asks the sets that had these topics before. An abort needs no answer, because each key gets its old queue.
    async fn unconsumed(&self, moves: &[&Move]) -> Result<Remains, Failure> {
        let mut by_set = BTreeMap::<&str, BTreeMap<String, i32>>::new();
        for one in moves.iter().filter(|one| !one.aborts()) {
            for set in one.resize.from.keys() {
                by_set.entry(set).or_default().insert(one.topic.clone(), 0);
            }
        }
        let mut all = Remains::default();
        for (set, topics) in by_set {
            let mut query = RemainsQuery::default();
            query.first_queues = Some(topics);
            query.only_lag = true;
            let remains = self.remains(set, &query).await?;
            all.items.extend(remains.items);
            all.broadcast_topics.extend(remains.broadcast_topics);
        }
        Ok(all)
    }
}

fn sets_of(moves: &[Move]) -> BTreeSet<&str> {
    moves.iter().flat_map(Move::sets).collect()
}
