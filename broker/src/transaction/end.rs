//! Commits and rolls back transactions (`EndTransactionProcessor` of RocketMQ 4.9.8). Both append an op message, and a
//! commit also appends the real message.
//!
//! Only the first commit or rollback of a transaction takes effect. A later one is a *repeated end*, and is refused if
//! it contradicts the first. The tables record only that a transaction has ended, not how. To find out how, the broker
//! searches the store's index for a message key that only a rollback's op message has.

use std::time::Duration;

use minimq_protocol::code::response;
use minimq_protocol::header::{EndTransactionRequest, TRANSACTION_COMMIT, TRANSACTION_ROLLBACK};
use minimq_protocol::message::MessageView;
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::properties::{PropertiesBuf, name as property};
use minimq_protocol::message::sys_flag::message as message_flag;
use minimq_protocol::name;
use minimq_protocol::refusal::RefusalKind;
use minimq_store::{AppendMessage, Blocking, PhysicalOffset, ReadError, Store};
use tokio::sync::Semaphore;

use super::{Transactions, half};
use crate::base::{Refusal, in_thread, may_block};
use crate::config::BrokerConfig;
use crate::log::journal::{Origin, StoreLog, Writer, first_half_offset};
use crate::log::records::{append_refusal, copy_of, delay_target, with_properties};
use crate::log::{Durability, PendingChange, is_target_topic_deleted};
use crate::statistics::{Ending, MessageType};

/// How long a repeated end waits until the key index covers the first commit or rollback.
const INDEX_WAIT: Duration = Duration::from_secs(2);
/// Maximum number of records that are read for one key. Other keys may have the same hash.
const MAX_RECORDS: usize = 1024;

struct EndPlan {
    half: MessageView,
    commit: bool,
    /// For a commit: the encoded properties of the message to store.
    properties: Vec<u8>,
    /// For a commit: the message's real topic, or the system topic of delayed messages.
    topic: String,
    queue_id: i32,
}

/// Whether the transaction was ended by this request or by an earlier one.
enum Stored {
    Now,
    Before,
}

pub(crate) enum EndOutcome {
    /// The producer does not know the outcome yet.
    Undecided,
    Stored(PendingChange),
    Repeated(RepeatedEnd),
}

/// A commit that waits until its duplicates can be found.
pub(crate) struct WaitingCommit(EndPlan);

pub(crate) enum EndStart {
    Done(EndOutcome),
    Waiting(WaitingCommit),
}

pub(crate) struct RepeatedEnd {
    half: MessageView,
    commit: bool,
    durability: Durability,
}

impl Transactions {
    /// The half message that the request names, or its current copy if retention has deleted the original.
    pub(crate) fn half_of(
        &self,
        header: &EndTransactionRequest<'_>,
    ) -> Result<MessageView, Refusal> {
        let log_offset = header.commit_log_offset;
        half::find_copy_of_deleted_half(self, log_offset, header.tran_state_table_offset)?
            .map_or_else(|| read_half_message(self, log_offset), Ok)
    }

    /// Blocks this thread if the log has to wait for its next file.
    pub(crate) fn end(
        &self,
        header: &EndTransactionRequest<'_>,
        is_grpc_client: bool,
    ) -> Result<EndStart, Refusal> {
        let durability = self.log.capture_durability();
        let config = self.config.to_arc();
        let Some(end) = plan(self, &config, header, is_grpc_client)? else {
            return Ok(EndStart::Done(EndOutcome::Undecided));
        };
        if end.commit && self.repeats.lacks_window(end.real_topic(), &end.half) {
            return Ok(EndStart::Waiting(WaitingCommit(end)));
        }
        self.store_end(end, &config, durability).map(EndStart::Done)
    }

    pub(crate) async fn commit_after_wait(
        &self,
        WaitingCommit(end): WaitingCommit,
    ) -> Result<EndOutcome, Refusal> {
        let loaded = self.repeats.load_window(end.real_topic());
        self.stopping.run_until_cancelled(loaded).await;
        self.store_end(end, &self.config.to_arc(), self.log.capture_durability())
    }

