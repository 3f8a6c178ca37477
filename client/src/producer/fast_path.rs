//! The fast path of a send: one message in one attempt, encoded directly into the connection's buffer almost without
//! allocations. All other cases take the slow path in `send`: hooks, compression, a missing route or connection, and
//! a failed attempt.

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{SendMessageFilled, SendMessageRequest, SendMessageTemplate};
use minimq_protocol::name;
use minimq_protocol::properties::PropertiesBuf;
use minimq_remoting::{CallError, PendingCall};
use tokio::sync::{SemaphorePermit, TryAcquireError};
use tokio::time::Instant;

use super::delay_level;
use super::destinations::{Destination, Destinations};
use super::outgoing::{Outgoing, Target};
use super::quota::is_over_quota;
use super::receipt::{SendReceipt, SendStatus};
use super::send::Attempts;
use super::shared::Shared;
use super::unique_key::UniqueKey;
use crate::clock::now_ms;
use crate::error::{Error, Result};
use crate::message::Message;

thread_local! {
    /// Buffer for the properties text of a message, before it is copied into a request or batch.
    pub(super) static PROPERTIES: RefCell<PropertiesBuf> = RefCell::default();
}

impl Destinations {
    /// Returns `None` if the master of a queue is unknown or not connected, or if all are hung.
    fn new(shared: &Shared, topic: &str) -> Option<Self> {
        name::check_topic(topic).ok()?;
        name::check_send_allowed(topic).ok()?;
        let changes = shared.destination_changes();
        let route = shared.core.routes.get(topic)?;
        let answering = route
            .writable
            .iter()
            .filter(|queue| !shared.hung.contains(&queue.broker_name));
        let first = answering.clone().next()?;
        let may_move = shared.settings.retries > 0
            && shared
                .hung
                .has_alternative(&route.writable, &first.broker_name);
        let queues = answering.map(|queue| {
            let addr = route.broker(&queue.broker_name)?.get(&0)?;
            Some(Destination {
                queue: queue.clone(),
                addr: addr.clone(),
                connection: shared.core.remoting.connection(addr)?,
                template: SendMessageTemplate::new(&SendMessageRequest {
                    producer_group: &shared.group,
                    topic: &queue.topic,
                    default_topic: name::AUTO_CREATE_TOPIC,
                    default_topic_queue_nums: shared.settings.new_topic_queues,
                    queue_id: queue.queue_id,
                    reconsume_times: Some(0),
                    bname: Some(&queue.broker_name),
                    ..SendMessageRequest::default()
                }),
            })
        });
        Some(Self {
            queues: queues.collect::<Option<_>>()?,
            counter: shared.choice.counter(topic),
            changes,
            attempt_limit: shared.attempt_limit(may_move, shared.settings.timeout),
        })
    }
}

impl Shared {
    /// Grows whenever a route or the set of hung brokers changes.
    fn destination_changes(&self) -> u64 {
        self.core.routes.changes() + self.hung.changes()
    }

    /// The destinations of a topic, if all of them are known and connected.
    fn destinations(&self, topic: &str) -> Option<Arc<Destinations>> {
        let changes = self.destination_changes();
        if let Some(known) = self.destinations.get(topic)
            && known.changes == changes
        {
            return Some(known.clone());
        }
        // Only for topics whose routes are refreshed regularly.
        if !self.topics.contains_key(topic) {
            return None;
        }
        let new = Arc::new(Destinations::new(self, topic)?);
        self.destinations.insert(topic.to_owned(), new.clone());
        Some(new)
    }

    fn may_take_fast_path(&self, message: &Message) -> bool {
        self.hooks.is_empty()
            && self.choice.is_round_robin()
            && !self.quota_lines.has_waiting_sends()
            && !message.has_reserved()
            && message.delay_level <= delay_level::DEFAULT_HIGHEST
            && message.body.len() < self.settings.compress_from
            && self.core.settings.namespace.is_empty()
            && !self.may_have_home(message)
    }
}

