//! Decides whether to believe the offset that a consumer pulls from or commits. A running consumer keeps its offsets in
//! memory, and two kinds of event make them wrong:
//!
//! - A seek, by which an operator has moved the group.
//! - A *fork*: the queue has lost its messages from some offset on (the *fork point*), and gives their offsets to new
//!   ones. A queue forks at offset 0 when its topic is created again. A restore, a power cut or a forced election forks
//!   the log, and so all queues, at the end.
//!
//! The queue has one *history* before the fork and another after it, and an offset beyond the fork point may belong to
//! either. Such an offset is believed if this broker has given the connection an offset since the fork, or if the group
//! has already committed in the new history. Otherwise the consumer goes back to the fork point.

use minimq_store::StoreError;
use minimq_store::read::cursor::QueueCursor;

use super::connection::{ConnectionReads, QueueRead};
use super::{EndRule, GroupQueue, Positions};
use crate::base::may_block;
use crate::clients::Membership;
use crate::state::Fork;

/// Some consumers, such as broadcasting ones, keep their own offsets, so no commit shows which history they have read.
/// The broker distrusts the offsets on their new connections for this long after a fork. RocketMQ's consumers find a
/// new master within 33 s.
const DISTRUST_OF_OWN_OFFSETS_MS: i64 = 120_000;

/// Identifies the history of a topic's queues by two log offsets: that of the topic's last deletion, and that of the
/// log's last fork.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct History {
    deletion: Option<i64>,
    log_fork: Option<i64>,
}

impl History {
    /// The store forgets a deletion once the log's start has passed it, so a change of `deletion` to `None` is not a
    /// new history.
    pub(crate) fn is_recreated_since(self, earlier: Self) -> bool {
        self.deletion.is_some() && self.deletion != earlier.deletion
    }

    /// If the store knows no deletion, adds one at log offset 0, which stands for a deletion that it has forgotten.
    pub(super) fn with_some_deletion(self) -> Self {
        Self {
            deletion: self.deletion.or(Some(0)),
            ..self
        }
    }

    fn has_forked_since(self, earlier: Self) -> bool {
        self.is_recreated_since(earlier) || self.log_fork != earlier.log_fork
    }
}

/// The offset of a pull, and whether the pull carries a commit or is a long poll. Both flags are false for a tool.
#[derive(Clone, Copy)]
pub(crate) struct PullOffset {
    pub(crate) offset: i64,
    pub(crate) commits: bool,
    pub(crate) may_wait: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommitKind {
    /// The commit expects no answer, or is part of a pull. Only consumers send such commits.
    Oneway,
    /// The sender awaits the answer, and identifies itself as a consumer.
    AwaitedByConsumer,
    /// A consumer or a tool awaits the answer.
    Awaited,
}

/// How to get a consumer to another offset.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Redirect {
    /// Answer with the messages from this offset.
    Serve(i64),
    /// Answer without messages, and name the offset as the next one.
    Suggest(i64),
    /// Answer that the offset has moved. Only this makes every client forget what it was going to commit, but
    /// RocketMQ's push consumers then pause for 10 s.
    Move(i64),
}

/// A redirection of one consumer to another offset. (`jumps.rs` is about whole groups.)
#[derive(Clone, Copy, Debug)]
pub(super) struct Jump {
    from: i64,
    to: i64,
    /// Whether the consumer has been served from `to`, or has pulled at or beyond it.
    has_arrived: bool,
}

impl Jump {
    /// The new state of the jump after a pull whose offset was believed. `None` if the consumer has gone back by
    /// itself.
    fn after_pull_at(self, offset: i64) -> Option<Self> {
        (offset >= self.to).then_some(Self {
            has_arrived: true,
            ..self
        })
    }

    /// Whether the consumer computed `commit` before the jump. Such commits keep arriving, because clients repeat their
    /// last commit until they have consumed further. `pulled_to` is how far the group has pulled.
    fn outdates(self, commit: i64, pulled_to: i64) -> bool {
        let is_forward = self.to > self.from;
        if is_forward {
            commit < self.to
        } else {
            commit > pulled_to.max(self.to) && commit <= self.from
        }
    }
}

/// Offsets greater than `above` may belong to another history. A consumer with such an offset is sent to `resume_at`.
struct Distrust {
    above: i64,
    resume_at: i64,
    is_recreated: bool,
}

impl Positions {
    /// Called when this broker becomes master, if consumers may have read messages that it lacks.
    pub(crate) fn record_fork(&self) {
        // The fork must take effect before the journal accepts changes. So it is added to the table directly, and
        // reaches the journal with the next snapshot.
        self.log.tables().forks.add(Fork {
            log_offset: self.log.end(),
            at_ms: self.clock.now_ms(),
        });
        self.log.request_snapshot();
    }

    pub(crate) fn history_of(&self, topic: &str) -> History {
        History {
            deletion: self.store.topic_deleted_at(topic),
            log_fork: (self.log.tables().forks.latest()).map(|fork| fork.log_offset),
        }
    }

