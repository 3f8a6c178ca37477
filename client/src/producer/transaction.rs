//! Transactional sends. If the broker gets no decision about a half message, it sends a *check*, which the checker
//! answers.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{CheckTransactionStateRequest, EndTransactionRequest};
use minimq_protocol::message::MessageView;
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::properties::{PropertiesBuf, name as property};
use minimq_protocol::refusal::RefusalKind;
use tokio::time::{Instant, sleep, timeout_at};

use super::local_parts::LocalPart;
use super::shared::ProducerState;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::message::delivery::Delivery;
use crate::message::outgoing::{Outgoing, SendTarget};
use crate::message::transaction_state::TransactionState;
use crate::observing::hooks::{SendHook, TransactionEnd};
use crate::receipt::SendReceipt;
use crate::system::panics::panic_text;

const CHECK_REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before a commit or rollback is repeated, and the age from which its route is then fetched again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// An open transaction. While it exists, the producers of this process answer the broker's checks about it with
/// [`TransactionState::Unknown`]. If it is dropped without a commit or rollback, the checker decides.
#[must_use = "the broker asks about a transaction that is neither committed nor rolled back"]
pub struct Transaction {
    shared: Arc<ProducerState>,
    topic: String,
    properties: PropertiesBuf,
    receipt: SendReceipt,
    _local_part: LocalPart,
}

impl Transaction {
    /// Where the half message is stored.
    pub fn receipt(&self) -> &SendReceipt {
        &self.receipt
    }

    /// Commits the transaction. `Ok` means that consumers will get the message, as after a send. Waits for the broker,
    /// also through a change of master, for up to the producer's [`timeout`](crate::ProducerBuilder::timeout).
    ///
    /// # Errors
    /// - [`Error::TransactionLeftOpen`] if the broker has not confirmed the commit. The checker makes up for it, so do
    ///   not send the message again.
    /// - [`Error::AlreadyRolledBack`] if the message will never be delivered.
    pub async fn commit(self) -> Result<()> {
        self.end(TransactionState::Commit).await
    }

    /// Discards the message. `Ok` means that no consumer will get it. Waits as [`commit`](Self::commit) does.
    ///
    /// # Errors
    /// - [`Error::TransactionLeftOpen`] if the broker has not confirmed the rollback. The checker makes up for it.
    /// - [`Error::AlreadyCommitted`] if the message is delivered.
    pub async fn rollback(self) -> Result<()> {
        self.end(TransactionState::Rollback).await
    }

    /// [Commits](Self::commit), [rolls back](Self::rollback), or leaves the decision to the checker, as `state` says.
    pub async fn end(self, state: TransactionState) -> Result<()> {
        if state == TransactionState::Unknown {
            // A broker does not answer this state.
            self.end_oneway(state).await;
            return Ok(());
        }
        let ended = self.end_with_retries(state).await;
        ended.map_err(|error| end_error(state, error))
    }

    /// A broker ends each transaction only once, so the request can be repeated if its answer is lost.
    async fn end_with_retries(&self, state: TransactionState) -> Result<()> {
        let (core, deadline) = (&self.shared.core, self.deadline());
        let mut prepared = None;
        loop {
            let attempt = async {
                let addr = self.master(deadline).await?;
                // The hooks learn of the end once, however many attempts it takes.
                let request = match &prepared {
                    Some(request) => Command::clone(request),
                    None => prepared.insert(self.prepare_end(state, &addr)?).clone(),
                };
                let remaining = deadline.saturating_duration_since(Instant::now());
                // `Core::call` would accept an end that no slave has copied.
                let answer = core.remoting.call(&addr, request, remaining).await?;
                match answer.code {
                    response::SUCCESS => Ok(()),
                    _ => Err(Error::refused(&addr, &answer)),
                }
            };
            let error = match attempt.await {
                Err(error) if is_master_away(&error) => error,
                result => return result,
            };
            let pause = async {
                sleep(RETRY_PAUSE).await;
                let _ = core.refresh_route(&self.topic, RETRY_PAUSE).await;
            };
            let paused = timeout_at(deadline, core.stopping.run_until_cancelled(pause)).await;
            // With less time, the next attempt would replace the cause with a timeout.
            if !matches!(paused, Ok(Some(()))) || Instant::now() + RETRY_PAUSE >= deadline {
                return Err(error);
            }
        }
    }

