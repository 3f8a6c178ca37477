//! Moves topics to new placements. A `TopicMove` is this run's plan for one topic. Its progress is stored as a `Resize`
//! in the topic's catalog entry.
//!
//! An ordered topic goes through these steps. Other topics get their new queues at once, and start at step 3.
//!
//! 1. `Closed`: sends are paused.
//! 2. `Switched`: the topic has its new write queues. Sends resume when its groups have consumed the old queues.
//! 3. `Shrinking`: the queues to be removed are still readable.
//!
//! A command calls `switch` (steps 1 and 2), `propagate_routes` if it has to wait for producers, and `unpause`.
//! `unpause` ends the resize, or enters step 3 and leaves the removal of the queues to the command. All topics of one
//! command take each step together, so that they share the waits.
//!
//! To undo a paused resize, a command sets the step `Aborting` and makes the same calls. They then lead back to the old
//! placements.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::catalog::entries::{Placement, Placements, Resize, ResizeStep, TopicEntry};
use minimq_protocol::report::remains::{RemainingMessages, Remains, RemainsQuery};

use super::fitness::SetCapabilities;
use super::routes::{KeyMapping, check_name_servers, store_order_configs, wait_for_routes};
use super::session::{Session, concurrent_change_error, not_yet};
use crate::failure::Failure;
use crate::output::report;
use crate::queries::remains::summary;

pub struct TopicMove {
    pub topic: String,
    /// The topic's entry when the move was planned.
    base_entry: TopicEntry,
    /// Whether the catalog has that entry. An auto-created topic has none.
    has_entry: bool,
    /// The resize record to store, with the step at which this run begins.
    pub(super) resize: Resize,
}

impl TopicMove {
    /// Plans a new resize, or continues the one that has paused the topic.
    pub(super) fn new(
        session: &Session<'_>,
        topic: &str,
        base_entry: &TopicEntry,
        to: Placements,
        pauses: bool,
    ) -> Result<Self, Failure> {
        let resize = base_entry
            .resize
            .clone()
            .filter(|_| base_entry.is_paused())
            .unwrap_or_else(|| Resize {
                from: base_entry.sets.clone(),
                step: if pauses {
                    ResizeStep::Closed
                } else {
                    ResizeStep::Shrinking
                },
                ..Resize::default()
            });
        Ok(Self {
            topic: topic.to_owned(),
            base_entry: base_entry.clone(),
            has_entry: session.get::<TopicEntry>(topic)?.is_some(),
            resize: Resize {
                to,
                owner: session.run_id,
                ..resize
            },
        })
    }

    /// A move without a pause begins at the last step, `Shrinking`.
    pub fn pauses(&self) -> bool {
        self.resize.step != ResizeStep::Shrinking
    }

    fn aborts(&self) -> bool {
        self.resize.step == ResizeStep::Aborting
    }

    pub fn target(&self) -> &Placements {
        if self.aborts() {
            &self.resize.from
        } else {
            &self.resize.to
        }
    }

    /// The target placements, with the queues to be removed still readable. A move from 8 queues to 4 has 4 write
    /// queues and 8 read queues here.
    pub(super) fn switched_placements(&self) -> Placements {
        with_read_only_queues(self.target(), &self.resize.from)
    }

    /// The old placements, with the queues to be added already readable. A move from 4 queues to 8 has 4 write queues
    /// and 8 read queues here.
    fn widened_placements(&self) -> Placements {
        with_read_only_queues(&self.base_entry.sets, self.target())
    }

    fn grows(&self) -> bool {
        self.target().keys().any(|set| self.grows_at(set))
    }

    fn grows_at(&self, set: &str) -> bool {
        let write_queues =
            |placements: &Placements| placements.get(set).map_or(0, |placement| placement.write);
        write_queues(self.target()) > write_queues(&self.base_entry.sets)
    }

    /// The sets that have the topic before or afterwards.
    fn sets(&self) -> impl Iterator<Item = &str> {
        self.resize
            .from
            .keys()
            .chain(self.target().keys())
            .map(String::as_str)
    }

