//! The code that a user would write: handlers, and the loops of workers.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use minimq_client::{Delivery, OrderedOutcome, Outcome, PullConsumer, Receiver, Taken};
use tokio_util::sync::CancellationToken;

use super::ledger::{End, Ledger, MemberId, Part, number_of};
use super::scenario::{Flaw, Kind, LONG_JOB, Scenario};

/// Shorter than a long job, so that a message expires if it waits in the client behind one.
pub(super) const INVISIBLE_TIME: Duration = Duration::from_secs(3);
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
const AFTER_ERROR: Duration = Duration::from_millis(200);
const JOB_ERROR: &str = "the job has failed";

#[derive(Clone)]
pub(super) struct Application {
    pub(super) member: MemberId,
    pub(super) scenario: Arc<Scenario>,
    pub(super) ledger: Arc<Ledger>,
}

impl Application {
    pub(super) async fn handle(self, message: Delivery) -> Result<Outcome, &'static str> {
        match self.process_one(&message).await {
            End::Processed => Ok(Outcome::Done),
            End::Rejected => Ok(Outcome::Reject),
            _ => Err(JOB_ERROR),
        }
    }

    pub(super) async fn handle_in_order(
        self,
        message: Delivery,
    ) -> Result<OrderedOutcome, &'static str> {
        match self.process_one(&message).await {
            End::Processed => Ok(OrderedOutcome::Done),
            End::Rejected => Ok(OrderedOutcome::Reject),
            _ => Err(JOB_ERROR),
        }
    }

    pub(super) async fn handle_batch(self, messages: Vec<Delivery>) -> Vec<Outcome> {
        let outcome = |end| match end {
            End::Processed => Outcome::Done,
            End::Rejected => Outcome::Reject,
            _ => Outcome::Retry,
        };
        self.process(&messages)
            .await
            .into_iter()
            .map(outcome)
            .collect()
    }

    pub(super) async fn poll(self, consumer: PullConsumer, closing: CancellationToken) {
        while let Some(polled) = closing
            .run_until_cancelled(consumer.poll(POLL_TIMEOUT))
            .await
        {
            let messages = match polled {
                Ok(messages) => messages,
                Err(error) => {
                    self.back_off("poll", error).await;
                    continue;
                }
            };
            for message in &messages {
                self.process_one(message).await;
            }
            if self.scenario.settings.kind == Kind::ManualCommit && !messages.is_empty() {
                self.ledger
                    .result(self.member, "commit", consumer.commit().await);
            }
        }
        self.ledger
            .result(self.member, "commit", consumer.commit().await);
    }

    pub(super) async fn read_stream(self, consumer: PullConsumer, closing: CancellationToken) {
        let mut messages = consumer.messages();
        while let Some(Some(message)) = closing.run_until_cancelled(messages.next()).await {
            self.process_one(&message).await;
            message.ack();
        }
    }

    pub(super) async fn receive(self, receiver: Receiver, closing: CancellationToken) {
        let mut messages = receiver.messages();
        while let Some(Some(received)) = closing.run_until_cancelled(messages.next()).await {
            match received {
                Ok(message) => self.process_and_settle(message).await,
                Err(error) => self.back_off("receive", error).await,
            }
        }
    }

    async fn process_and_settle(&self, message: Taken) {
        let extending = async {
            if self.scenario.jobs[number_of(&message)].time == LONG_JOB {
                let extended = message.extend(LONG_JOB + INVISIBLE_TIME).await;
                self.ledger.result(self.member, "extend", extended);
            }
        };
        let (end, ()) = tokio::join!(self.process_one(&message), extending);
        let settled = match end {
            End::Processed => message.ack().await,
            End::Rejected => message.reject().await,
            _ => message.retry().await,
        };
        self.ledger.result(self.member, "settle", settled);
    }

    async fn back_off(&self, call: &str, error: minimq_client::Error) {
        self.ledger.result(self.member, call, Err(error));
        tokio::time::sleep(AFTER_ERROR).await;
    }

    async fn process_one(&self, message: &Delivery) -> End {
        self.process(slice::from_ref(message)).await[0]
    }

    async fn process(&self, messages: &[Delivery]) -> Vec<End> {
        let mut call = self.ledger.begin(self.member, messages);
        let first_runs = call.parts.iter().filter(|part| part.is_first);
        let time: Duration = first_runs
            .map(|part| self.scenario.jobs[part.number].time)
            .sum();
        // The client has a path of its own for handlers that never wait.
        if !time.is_zero() {
            tokio::time::sleep(time).await;
        }
        let panics = call
            .parts
            .iter()
            .any(|part| self.end_of(part) == End::Panicked);
        for part in &mut call.parts {
            part.end = if panics {
                End::Panicked
            } else {
                self.end_of(part)
            };
        }
        if panics {
            // Unlike `panic!`, this prints nothing.
            std::panic::resume_unwind(Box::new(JOB_ERROR));
        }
        call.parts.iter().map(|part| part.end).collect()
    }

    fn end_of(&self, part: &Part) -> End {
        match self.scenario.jobs[part.number].flaw {
            Some(Flaw::FailsOnce) if part.is_first => End::Failed,
            Some(Flaw::PanicsOnce) if part.is_first => End::Panicked,
            Some(Flaw::FailsAlways) => End::Failed,
            Some(Flaw::Rejected) => End::Rejected,
            _ => End::Processed,
        }
    }
}