    /// If the request is lost, the broker asks the checker.
    async fn end_oneway(&self, state: TransactionState) {
        let deadline = self.deadline();
        let sending = async {
            let addr = self.master(deadline).await?;
            let request = self.prepare_end(state, &addr)?;
            Ok::<_, Error>(self.shared.core.remoting.oneway(&addr, request).await?)
        };
        if let Ok(Err(error)) = timeout_at(deadline, sending).await {
            tracing::debug!(id = self.receipt.id, ?state, %error, "the end of a transaction was not sent");
        }
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.shared.settings.timeout
    }

    async fn master(&self, deadline: Instant) -> Result<String> {
        let (core, broker) = (&self.shared.core, &self.receipt.queue.broker_name);
        core.master_by(deadline, &self.topic, broker).await
    }

    /// Builds the request, and notifies the hooks.
    fn prepare_end(&self, state: TransactionState, addr: &str) -> Result<Command> {
        let offset_id: OffsetId = self
            .receipt
            .offset_id
            .parse()
            .map_err(|error| Error::bad_answer(addr, error))?;
        let transaction_id = self.receipt.transaction_id.as_deref();
        notify_hooks(
            &self.shared.hooks,
            &TransactionEnd {
                group: &self.shared.group,
                topic: &self.topic,
                broker_addr: addr,
                id: &self.receipt.id,
                transaction_id,
                state,
                checked: false,
                properties: self.properties.properties(),
            },
        );
        let header = EndTransactionRequest {
            producer_group: &self.shared.group,
            tran_state_table_offset: self.receipt.queue_offset,
            commit_log_offset: offset_id.physical_offset,
            commit_or_rollback: state.to_wire(),
            from_transaction_check: false,
            msg_id: &self.receipt.id,
            transaction_id,
            bname: Some(&self.receipt.queue.broker_name),
        };
        Ok(Command::request_with(request::END_TRANSACTION, &header))
    }
}

fn is_master_away(error: &Error) -> bool {
    error.is_master_change() || matches!(error, Error::Call(_) | Error::BrokerNotFound { .. })
}

/// What the failure of a commit or rollback means for the message.
fn end_error(state: TransactionState, error: Error) -> Error {
    let is_contradicted = error.refusal_kind() == Some(RefusalKind::OppositeEnd);
    match (state, error) {
        (TransactionState::Rollback, _) if is_contradicted => Error::AlreadyCommitted,
        // A broker drops the open transactions of a topic that is deleted.
        (TransactionState::Commit, Error::Refused { code, remark, .. })
            if is_contradicted || code == response::TOPIC_NOT_EXIST =>
        {
            Error::AlreadyRolledBack { reason: remark }
        }
        (_, error) => Error::TransactionLeftOpen {
            source: Box::new(error),
        },
    }
}

impl std::fmt::Debug for Transaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transaction")
            .field("receipt", &self.receipt)
            .finish_non_exhaustive()
    }
}

