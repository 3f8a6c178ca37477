//! Sends of all kinds, recalls, and the ends of transactions.

use futures_util::FutureExt;
use minimq_protocol::header::{
    EndTransactionRequest, RecallMessageRequest, SendMessageRequest, TRANSACTION_COMMIT,
    TRANSACTION_ROLLBACK,
};
use minimq_protocol::message::MessageView;
use minimq_protocol::properties::{Properties, PropertiesBuf, name as property};
use minimq_protocol::sys_flag::message as message_flag;
use minimq_protocol::timer::RecallHandle;
use minimq_store::AppendResult;

use crate::produce::SendMessage;
use crate::transaction::{EndOutcome, Producers};

use super::host::LEVELS_MS;
use super::model::{Message, Model, Outcome, Question, SendRequest, TOPICS, number_of};
use super::{Client, Request, Shared, Work};

/// The kinds of work, and how often each is chosen.
pub(super) const WORK: &[(Work, usize)] = &[
    (send, 2),
    (send_again, 3),
    (send_with_level, 2),
    (send_with_priority, 2),
    (send_timer, 2),
    (recall, 1),
    (send_in_transaction, 2),
    (answer_checks, 1),
];

const GROUP: &str = "Producers";

fn id_of(number: usize) -> String {
    format!("ID{number}")
}

impl Client {
    /// Sends a message with these properties. Returns its number and its place if it is acknowledged.
    async fn send(
        &mut self,
        message: Message,
        added: &[(&str, &str)],
    ) -> Option<(usize, AppendResult)> {
        let topic = TOPICS[self.rng.usize(..TOPICS.len())];
        let priority = message.priority;
        let is_half = message.commits.is_some();
        let number = self.model.get().messages.len();
        self.model.get().messages.push(Message { topic, ..message });
        let mut properties = PropertiesBuf::new();
        properties.push(property::UNIQ_KEY, &id_of(number));
        match priority {
            Some(priority) => properties.push(property::PRIORITY, &priority.to_string()),
            None => properties.push(property::SHARDING_KEY, &self.rng.u8(..3).to_string()),
        };
        for (name, value) in added {
            properties.push(name, value);
        }
        let body = format!("message {number}{}", " ".repeat(self.rng.usize(..400)));
        let request = SendRequest {
            number,
            topic,
            is_half,
            properties: properties.into_string(),
            body,
        };
        let durability = self.broker.log.begin_change();
        let stored = self.store(&request).await;
        if let Some(stored) = stored.filter(|_| topic == TOPICS[0]) {
            self.model
                .get()
                .repeatable
                .push((request, stored.physical_offset.get()));
        }
        let outcome = match &stored {
            Some(stored)
                if durability
                    .wait(&self.broker.log, stored.end().get())
                    .await
                    .is_ok() =>
            {
                Outcome::Acknowledged
            }
            Some(_) => Outcome::Unknown,
            None => Outcome::Refused,
        };
        let mut model = self.model.get();
        // A repeat may have been acknowledged meanwhile.
        if outcome != Outcome::Unknown {
            model.messages[number].sent = outcome;
        }
        let added = format!("{added:?}");
        model.note(format!(
            "message {number} for {topic} with {added:.80} at {}: {outcome:?}",
            self.broker.identity.id
        ));
        Some((number, stored?)).filter(|_| outcome == Outcome::Acknowledged)
    }

    async fn store(&self, request: &SendRequest) -> Option<AppendResult> {
        let SendRequest {
            number,
            topic,
            is_half,
            ..
        } = *request;
        let body = request.body.as_bytes();
        let header = SendMessageRequest {
            producer_group: GROUP,
            topic,
            queue_id: -1,
            sys_flag: if is_half {
                message_flag::TRANSACTION_PREPARED
            } else {
                0
            },
            born_timestamp: self.broker.clock.now_ms(),
            properties: Some(&request.properties),
            ..SendMessageRequest::default()
        };
        let config = self.broker.config.to_arc();
        let mut planner = self
            .broker
            .sends
            .planner(&config, ([127, 0, 0, 1], 9).into());
        let mut scratch = Vec::new();
        let plan = planner
            .plan(
                SendMessage {
                    header,
                    body,
                    version: 0,
                    sdk_peer: None,
                },
                &mut scratch,
            )
            .ok()?;
        if let Some(priority) = self.model.get().messages[number].priority {
            let last = self.broker.topics.get(&plan.topic)?.write_queue_nums - 1;
            assert_eq!(
                plan.queue_id,
                priority.min(last),
                "the queue of message {number}"
            );
        }
        if let Some(due_ms) = plan.due_ms {
            let properties = Properties::new(plan.header.properties?);
            let handle = RecallHandle::text(
                plan.header.topic,
                &self.broker.identity.name,
                due_ms,
                properties,
            );
            let mut model = self.model.get();
            let message = &mut model.messages[number];
            if message.due_ms == 0 {
                message.due_ms = due_ms;
                model.timers.push((number, handle.unwrap()));
            } else if message.sent != Outcome::Acknowledged {
                // Either attempt may be the one that stays, with its own time and handle.
                message.due_ms = message.due_ms.min(due_ms);
                model.timers.retain(|(other, _)| *other != number);
            }
        }
        let mut messages = Vec::new();
        let plans = [((), plan)];
        planner.messages(&plans[0].1, &scratch, &mut messages);
        let mut outcomes = Vec::new();
        self.broker
            .sends
            .append_planned(&plans, &messages, &mut outcomes)
            .await;
        self.broker.store.dispatch_appended();
        outcomes.pop()?.ok()
    }

