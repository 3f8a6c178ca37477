//! Admin requests that list open transactions, and end them in place of their producers.

use minimq_protocol::Command;
use minimq_protocol::body::{WaitingMessage, WaitingMessageList};
use minimq_protocol::code::request;
use minimq_protocol::header::{EndTransactionRequest, GetWaitingMessagesRequest};
use minimq_protocol::message::id::OffsetId;

use super::Admin;
use crate::error::{Error, Result};
use crate::message::transaction_state::TransactionState;

impl Admin {
    /// Lists up to `max` open transactions of a topic at one master. `group` selects those of a producer group, and
    /// `key` those with a key or id.
    pub async fn open_transactions_at(
        &self,
        addr: &str,
        topic: &str,
        group: Option<&str>,
        key: Option<&str>,
        max: usize,
    ) -> Result<Vec<WaitingMessage>> {
        let header = GetWaitingMessagesRequest {
            topic,
            key,
            max_num: i32::try_from(max).unwrap_or(i32::MAX),
            transactions: true,
            producer_group: group,
            ..Default::default()
        };
        let request = Command::request_with(request::GET_WAITING_MESSAGES, &header);
        let list = self
            .fetch_with_long_timeout(addr, request, WaitingMessageList::from_json)
            .await?;
        Ok(list.messages)
    }

    /// Commits or rolls back a transaction that the master at `addr` has listed. Does nothing in a dry run.
    pub async fn end_transaction(
        &self,
        addr: &str,
        open: &WaitingMessage,
        state: TransactionState,
    ) -> Result<()> {
        let id: OffsetId = open
            .offset_id
            .parse()
            .map_err(|error| Error::bad_answer(addr, error))?;
        let header = EndTransactionRequest {
            producer_group: open.producer_group.as_deref().unwrap_or_default(),
            tran_state_table_offset: open.timer_offset,
            commit_log_offset: id.physical_offset,
            commit_or_rollback: state.to_wire(),
            msg_id: &open.id,
            bname: Some(&open.broker_name),
            ..Default::default()
        };
        if self.dry_run_log.is_none() {
            self.call(
                addr,
                Command::request_with(request::END_TRANSACTION, &header),
            )
            .await?;
        }
        Ok(())
    }
}
