//! A producer ends its transactions (`EndTransactionProcessor` of RocketMQ 4.9.8). The message of a commit and its op
//! message are appended together. The first end of a transaction counts. A later one changes nothing, and is refused if it
//! contradicts the first. The journal only knows that a transaction has ended, so the op message of a rollback has a key in the index.

use std::time::Duration;

use minimq_protocol::code::response;
use minimq_protocol::header::{EndTransactionRequest, TRANSACTION_COMMIT, TRANSACTION_ROLLBACK};
use minimq_protocol::message::MessageView;
use minimq_protocol::message_id::OffsetId;
use minimq_protocol::name;
use minimq_protocol::properties::{PropertiesBuf, name as property};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::sys_flag::message as message_flag;
use minimq_store::{AppendMessage, Blocking, PhysicalOffset, ReadError, Store};
use tokio::sync::Semaphore;

use crate::base::{Refusal, in_thread, may_block};
use crate::config::BrokerConfig;
use crate::log::is_topic_deleted;
use crate::log::journal::{Origin, StoreLog, Writer, first_half_offset};
use crate::log::records::{append_refusal, copy_of, delay_target, with_properties};
use crate::log::{Durability, PendingChange};
use crate::statistics::{Ending, MessageType};

use super::{Transactions, half};

/// How long a repeated end waits until the index has the first one.
const INDEX_WAIT: Duration = Duration::from_secs(2);
/// The most records that are looked at for one key. Other keys may have the same hash.
const MOST_RECORDS: usize = 1024;

/// A half message that is to be ended.
struct End {
    half: MessageView,
    commit: bool,
    /// Texts of the message to be stored, if it is a commit.
    properties: Vec<u8>,
    /// The topic under which it will be stored: its own topic, or that of delayed messages.
    topic: String,
    queue_id: i32,
}

/// When the end of a transaction was stored.
enum Stored {
    Now,
    Before,
}

/// What came of a request to end a transaction.
pub(crate) enum EndOutcome {
    /// The producer does not know the outcome yet.
    Undecided,
    Stored(PendingChange),
    Repeated(RepeatedEnd),
}

/// The end of a transaction that has ended before.
pub(crate) struct RepeatedEnd {
    half: MessageView,
    commit: bool,
    durability: Durability,
}

impl Transactions {
    /// The half message that a request names.
    pub(crate) fn half_of(
        &self,
        header: &EndTransactionRequest<'_>,
    ) -> Result<MessageView, Refusal> {
        let at = header.commit_log_offset;
        half::moved_copy(self, at, header.tran_state_table_offset)?
            .map_or_else(|| read(self, at), Ok)
    }

    /// Blocks this thread if the log has to wait for its next file.
    pub(crate) fn end(
        &self,
        header: &EndTransactionRequest<'_>,
        is_sdk: bool,
    ) -> Result<EndOutcome, Refusal> {
        let durability = self.log.begin_change();
        let config = self.config.to_arc();
        let Some(end) = plan(self, &config, header, is_sdk)? else {
            return Ok(EndOutcome::Undecided);
        };
        Ok(match end.store(self, &config)? {
            Stored::Now => EndOutcome::Stored(durability.until(self.log.end())),
            Stored::Before => EndOutcome::Repeated(RepeatedEnd {
                half: end.half,
                commit: end.commit,
                durability,
            }),
        })
    }
}