    /// The topic's current catalog entry, or `base_entry` for an auto-created topic that has no entry yet.
    fn entry(&self, session: &Session<'_>) -> Result<TopicEntry, Failure> {
        session
            .get(&self.topic)?
            .or_else(|| (!self.has_entry).then(|| self.base_entry.clone()))
            .ok_or_else(|| concurrent_change_error(&self.topic))
    }

    /// Whether no other command has changed the placements since this move was planned.
    fn is_based_on(&self, entry: &TopicEntry) -> bool {
        entry.resize == self.base_entry.resize
            && (entry.sets == self.base_entry.sets || entry.sets == self.widened_placements())
    }

    /// Whether old queues remain to be removed after the switch.
    pub(super) fn shrinks(&self) -> bool {
        self.switched_placements() != *self.target()
    }

    /// The resize record to keep once sends resume. `None` unless queues remain to be removed.
    fn remaining_resize(&self) -> Option<Resize> {
        self.shrinks().then(|| Resize {
            step: ResizeStep::Shrinking,
            ..self.resize.clone()
        })
    }

    /// The write queues to which producers are to map message keys after the move.
    fn key_mapping(&self, session: &Session<'_>) -> KeyMapping<'_> {
        let Resize {
            from, to, for_set, ..
        } = &self.resize;
        let mut queues = session.write_queues(self.target());
        // `write_queues` omits inactive sets. Add the set that is being resumed (`for_set`), which becomes active only
        // after the switch.
        let resumed_set = for_set
            .as_deref()
            .and_then(|set| Some((set, self.target().get(set)?.write)));
        queues.extend(resumed_set.filter(|(_, count)| *count > 0));
        let removes_broker_set = from
            .keys()
            .chain(to.keys())
            .any(|set| !queues.contains_key(set.as_str()));
        KeyMapping {
            topic: &self.topic,
            queues,
            removes_broker_set,
        }
    }
}

/// Adds the queues of `others` to `placements` as read-only queues.
fn with_read_only_queues(placements: &Placements, others: &Placements) -> Placements {
    let mut placements = placements.clone();
    for (set, other) in others.iter() {
        let placement = placements
            .entry(set.clone())
            .or_insert(Placement { write: 0, ..*other });
        placement.read = placement.read.max(other.read);
    }
    placements
}

pub(super) fn paused_error(topic: &str, resize: &Resize) -> Failure {
    Failure::Refused(match &resize.for_set {
        Some(set) => format!(
            "topic {topic} is paused for set {set}: first finish `mqadmin broker drain {set}` or `mqadmin broker \
             resume {set}`"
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
    /// Pauses the ordered topics, and gives all topics their new write queues.
    pub(super) async fn switch(&self, moves: &[TopicMove]) -> Result<(), Failure> {
        // Wait until the sets are up to date with the catalog, and until the groups' lag is small enough for a short
        // pause.
        self.wait_until_applied(&sets_of(moves), &[]).await?;
        self.retry(async || self.check_preconditions(moves).await)
            .await?;
        self.prepare_broadcasters(moves).await?;
        self.begin_moves(moves).await?;
        let paused = Vec::from_iter(moves.iter().filter(|topic_move| topic_move.pauses()));
        for topic_move in paused.iter().filter(|topic_move| !topic_move.aborts()) {
            report::warn(&format!(
                "sends to {} are paused, and stay so if this command is interrupted",
                topic_move.topic
            ));
        }
        let topics = Vec::from_iter(moves.iter().map(|topic_move| topic_move.topic.as_str()));
        self.wait_until_applied(&sets_of(moves), &[]).await?;
        // Record `Switched` before changing the queues. This step tells an abort that producers may have seen the new
        // queues, and that it must wait for them to fetch the old routes.
        self.edit_owned(&paused, &|_, entry| {
            if let Some(resize) = entry
                .resize
                .as_mut()
                .filter(|resize| resize.step == ResizeStep::Closed)
            {
                resize.step = ResizeStep::Switched;
            }
        })
        .await?;
        // Store the order configurations before the placements, because producers fetch the configuration when they see
        // the route change.
        self.store_key_mappings(moves).await?;
        self.edit_owned(&paused, &|topic_move, entry| {
            replace_placements(entry, &topic_move.switched_placements())
        })
        .await?;
        self.wait_until_applied(&sets_of(moves), &topics).await?;
        self.wait_for_new_routes(moves).await
    }

    /// Waits until all producers use the new queues.
    pub(super) async fn propagate_routes(&self, moves: &[TopicMove]) -> Result<(), Failure> {
        loop {
            self.wait_for_new_routes(moves).await?;
            self.wait_for_clients(self.args.route_wait, "producers to fetch the new routes")
                .await?;
            // If this run has taken the resize over, the previous run may have overwritten the key mappings since. So
            // store them again, and repeat the wait if any had to be corrected.
            if !self.store_key_mappings(moves).await? {
                return Ok(());
            }
        }
    }

    /// Resumes the sends to each paused topic as soon as its groups have no lag.
    pub(super) async fn unpause(&self, moves: &[TopicMove]) -> Result<(), Failure> {
        let mut paused = Vec::from_iter(moves.iter().filter(|topic_move| topic_move.pauses()));
        while !paused.is_empty() {
            let ready = self
                .retry(async || {
                    let lag = self.blocking_lag(&paused).await?;
                    let lagging =
                        BTreeSet::from_iter(lag.iter().filter_map(|item| item.topic.as_ref()));
                    let ready =
                        Vec::from_iter(paused.extract_if(.., |topic_move| !lagging.contains(&topic_move.topic)));
                    if ready.is_empty() {
                        return not_yet(format!(
                            "the old queues are not consumed (see --ignore-group and --ignore-unread): {}",
                            summary(&lag)
                        ));
                    }
                    Ok(ready)
                })
                .await?;
            self.finish_owned(&ready, &|topic_move, entry| {
                entry.resize = topic_move.remaining_resize()
            })
            .await?;
        }
        self.wait_until_applied(&sets_of(moves), &[]).await
    }

    /// Cancels the resize of each selected topic that is paused but has not switched its queues yet.
    pub(super) async fn unpause_unswitched(
        &self,
        is_selected: &dyn Fn(&str, &Resize) -> bool,
    ) -> Result<(), Failure> {
        self.edit_catalog(&|edits| {
            for (topic, mut entry) in self.all::<TopicEntry>()? {
                if entry.resize.take().is_some_and(|resize| {
                    resize.step == ResizeStep::Closed && is_selected(&topic, &resize)
                }) {
                    edits.set(&topic, &entry);
                }
            }
            Ok(())
        })
        .await
    }

    /// In a dry run, warns about what a real run would have to wait for.
    pub(super) async fn warn_of_obstacle(&self, moves: &[TopicMove]) {
        if let Err(failure) = self.check_preconditions(moves).await {
            report::warn(&format!(
                "warning: the command would wait: {}",
                failure.describe()
            ));
        }
    }

    /// Fails if these moves cannot begin yet: a name server is down, a set cannot host a topic, or unconsumed messages
    /// would make a pause long.
    async fn check_preconditions(&self, moves: &[TopicMove]) -> Result<(), Failure> {
        let mut not_yet_paused = Vec::from_iter(
            moves
                .iter()
                .filter(|topic_move| !topic_move.base_entry.is_paused()),
        );
        // Skip the name server check if a topic is paused already: waiting would prolong the pause.
        if !not_yet_paused.is_empty() && not_yet_paused.len() == moves.len() {
            check_name_servers(self).await?;
        }
        self.check_capabilities(&not_yet_paused).await?;
        not_yet_paused.retain(|topic_move| topic_move.pauses());
        // A pause lasts until the lag is consumed. Groups with connected members may lag by up to `--max-lag`. Any
        // other lag must be zero, because nobody would consume it.
        let (mut running_lag, stalled_lag): (Vec<_>, Vec<_>) = self
            .blocking_lag(&not_yet_paused)
            .await?
            .into_iter()
            .partition(|item| item.has_members);
        running_lag.retain(|item| item.count > self.args.max_lag.into());
        if !running_lag.is_empty() {
            return not_yet(format!(
                "the pause would be long, so it waits for a smaller lag (see --max-lag): {}",
                summary(&running_lag)
            ));
        }
        if stalled_lag.is_empty() {
            return Ok(());
        }
        if stalled_lag.iter().all(|item| item.group.is_none()) {
            return not_yet(format!(
                "no group reads these messages yet, so start one or add --ignore-unread: {}",
                summary(&stalled_lag)
            ));
        }
        not_yet(format!(
            "stopped groups would hold up the pause, so start them or name them in --ignore-group: {}",
            summary(&stalled_lag)
        ))
    }

    async fn check_capabilities(&self, moves: &[&TopicMove]) -> Result<(), Failure> {
        let mut by_set = BTreeMap::new();
        for topic_move in moves {
            for set in topic_move.sets().filter(|set| !self.is_skipped(set)) {
                if !by_set.contains_key(set) {
                    by_set.insert(
                        set,
                        SetCapabilities::query(self, set, &self.master(set).await?).await?,
                    );
                }
                // Check the old sets too: the switch would wait in vain for a set that cannot apply the topic's entry.
                by_set[set].check_retention(&topic_move.topic, &topic_move.base_entry)?;
                if topic_move.grows_at(set) {
                    by_set[set].check_filters(&topic_move.topic)?;
                }
                // A set that is new to the topic is checked against the old sets. `sets()` lists those first, so they
                // are all in `by_set` by now.
                if !topic_move.base_entry.sets.contains_key(set) {
                    for other in by_set.values() {
                        by_set[set].check_address(other)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// For topics with broadcasting groups, adds the new queues as read-only and waits for the members to find them. A
    /// broadcasting member starts at the end of a newly found queue, so it would miss any message that was sent there
    /// earlier.
    async fn prepare_broadcasters(&self, moves: &[TopicMove]) -> Result<(), Failure> {
        let mut growing = Vec::from_iter(
            moves
                .iter()
                .filter(|topic_move| topic_move.grows() && !topic_move.base_entry.is_paused()),
        );
        let broadcast_topics = self
            .retry(async || self.unconsumed(&growing).await)
            .await?
            .broadcast_topics;
        growing.retain(|topic_move| broadcast_topics.contains(&topic_move.topic));
        if growing.is_empty() {
            return Ok(());
        }
        // Broadcasting members keep their offsets locally, so no broker knows of a stopped member.
        self.cx.reach.warn(
            "a broadcasting group reads the topic: its stopped members miss what the new queues get until they \
             start".to_owned(),
        );
        self.edit_catalog(&|edits| {
            for topic_move in &growing {
                let mut entry = topic_move.entry(self)?;
                if !topic_move.is_based_on(&entry) {
                    return Err(concurrent_change_error(&topic_move.topic));
                }
                replace_placements(&mut entry, &topic_move.widened_placements());
                edits.set(&topic_move.topic, &entry);
            }
            Ok(())
        })
        .await?;
        self.wait_until_applied(
            &sets_of(moves),
            &Vec::from_iter(broadcast_topics.iter().map(String::as_str)),
        )
        .await?;
        // A RocketMQ consumer rebalances up to 20 s after it has fetched its route, so wait twice as long as for
        // producers.
        self.wait_for_clients(
            self.args.route_wait.saturating_mul(2),
            "broadcasting groups to find the new queues",
        )
        .await
    }

    /// Stores the first step of each move, and records that this run drives it. An unordered topic is switched at once.
    async fn begin_moves(&self, moves: &[TopicMove]) -> Result<(), Failure> {
        self.edit_catalog(&|edits| {
            for topic_move in moves {
                let current = topic_move.entry(self)?;
                let mut entry = TopicEntry {
                    resize: Some(topic_move.resize.clone()),
                    ..current.clone()
                };
                if !topic_move.pauses() {
                    replace_placements(&mut entry, &topic_move.switched_placements());
                    entry.resize = topic_move.remaining_resize();
                }
                // `edit_catalog` repeats this closure until nothing changes, so the entry may already be this run's own
                // edit.
                if current != entry && !topic_move.is_based_on(&current) {
                    return Err(concurrent_change_error(&topic_move.topic));
                }
                edits.set(&topic_move.topic, &entry);
            }
            Ok(())
        })
        .await?;
        let owned = moves
            .iter()
            .filter(|topic_move| topic_move.pauses() || topic_move.shrinks());
        self.owned_topics
            .borrow_mut()
            .extend(owned.map(|topic_move| topic_move.topic.clone()));
        Ok(())
    }

    /// Edits the entries of these topics. Fails if another command has taken over a resize.
    async fn edit_owned(
        &self,
        moves: &[&TopicMove],
        edit: &dyn Fn(&TopicMove, &mut TopicEntry),
    ) -> Result<(), Failure> {
        self.edit_catalog(&|edits| {
            // The catalog's size limit must not keep a topic paused.
            edits.is_urgent = true;
            for topic_move in moves {
                let mut entry: TopicEntry = self
                    .get(&topic_move.topic)?
                    .ok_or_else(|| concurrent_change_error(&topic_move.topic))?;
                // An entry that this run no longer owns is accepted only if its resize has ended at this move's target.
                if self.owns(&entry) {
                    edit(topic_move, &mut entry);
                    edits.set(&topic_move.topic, &entry);
                } else if entry.resize.is_some() || entry.sets != *topic_move.target() {
                    return Err(concurrent_change_error(&topic_move.topic));
                }
            }
            Ok(())
        })
        .await
    }

    /// Like `edit_owned`, for an edit that may end the resize. The topics leave `owned_topics` first, because
    /// `Session::refresh` would otherwise mistake the end of their resize for a takeover, and fail.
    pub(super) async fn finish_owned(
        &self,
        moves: &[&TopicMove],
        edit: &dyn Fn(&TopicMove, &mut TopicEntry),
    ) -> Result<(), Failure> {
        for topic_move in moves {
            self.owned_topics.borrow_mut().remove(&topic_move.topic);
        }
        self.edit_owned(moves, edit).await
    }

    /// Stores the order configurations of the paused topics. Returns whether any had to be changed.
    async fn store_key_mappings(&self, moves: &[TopicMove]) -> Result<bool, Failure> {
        let mappings = moves
            .iter()
            .filter(|topic_move| topic_move.pauses())
            .map(|topic_move| topic_move.key_mapping(self));
        store_order_configs(self, &Vec::from_iter(mappings)).await
    }

    async fn wait_for_new_routes(&self, moves: &[TopicMove]) -> Result<(), Failure> {
        let routes = moves.iter().map(|topic_move| {
            (
                topic_move.topic.as_str(),
                self.write_queues(topic_move.target()),
            )
        });
        wait_for_routes(self, &routes.collect()).await
    }

    /// The unconsumed messages in the old queues, which messages in the new queues could overtake. Omits those that
    /// `--ignore-group` and `--ignore-unread` exclude.
    async fn blocking_lag(&self, moves: &[&TopicMove]) -> Result<Vec<RemainingMessages>, Failure> {
        let mut lag = self.unconsumed(moves).await?.items;
        lag.retain(|item| match &item.group {
            Some(group) => !self.args.ignore_group.contains(group),
            None => !self.args.ignore_unread,
        });
        Ok(lag)
    }

    /// Counts unconsumed messages at the topics' old sets. Aborted moves are skipped, because each message key returns
    /// to its old queue.
    async fn unconsumed(&self, moves: &[&TopicMove]) -> Result<Remains, Failure> {
        let first_queue_id = 0;
        // For each set: its topics, each with the first queue id to count.
        let mut by_set = BTreeMap::<&str, BTreeMap<String, i32>>::new();
        for topic_move in moves.iter().filter(|topic_move| !topic_move.aborts()) {
            for set in topic_move.resize.from.keys() {
                by_set
                    .entry(set)
                    .or_default()
                    .insert(topic_move.topic.clone(), first_queue_id);
            }
        }
        let mut all = Remains::default();
        for (set, topics) in by_set {
            let mut query = RemainsQuery::default();
            query.first_queues = Some(topics);
            query.only_lag = true;
            let remains = self.remaining_messages(set, &query).await?;
            all.items.extend(remains.items);
            all.broadcast_topics.extend(remains.broadcast_topics);
        }
        Ok(all)
    }
}

fn sets_of(moves: &[TopicMove]) -> BTreeSet<&str> {
    moves.iter().flat_map(TopicMove::sets).collect()
}