/// Sends the half message, ignoring its delay level.
pub(super) async fn begin(shared: &Arc<ProducerState>, message: Message) -> Result<Transaction> {
    if shared.transaction_checker.is_none() {
        return Err(Error::invalid(
            "transaction",
            "the producer was built without a transaction_checker",
        ));
    }
    let mut message = message.without_delay();
    message.set_reserved(property::TRAN_MSG, "true");
    // The broker sends its checks to this producer group.
    message.set_reserved(property::PGROUP, shared.group.clone());
    let outgoing = Outgoing::single(shared, message)?;
    // A check can come before the send returns, about the half message of an earlier attempt.
    let local_part = LocalPart::begin(&outgoing.unique_keys);
    let sent = shared.send(&outgoing, SendTarget::Any).await;
    let transaction = |receipt| Transaction {
        shared: shared.clone(),
        topic: outgoing.topic,
        properties: outgoing.properties,
        receipt,
        _local_part: local_part,
    };
    match sent {
        Ok(receipt) => Ok(transaction(receipt)),
        // No local part will run. The receipt of a duplicate names another transaction, which has committed.
        Err(Error::Unconfirmed { reason, receipt }) if !receipt.is_duplicate() => {
            let abandoned = transaction(SendReceipt::clone(&receipt));
            abandoned.end_oneway(TransactionState::Rollback).await;
            Err(Error::Unconfirmed { reason, receipt })
        }
        Err(error) => Err(error),
    }
}

fn notify_hooks(hooks: &[Arc<dyn SendHook>], end: &TransactionEnd<'_>) {
    for hook in hooks {
        hook.transaction_ended(end);
    }
}

/// Answers a check from the broker at `addr`, in a new task.
pub(super) fn check(shared: &ProducerState, addr: String, check: Command) {
    let Some(checker) = shared.transaction_checker.clone() else {
        tracing::warn!(
            group = shared.group,
            "a transaction check came to a producer without a transaction_checker"
        );
        return;
    };
    // If too many checks are running, this one is ignored, and the broker will ask again.
    let Ok(permit) = shared.transaction_check_permits.clone().try_acquire_owned() else {
        return;
    };
    let (core, group) = (shared.core.clone(), shared.group.clone());
    let hooks = shared.hooks.clone();
    tokio::spawn(async move {
        let _permit = permit;
        let answering = async {
            let header: CheckTransactionStateRequest =
                check.header().map_err(|e| Error::bad_answer(&addr, e))?;
            let view =
                MessageView::parse(check.body.clone()).map_err(|e| Error::bad_answer(&addr, e))?;
            let (queue, min_offset, max_offset) = (None, 0, 0);
            let delivery = Delivery::new(&core.settings, view, queue, min_offset, max_offset)
                .map_err(|e| Error::bad_answer(&addr, e))?;
            let (id, checked_message) = (delivery.id(), delivery.clone());
            let checking = AssertUnwindSafe(async {
                if LocalPart::is_running(&id) {
                    return TransactionState::Unknown;
                }
                checker(delivery).await
            });
            let (state, remark) = match checking.catch_unwind().await {
                Ok(state) => (state, None),
                Err(panic) => {
                    let panic = panic_text(&*panic);
                    tracing::error!(%panic, "the transaction checker panicked");
                    (
                        TransactionState::Unknown,
                        Some(format!("the checker panicked: {panic}")),
                    )
                }
            };
            let end_header = EndTransactionRequest {
                producer_group: &group,
                tran_state_table_offset: header.tran_state_table_offset,
                commit_log_offset: header.commit_log_offset,
                commit_or_rollback: state.to_wire(),
                from_transaction_check: true,
                msg_id: &id,
                transaction_id: header.transaction_id,
                bname: header.bname,
            };
            let mut request = Command::request_with(request::END_TRANSACTION, &end_header);
            if let Some(remark) = remark {
                request = request.with_remark(remark);
            }
            notify_hooks(
                &hooks,
                &TransactionEnd {
                    group: &group,
                    topic: checked_message.topic(),
                    broker_addr: &addr,
                    id: &id,
                    transaction_id: header.transaction_id,
                    state,
                    checked: true,
                    properties: checked_message.properties(),
                },
            );
            let sent =
                tokio::time::timeout(CHECK_REPLY_TIMEOUT, core.remoting.oneway(&addr, request))
                    .await;
            sent.map_err(|_| Error::Timeout {
                what: "the end of a transaction was not sent".to_owned(),
                after: CHECK_REPLY_TIMEOUT,
            })??;
            Ok::<_, Error>(())
        };
        if let Err(error) = answering.await {
            tracing::warn!(%error, "a transaction check failed; the broker asks again");
        }
    });
}