    fn store_end(
        &self,
        end: EndPlan,
        config: &BrokerConfig,
        durability: Durability,
    ) -> Result<EndOutcome, Refusal> {
        Ok(match end.store(self, config)? {
            Stored::Now => EndOutcome::Stored(durability.for_change_ending_at(self.log.end())),
            Stored::Before => EndOutcome::Repeated(RepeatedEnd {
                half: end.half,
                commit: end.commit,
                durability,
            }),
        })
    }
}

/// Validates the request, and plans its effect. `None` if the request neither commits nor rolls back.
fn plan(
    transactions: &Transactions,
    config: &BrokerConfig,
    header: &EndTransactionRequest<'_>,
    is_grpc_client: bool,
) -> Result<Option<EndPlan>, Refusal> {
    if config.is_slave() {
        let remark = "Message store is slave mode, so end transaction is forbidden. ";
        return Err(
            Refusal::new(response::SLAVE_NOT_AVAILABLE, remark).with_kind(RefusalKind::NotMaster)
        );
    }
    let commit = match header.commit_or_rollback {
        TRANSACTION_COMMIT => true,
        TRANSACTION_ROLLBACK => false,
        _ => return Ok(None),
    };
    let log_offset = header.commit_log_offset;
    let queue_offset = header.tran_state_table_offset;
    // The request's offsets cannot match a copy of the half message, so they are compared only with the original.
    let copy = half::find_copy_of_deleted_half(transactions, log_offset, queue_offset)?;
    let is_copy = copy.is_some();
    let half = copy.map_or_else(|| read_half_message(transactions, log_offset), Ok)?;
    let properties = half.properties();
    if properties.get(property::PGROUP).unwrap_or_default() != header.producer_group {
        return Err(Refusal::error("The producer group wrong"));
    }
    if !is_copy && half.queue_offset() != queue_offset {
        return Err(Refusal::error("The transaction state table offset wrong"));
    }
    if !is_copy && half.physical_offset() != log_offset {
        return Err(Refusal::error("The commit log offset wrong"));
    }
    if !matches_id(&half, log_offset, header.msg_id, is_grpc_client) {
        return Err(Refusal::error(
            "The transaction id is that of another message",
        ));
    }
    let mut end = EndPlan {
        commit,
        properties: Vec::new(),
        topic: String::new(),
        queue_id: 0,
        half,
    };
    if commit {
        end.plan_commit(transactions)?;
    }
    Ok(Some(end))
}

/// The offsets alone do not identify a half message, because another one may have the same offsets after a failover
/// that lost messages. A gRPC client must send the message's unique key. A remoting client may also send no id, or the
/// id that encodes the log offset.
fn matches_id(half: &MessageView, log_offset: i64, id: &str, is_grpc_client: bool) -> bool {
    match half.unique_key() {
        Some(key) if key == id => true,
        _ if is_grpc_client => false,
        Some(_) => {
            id.is_empty()
                || id.parse::<OffsetId>().is_ok_and(|id| {
                    id == OffsetId {
                        physical_offset: log_offset,
                        ..half.message_id()
                    }
                })
        }
        None => true,
    }
}

fn rollback_key(original_offset: i64) -> String {
    format!("rollback-{original_offset}")
}

pub(super) fn rollback_properties(original_offset: i64) -> PropertiesBuf {
    let mut properties = half::op_properties();
    properties.push(property::KEYS, &rollback_key(original_offset));
    properties
}

