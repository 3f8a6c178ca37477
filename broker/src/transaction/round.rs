//! The periodic check of open transactions (`TransactionalMessageServiceImpl` of RocketMQ 4.9.8).
//!
//! A round stops at the first half message that is too young to check. It requeues the open transactions before that
//! message, and each copy carries the number of checks so far. The parent module defines these terms.
//!
//! `begin_round` reads the op messages. `scan_next_batch` and `ask_producers` then alternate. Last, `finish` stores the
//! positions in the half queue and the op queue as offsets of the group `CID_RMQ_SYS_TRANS`.
//!
//! Differences from 4.9.8:
//!
//! * All op messages are read before a producer is asked, even those that arrived during the round.
//! * Requeuing a message during a custom immunity time does not count as a check.
//! * A round in which no producer is connected does not count as a check either, except with `transactionCheckMax` for
//!   a message that is older than `transactionWaitForProducerMillis`.
//! * Nothing is discarded for its age, or without `transactionCheckMax`.
//! * Ending a half message also ends its copies.
//! * Half messages outlive retention. A *move-only* round, which checks nothing, copies them out of expiring log files.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::message::MessageView;
use minimq_protocol::message::properties::{PropertiesBuf, name as property};
use minimq_protocol::name;
use minimq_store::{
    AppendMessage, AppendResult, Blocking, GetRequest, GetStatus, NoFilter, QueueOffset,
};
use tokio::task::JoinError;
use tokio::time::Instant;

use super::decide::{Decision, HalfMessageInfo, QUICK_CHECKS, ROUNDS_PER_SLOW_CHECK, RoundRules};
use super::half::{BATCH, QUEUE};
use super::stuck::{Cause, StuckTransactions};
use super::{Transactions, half};
use crate::base::{Refusal, in_thread};
use crate::config::BrokerConfig;
use crate::log::journal::{Origin, first_half_offset};
use crate::log::records::{copy_of, with_properties};
use crate::log::{DiskAllowance, Durability, is_target_topic_deleted};
use crate::statistics::Ending;
use crate::waiting::{Work, copy_fits};

/// Time limit of a round. The next round continues where it stopped.
const MAX_ROUND_TIME: Duration = Duration::from_secs(60);
const PAUSE_AFTER_MOVE: Duration = Duration::from_millis(100);

struct Round {
    transactions: Arc<Transactions>,
    config: Arc<BrokerConfig>,
    /// Set in a move-only round: the half messages that lie below this log offset are copied to the end of the log.
    moves_below: Option<i64>,
    has_slow_checks: bool,
    start_ms: i64,
    started: Instant,
    /// The offsets of `CID_RMQ_SYS_TRANS` in the half queue and the op queue when the round started.
    initial_offsets: (i64, i64),
    /// The queue offsets of the half messages that have an op message.
    ended_half_offsets: HashSet<i64>,
    /// The op messages read so far, in order: (the op's queue offset, the queue offset of its half message).
    ops: Vec<(i64, Option<i64>)>,
    next_op: i64,
    next_half: i64,
    /// How durable a copy must be before its producer is asked.
    durability: Durability,
    /// Half messages whose producers are still to be asked, with the properties and the position of their copies.
    pending_checks: Vec<(MessageView, PropertiesBuf, AppendResult)>,
    asked: usize,
    stuck: StuckTransactions,
    discarded: usize,
    failure: Option<Refusal>,
}

enum ScanControl {
    Continue,
    Stop,
}

impl Transactions {
    pub(crate) async fn check_transactions(self: Arc<Self>) {
        let mut last_check = tokio::time::Instant::now();
        let mut check_rounds = 0;
        loop {
            let period_ms = self.config.get().broker.transaction_check_interval.max(100) as u64;
            let until_next_check =
                Duration::from_millis(period_ms).saturating_sub(last_check.elapsed());
            let moves_below = tokio::select! {
                biased;
                () = self.stopping.cancelled() => return,
                () = tokio::time::sleep(until_next_check) => None,
                () = self.waiting.state.half_messages_block_cleanup.notified() => {
                    Some(self.waiting.moves_below().unwrap_or(0))
                }
            };
            let has_slow_checks = check_rounds % ROUNDS_PER_SLOW_CHECK == 0;
            if self
                .check_round(moves_below, has_slow_checks)
                .await
                .is_err()
            {
                tracing::error!("a round over half messages failed; the next one is tried in time");
            }
            match moves_below {
                Some(_) => tokio::time::sleep(PAUSE_AFTER_MOVE).await,
                None => {
                    last_check = tokio::time::Instant::now();
                    check_rounds += 1;
                }
            }
        }
    }