    /// Called when a consumer asks for its group's offset. The consumer then discards the offset that it had in memory.
    pub(crate) fn record_query(
        &self,
        reads: &mut ConnectionReads,
        queue: GroupQueue<'_>,
        end_rule: EndRule,
    ) {
        *reads.read_mut(queue) = QueueRead {
            history: Some(self.history_for_group(queue, self.history_of(queue.topic))),
            awaits_start: !self.offsets.has_offsets(queue.group, queue.topic),
            end_rule,
            ..QueueRead::default()
        };
    }

    /// Returns `None` if the pull's offset is believed.
    pub(crate) fn judge_pull(
        &self,
        reads: &mut ConnectionReads,
        queue: GroupQueue<'_>,
        pull: PullOffset,
    ) -> Option<Redirect> {
        let (history, mut read) = (self.history_of(queue.topic), reads.read(queue));
        // A seek does not redirect tools, because they must get the offset that they ask for.
        let is_consumer =
            || pull.commits || pull.may_wait || self.membership(reads, queue).is_some();
        let target = self.seek_target(queue);
        let redirect = match target.filter(|_| !self.config.get().is_slave() && is_consumer()) {
            Some(target) if pull.offset == target || read.has_unrecorded_arrival => {
                read.has_unrecorded_arrival = self.end_seek(queue, target).is_err();
                None
            }
            // The broker also notifies a push consumer of the seek, so a `Move` would send it to the target a second
            // time. Use `Move` only if the consumer has ignored a `Suggest`.
            Some(target) => Some(match read.jump {
                Some(jump) if jump.to == target && !jump.has_arrived => Redirect::Move(target),
                _ => Redirect::Suggest(target),
            }),
            None => {
                read.has_unrecorded_arrival = false;
                let distrust = self.distrust(reads, queue, history, pull);
                // Use `Move` if the consumer must also forget the offset that it was going to commit.
                distrust.map(|distrust| match distrust.is_recreated || pull.commits {
                    true => Redirect::Move(distrust.resume_at),
                    false => Redirect::Serve(distrust.resume_at),
                })
            }
        };
        read.has_pulled = true;
        if redirect.is_none() {
            self.end_former_reader(queue, pull.offset, history);
        }
        if matches!(redirect, None | Some(Redirect::Serve(_))) {
            read.history = Some(self.history_for_group(queue, history));
        }
        read.jump = match redirect {
            None => read.jump.and_then(|jump| jump.after_pull_at(pull.offset)),
            Some(redirect @ (Redirect::Serve(to) | Redirect::Suggest(to) | Redirect::Move(to))) => {
                Some(Jump {
                    from: pull.offset,
                    to,
                    has_arrived: matches!(redirect, Redirect::Serve(_)),
                })
            }
        };
        *reads.read_mut(queue) = read;
        redirect
    }

    /// Returns the offset to store for a commit, or `None` if the stored one stays. A seek or the topic's
    /// deletion can overtake the commit, so the caller must check for both when it stores the offset.
    pub(crate) fn judge_commit(
        &self,
        reads: &ConnectionReads,
        queue: GroupQueue<'_>,
        history: History,
        offset: i64,
        kind: CommitKind,
    ) -> Option<i64> {
        let is_by_operator = self.is_by_operator(reads, queue, kind);
        if let Some(target) = self.seek_target(queue) {
            let ends_seek = is_by_operator || offset == target;
            return (ends_seek && self.end_seek(queue, target).is_ok()).then_some(offset);
        }
        if is_by_operator {
            return Some(offset);
        }
        // The Go client commits -1 while it has no offset in the queue.
        if offset < 0 {
            return None;
        }
        if let Some(jump) = reads.read(queue).jump
            && jump.outdates(offset, self.pulled_to(queue).unwrap_or(0))
        {
            return None;
        }
        let as_pull = PullOffset {
            offset,
            commits: true,
            may_wait: false,
        };
        let distrust = self.distrust(reads, queue, history, as_pull);
        Some(distrust.map_or(offset, |distrust| distrust.resume_at))
    }

    /// Whether a commit comes from a tool, and not from a consumer.
    pub(crate) fn is_by_operator(
        &self,
        reads: &ConnectionReads,
        queue: GroupQueue<'_>,
        kind: CommitKind,
    ) -> bool {
        kind == CommitKind::Awaited
            && !reads.read(queue).has_pulled
            && self.membership(reads, queue).is_none()
    }

    /// Whether the queue's topic is being deleted, or was deleted after `history` was read. A commit that such a
    /// deletion has overtaken must be dropped, or the group would skip messages of the next topic with this name.
    pub(super) fn is_deleted_since(&self, queue: GroupQueue<'_>, history: History) -> bool {
        // A deletion removes the topic and its offsets, waits for a sync, changes the history, and deletes the queues.
        // So look at the queues before the history, or the last two steps could fall between the two checks.
        let is_being_deleted = !self.topics.contains(queue.topic)
            && self
                .store
                .queues()
                .get(queue.topic, queue.queue_id)
                .is_some();
        is_being_deleted || self.history_of(queue.topic).is_recreated_since(history)
    }