    /// A send that must not be stored a second time, with its index in the model.
    fn choose_repeat(&mut self) -> Option<(usize, SendRequest)> {
        let store = &self.broker.store;
        let kept_from =
            minimq_store::internal::floor(store, TOPICS[0]).max(store.log().min_offset().get());
        let wants_unknown = self.rng.bool();
        let model = self.model.get();
        let sends = model
            .repeatable
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, (request, at))| {
                let message = &model.messages[request.number];
                let is_taken_back = message.commits == Some(false) || message.recall.is_some();
                // Until its commit, a transaction's repeat is another transaction, and a purge between their ends lets both deliver.
                let may_be_open = request.is_half && message.arrived_at.is_none();
                *at >= kept_from
                    && !may_be_open
                    && !is_taken_back
                    && (!wants_unknown || message.sent == Outcome::Unknown)
            });
        let (index, (request, _)) = sends.take(self.rng.usize(1..20)).last()?;
        Some((index, request.clone()))
    }

    /// Commits or rolls back, as the producer has decided. Stock producers do not read the answer.
    fn end(&self, question: &Question) -> Option<EndOutcome> {
        let commits = self.model.get().messages[question.number].commits == Some(true);
        self.end_as(question, commits)
    }

    /// Ends a transaction, and then asks for the opposite end, which has to be refused.
    async fn end_and_contradict(&self, question: &Question) {
        let Some(EndOutcome::Stored(change)) = self.end(question) else {
            return;
        };
        if change.wait(&self.broker.log).await.is_err() {
            return;
        }
        let number = question.number;
        let commits = self.model.get().messages[number].commits == Some(true);
        let is_accepted = match self.end_as(question, !commits) {
            None => false,
            Some(EndOutcome::Repeated(repeated)) => repeated
                .check(&self.broker.transactions, &self.broker.admin_permits)
                .await
                .is_ok(),
            Some(EndOutcome::Stored(_) | EndOutcome::Undecided) => true,
        };
        assert!(
            !is_accepted,
            "the transaction of message {number} has ended in both ways"
        );
    }

    /// `None`: it is refused.
    fn end_as(&self, question: &Question, commits: bool) -> Option<EndOutcome> {
        let header = EndTransactionRequest {
            producer_group: GROUP,
            tran_state_table_offset: question.queue_offset,
            commit_log_offset: question.log_offset,
            commit_or_rollback: if commits {
                TRANSACTION_COMMIT
            } else {
                TRANSACTION_ROLLBACK
            },
            msg_id: &id_of(question.number),
            ..EndTransactionRequest::default()
        };
        self.unchanged_if_refused("the end of a transaction", || {
            self.broker.transactions.end(&header, false)
        })
        .ok()
    }
}

pub(super) fn send(mut client: Client) -> Request {
    Box::pin(async move { _ = client.send(Message::default(), &[]).await })
}

/// Repeats a recent send, above all one whose outcome is unknown. The audit fails if the message reaches its topic twice, and the
/// model if the repeat is acknowledged and the message is missing.
fn send_again(mut client: Client) -> Request {
    Box::pin(async move {
        let Some((index, request)) = client.choose_repeat() else {
            return;
        };
        let durability = client.broker.log.begin_change();
        // It does not wait for the window, since the first copy could expire meanwhile.
        let Some(stored) = client.store(&request).now_or_never().flatten() else {
            return;
        };
        let at = stored.physical_offset.get();
        let number = request.number;
        {
            let mut model = client.model.get();
            model.note(format!("message {number} is sent again, and is at {at}"));
            let (_, lowest) = &mut model.repeatable[index];
            *lowest = at.min(*lowest);
        }
        if durability
            .wait(&client.broker.log, stored.end().get())
            .await
            .is_ok()
        {
            client.model.get().messages[number].sent = Outcome::Acknowledged;
        }
    })
}