    /// Runs one round. Fails only if a step has panicked.
    async fn check_round(
        self: &Arc<Self>,
        moves_below: Option<i64>,
        has_slow_checks: bool,
    ) -> Result<(), JoinError> {
        let transactions = self.clone();
        let Some(mut round) =
            in_thread(move || transactions.begin_round(moves_below, has_slow_checks)).await?
        else {
            *self.stuck.lock() = StuckTransactions::default();
            return Ok(());
        };
        let mut has_more = true;
        while has_more {
            (round, has_more) = in_thread(move || {
                let has_more = round.scan_next_batch();
                (round, has_more)
            })
            .await?;
            round.ask_producers().await;
        }
        in_thread(move || round.finish()).await
    }

    /// Prepares a round. Returns `None` if this broker is not the master, is fenced, or has never stored a half
    /// message.
    fn begin_round(
        self: &Arc<Self>,
        moves_below: Option<i64>,
        has_slow_checks: bool,
    ) -> Option<Round> {
        let reader = self.store.reader();
        let durability = self.log.capture_durability().allow_without_slave();
        // Only a master can lock the journal for writing.
        drop(self.log.journal.writer().ok()?);
        // A fenced site refuses the producers' answers, so the checks would be used up in vain.
        self.log.refuse_while_fenced().ok()?;
        let offsets_of = |topic: &str| {
            let min = reader.min_offset(topic, QUEUE).get();
            // Take the queue's end from the commit log. The reader shows only messages below the high watermark, and
            // after a failover a valid stored offset may lie above that.
            let max = self.store.log_store().next_queue_offset(topic, QUEUE).get();
            let stored = self.offsets.get(name::TRANS_CONSUMER_GROUP, topic, QUEUE);
            (min, stored.unwrap_or(min), max)
        };
        let (half_min, half_stored, half_max) = offsets_of(name::TRANS_HALF_TOPIC);
        let (op_min, op_stored, op_max) = offsets_of(name::TRANS_OP_HALF_TOPIC);
        if half_max == 0 {
            return None;
        }
        let (next_half, next_op) = if half_stored > half_max || op_stored > op_max {
            tracing::warn!(
                half_stored,
                half_max,
                op_stored,
                op_max,
                "the table of offsets is newer than the log: all half messages are looked at again"
            );
            (half_min, op_min)
        } else {
            (half_stored.max(half_min), op_stored.max(op_min))
        };
        let mut round = Round {
            transactions: self.clone(),
            initial_offsets: (half_stored, op_stored),
            config: self.config.to_arc(),
            moves_below,
            has_slow_checks,
            start_ms: self.clock.now_ms(),
            started: Instant::now(),
            ended_half_offsets: HashSet::new(),
            ops: Vec::new(),
            next_op,
            next_half,
            durability,
            pending_checks: Vec::new(),
            asked: 0,
            stuck: StuckTransactions::default(),
            discarded: 0,
            failure: None,
        };
        round.read_ops();
        Some(round)
    }
}

impl Round {
    /// Processes the next batch of half messages. Returns whether the round goes on.
    fn scan_next_batch(&mut self) -> bool {
        if self.started.elapsed() >= MAX_ROUND_TIME || self.transactions.stopping.is_cancelled() {
            return false;
        }
        let mut records = Vec::new();
        let Some(next) = self.read(name::TRANS_HALF_TOPIC, self.next_half, &mut records) else {
            return false;
        };
        for record in records {
            let Ok(message) = MessageView::parse(record) else {
                continue;
            };
            self.next_half = message.queue_offset();
            if let ScanControl::Stop = self.process_half_message(&message) {
                return false;
            }
            self.next_half += 1;
        }
        self.next_half = next.max(self.next_half);
        true
    }

