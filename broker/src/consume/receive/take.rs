//! Hands out messages: those that are due again, and new ones. It reads first, and then writes all its steps at once.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use memchr::memmem::Finder;
use minimq_common::acl::internal::Rights;
use minimq_protocol::code::response;
use minimq_protocol::message::{MessageView, RecordFields};
use minimq_protocol::properties::{PropertiesBuf, name as property};
use tokio::time::Instant;

use crate::base::{Refusal, may_block};
use crate::consume::filters::NoVerdict;
use crate::filter::PullFilter;
use crate::quota::Grant;
use crate::state::group_attributes::priority_factor;
use crate::state::{MAX_QUEUES, Queue, Queues, Run, Step, Steps};

use super::ConsumerConnection;
use super::holders::Consumer;
use super::read::{MOST_BYTES, Read, unreadable};
use super::retries::{FIRST_RETRY_QUEUE, is_retry_queue, origin_of, parked_ms};
use super::sdk_clients::SdkClient;
use super::worker::GroupWorker;

/// A search pauses after this time, so that acknowledgements are not held up.
const SLICE: Duration = Duration::from_millis(20);
/// With order, so many messages of a queue may wait behind an earlier one of their message group.
const LOOK_AHEAD: i64 = 10_000;
/// How long a renewal hides a message, and how long after its delivery that ends.
const RENEWAL_MS: (i64, i64) = (20_000, 3 * 3_600_000);
/// Stock clients take this property for the receipt handle. A forwarded message may have an old one.
const HANDLE_PROPERTY: &str = "POP_CK";
static HANDLE_FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(HANDLE_PROPERTY));

/// What a request asks for.
pub(crate) struct ReceiveRequest {
    pub(crate) rights: Rights,
    /// `None`: all queues.
    pub(crate) queue_id: Option<i32>,
    /// 0: the request only stores where a new group begins.
    pub(crate) count: usize,
    pub(crate) invisible_ms: i64,
    pub(crate) from_beginning: bool,
    pub(crate) filter: Arc<PullFilter>,
    pub(crate) in_order: bool,
    pub(crate) renews: bool,
    pub(crate) retries: Option<i32>,
    pub(crate) attempt_id: Option<String>,
    /// The client for which a proxy asks.
    pub(crate) sdk_client: Option<Arc<SdkClient>>,
}

/// What it gets.
#[derive(Default)]
pub(crate) struct ReceivedBatch {
    pub(crate) records: Vec<Bytes>,
    /// Queue id and offset of each. Those of a queue are neighbours.
    pub(crate) places: Vec<(i32, i64)>,
    pub(crate) pop_ms: i64,
    /// New messages that are left in the queues that were looked at.
    pub(crate) rest: i64,
    /// The search has paused.
    pub(crate) has_more: bool,
    pub(crate) is_in_order: bool,
    /// End of the journal.
    pub(crate) end: i64,
}

/// A search under way.
struct Search<'w> {
    request: &'w ReceiveRequest,
    /// How many messages the request may get.
    allowed: usize,
    batch: ReceivedBatch,
    steps: Steps,
    /// Attempts and key of each record. Their steps are made last, when the time of the answer is known.
    taken: Vec<(u32, u32)>,
    bytes: usize,
    /// How many more messages may be pending.
    room: i64,
    most_attempts: i64,
    /// The cursors, by queue id, and the due runs, by queue id and offset, for which the steps are planned.
    cursors: Vec<(i32, i64)>,
    due: Vec<(i32, i64, Run)>,
    /// The message groups of the present queue that this search has made pending.
    keys: HashSet<u32>,
    begun: Instant,
}

impl Search<'_> {
    fn wanted(&self) -> usize {
        if self.bytes < MOST_BYTES {
            self.allowed.saturating_sub(self.taken.len())
        } else {
            0
        }
    }

    fn hand_out(
        &mut self,
        (topic, id): (&str, i32),
        message: MessageView,
        failures: u32,
        key: u32,
    ) {
        self.batch.places.push((id, message.queue_offset()));
        self.taken.push((failures.saturating_add(1), key));
        self.bytes += message.size();
        self.batch
            .records
            .push(as_delivered((topic, id), message, failures));
    }
}