fn send_with_level(mut client: Client) -> Request {
    Box::pin(async move {
        let level = client.rng.usize(1..=LEVELS_MS.len());
        let message = Message {
            delay_ms: LEVELS_MS[level - 1],
            ..Message::default()
        };
        client
            .send(message, &[(property::DELAY, &level.to_string())])
            .await;
    })
}

fn send_with_priority(mut client: Client) -> Request {
    Box::pin(async move {
        let message = Message {
            priority: Some(client.rng.i32(0..6)),
            ..Message::default()
        };
        client.send(message, &[]).await;
    })
}

fn send_timer(mut client: Client) -> Request {
    Box::pin(async move {
        let delay_ms = client.rng.u32(1..15_000).to_string();
        client
            .send(Message::default(), &[(property::TIMER_DELAY_MS, &delay_ms)])
            .await;
    })
}

fn recall(mut client: Client) -> Request {
    Box::pin(async move {
        let timer = {
            let mut model = client.model.get();
            let at = model.timers.len().checked_sub(client.rng.usize(1..8));
            at.map(|at| model.timers.remove(at))
        };
        let Some((number, handle)) = timer.filter(|(number, _)| {
            client.model.get().messages[*number].sent == Outcome::Acknowledged
        }) else {
            return;
        };
        if number.is_multiple_of(16) {
            // The keys of other timers must not hide this one in the index.
            let keys = vec![id_of(number); 400].join(" ");
            let decoy = [(property::KEYS, &*keys), (property::TIMER_DELAY_MS, "100")];
            for _ in 0..3 {
                client.send(Message::default(), &decoy).await;
            }
        }
        let topic = client.model.get().messages[number].topic;
        let header = RecallMessageRequest {
            producer_group: None,
            topic,
            recall_handle: &handle,
        };
        let Ok((change, _)) =
            client.unchanged_if_refused("a recall", || client.broker.waiting.recall(&header))
        else {
            return;
        };
        client.model.get().messages[number].recall = Some(Outcome::Unknown);
        if change.wait(&client.broker.log).await.is_ok() {
            let mut model = client.model.get();
            model.note(format!("message {number} is recalled"));
            assert_eq!(
                model.messages[number].arrived_at, None,
                "message {number} was delivered before its recall"
            );
            model.messages[number].recall = Some(Outcome::Acknowledged);
        }
    })
}

fn send_in_transaction(mut client: Client) -> Request {
    Box::pin(async move {
        let message = Message {
            commits: Some(client.rng.u8(..3) > 0),
            ..Message::default()
        };
        let sent = client
            .send(
                message,
                &[(property::TRAN_MSG, "true"), (property::PGROUP, GROUP)],
            )
            .await;
        let Some((number, half)) = sent else { return };
        let question = Question {
            number,
            log_offset: half.physical_offset.get(),
            queue_offset: half.queue_offset.get(),
        };
        match client.rng.u8(..3) {
            0 => client.end_and_contradict(&question).await,
            // It ends later, perhaps at another master, and perhaps after a check has ended it.
            1 => client.model.get().questions.push(question),
            _ => {}
        }
    })
}

pub(super) fn answer_checks(client: Client) -> Request {
    Box::pin(async move {
        let questions = std::mem::take(&mut client.model.get().questions);
        // The last ones are about the newest copies.
        for question in questions.iter().rev().take(20) {
            client.end(question);
        }
    })
}

/// Notes the questions of a broker for [`answer_checks`].
pub(super) struct SimulatedProducers(pub(super) Shared<Model>);

impl Producers for SimulatedProducers {
    /// They are away for a third of the time.
    fn can_be_asked(&self, _: &MessageView) -> bool {
        self.0.get().ticks % 300 >= 100
    }

    fn ask(&self, half: &MessageView, _: &PropertiesBuf, copy: &AppendResult) {
        self.0.get().questions.push(Question {
            number: number_of(half).unwrap(),
            log_offset: copy.physical_offset.get(),
            queue_offset: copy.queue_offset.get(),
        });
    }
}
