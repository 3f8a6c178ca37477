//! Asks the brokers for single messages (200050). One request waits at each broker of each topic. The first answer ends the caller's wait;
//! later ones stay in the inbox for the next call.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    MOST_RECEIVED, POLLING_FULL, POLLING_TIMEOUT, PopMessageRequest, PopMessageResponse,
};
use minimq_protocol::message::split_records;
use minimq_protocol::name;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::engine::Engine;
use super::pull::SLACK;
use super::settings::StartFrom;
use super::taken::{Change, Slip, Taken};
use crate::Delivery;
use crate::clock::now_ms;
use crate::delivery::Recipient;
use crate::error::{Error, Result};

/// Pause after a failed request.
const AFTER_ERROR: Duration = Duration::from_millis(500);

/// Topic and broker name. Without a broker name, the topic's route is asked for.
type Source = (String, String);

#[derive(Default)]
struct State {
    messages: VecDeque<Slip>,
    /// When the request to each source ends. `None` during the pause after an error.
    asking: HashMap<Source, Option<Instant>>,
    /// The ids of requests that got no answer. The next request repeats the id, and so gets their messages.
    unanswered: HashMap<Source, String>,
    /// The last error since the last success.
    error: Option<Error>,
}

#[derive(Default)]
pub(super) struct Inbox {
    state: Mutex<State>,
    changed: Notify,
    /// How many [`Taken`] exist.
    pub(super) handed_out: AtomicUsize,
}

impl Inbox {
    /// Messages that this consumer has and has not settled.
    pub(super) fn unsettled(&self) -> usize {
        self.state.lock().messages.len() + self.handed_out.load(Ordering::Relaxed)
    }
}

impl Engine {
    /// Up to `most` messages; none if none has come within `wait`. Errors that may pass are returned only after that time.
    pub(super) async fn receive(
        self: &Arc<Self>,
        most: usize,
        wait: Duration,
    ) -> Result<Vec<Taken>> {
        let (until, mut is_first) = (
            Instant::now() + wait.min(Duration::from_secs(1 << 30)),
            true,
        );
        loop {
            let (changed, now) = (self.inbox.changed.notified(), Instant::now());
            if self.stopping.is_cancelled() {
                return Err(Error::Closed);
            }
            {
                let state = &mut *self.inbox.state.lock();
                state
                    .messages
                    .retain(|slip| slip.until.is_none_or(|until| now < until));
                if !state.messages.is_empty() {
                    let some = state.messages.drain(..most.min(state.messages.len()));
                    return Ok(some.map(|slip| Taken::new(self.clone(), slip)).collect());
                }
                if let Some(error) = state.error.take_if(|error| !may_pass(error)) {
                    return Err(error);
                }
                if std::mem::take(&mut is_first) || now < until {
                    self.ask_all(
                        state,
                        most,
                        until.max(now).min(now + self.settings.pull_hold),
                    );
                }
                let is_awaited =
                    |end: &Option<Instant>| end.is_some_and(|end| end <= until.max(now));
                if now >= until && !state.asking.values().any(is_awaited) {
                    return state.error.take().map_or(Ok(Vec::new()), Err);
                }
            }
            let longest = if now < until { until } else { now + SLACK };
            self.stopping
                .run_until_cancelled(tokio::time::timeout_at(longest, changed))
                .await;
        }
    }

    fn ask_all(self: &Arc<Self>, state: &mut State, most: usize, end: Instant) {
        for topic in self.subscriptions.read().keys() {
            let route = self.core.routes.get(topic);
            let mut brokers = Vec::from_iter(
                route
                    .iter()
                    .flat_map(|route| route.readable.iter())
                    .map(|queue| &*queue.broker_name),
            );
            brokers.dedup();
            brokers.extend(brokers.is_empty().then_some(""));
            for broker in brokers {
                let source = (topic.clone(), broker.to_owned());
                if !state.asking.contains_key(&source) {
                    state.asking.insert(source.clone(), Some(end));
                    let id = state
                        .unanswered
                        .remove(&source)
                        .unwrap_or_else(|| self.core.unique_keys.next(now_ms()));
                    self.tasks.spawn_on(
                        self.clone().ask_source(source, id, most, end),
                        &self.core.runtime,
                    );
                }
            }
        }
    }

    /// A stop does not end it: the broker does, when this member leaves. So no message is left hidden.
    async fn ask_source(self: Arc<Self>, source: Source, id: String, most: usize, end: Instant) {
        let (topic, inbox) = (&*source.0, &self.inbox);
        // The retry topic only has what was left from pulling, and dead letters that were sent again. It may not exist.
        let is_wanted = !topic.starts_with(name::RETRY_PREFIX);
        match self.ask_at(&source, &id, most, end).await {
            Ok(messages) => {
                let mut state = inbox.state.lock();
                state.messages.extend(messages);
                state.error.take_if(|error| is_wanted && may_pass(error));
            }
            Err(error) => {
                tracing::debug!(topic, broker = source.1, group = self.group, %error, "receiving failed");
                {
                    let mut state = inbox.state.lock();
                    state.asking.insert(source.clone(), None);
                    state.unanswered.insert(source.clone(), id);
                    state.error = is_wanted.then_some(error).or(state.error.take());
                }
                inbox.changed.notify_waiters();
                let pause = async {
                    tokio::join!(
                        self.core.doubt_route(topic),
                        tokio::time::sleep(AFTER_ERROR)
                    )
                };
                self.stopping.run_until_cancelled(pause).await;
            }
        }
        inbox.state.lock().asking.remove(&source);
        inbox.changed.notify_waiters();
    }