    fn finish(self) {
        let (half_before, op_before) = self.initial_offsets;
        self.save_progress(half_before, op_before);
        if self.moves_below.is_some() {
            self.transactions
                .waiting
                .state
                .record_outcome(Work::MovingHalfMessages, self.failure.as_ref());
            return;
        }
        self.stuck.warn();
        self.transactions
            .stuck
            .lock()
            .update(self.stuck, self.next_half);
    }

    /// Reads messages of a queue. Returns where to continue; `None` if there are no more messages.
    fn read(&self, topic: &str, from: i64, out: &mut Vec<Bytes>) -> Option<i64> {
        let request = GetRequest {
            topic,
            queue_id: QUEUE,
            offset: QueueOffset(from),
            max_count: BATCH,
            max_bytes: usize::MAX,
        };
        let reader = self.transactions.store.reader();
        match reader.get(&request, &mut NoFilter, Blocking::Allowed, out) {
            Ok(got) => match got.status {
                GetStatus::NoMessageInQueue
                | GetStatus::OffsetOverflowOne
                | GetStatus::OffsetOverflowBadly => None,
                _ => Some(got.next_begin_offset.get()).filter(|next| *next > from),
            },
            Err(error) => {
                tracing::error!(topic, from, %error, "messages of transactions cannot be read");
                None
            }
        }
    }

    fn read_ops(&mut self) {
        loop {
            let mut records = Vec::new();
            let Some(next) = self.read(name::TRANS_OP_HALF_TOPIC, self.next_op, &mut records)
            else {
                return;
            };
            for record in records {
                if let Ok(op) = MessageView::parse(record) {
                    let ended_half_offset = half::half_offset_marked_by(&op);
                    self.ended_half_offsets.extend(ended_half_offset);
                    self.ops.push((op.queue_offset(), ended_half_offset));
                }
            }
            self.next_op = next;
        }
    }

    fn process_half_message(&mut self, message: &MessageView) -> ScanControl {
        if self
            .moves_below
            .is_some_and(|below| message.physical_offset() >= below)
        {
            return ScanControl::Stop;
        }
        if self.has_ended(message) {
            return ScanControl::Continue;
        }
        if is_target_topic_deleted(message, &self.transactions.store) {
            let disk_allowance = self
                .transactions
                .waiting
                .disk_allowance_for_copy(message.physical_offset());
            return match self.transactions.drop_half(disk_allowance, message) {
                Ok(()) => ScanControl::Continue,
                Err(error) => self.stop_with_failure(
                    error,
                    "a transaction of a deleted topic could not be ended",
                ),
            };
        }
        let broker_config = &self.config.broker;
        // `None` while expiry is suspended because the wall clock cannot be trusted.
        let trusted_ms = self
            .transactions
            .log
            .expiry_clock
            .ages()
            .ok()
            .map(|ages| ages.now_ms);
        let rules = RoundRules {
            start_ms: self.start_ms,
            now_ms: trusted_ms.unwrap_or_else(|| self.transactions.clock.now_ms()),
            immunity_ms: broker_config.transaction_time_out,
            has_slow_checks: self.has_slow_checks,
            max_checks: broker_config.transaction_check_max.checks(),
        };
        let half = HalfMessageInfo {
            born_ms: half::started_ms(message),
            ..HalfMessageInfo::of(message, rules.immunity_ms)
        };
        let decision = match self.moves_below {
            Some(_) => Decision::Requeue,
            None => half.decide(&rules),
        };
        if matches!(decision, Decision::AskProducer | Decision::Discard) {
            // The message may have been ended during the round.
            self.read_ops();
            if self.has_ended(message) {
                return ScanControl::Continue;
            }
        }
        // A topic lost in a failover is recreated only for messages that a former master stored. So it must be
        // recreated now, before this master replaces the message with its own copy.
        if let Some((topic, queue_id)) = half::real_queue(message.properties()) {
            self.transactions
                .metadata
                .recreate_topic_lost_in_failover(message, topic, queue_id);
        }
        match decision {
            Decision::EndRound => ScanControl::Stop,
            Decision::Discard => self.discard(message, &half),
            Decision::Requeue => self.requeue(message),
            Decision::AskProducer | Decision::SkipCheck
                if !self.transactions.producers.can_be_asked(message) =>
            {
                let counts_as_check = rules.max_checks.is_some()
                    && trusted_ms.is_some()
                    && rules.now_ms - half.born_ms >= self.config.transaction_wait_ms;
                let checks = half.check_count + i64::from(counts_as_check);
                self.requeue_stuck(message, checks, Cause::NoProducer)
            }
            Decision::AskProducer => self.requeue_for_check(message, half.check_count + 1),
            Decision::SkipCheck => self.requeue_stuck(message, half.check_count, Cause::Undecided),
        }
    }