fn plan(
    transactions: &Transactions,
    config: &BrokerConfig,
    header: &EndTransactionRequest<'_>,
    is_sdk: bool,
) -> Result<Option<End>, Refusal> {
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
    let at = header.commit_log_offset;
    let offset = header.tran_state_table_offset;
    let moved = half::moved_copy(transactions, at, offset)?;
    let is_moved = moved.is_some();
    let half = moved.map_or_else(|| read(transactions, at), Ok)?;
    let properties = half.properties();
    if properties.get(property::PGROUP).unwrap_or_default() != header.producer_group {
        return Err(Refusal::error("The producer group wrong"));
    }
    if !is_moved && half.queue_offset() != offset {
        return Err(Refusal::error("The transaction state table offset wrong"));
    }
    if !is_moved && half.physical_offset() != at {
        return Err(Refusal::error("The commit log offset wrong"));
    }
    if !is_named(&half, at, header.msg_id, is_sdk) {
        return Err(Refusal::error(
            "The transaction id is that of another message",
        ));
    }
    let mut end = End {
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

/// Whether a request with this id means this half message. After a failover that lost messages, another one may have the offsets that
/// the producer knows. Clients of the remoting protocol may send messages without an id, or name them by their place in the log.
fn is_named(half: &MessageView, at: i64, id: &str, is_sdk: bool) -> bool {
    match half.unique_key() {
        Some(key) if key == id => true,
        _ if is_sdk => false,
        Some(_) => {
            id.is_empty()
                || id.parse::<OffsetId>().is_ok_and(|id| {
                    id == OffsetId {
                        physical_offset: at,
                        ..half.message_id()
                    }
                })
        }
        None => true,
    }
}

fn rollback_key(first: i64) -> String {
    format!("rollback-{first}")
}

/// The properties of the op message that rolls back the transaction which began with the half message `first`.
pub(super) fn rollback_properties(first: i64) -> PropertiesBuf {
    let mut properties = half::op_properties();
    properties.push(property::KEYS, &rollback_key(first));
    properties
}

/// Whether the log has a rollback below `log_end` for the transaction of this half message.
fn is_rolled_back(store: &Store, half: &MessageView, log_end: i64) -> Result<bool, Refusal> {
    let first = first_half_offset(half);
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
    let key = rollback_key(first);
    let found = store
        .reader()
        .query_unlimited(topic, &key, MOST_RECORDS, 0, i64::MAX)?
        .records;
    let is_complete = found.len() < MOST_RECORDS;
    let mut records = found
        .into_iter()
        .filter_map(|record| MessageView::parse(record).ok());
    if records.any(|op| Origin::of(&op) == Some(Origin::EndsTransaction(first))) {
        Ok(true)
    } else if half.physical_offset() < store.log().min_offset().get() {
        // The rollback would follow the half message, and may have been deleted with it while this request waited.
        Err(unknown("retention has deleted its records"))
    } else if is_complete {
        Ok(false)
    } else {
        Err(unknown("too many keys in the index have the same hash"))
    }
}

/// Reads the half message at an offset of the log. Refuses other messages.
fn read(transactions: &Transactions, at: i64) -> Result<MessageView, Refusal> {
    let missing = || Refusal::error("Find prepared transaction message failed");
    let reader = transactions.store.reader();
    let record = match reader.record(PhysicalOffset(at), Blocking::Refused) {
        Err(ReadError::WouldBlock) => {
            may_block(|| reader.record(PhysicalOffset(at), Blocking::Allowed))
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

impl End {
    /// The message is stored under its own topic; a delay level counts from now on.
    fn plan_commit(&mut self, transactions: &Transactions) -> Result<(), Refusal> {
        let properties = self.half.properties();
        let (topic, queue_id) = half::real_queue(properties).ok_or_else(|| {
            Refusal::error("the half message names no topic and queue it is meant for")
        })?;
        if !is_topic_deleted(&self.half, &transactions.store) {
            transactions
                .metadata
                .keep_topic_of_lost_master(&self.half, topic, queue_id);
        }
        let level = half::number(properties, property::DELAY).unwrap_or(0);
        self.topic = topic.to_owned();
        self.queue_id = queue_id;
        let Some(place) = delay_target(
            &transactions.delay_levels,
            level.clamp(0, i32::MAX.into()) as i32,
        ) else {
            self.queue_id = transactions.metadata.queue_now(topic, queue_id);
            self.properties = properties.as_bytes().to_vec();
            return Ok(());
        };
        let text = place.level.to_string();
        let delayed = with_properties(properties, &[(property::DELAY, &text)]);
        self.properties = delayed.into_string().into_bytes();
        self.topic = place.topic.to_owned();
        self.queue_id = place.queue_id;
        Ok(())
    }

    fn message(&self) -> AppendMessage<'_> {
        AppendMessage {
            sys_flag: message_flag::with_transaction(
                self.half.sys_flag(),
                message_flag::TRANSACTION_COMMIT,
            ),
            prepared_transaction_offset: self.half.physical_offset(),
            ..copy_of(&self.half, &self.topic, self.queue_id, &self.properties)
        }
    }

    /// Ends the transaction unless it has ended.
    fn store(&self, transactions: &Transactions, config: &BrokerConfig) -> Result<Stored, Refusal> {
        let first = first_half_offset(&self.half);
        let body = self.half.queue_offset().to_string();
        let properties = if self.commit {
            half::op_properties()
        } else {
            rollback_properties(first)
        };
        let queue_id = self.half.queue_id();
        let op = half::op(transactions, first, queue_id, &body, &properties);
        let mut writer = transactions.log.writer_for_copies()?;
        if transactions.log.tables().ended_transactions.contains(first) {
            return Ok(Stored::Before);
        }
        let mut twins = None;
        if self.commit {
            half::refuse_deleted_topic(transactions, &self.half)?;
            let topic = self.half.properties().get(property::REAL_TOPIC);
            twins = topic.and_then(|topic| transactions.repeats.twins_of(topic, &self.half));
        }
        let delivers = self.commit && !twins.as_ref().is_some_and(|twins| twins.has_committed);
        let op = AppendMessage {
            joins_previous: delivers,
            ..op
        };
        let records = [self.message(), op];
        let records = &records[usize::from(!delivers)..];
        let outcomes = transactions.log.append_copies(&mut writer, records)?;
        if let Some(Err(error)) = outcomes.first() {
            return Err(append_refusal(&transactions.store, config, error));
        }
        if delivers {
            if let (Some(twins), Some(Ok(place))) = (twins, outcomes.first()) {
                transactions.repeats.note_commit(&self.half, place);
                for twin in &twins.halves {
                    end_twin(transactions, &mut writer, twin);
                }
            }
            transactions.stats.stored_by_broker_as(
                MessageType::Transaction,
                &records[..1],
                &outcomes[..1],
            );
        }
        half::ended(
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

/// Ends a transaction whose message another one has committed. Its own check could come after the window, and store a double.
fn end_twin(transactions: &Transactions, writer: &mut Writer<'_, StoreLog>, twin: &MessageView) {
    let first = first_half_offset(twin);
    if transactions.log.tables().ended_transactions.contains(first) {
        return;
    }
    let body = twin.queue_offset().to_string();
    let properties = half::op_properties();
    let op = half::op(transactions, first, half::QUEUE, &body, &properties);
    // After a failure the transaction stays open, and is checked like any other.
    if let Ok([Ok(_)]) = transactions.log.append_copies(writer, &[op]).as_deref() {
        half::ended(transactions, twin, Ending::Commit);
    }
}

impl RepeatedEnd {
    /// Refuses this end if the first one was the opposite. Searching the index takes one of the `permits`.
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
                "The transaction was rolled back before, perhaps by the answer to a check, so its message is not delivered: send it again"
            }
            (false, false) => {
                "The transaction was committed before, perhaps by the answer to a check, so its message is delivered"
            }
        };
        // Stock clients do not read the answer.
        tracing::warn!(
            topic = self.half.properties().get(property::REAL_TOPIC),
            key = self.half.unique_key(),
            "the end of a transaction is refused. {why}"
        );
        Err(Refusal::new(response::ILLEGAL_OPERATION, why))
    }
}