    async fn ask_at(
        &self,
        (topic, broker): &Source,
        id: &str,
        most: usize,
        end: Instant,
    ) -> Result<Vec<Slip>> {
        let (Some(subscription), Some(receiving)) =
            (self.subscription(topic), self.settings.receiving)
        else {
            return Ok(Vec::new());
        };
        if broker.is_empty() {
            let has_queues = !self.core.route(topic).await?.readable.is_empty();
            return has_queues.then(Vec::new).ok_or_else(|| Error::NoQueue {
                topic: topic.clone(),
                wanted: "consume from",
            });
        }
        let (addr, begun) = (self.core.master(topic, broker).await?, Instant::now());
        let hold = end.saturating_duration_since(begun);
        let header = PopMessageRequest {
            consumer_group: &self.group,
            topic,
            queue_id: -1,
            max_msg_nums: most.clamp(1, MOST_RECEIVED as usize) as i32,
            invisible_time: receiving.invisible.as_millis() as i64,
            poll_time: hold.as_micros().div_ceil(1000) as i64,
            born_time: now_ms(),
            init_mode: (self.settings.from != StartFrom::Beginning).into(),
            exp_type: Some(subscription.expression_type()),
            exp: Some(subscription.expression()),
            order: receiving.in_order,
            attempt_id: Some(id),
            auto_renew: receiving.renews,
            max_reconsume_times: self.settings.max_retries,
        };
        let answer = self
            .core
            .remoting
            .call(
                &addr,
                Command::request_with(request::POP_MESSAGE, &header),
                hold + SLACK,
            )
            .await?;
        match answer.code {
            response::SUCCESS => {}
            POLLING_TIMEOUT => return Ok(Vec::new()),
            POLLING_FULL => {
                return Err(Error::ReceiveLimit {
                    addr: addr.to_string(),
                    reason: answer.remark().to_owned(),
                });
            }
            _ => return Err(Error::refused(&addr, &answer)),
        }
        let header: PopMessageResponse<'_> = answer
            .header()
            .map_err(|error| Error::bad_answer(&addr, error))?;
        let until = (!receiving.renews).then(|| Instant::now() + receiving.invisible);
        let (mut wanted, mut unwanted, mut queue) =
            (Vec::new(), Vec::new(), None::<Arc<MessageQueue>>);
        let recipient = Recipient::new(&self.core.settings, &self.group);
        for view in split_records(answer.body.clone()) {
            let view = view.map_err(|error| Error::bad_answer(&addr, error))?;
            queue.take_if(|queue| queue.queue_id != view.queue_id());
            let queue = queue
                .get_or_insert_with(|| Arc::new(MessageQueue::new(topic, broker, view.queue_id())));
            // The broker compares only the hashes of tags.
            let is_wanted = subscription.takes(view.tags());
            let place = (
                queue.clone(),
                view.queue_offset(),
                header.pop_time,
                header.revive_qid,
            );
            match Delivery::new(&self.core.settings, view, Some(queue), 0, 0) {
                Ok(delivery) if is_wanted => wanted.push(Slip {
                    delivery: delivery.for_recipient(&recipient),
                    place,
                    until,
                }),
                Ok(_) => unwanted.push(place),
                // Another member may be able to read it. If none can, it becomes a dead letter.
                Err(error) => {
                    tracing::error!(%queue, %error, "a message cannot be read");
                    _ = self
                        .change(&place, Change::Retry(None), Some(error.to_string()))
                        .await;
                }
            }
        }
        if !unwanted.is_empty() {
            _ = self.acknowledge(unwanted.iter()).await;
        }
        self.stats.pulled(topic, wanted.len(), begun.elapsed());
        Ok(wanted)
    }

    /// Lets other members have the messages that nobody has seen here. That is no attempt.
    pub(super) async fn give_back_inbox(&self) {
        let left = std::mem::take(&mut self.inbox.state.lock().messages);
        join_all(
            left.iter()
                .map(|slip| self.change(&slip.place, Change::GiveBack, None)),
        )
        .await;
    }
}

/// Whether an error may pass without anybody's help.
pub(super) fn may_pass(error: &Error) -> bool {
    error.refusal_kind().is_some()
        || matches!(
            error,
            Error::Call(_)
                | Error::NameServers { .. }
                | Error::BrokerNotFound { .. }
                | Error::TopicNotFound { .. }
                | Error::NoQueue { .. }
        )
}