    /// Checks both the table `ended_transactions` and the op messages, because the table lacks the transactions that
    /// ended under RocketMQ or an earlier release. An op message may mark this message or its original.
    fn has_ended(&self, message: &MessageView) -> bool {
        let original =
            half::numeric_property(message.properties(), property::TRAN_PREPARED_QUEUE_OFFSET);
        self.transactions
            .log
            .tables()
            .ended_transactions
            .contains(first_half_offset(message))
            || self.ended_half_offsets.contains(&message.queue_offset())
            || original.is_some_and(|original| self.ended_half_offsets.contains(&original))
    }

    /// Appends a copy of a half message, in the same transaction, and returns the copy's properties and position. The
    /// `added` properties are omitted if they do not fit.
    fn append_copy(
        &self,
        message: &MessageView,
        topic: &str,
        added: &[(&str, &str)],
    ) -> Result<(PropertiesBuf, AppendResult), Refusal> {
        let transactions = &self.transactions;
        let original_properties = message.properties();
        let started_ms = half::started_ms(message);
        let mut added = added.to_vec();
        let started_text = started_ms.to_string();
        // The copy gets a new store time. If the producer's clock is ahead, the transaction's start was taken from the
        // old store time, so a property must preserve it.
        //
        // An existing value is always overwritten, because the producer may have forwarded it from a consumed message.
        if started_ms != message.born_timestamp()
            || original_properties.get(half::STARTED_MS_PROPERTY).is_some()
        {
            added.push((half::STARTED_MS_PROPERTY, &started_text));
        }
        let mut properties = with_properties(original_properties, &added);
        if !copy_fits(
            message,
            topic,
            properties.as_str().len(),
            &transactions.store,
        ) {
            properties = with_properties(original_properties, &[]);
        }
        let disk_allowance = match self.moves_below {
            Some(_) => transactions
                .waiting
                .disk_allowance_for_copy(message.physical_offset()),
            // `writer_for_copies` fails if the store refuses messages, and that ends a normal round. The producer's
            // commit would be refused too, so a check would be wasted.
            None => transactions
                .log
                .writer_for_copies()
                .map(|_| DiskAllowance::AboveLimit)?,
        };
        let copy = AppendMessage {
            prepared_transaction_offset: Origin::ContinuesTransaction(first_half_offset(message))
                .encode(),
            ..copy_of(message, topic, QUEUE, properties.as_str().as_bytes())
        };
        let stored = transactions.append_half_copy(disk_allowance, message, copy)?;
        Ok((properties, stored))
    }

    fn discard(&mut self, message: &MessageView, half: &HalfMessageInfo) -> ScanControl {
        let topic = name::TRANS_CHECK_MAX_TIME_TOPIC;
        let properties = message.properties();
        match self.append_copy(message, topic, &[]) {
            Ok(_) => {
                self.discarded += 1;
                half::count_end(&self.transactions, message, Ending::GivenUp);
                tracing::warn!(
                    topic = properties.get(property::REAL_TOPIC).unwrap_or_default(),
                    group = properties.get(property::PGROUP).unwrap_or_default(),
                    key = message.unique_key().unwrap_or_default(),
                    checks = half.check_count,
                    "a transaction was never decided: put aside in {topic}"
                );
                ScanControl::Continue
            }
            Err(error) => self.stop_with_failure(error, "a half message could not be put aside"),
        }
    }