/// What becomes of a message that was read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Kept,
    /// By the group's deployed filter.
    Dropped,
    /// It is a retry of another topic, and gets this due time.
    Parked(i64),
}

impl GroupWorker {
    /// `looks_for_new_queues`: false if another request of this round has done that. It takes a look at each queue of the topic.
    pub(super) async fn take(
        &mut self,
        request: &ReceiveRequest,
        connection: &Arc<dyn ConsumerConnection>,
        grant: Option<Grant>,
        looks_for_new_queues: bool,
    ) -> Result<ReceivedBatch, Refusal> {
        let receives = self.receives.clone();
        let config = self.receives.config.to_arc();
        request.rights.require(self.needed_rights())?;
        receives.log.refuse_changes()?;
        receives
            .catalog
            .permitted(&config, (&self.group, &self.topic, 0), connection.peer())?;
        let topic = receives.topics.entry(&self.topic).unwrap_or_default();
        let count = topic.read_queue_nums.clamp(1, MAX_QUEUES);
        if let Some(id) = request.queue_id.filter(|id| *id >= count) {
            return Err(Refusal::new(
                response::INVALID_PARAMETER,
                format!("queueId is {id}, topic {} has {count} queues", self.topic),
            ));
        }
        if looks_for_new_queues
            || request
                .queue_id
                .is_none_or(|id| self.queue(id, |_| ()).is_none())
        {
            self.begin_queues(self.queues_to_begin(count), request.from_beginning)?;
        }
        let mut ids = match request.queue_id {
            Some(id) => vec![id],
            None => (0..count).collect(),
        };
        // A full table of offsets must not keep the group from its other messages.
        let retries = self.retry_queues();
        let mut failure = retries.as_ref().err().cloned();
        ids.extend(retries.unwrap_or_default());
        let settings = self.settings();
        let is_in_order = request.in_order || settings.extras.consume_message_orderly == Some(true);
        if topic.extras.message_type() == Some("FIFO") {
            self.note_order(is_in_order);
        }
        self.end_below_floors(&ids)?;
        let first_room = receives.room(&self.group, &config);
        let mut search = Search {
            request,
            allowed: grant.as_ref().map_or(request.count, |grant| grant.count),
            batch: ReceivedBatch {
                is_in_order,
                ..ReceivedBatch::default()
            },
            steps: Steps::default(),
            taken: Vec::new(),
            bytes: 0,
            room: first_room,
            most_attempts: i64::from(request.retries.unwrap_or(settings.retry_max_times)) + 1,
            cursors: Vec::new(),
            due: Vec::new(),
            keys: HashSet::new(),
            begun: Instant::now(),
        };
        let is_by_priority = topic.extras.message_type() == Some("PRIORITY")
            && !is_in_order
            && fastrand::u8(..100) < priority_factor(&settings.extras);
        if is_by_priority {
            self.sort_by_priority(&mut ids, count);
        } else if request.queue_id.is_none() {
            // In turn, so that the queues stay near each other in the log, and a block that is read for one also serves the others.
            self.turn %= ids.len();
            ids.rotate_left(self.turn);
        } else {
            // By chance, so that no queue starves, and neither do new messages or those that come again.
            let first = fastrand::usize(..ids.len());
            ids.rotate_left(first);
        }
        let mut outage = None;
        'queues: for id in ids {
            // Lower priorities must not pass a queue whose search has only paused.
            if search.wanted() == 0 || is_by_priority && search.batch.has_more {
                break;
            }
            self.correct_cursor(id)?;
            search.keys.clear();
            let is_due_first = fastrand::bool();
            for is_due in [is_due_first, !is_due_first] {
                let found = if is_due {
                    self.find_due(&mut search, id).await
                } else {
                    self.find_new(&mut search, id).await
                };
                match found {
                    Ok(()) => {}
                    Err(NoVerdict::Refused(refusal)) => failure = failure.or(Some(refusal)),
                    Err(NoVerdict::NoServer(refusal)) => {
                        outage = Some(refusal);
                        break 'queues;
                    }
                }
            }
        }
        let Search {
            mut batch,
            mut steps,
            taken,
            room,
            cursors,
            due,
            ..
        } = search;
        batch.pop_ms = receives.clock.now_ms();
        let holder = if request.renews {
            Consumer::of(request, connection).number()
        } else {
            0
        };
        for (&(id, offset), (attempts, key)) in batch.places.iter().zip(taken) {
            let run = Run {
                len: 1,
                attempts,
                key,
                holder,
                taken_ms: batch.pop_ms,
                due_ms: batch.pop_ms + request.invisible_ms,
            };
            steps.push(id, Step::Take(offset, run));
        }
        // A snapshot or a crash may come between two records, and must not find the cursor past a message that is not pending yet.
        steps.0.sort_by_key(|(id, step)| match step {
            Step::Take(offset, _) => (*id, *offset),
            _ => (*id, i64::MAX),
        });
        if !steps.0.is_empty() {
            // The search may have waited for a filter server.
            request.rights.require(self.needed_rights())?;
            // Acknowledgements, resets and other workers may have changed the queues or taken the room during the search.
            let holds = || {
                let has_cursor =
                    |&(id, cursor): &(i32, i64)| self.queue(id, Queue::cursor) == Some(cursor);
                let has_run = |&(id, start, run): &(i32, i64, Run)| {
                    self.queue(id, |queue| queue.run_from(start)) == Some(Some(run))
                };
                let added = first_room - room;
                let has_room = added == 0 || added <= receives.room(&self.group, &config);
                has_room && cursors.iter().all(has_cursor) && due.iter().all(has_run)
            };
            let Some(end) = self.write(steps, holds)? else {
                return Ok(ReceivedBatch {
                    has_more: true,
                    ..ReceivedBatch::default()
                });
            };
            batch.end = end;
        }
        if let Some(refusal) = outage.filter(|_| batch.records.is_empty()) {
            // Otherwise each of them would wait as long again, one after the other.
            self.refuse_all(&refusal);
            return Err(refusal);
        }
        if batch.records.is_empty() && !batch.has_more {
            return failure
                .or_else(|| (room <= 0).then(|| receives.no_room(&self.group, &config)))
                .map_or(Ok(batch), Err);
        }
        if let Some(grant) = grant {
            grant.note_used(batch.records.len());
        }
        // If empty searches counted too, a regular pattern of them could keep some queues from ever being first.
        if request.queue_id.is_none() && !batch.records.is_empty() {
            self.turn += 1;
        }
        self.count(&batch);
        Ok(batch)
    }

    fn count(&mut self, batch: &ReceivedBatch) {
        let Some(&(id, _)) = batch.places.first() else {
            return;
        };
        let stats = &self.receives.stats;
        let bytes = batch.records.iter().map(Bytes::len).sum();
        stats.got(
            &self.gets.items(stats, &self.group, &self.topic, id, false),
            batch.records.len(),
            bytes,
        );
    }

    fn note_order(&self, is_in_order: bool) {
        let mut unordered = self.receives.workers.unordered.lock();
        let names = (self.group.clone(), self.topic.clone());
        if is_in_order {
            unordered.remove(&names);
        } else if unordered.insert(names) {
            let group = &*self.group;
            let topic = &*self.topic;
            tracing::warn!(
                group,
                topic,
                "the topic is of type FIFO, but the group has no order: set it with `mqadmin updateSubGroup -o true`"
            );
        }
    }

    /// Those of the topic's queues from which the group does not receive yet, and the version of their lane.
    fn queues_to_begin(&self, count: i32) -> (Vec<i32>, u64) {
        let receives = &self.receives;
        let group = &*self.group;
        let topic = &*self.topic;
        receives.log.tables().received.look(group, topic, |lane| {
            let is_new = |offsets: &Queues, id: &i32| {
                lane.queues
                    .get(id)
                    .is_none_or(|queue| offsets.get(id) != Some(&queue.lowest()))
            };
            let new = receives.offsets.look(group, topic, |offsets| {
                (0..count)
                    .filter(|id| is_new(offsets, id))
                    .collect::<Vec<_>>()
            });
            (new.unwrap_or_else(|| (0..count).collect()), lane.version)
        })
    }

    /// The queues of the retry topic that may have messages for this worker. Begins them if necessary.
    fn retry_queues(&self) -> Result<Vec<i32>, Refusal> {
        let receives = &self.receives;
        let group = &*self.group;
        let topic = &*self.retry_topic;
        if *self.topic == *topic {
            return Ok(Vec::new());
        }
        let unfinished = receives.unfinished_retry_queues(group, topic);
        if unfinished.is_empty() || !receives.hands_out_retries(group, topic) {
            return Ok(Vec::new());
        }
        let ids: Vec<_> = unfinished.iter().map(|id| FIRST_RETRY_QUEUE + id).collect();
        let version = self.version_of(topic);
        let new = ids.iter().filter(|id| self.queue(**id, |_| ()).is_none());
        self.begin_queues((new.copied().collect(), version), true)?;
        Ok(ids)
    }

    /// Begins queues of one lane, unless it has another version by now. They begin at the group's ordinary offset if it has one.
    fn begin_queues(
        &self,
        (ids, version): (Vec<i32>, u64),
        from_beginning: bool,
    ) -> Result<(), Refusal> {
        let Some((topic, _)) = ids.first().map(|id| self.stored_as(*id)) else {
            return Ok(());
        };
        let receives = &self.receives;
        let group = &*self.group;
        let mut steps = Steps::default();
        for id in ids {
            let (_, queue_id) = self.stored_as(id);
            let offset = match receives.offsets.get(group, topic, queue_id) {
                Some(offset @ 0..) => self.corrected(id, offset).unwrap_or(offset),
                _ => {
                    receives
                        .positions
                        .check_new_offset(group, topic, queue_id)?;
                    if from_beginning {
                        self.kept(id).start
                    } else {
                        may_block(|| receives.positions.exact_begin(group, topic, queue_id))
                            .map_err(|error| unreadable(topic, queue_id, &error))?
                    }
                }
            };
            steps.push(id, Step::Begin(offset));
        }
        self.write(steps, || self.version_of(topic) == version)
            .map(drop)
    }

    /// The offsets that can be read.
    fn kept(&self, id: i32) -> Range<i64> {
        let reader = self.receives.store.reader();
        let (topic, id) = self.stored_as(id);
        reader.min_offset(topic, id).get().max(0)..reader.max_offset(topic, id).get()
    }

    /// What counts in the place of an offset beyond the end of a queue. Nothing tells which of its messages the group has had, so
    /// it gets them all. `None`: the offset is right.
    fn corrected(&self, id: i32, offset: i64) -> Option<i64> {
        let store = &self.receives.store;
        let (topic, queue) = self.stored_as(id);
        if offset <= store.reader().max_offset(topic, queue).get() {
            return None;
        }
        // A new master may not show the last messages yet.
        let end = store.log_store().next_queue_offset(topic, queue).get();
        if offset <= end {
            return None;
        }
        let group = &*self.group;
        let topic = &**topic;
        let first = self.kept(id).start.min(end);
        tracing::warn!(
            group,
            topic,
            queue,
            offset,
            end,
            first,
            "a group is beyond the end of a queue, and begins again at its first message"
        );
        Some(first)
    }

    /// Lets a queue begin again if the cursor is beyond its end. What is in flight then belongs to messages that are gone.
    fn correct_cursor(&self, id: i32) -> Result<(), Refusal> {
        let cursor = self.queue(id, Queue::cursor);
        let Some(first) = cursor.and_then(|cursor| self.corrected(id, cursor)) else {
            return Ok(());
        };
        let steps = Steps(vec![(id, Step::Begin(first))]);
        self.write(steps, || self.queue(id, Queue::cursor) == cursor)
            .map(drop)
    }

    /// Ends the pending messages that have expired or were purged. They would take room, and hold back later ones of an order.
    fn end_below_floors(&self, ids: &[i32]) -> Result<(), Refusal> {
        let floors = &self.receives.log.tables().floors;
        if floors.below(&self.topic) == 0 && floors.below(&self.retry_topic) == 0 {
            return Ok(());
        }
        for &id in ids {
            let (topic, queue_id) = self.stored_as(id);
            let floor = self.receives.positions.floor_offset(topic, queue_id);
            let gone = self.queue(id, |queue| {
                Vec::from_iter(queue.pending_below(floor).map(|(offsets, _)| offsets))
            });
            let gone = gone.unwrap_or_default();
            let count: u64 = gone
                .iter()
                .map(|offsets| offsets.end.abs_diff(offsets.start))
                .sum();
            let steps = Steps(
                gone.into_iter()
                    .map(|offsets| (id, Step::End(offsets)))
                    .collect(),
            );
            // The topic may have been deleted meanwhile.
            if count > 0
                && self
                    .write(steps, || floors.first(topic, queue_id) >= floor)?
                    .is_some()
            {
                self.receives
                    .workers
                    .lost
                    .fetch_add(count, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Reads for a search, which pauses at messages that are being loaded from the archive.
    fn read_for(
        &self,
        search: &mut Search<'_>,
        id: i32,
        offset: i64,
        max_count: usize,
        filter: &PullFilter,
    ) -> Result<Read, Refusal> {
        let read = self.read(id, offset, max_count, filter)?;
        search.batch.has_more |= read.is_none();
        Ok(read.unwrap_or((Vec::new(), offset)))
    }

    /// Leaves the messages before the first one that the consumer may not get. Those of a further retry queue need no check, because
    /// the ones of other topics are parked.
    fn keep_consumable(
        &self,
        request: &ReceiveRequest,
        id: i32,
        messages: &mut Vec<MessageView>,
    ) -> Result<(), Refusal> {
        if !is_retry_queue(id) && request.rights.checks_each_message_of(&self.topic) {
            messages.truncate(request.rights.consumable(messages)?);
        }
        Ok(())
    }

    /// The due time that parks a message of this queue. `None`: it is for this worker.
    pub(super) fn parking(&self, id: i32, message: &MessageView) -> Option<i64> {
        let origin = is_retry_queue(id).then(|| origin_of(message))??;
        (*origin != *self.topic).then(|| parked_ms(origin))
    }

    /// The first messages, each with its verdict. At most `most_kept` of them are kept.
    async fn filtered(
        &self,
        id: i32,
        messages: Vec<MessageView>,
        most_kept: usize,
    ) -> Result<Vec<(MessageView, Verdict)>, NoVerdict> {
        let mut kept = vec![true; most_kept];
        if self.receives.filters.concern(&self.group) {
            let own = messages
                .iter()
                .filter(|message| self.parking(id, message).is_none());
            let own: Vec<_> = own.cloned().collect();
            kept = self
                .settle_during(self.receives.filters.apply(&self.group, &own, most_kept))
                .await?;
        }
        let mut kept = kept.into_iter();
        let filtered = messages.into_iter().map_while(|message| {
            let verdict = match self.parking(id, &message) {
                Some(due_ms) => Verdict::Parked(due_ms),
                None if kept.next()? => Verdict::Kept,
                None => Verdict::Dropped,
            };
            Some((message, verdict))
        });
        Ok(filtered.collect())
    }

    fn note_lost(&self, id: i32, offset: i64) {
        let before = self.receives.workers.lost.fetch_add(1, Ordering::Relaxed);
        if before.is_multiple_of(1000) {
            let (topic, queue) = self.stored_as(id);
            let group = &*self.group;
            let topic = &**topic;
            tracing::error!(
                group,
                topic,
                queue,
                offset,
                "a message that was not acknowledged is deleted or damaged"
            );
        }
    }

    async fn find_due(&self, search: &mut Search<'_>, id: i32) -> Result<(), NoVerdict> {
        let now_ms = self.receives.clock.now_ms();
        let most = search.wanted();
        let first_kept = is_retry_queue(id).then(|| self.kept(id).start);
        let due = self.queue(id, |queue| {
            let Some(first_kept) = first_kept else {
                return queue.due(now_ms).take(most).collect::<Vec<_>>();
            };
            // No other worker may ever look at a parked message that retention has deleted.
            let deleted = queue.runs().take_while(|(start, _)| *start < first_kept);
            let deleted = deleted.filter(|(_, run)| run.due_ms < 0 && run.due_ms != self.parked_ms);
            let parked = queue.due_within(self.parked_ms..self.parked_ms + 1);
            let all = deleted
                .chain(parked)
                .chain(queue.due_within(0..now_ms.max(0)));
            all.take(most).collect()
        });
        let due = due.unwrap_or_default();
        search
            .due
            .extend(due.iter().map(|&(start, run)| (id, start, run)));
        let steps_before = search.steps.0.len();
        let is_cut = due.len() == most;
        for (start, run) in due {
            let offsets = start..start + i64::from(run.len);
            if self.holders.contains_key(&run.holder) && now_ms - run.taken_ms < RENEWAL_MS.1 {
                search
                    .steps
                    .push(id, run.due_at(offsets, now_ms + RENEWAL_MS.0));
            } else if search.wanted() > 0 {
                self.take_again(search, id, offsets, run).await?;
            }
        }
        // What has ended or is parked may have held back another message, or hidden the rest of its run.
        let has_left = search.steps.0[steps_before..]
            .iter()
            .any(|(_, step)| matches!(step, Step::End(_) | Step::Delay { due_ms: ..0, .. }));
        search.batch.has_more |= has_left || is_cut && search.steps.0.len() > steps_before;
        Ok(())
    }

    async fn take_again(
        &self,
        search: &mut Search<'_>,
        id: i32,
        offsets: Range<i64>,
        run: Run,
    ) -> Result<(), NoVerdict> {
        let count = search.wanted().min(run.len as usize);
        let (mut messages, next) =
            self.read_for(search, id, offsets.start, count, &PullFilter::All)?;
        messages.retain(|message| offsets.contains(&message.queue_offset()));
        let found: Vec<_> = messages.iter().map(MessageView::queue_offset).collect();
        for offset in
            (offsets.start..next.min(offsets.end)).filter(|offset| !found.contains(offset))
        {
            search.steps.push(id, Step::End(offset..offset + 1));
            self.note_lost(id, offset);
        }
        self.keep_consumable(search.request, id, &mut messages)?;
        if i64::from(run.attempts) >= search.most_attempts.max(1) {
            let why = format!("it was not acknowledged in {} attempts", run.attempts);
            // The consumer of another topic may still renew its message.
            for message in messages.extract_if(.., |one| self.parking(id, one).is_none()) {
                let offset = message.queue_offset();
                let step = self
                    .dead_letter(id, offset, run, &why)
                    .unwrap_or_else(|refusal| self.dead_letter_later(offset, run, &refusal));
                search.steps.push(id, step);
            }
        }
        for (message, verdict) in self.filtered(id, messages, count).await? {
            let offsets = message.queue_offset()..message.queue_offset() + 1;
            let failures = run.attempts.max(message.reconsume_times().max(0) as u32);
            match verdict {
                Verdict::Kept => search.hand_out((&self.topic, id), message, failures, run.key),
                Verdict::Dropped => search.steps.push(id, Step::End(offsets)),
                Verdict::Parked(due_ms) => search.steps.push(id, run.due_at(offsets, due_ms)),
            }
        }
        search.batch.has_more |= offsets.start < next && next < offsets.end;
        Ok(())
    }

    async fn find_new(&self, search: &mut Search<'_>, id: i32) -> Result<(), NoVerdict> {
        let Some((mut cursor, mut untried)) =
            self.queue(id, |queue| (queue.cursor(), queue.untried()))
        else {
            return Ok(());
        };
        let (topic, queue_id) = self.stored_as(id);
        let end = self
            .receives
            .store
            .reader()
            .max_offset(topic, queue_id)
            .get();
        search
            .cursors
            .extend((cursor < end).then_some((id, cursor)));
        let is_in_order = search.batch.is_in_order;
        let request = search.request;
        let mut most_untried = if is_in_order { LOOK_AHEAD } else { i64::MAX };
        let mut filter = &*request.filter;
        if is_retry_queue(id) {
            // Parked messages must leave room for others.
            most_untried =
                most_untried.min(self.receives.config.get().max_in_flight_per_group / 2 + 1);
            // The group has had these messages before. As for a group that pulls, tags and SQL do not apply again.
            filter = &PullFilter::All;
        }
        while cursor < end && search.wanted() > 0 && search.room > 0 && untried < most_untried {
            // With order, most of the messages that are read may have to wait.
            let count = if is_in_order { 32 } else { search.wanted() };
            let count = count.min(search.room as usize);
            let to_read = self
                .receives
                .filters
                .count_to_read(&self.group, topic, count);
            let (mut messages, mut next) = self.read_for(search, id, cursor, to_read, filter)?;
            let offsets: Vec<_> = messages.iter().map(MessageView::queue_offset).collect();
            self.keep_consumable(request, id, &mut messages)?;
            let filtered = self.filtered(id, messages, count).await?;
            next = offsets.get(filtered.len()).copied().unwrap_or(next);
            for (message, verdict) in filtered {
                let key = if is_in_order { key_of(&message) } else { 0 };
                let mut is_behind = || {
                    !search.keys.insert(key)
                        || search.wanted() == 0
                        || self.queue(id, |queue| queue.holds_back(key)) == Some(true)
                };
                let waits_until = match verdict {
                    Verdict::Dropped => continue,
                    Verdict::Parked(due_ms) => Some(due_ms),
                    Verdict::Kept => (is_in_order && is_behind()).then_some(0),
                };
                search.room -= 1;
                if let Some(due_ms) = waits_until {
                    untried += 1;
                    let run = Run {
                        len: 1,
                        key,
                        due_ms,
                        ..Run::default()
                    };
                    search
                        .steps
                        .push(id, Step::Take(message.queue_offset(), run));
                } else {
                    let failures = message.reconsume_times().max(0) as u32;
                    search.hand_out((&self.topic, id), message, failures, key);
                }
            }
            if next == cursor {
                break;
            }
            cursor = next;
            if search.batch.places.last() != Some(&(id, cursor - 1)) {
                search.steps.push(id, Step::Pass(cursor));
            }
            if search.begun.elapsed() >= SLICE || is_in_order && !search.taken.is_empty() {
                search.batch.has_more |= cursor < end;
                break;
            }
        }
        search.batch.rest += (end - cursor).max(0);
        Ok(())
    }
}

/// Stands for the message group, and in a retry topic also for the first topic. Messages without one keep the order of their queue.
fn key_of(message: &MessageView) -> u32 {
    let group = message.properties().get(property::SHARDING_KEY);
    let mut hash = crc32fast::Hasher::new();
    if let Some(origin) = origin_of(message) {
        hash.update(origin.as_bytes());
        hash.update(b"@");
    }
    hash.update(group.unwrap_or_default().as_bytes());
    hash.finalize().max(1)
}

/// The record with the topic and queue id of its worker and its number of failed deliveries, and without an old receipt handle.
fn as_delivered((topic, queue_id): (&str, i32), message: MessageView, failures: u32) -> Bytes {
    let reconsume_times = failures as i32;
    let stored = message.properties();
    let has_handle = HANDLE_FINDER.find(stored.as_bytes()).is_some();
    if reconsume_times == message.reconsume_times() && queue_id == message.queue_id() && !has_handle
    {
        return message.into_raw();
    }
    let mut properties = PropertiesBuf::new();
    properties.extend(stored, |name| name != HANDLE_PROPERTY);
    let record = RecordFields {
        topic,
        queue_id,
        flag: message.flag(),
        queue_offset: message.queue_offset(),
        physical_offset: message.physical_offset(),
        sys_flag: message.sys_flag(),
        born_timestamp: message.born_timestamp(),
        born_host: message.born_host(),
        store_timestamp: message.store_timestamp(),
        store_host: message.store_host(),
        reconsume_times,
        prepared_transaction_offset: message.prepared_transaction_offset(),
        body_crc: message.body_crc(),
        body: message.body(),
        properties: if has_handle {
            properties.as_str().as_bytes()
        } else {
            stored.as_bytes()
        },
        appended_properties: &[],
    };
    record.encode().unwrap_or_else(|_| message.into_raw())
}