/// Whether the log has a rollback below `log_end` for the transaction of this half message.
fn is_rolled_back(store: &Store, half: &MessageView, log_end: i64) -> Result<bool, Refusal> {
    let original_offset = first_half_offset(half);
    let unknown = |why: &str| {
        Refusal::error(format!(
            "The transaction has ended before, but it is not known how: {why}"
        ))
    };
    let indexer = store
        .indexer()
        .ok_or_else(|| unknown("that needs messageIndexEnable=true"))?;
    if !indexer.wait_for(PhysicalOffset(log_end), INDEX_WAIT) {
        return Err(unknown("the index lacks the newest messages, so try again"));
    }
    let topic = name::TRANS_OP_HALF_TOPIC;
    let key = rollback_key(original_offset);
    let (begin_ms, end_ms) = (0, i64::MAX);
    let found = store
        .reader()
        .query_unlimited(topic, &key, MAX_RECORDS, begin_ms, end_ms)?
        .records;
    let is_search_complete = found.len() < MAX_RECORDS;
    let mut records = found
        .into_iter()
        .filter_map(|record| MessageView::parse(record).ok());
    if records.any(|op| Origin::of(&op) == Some(Origin::EndsTransaction(original_offset))) {
        Ok(true)
    } else if half.physical_offset() < store.log().min_offset().get() {
        // No rollback was found, but retention has deleted the half message while this request waited, and may have
        // deleted the rollback with it.
        Err(unknown("retention has deleted its records"))
    } else if is_search_complete {
        Ok(false)
    } else {
        Err(unknown("too many keys in the index have the same hash"))
    }
}

fn read_half_message(transactions: &Transactions, log_offset: i64) -> Result<MessageView, Refusal> {
    let missing = || Refusal::error("Find prepared transaction message failed");
    let reader = transactions.store.reader();
    let record = match reader.record(PhysicalOffset(log_offset), Blocking::Refused) {
        Err(ReadError::WouldBlock) => {
            may_block(|| reader.record(PhysicalOffset(log_offset), Blocking::Allowed))
        }
        read => read,
    };
    let record = record.map_err(|error| {
        Refusal::error(format!("Find prepared transaction message failed: {error}"))
    })?;
    let half = MessageView::parse(record.ok_or_else(missing)?).map_err(|_| missing())?;
    if half.topic() != name::TRANS_HALF_TOPIC {
        return Err(missing());
    }
    Ok(half)
}

impl EndPlan {
    fn real_topic(&self) -> &str {
        self.half
            .properties()
            .get(property::REAL_TOPIC)
            .unwrap_or_default()
    }

    /// Chooses the topic and queue of the committed message. If it has a delay level, it goes to that level's queue, so
    /// the delay starts at the commit.
    fn plan_commit(&mut self, transactions: &Transactions) -> Result<(), Refusal> {
        let properties = self.half.properties();
        let (topic, queue_id) = half::real_queue(properties).ok_or_else(|| {
            Refusal::error("the half message names no topic and queue it is meant for")
        })?;
        // Recreate the topic if a failover has lost it, but not if it was deleted on purpose.
        if !is_target_topic_deleted(&self.half, &transactions.store) {
            transactions
                .metadata
                .recreate_topic_lost_in_failover(&self.half, topic, queue_id);
        }
        let level = half::numeric_property(properties, property::DELAY).unwrap_or(0);
        self.topic = topic.to_owned();
        self.queue_id = queue_id;
        let Some(delay_queue) = delay_target(
            &transactions.delay_levels,
            level.clamp(0, i32::MAX.into()) as i32,
        ) else {
            self.queue_id = transactions.metadata.delivery_queue(topic, queue_id);
            self.properties = properties.as_bytes().to_vec();
            return Ok(());
        };
        let level_text = delay_queue.level.to_string();
        let delayed = with_properties(properties, &[(property::DELAY, &level_text)]);
        self.properties = delayed.into_string().into_bytes();
        self.topic = delay_queue.topic.to_owned();
        self.queue_id = delay_queue.queue_id;
        Ok(())
    }