    /// Returns `None` if the offset is believed to belong to `history`, the topic's current history.
    fn distrust(
        &self,
        reads: &ConnectionReads,
        queue: GroupQueue<'_>,
        history: History,
        pull: PullOffset,
    ) -> Option<Distrust> {
        let history = self.history_for_group(queue, history);
        let last_known = reads.read(queue).history;
        let looked_up = || reads.lookups(queue.topic, queue.queue_id)?.history_of(pull);
        if pull.offset <= 0
            || !history.has_forked_since(last_known.or_else(looked_up).unwrap_or_default())
        {
            return None;
        }
        let GroupQueue {
            group,
            topic,
            queue_id,
        } = queue;
        let stored = self.offsets.get(group, topic, queue_id);
        let stored = stored.filter(|offset| *offset >= 0);
        let first_offset = self.first_offset(topic, queue_id);
        let at_deletion = history.deletion.map(|_| Distrust {
            above: first_offset,
            resume_at: first_offset,
            is_recreated: true,
        });
        let at_fork = |fork: Fork| {
            let end = self.end_at_fork(topic, queue_id, fork);
            Distrust {
                above: end,
                resume_at: end,
                is_recreated: false,
            }
        };
        let mut forks = self.log_forks_after(history.deletion);
        let mut distrust =
            if let Some(known) = last_known {
                // This connection has read the queue before a fork.
                match history.is_recreated_since(known) {
                    true => at_deletion?,
                    false => at_fork(forks.find(|fork| Some(fork.log_offset) > known.log_fork)?),
                }
            } else if stored.is_some()
                || pull.commits
                || self.is_former_reader(queue)
                || self.membership(reads, queue) == Some(Membership::SharesOffsets)
            {
                // The reader uses the group's offsets. Find the first fork that the committed offset has not passed,
                // because the group may have read nothing since that fork.
                let mut at_each_fork = at_deletion.into_iter().chain(forks.map(at_fork)).peekable();
                // Without any fork, the offset is believed.
                at_each_fork.peek()?;
                at_each_fork
                    .find(|distrust| stored.unwrap_or(0) <= distrust.above)
                    .or_else(|| {
                        // The group has committed beyond all forks. Distrust only offsets beyond what this broker has
                        // delivered to the group, since no member can have read that far in this history.
                        Some(Distrust {
                            above: self.pulled_to(queue).filter(|to| Some(*to) >= stored)?,
                            resume_at: stored?,
                            is_recreated: false,
                        })
                    })?
            } else {
                // The reader keeps its own offsets. Distrust it only after a recent fork, and only in a long poll,
                // which tools do not send.
                let now_ms = self.clock.now_ms();
                at_fork(forks.find(|fork| {
                    pull.may_wait && now_ms - fork.at_ms < DISTRUST_OF_OWN_OFFSETS_MS
                })?)
            };
        // Never go back below the group's committed offset, which is valid, or below the start of the queue.
        let floor = stored.unwrap_or(0).max(first_offset);
        distrust.resume_at = distrust.resume_at.max(floor);
        (pull.offset > distrust.above.max(floor)).then_some(distrust)
    }

    /// Where a consumer that keeps its own offsets resumes if it asks for one beyond the end of a queue.
    pub(crate) fn end_at_last_fork(&self, topic: &str, queue_id: i32) -> Option<i64> {
        let fork = self.log_forks_after(None).last()?;
        Some(self.end_at_fork(topic, queue_id, fork))
    }

    /// The forks of the log, oldest first, except those before a topic's deletion or before the log's start.
    fn log_forks_after(&self, deletion: Option<i64>) -> impl Iterator<Item = Fork> + use<> {
        let from = deletion
            .unwrap_or(0)
            .max(self.store.log().min_offset().get());
        let forks = self.log.tables().forks.all().into_iter();
        forks.filter(move |fork| fork.log_offset >= from)
    }

    /// Where a queue ended at a fork. If that cannot be read, returns 0: repeating messages is better than skipping
    /// them.
    fn end_at_fork(&self, topic: &str, queue_id: i32, fork: Fork) -> i64 {
        let search = |queue| -> Result<i64, StoreError> {
            Ok(QueueCursor::at_log_offset(queue, fork.log_offset)?.offset())
        };
        let queue = self.store.queues().get(topic, queue_id);
        may_block(|| queue.and_then(|queue| search(queue).ok())).unwrap_or(0)
    }

    fn membership(&self, reads: &ConnectionReads, queue: GroupQueue<'_>) -> Option<Membership> {
        self.clients.membership(queue.group, reads.connection_id)
    }

    fn pulled_to(&self, queue: GroupQueue<'_>) -> Option<i64> {
        self.stats
            .pulled_to(queue.group, queue.topic, queue.queue_id)
    }
}
