//! Transactional sends. If the broker gets no decision about a half message, it sends a *check*, which the checker
//! answers.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{CheckTransactionStateRequest, EndTransactionRequest};
use minimq_protocol::message::MessageView;
use minimq_protocol::message_id::OffsetId;
use minimq_protocol::properties::{PropertiesBuf, name as property};

use super::outgoing::{Outgoing, SendTarget};
use super::receipt::SendReceipt;
use super::shared::ProducerState;
use super::transaction_state::TransactionState;
use crate::Delivery;
use crate::error::{Error, Result};
use crate::hooks::{SendHook, TransactionEnd};
use crate::message::Message;
use crate::panics::panic_text;

const CHECK_REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// An open transaction. If it is dropped without a commit or rollback, the broker will ask the checker.
#[must_use = "the broker asks about a transaction that is neither committed nor rolled back"]
pub struct Transaction {
    shared: Arc<ProducerState>,
    topic: String,
    properties: PropertiesBuf,
    receipt: SendReceipt,
}

impl Transaction {
    /// Where the half message is stored.
    pub fn receipt(&self) -> &SendReceipt {
        &self.receipt
    }

    /// Commits the transaction, which makes the message visible to consumers. The request is one-way: if it is lost,
    /// the broker asks the checker.
    ///
    /// # Errors
    /// [`Error::TransactionLeftOpen`] if the request could not be sent. The broker will ask the checker, so do not send
    /// the message again.
    pub async fn commit(self) -> Result<()> {
        self.end(TransactionState::Commit).await
    }

    /// Discards the message. Fails as [`commit`](Self::commit) does.
    pub async fn rollback(self) -> Result<()> {
        self.end(TransactionState::Rollback).await
    }

    /// Reports `state` to the broker as the transaction's outcome. Fails as [`commit`](Self::commit) does.
    pub async fn end(self, state: TransactionState) -> Result<()> {
        let sent = self.send_end(state).await;
        sent.map_err(|error| Error::TransactionLeftOpen {
            source: Box::new(error),
        })
    }

    async fn send_end(self, state: TransactionState) -> Result<()> {
        let broker = &self.receipt.queue.broker_name;
        let addr = self.shared.core.master(&self.topic, broker).await?;
        let offset_id: OffsetId = self
            .receipt
            .offset_id
            .parse()
            .map_err(|error| Error::bad_answer(&addr, error))?;
        let header = EndTransactionRequest {
            producer_group: &self.shared.group,
            tran_state_table_offset: self.receipt.queue_offset,
            commit_log_offset: offset_id.physical_offset,
            commit_or_rollback: state.to_wire(),
            from_transaction_check: false,
            msg_id: &self.receipt.id,
            transaction_id: self.receipt.broker_transaction_id(),
            bname: Some(broker),
        };
        let request = Command::request_with(request::END_TRANSACTION, &header);
        notify_hooks(
            &self.shared.hooks,
            &TransactionEnd {
                group: &self.shared.group,
                topic: &self.topic,
                broker_addr: &addr,
                id: &self.receipt.id,
                transaction_id: self.receipt.broker_transaction_id(),
                state,
                checked: false,
                properties: self.properties.properties(),
            },
        );
        Ok(self.shared.core.remoting.oneway(&addr, request).await?)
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
    let receipt = shared.send(&outgoing, SendTarget::Any).await?;
    Ok(Transaction {
        shared: shared.clone(),
        topic: outgoing.topic,
        properties: outgoing.properties,
        receipt,
    })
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
            let checking = AssertUnwindSafe(async { checker(delivery).await });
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