/// A send. Does nothing until it is polled. Not an `async fn`, because callers may poll it by reference, for example
/// in `tokio::select!`, and that should not need an allocation.
pub(super) struct FastSend<'p> {
    shared: &'p Shared,
    state: State<'p>,
}

enum State<'p> {
    /// The message is not sent yet. If it had to wait for a permit, the time since when is included.
    New(Message, Option<(Instant, SemaphorePermit<'p>)>),
    Sent(Attempt<'p>),
    Slow(BoxFuture<'p, Result<SendReceipt>>),
    Done,
}

/// A message that was sent and waits for its answer.
struct Attempt<'p> {
    call: PendingCall,
    message: Message,
    key: UniqueKey,
    begun: Instant,
    destinations: Arc<Destinations>,
    /// Index of its destination.
    at: usize,
    permit: SemaphorePermit<'p>,
}

impl<'p> FastSend<'p> {
    pub(super) fn new(shared: &'p Shared, message: Message) -> Self {
        Self {
            shared,
            state: State::New(message, None),
        }
    }

    /// Sends the message or changes to the slow path. `waited` is the permit, if the message had to wait for it, and
    /// since when.
    fn begin(
        &self,
        message: Message,
        waited: Option<(Instant, SemaphorePermit<'p>)>,
        cx: &Context<'_>,
    ) -> Result<State<'p>> {
        let shared = self.shared;
        if !shared.may_take_fast_path(&message) {
            return Ok(slow(shared, message));
        }
        let now = Instant::now();
        let (begun, permit) = match waited {
            Some(waited) => waited,
            None => match shared.in_flight.try_acquire() {
                Ok(permit) => (now, permit),
                Err(TryAcquireError::Closed) => return Err(Error::Closed),
                Err(TryAcquireError::NoPermits) => {
                    return Ok(State::Slow(Box::pin(async move {
                        let permit = shared.permit(shared.settings.timeout).await?;
                        let state = State::New(message, Some((now, permit)));
                        FastSend { shared, state }.await
                    })));
                }
            },
        };
        let Some(destinations) = shared.destinations(&message.topic) else {
            drop(permit);
            return Ok(slow(shared, message));
        };
        message.check_content(shared.settings.max_message_size)?;
        let turn = destinations.counter.fetch_add(1, Ordering::Relaxed);
        let at = turn.checked_rem(destinations.queues.len()).unwrap_or(0);
        let Some(to) = destinations.queues.get(at) else {
            drop(permit);
            return Ok(slow(shared, message));
        };
        if to.connection.is_closed() {
            // The slow path connects again and creates new destinations.
            shared.destinations.remove(&message.topic);
            drop(permit);
            return Ok(slow(shared, message));
        }
        let born = now_ms();
        let key = UniqueKey::new(&shared.core, born);
        let left = (begun + shared.settings.timeout).saturating_duration_since(now);
        let most = destinations.attempt_limit;
        let call = PROPERTIES.with_borrow_mut(|properties| {
            properties.clear();
            message.put_properties(properties, key.as_str())?;
            let header = SendMessageFilled {
                template: &to.template,
                born_timestamp: born,
                flag: message.flag,
                properties: properties.as_str(),
            };
            let code = request::SEND_MESSAGE_V2;
            let (body, timeout) = (&message.body, most.min(left));
            let call = to
                .connection
                .start_call_with(code, &header, body, timeout, now, cx);
            Ok::<_, Error>(call)
        })?;
        Ok(match call {
            Ok(call) => State::Sent(Attempt {
                call,
                message,
                key,
                begun,
                destinations,
                at,
                permit,
            }),
            Err(error) => {
                let attempts = Attempts::first(begun, shared.settings.timeout, &to.queue);
                try_again(shared, message, &key, attempts, permit, Err(error.into()))
            }
        })
    }
}

/// Starts the slow path.
fn slow(shared: &Shared, message: Message) -> State<'_> {
    State::Slow(Box::pin(async move {
        let outgoing = Outgoing::single(shared, message)?;
        shared.send(&outgoing, Target::Any).await
    }))
}

/// Continues on the slow path after a first attempt with this result.
fn try_again<'p>(
    shared: &'p Shared,
    message: Message,
    key: &UniqueKey,
    mut attempts: Attempts,
    permit: SemaphorePermit<'p>,
    result: Result<SendReceipt>,
) -> State<'p> {
    let key = key.as_str().to_owned();
    State::Slow(Box::pin(async move {
        let _permit = permit;
        let addr = match &result {
            Err(Error::Refused { addr, .. }) => addr.clone(),
            _ => String::new(),
        };
        let result = shared.judge(&addr, result, &mut attempts, true);
        let outgoing = Outgoing::with_key(shared, message, key)?;
        shared
            .try_further(&outgoing, Target::Any, attempts, result)
            .await
    }))
}