    /// Copies a message to the end of the queue without a check, so that it does not block the messages after it.
    fn requeue(&mut self, message: &MessageView) -> ScanControl {
        let from_property =
            half::numeric_property(message.properties(), property::TRAN_PREPARED_QUEUE_OFFSET);
        let original = from_property.unwrap_or(message.queue_offset()).to_string();
        let added = [(property::TRAN_PREPARED_QUEUE_OFFSET, &*original)];
        match self.append_copy(message, name::TRANS_HALF_TOPIC, &added) {
            Ok(_) => ScanControl::Continue,
            Err(error) => self.stop_with_failure(error, "a half message could not be kept waiting"),
        }
    }

    fn requeue_stuck(&mut self, message: &MessageView, checks: i64, cause: Cause) -> ScanControl {
        let added = [(property::TRANSACTION_CHECK_TIMES, &*checks.to_string())];
        match self.append_copy(message, name::TRANS_HALF_TOPIC, &added) {
            Ok((_, stored)) => {
                self.stuck.add(cause, message, stored.queue_offset.get());
                ScanControl::Continue
            }
            Err(error) => self.stop_with_failure(error, "a half message could not be kept waiting"),
        }
    }

    fn requeue_for_check(&mut self, message: &MessageView, checks: i64) -> ScanControl {
        let added = [(property::TRANSACTION_CHECK_TIMES, &*checks.to_string())];
        match self.append_copy(message, name::TRANS_HALF_TOPIC, &added) {
            Ok((properties, stored)) => {
                if checks >= QUICK_CHECKS {
                    self.stuck
                        .add(Cause::Undecided, message, stored.queue_offset.get());
                }
                self.pending_checks
                    .push((message.clone(), properties, stored));
                ScanControl::Continue
            }
            Err(error) => self.stop_with_failure(error, "a half message could not be stored again"),
        }
    }

    /// Failures of move-only rounds are not logged here, because those rounds repeat quickly. `finish` reports them.
    fn stop_with_failure(&mut self, refusal: Refusal, what: &str) -> ScanControl {
        if !refusal.is_transient() && self.moves_below.is_none() {
            tracing::error!(error = %refusal.remark, "{what}; the next round tries again");
        }
        self.failure = Some(refusal);
        ScanControl::Stop
    }

    /// Sends the pending checks once their copies are durable. A producer's answer identifies the transaction by the
    /// copy's offset. If a failover truncated the copy, another half message could get that offset, and be committed by
    /// mistake.
    async fn ask_producers(&mut self) {
        let pending_checks = std::mem::take(&mut self.pending_checks);
        let Some((.., last)) = pending_checks.last() else {
            return;
        };
        let durable = self
            .durability
            .wait(&self.transactions.log, last.end().get());
        if let Err(refusal) = durable.await {
            self.stop_with_failure(refusal, "the copies of half messages are not confirmed");
            return;
        }
        for (message, properties, stored) in &pending_checks {
            self.asked += 1;
            self.transactions.producers.ask(message, properties, stored);
        }
    }

    /// Commits the scan positions if they have moved and this broker is still master. They reach the commit log after
    /// the round's copies, so a crash cannot keep the positions and lose the copies.
    fn save_progress(&self, half_before: i64, op_before: i64) {
        let Ok(_still_master) = self.transactions.log.journal.writer() else {
            return;
        };
        let group = name::TRANS_CONSUMER_GROUP;
        let offsets = &self.transactions.offsets;
        if self.next_half != half_before {
            offsets.commit(group, name::TRANS_HALF_TOPIC, QUEUE, self.next_half);
        }
        // The next round must reread the op messages from the first one whose half message has not been scanned yet.
        let first_needed = self
            .ops
            .iter()
            .find(|(_, ended_half_offset)| *ended_half_offset >= Some(self.next_half));
        let op_offset = first_needed.map_or(self.next_op, |(offset, _)| *offset);
        if op_offset != op_before {
            offsets.commit(group, name::TRANS_OP_HALF_TOPIC, QUEUE, op_offset);
        }
        if self.asked + self.discarded > 0 {
            tracing::info!(
                from = half_before,
                to = self.next_half,
                asked = self.asked,
                discarded = self.discarded,
                "half messages checked"
            );
        }
    }
}