    fn committed_message(&self) -> AppendMessage<'_> {
        AppendMessage {
            sys_flag: message_flag::with_transaction(
                self.half.sys_flag(),
                message_flag::TRANSACTION_COMMIT,
            ),
            prepared_transaction_offset: self.half.physical_offset(),
            ..copy_of(&self.half, &self.topic, self.queue_id, &self.properties)
        }
    }

    fn store(&self, transactions: &Transactions, config: &BrokerConfig) -> Result<Stored, Refusal> {
        let original_offset = first_half_offset(&self.half);
        let body = self.half.queue_offset().to_string();
        let properties = if self.commit {
            half::op_properties()
        } else {
            rollback_properties(original_offset)
        };
        let queue_id = self.half.queue_id();
        let op = half::op_message(transactions, original_offset, queue_id, &body, &properties);
        // `writer` holds an exclusive lock, so no other commit or rollback can come between this check and the append.
        let mut writer = transactions.log.writer_for_copies()?;
        if transactions
            .log
            .tables()
            .ended_transactions
            .contains(original_offset)
        {
            return Ok(Stored::Before);
        }
        // A retried send may have opened several transactions for one message. With deduplication, only the first
        // commit delivers it.
        let mut duplicates = None;
        if self.commit {
            half::refuse_deleted_topic(transactions, &self.half)?;
            duplicates = transactions
                .repeats
                .duplicates_of(self.real_topic(), &self.half);
        }
        let is_committed_already = duplicates
            .as_ref()
            .is_some_and(|duplicates| duplicates.has_committed);
        let delivers = self.commit && !is_committed_already;
        // A message to deliver forms one batch with the op message, so the store accepts both or neither.
        let op = AppendMessage {
            joins_previous: delivers,
            ..op
        };
        let records = [self.committed_message(), op];
        let records = if delivers {
            &records[..]
        } else {
            &records[1..]
        };
        let outcomes = transactions.log.append_copies(&mut writer, records)?;
        if let Some(Err(error)) = outcomes.first() {
            return Err(append_refusal(&transactions.store, config, error));
        }
        if delivers {
            if let (Some(duplicates), Some(Ok(position))) = (duplicates, outcomes.first()) {
                transactions.repeats.record_commit(&self.half, position);
                for duplicate in &duplicates.halves {
                    end_duplicate(transactions, &mut writer, duplicate);
                }
            }
            transactions.stats.stored_by_broker_as(
                MessageType::Transaction,
                &records[..1],
                &outcomes[..1],
            );
        }
        half::count_end(
            transactions,
            &self.half,
            if self.commit {
                Ending::Commit
            } else {
                Ending::Rollback
            },
        );
        Ok(Stored::Now)
    }
}

/// Ends the transaction of `duplicate`, because another transaction has just committed the same message. If the
/// duplicate stayed open, it could be committed after the deduplication window, and store the message twice.
fn end_duplicate(
    transactions: &Transactions,
    writer: &mut Writer<'_, StoreLog>,
    duplicate: &MessageView,
) {
    let original_offset = first_half_offset(duplicate);
    if transactions
        .log
        .tables()
        .ended_transactions
        .contains(original_offset)
    {
        return;
    }
    let body = duplicate.queue_offset().to_string();
    let properties = half::op_properties();
    let op = half::op_message(
        transactions,
        original_offset,
        half::QUEUE,
        &body,
        &properties,
    );
    // After a failure the transaction stays open, and is checked like any other.
    if let Ok([Ok(_)]) = transactions.log.append_copies(writer, &[op]).as_deref() {
        half::count_end(transactions, duplicate, Ending::Commit);
    }
}

impl RepeatedEnd {
    /// Waits until the first end is durable, and then refuses this end if it contradicts the first. `permits` limits
    /// concurrent searches of the index.
    pub(crate) async fn check(
        self,
        transactions: &Transactions,
        permits: &Semaphore,
    ) -> Result<(), Refusal> {
        let log_end = transactions.log.end();
        self.durability.wait(&transactions.log, log_end).await?;
        let _permit = permits.acquire().await;
        let (store, half) = (transactions.store.clone(), self.half.clone());
        let is_rolled_back = in_thread(move || is_rolled_back(&store, &half, log_end)).await??;
        let why = match (self.commit, is_rolled_back) {
            (true, false) | (false, true) => return Ok(()),
            (true, true) => {
                "The transaction was rolled back before, perhaps by the answer to a check, so its message is not \
                 delivered: send it again"
            }
            (false, false) => {
                "The transaction was committed before, perhaps by the answer to a check, so its message is delivered"
            }
        };
        // Log the conflict, because RocketMQ's clients do not read the answer.
        tracing::warn!(
            topic = self.half.properties().get(property::REAL_TOPIC),
            key = self.half.unique_key(),
            "the end of a transaction is refused. {why}"
        );
        Err(Refusal::new(response::ILLEGAL_OPERATION, why).with_kind(RefusalKind::OppositeEnd))
    }
}