impl<'p> Attempt<'p> {
    /// Returns the receipt, or what to do next if the attempt was not successful.
    fn answered(
        self,
        shared: &'p Shared,
        answer: Result<Box<Command>, CallError>,
    ) -> ControlFlow<Result<SendReceipt>, State<'p>> {
        let Some(to) = self.destinations.queues.get(self.at) else {
            return ControlFlow::Break(Err(Error::Closed));
        };
        let result = match answer {
            Ok(answer) => {
                shared.core.follow_forwarding(&answer, &to.queue.topic);
                let settings = &shared.core.settings;
                SendReceipt::read(settings, &to.addr, &answer, self.key.as_str(), &to.queue)
            }
            Err(error) => Err(error.into()),
        };
        let enough = |receipt: &SendReceipt| {
            receipt.status == SendStatus::Stored || !shared.settings.retry_if_unconfirmed
        };
        if result.as_ref().is_ok_and(enough) {
            return ControlFlow::Break(result);
        }
        if result.as_ref().is_err_and(is_over_quota) {
            // Nothing was stored, so the send begins again on the path that waits for quotas.
            return ControlFlow::Continue(State::Slow(Box::pin(async move {
                let _permit = self.permit;
                let outgoing =
                    Outgoing::with_key(shared, self.message, self.key.as_str().to_owned())?;
                shared
                    .send_begun(&outgoing, Target::Any, self.begun, shared.settings.timeout)
                    .await
            })));
        }
        shared.observe_attempt(&to.queue, &result, self.begun.elapsed());
        let attempts = Attempts::first(self.begun, shared.settings.timeout, &to.queue);
        let next = try_again(
            shared,
            self.message,
            &self.key,
            attempts,
            self.permit,
            result,
        );
        ControlFlow::Continue(next)
    }
}

impl Future for FastSend<'_> {
    type Output = Result<SendReceipt>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            let answer = match &mut self.state {
                State::New(..) => None,
                State::Sent(attempt) => Some(ready!(Pin::new(&mut attempt.call).poll(cx))),
                State::Slow(sending) => {
                    let result = ready!(sending.as_mut().poll(cx));
                    self.state = State::Done;
                    return Poll::Ready(result);
                }
                // The future was polled after its end.
                State::Done => return Poll::Pending,
            };
            match (std::mem::replace(&mut self.state, State::Done), answer) {
                (State::New(message, waited), _) => {
                    self.state = self.begin(message, waited, cx)?;
                    if let State::Sent(_) = self.state {
                        // The call wakes this task when it ends.
                        return Poll::Pending;
                    }
                }
                (State::Sent(attempt), Some(answer)) => {
                    match attempt.answered(self.shared, answer) {
                        ControlFlow::Break(result) => return Poll::Ready(result),
                        ControlFlow::Continue(state) => self.state = state,
                    }
                }
                _ => {}
            }
        }
    }
}
