//! The transactional producers. They send half messages, commit or roll them back, and answer the broker's transaction
//! checks. To test deduplication, one message may be sent in several transactions.

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{EndTransactionRequest, TRANSACTION_COMMIT, TRANSACTION_ROLLBACK};
use minimq_protocol::message::MessageView;
use minimq_protocol::message::dedup::DEDUP_ID;
use minimq_protocol::message::properties::{PropertiesBuf, name as property};
use minimq_store::AppendResult;

use super::producers::{Draft, NO_DELAY_MS, PRODUCER_GROUP};
use crate::simulation::client::Client;
use crate::simulation::model::{Model, number_of};
use crate::simulation::{Shared, now_ms};
use crate::transaction::Producers;

/// The message property that holds a transaction's index among all transactions of the same message.
const TRANSACTION_INDEX_PROPERTY: &str = "transaction";

/// A stored half message, or the copy that the broker appends when it checks the transaction.
pub(super) struct HalfMessage {
    /// The message's index in the model.
    number: usize,
    commits: bool,
    log_offset: i64,
    queue_offset: i64,
}

impl HalfMessage {
    fn end_request(&self, commits: bool) -> Command {
        let header = EndTransactionRequest {
            producer_group: PRODUCER_GROUP,
            tran_state_table_offset: self.queue_offset,
            commit_log_offset: self.log_offset,
            commit_or_rollback: if commits {
                TRANSACTION_COMMIT
            } else {
                TRANSACTION_ROLLBACK
            },
            msg_id: &format!("ID{}", self.number),
            ..EndTransactionRequest::default()
        };
        Command::request_with(request::END_TRANSACTION, &header)
    }
}

impl Client {
    /// Sends a half message. The request is queued immediately, before the future is polled. `commits` is the planned
    /// outcome.
    fn begin_transaction(
        &self,
        draft: &Draft,
        commits: bool,
    ) -> impl Future<Output = Option<HalfMessage>> + use<> {
        let number = draft.number;
        let index = {
            let message = &mut self.model.get().messages[number];
            // The model forbids the delivery of a message without a due time. So the message's first transaction clears
            // the due time, and `record_decision` sets it at the first commit.
            if message.transaction_will_commit.is_empty() {
                message.due_ms = None;
            }
            message.transaction_will_commit.push(commits);
            message.transaction_will_commit.len() - 1
        };
        let mut half = draft
            .clone()
            .with_property(TRANSACTION_INDEX_PROPERTY, index)
            .with_property(property::TRAN_MSG, true)
            .with_property(property::PGROUP, PRODUCER_GROUP);
        half.commits = Some(commits);
        let attempt = self.attempt_send(&half);
        async move {
            let stored = attempt.await?;
            Some(HalfMessage {
                number,
                commits,
                log_offset: stored.log_offset,
                queue_offset: stored.queue_offset,
            })
        }
    }

    fn record_decision(&self, half: &HalfMessage) -> Command {
        let HalfMessage {
            number,
            commits,
            log_offset,
            ..
        } = *half;
        self.log_event(format!(
            "message {number} at {log_offset} commits: {commits}"
        ));
        if commits {
            self.model.get().messages[number]
                .due_ms
                .get_or_insert(now_ms());
        }
        half.end_request(commits)
    }

    /// Ends the transaction with a one-way request, as standard RocketMQ producers do.
    fn end_transaction(&self, half: &HalfMessage) -> Option<()> {
        self.oneway(self.record_decision(half))
    }
}

pub(super) async fn send(mut client: Client) -> Option<()> {
    let (draft, commits) = (client.draft(NO_DELAY_MS), !client.one_in(3));
    let half = client.begin_transaction(&draft, commits).await?;
    match client.rng.u8(..3) {
        // End the transaction now. The broker must then refuse the opposite decision.
        0 => {
            client.call(client.record_decision(&half)).await.ok()?;
            let opposite = client.call(half.end_request(!commits)).await.ok();
            assert!(
                opposite.is_none(),
                "the transaction of message {} has ended in both ways",
                half.number
            );
        }
        // `answer_checks` ends the transaction later, perhaps on another master, and perhaps after a check has already
        // ended it.
        1 => client
            .model
            .get()
            .actor_state
            .pending_transactions
            .push(half),
        // Leave the transaction open until the broker checks it.
        _ => {}
    }
    Some(())
}

/// Opens up to three transactions with the same message. They are ended on arbitrary connections, racing with one more
/// transaction that commits.
pub(super) async fn send_duplicates(mut client: Client) -> Option<()> {
    let draft = client.draft(NO_DELAY_MS);
    let draft = draft.clone().with_property(DEDUP_ID, draft.number);
    let decisions = Vec::from_iter((0..client.rng.u8(1..=3)).map(|_| client.one_in(4)));
    let open = join_all(
        decisions
            .into_iter()
            .map(|commits| client.begin_transaction(&draft, commits)),
    )
    .await;
    for half in open.into_iter().flatten() {
        let mut other = client.reconnect().await?;
        if other.rng.bool() {
            other.end_transaction(&half);
        } else {
            tokio::spawn(async move {
                other.pause_up_to(200).await;
                other.end_transaction(&half)
            });
        }
    }
    let commits = true;
    let retry = client.begin_transaction(&draft, commits).await?;
    client.pause_up_to(200).await;
    client.end_transaction(&retry)
}

/// Ends the 40 newest of the pending transactions: those that the broker has asked about, or that `send` has postponed.
/// The rest are forgotten, and the broker asks about them again.
pub(super) async fn answer_checks(client: Client) -> Option<()> {
    let pending = std::mem::take(&mut client.model.get().actor_state.pending_transactions);
    // Start at the end: the latest checks refer to the newest copies of the half messages.
    pending
        .iter()
        .rev()
        .take(40)
        .try_for_each(|half| client.end_transaction(half))
}

/// Queues the broker's transaction checks for [`answer_checks`].
pub(in crate::simulation) struct SimulatedProducers(pub(in crate::simulation) Shared<Model>);

impl Producers for SimulatedProducers {
    /// The producers are unreachable for a third of the time.
    fn can_be_asked(&self, _: &MessageView) -> bool {
        now_ms() % 7_500 >= 2_500
    }

    fn ask(&self, half: &MessageView, properties: &PropertiesBuf, copy: &AppendResult) {
        // Half messages from the scaling simulation (`cluster::scaling`) lack this property, and their checks stay
        // unanswered.
        let Some(index) = half.properties().get(TRANSACTION_INDEX_PROPERTY) else {
            return;
        };
        let (number, index): (_, usize) = (number_of(half).unwrap(), index.parse().unwrap());
        // Some producers cannot decide until the checks have slowed down, or for 25 s if the checks are rare.
        let checks = properties
            .properties()
            .get(property::TRANSACTION_CHECK_TIMES);
        let is_checked_quickly = checks.is_some_and(|checks| checks.parse::<i64>().unwrap() <= 15);
        let model = &mut *self.0.get();
        if number % 4 == 0
            && is_checked_quickly
            && now_ms() < model.messages[number].first_sent_ms + 25_000
        {
            return;
        }
        model.actor_state.pending_transactions.push(HalfMessage {
            number,
            commits: model.messages[number].transaction_will_commit[index],
            log_offset: copy.physical_offset.get(),
            queue_offset: copy.queue_offset.get(),
        });
    }
}
