//! The fast path of a send: one message in one attempt, encoded directly into the connection's buffer almost without
//! allocations. The slow path in `send` takes what `may_take_fast_path` excludes, and takes over if a route or a
//! connection is missing, or if the attempt fails.

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use minimq_protocol::body::MASTER_ID;
use minimq_protocol::code::request;
use minimq_protocol::header::{SendMessageFilled, SendMessageRequest, SendMessageTemplate};
use minimq_protocol::message::properties::PropertiesBuf;
use minimq_protocol::{Command, name};
use minimq_remoting::{CallError, PendingCall};
use tokio::sync::{SemaphorePermit, TryAcquireError};
use tokio::time::Instant;

use super::answer::read_answer;
use super::delay_level;
use super::destinations::{Destination, Destinations};
use super::quota::is_over_quota;
use super::send::SendAttempts;
use super::shared::ProducerState;
use super::unique_key::UniqueKey;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::message::outgoing::{Outgoing, SendTarget};
use crate::receipt::SendReceipt;
use crate::system::clock::now_ms;

thread_local! {
    /// Buffer for the properties text of a message, before it is copied into a request or batch.
    pub(super) static PROPERTIES: RefCell<PropertiesBuf> = RefCell::default();
}

impl Destinations {
    /// `None` if the topic is invalid or forbidden, if a master is unknown or not connected, or if all are hung.
    fn new(shared: &ProducerState, topic: &str) -> Option<Self> {
        name::check_topic(topic).ok()?;
        name::check_send_allowed(topic).ok()?;
        let version = shared.destinations_version();
        let route = shared.core.routes.get(topic)?;
        let responsive = route
            .writable
            .iter()
            .filter(|queue| !shared.hung_brokers.contains(&queue.broker_name));
        let first = responsive.clone().next()?;
        let can_fail_over = shared.settings.retries > 0
            && shared
                .hung_brokers
                .has_alternative(&route.writable, &first.broker_name);
        let queues = responsive.map(|queue| {
            let addr = route.broker(&queue.broker_name)?.get(&MASTER_ID)?;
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
            counter: shared.queue_selector.counter(topic),
            version,
            attempt_timeout: shared.attempt_timeout(can_fail_over, shared.settings.timeout),
        })
    }
}

impl ProducerState {
    /// Grows whenever a route or the set of hung brokers changes.
    fn destinations_version(&self) -> u64 {
        self.core.routes.changes() + self.hung_brokers.version()
    }

    fn destinations(&self, topic: &str) -> Option<Arc<Destinations>> {
        let version = self.destinations_version();
        if let Some(cached) = self.destinations.get(topic)
            && cached.version == version
        {
            return Some(cached.clone());
        }
        // A topic's first send takes the slow path, which adds it to `self.topics`. Until then its route is not
        // refreshed periodically, so its destinations would go stale.
        if !self.topics.contains_key(topic) {
            return None;
        }
        let new = Arc::new(Destinations::new(self, topic)?);
        self.destinations.insert(topic.to_owned(), new.clone());
        Some(new)
    }

    fn may_take_fast_path(&self, message: &Message) -> bool {
        self.hooks.is_empty()
            && self.queue_selector.is_round_robin()
            && !self.quota_wait_queues.has_waiting_sends()
            && !message.has_reserved()
            && message.delay_level <= delay_level::DEFAULT_MAX_LEVEL
            && message.body.len() < self.settings.compression_threshold
            && self.core.settings.namespace.is_empty()
            && !self.may_need_dedup_routing(message)
    }
}

/// The future of one send, which does nothing until it is polled. It is written by hand to be `Unpin`, so that callers
/// can poll it by reference without boxing it.
pub(super) struct FastSend<'p> {
    shared: &'p ProducerState,
    state: State<'p>,
}

enum State<'p> {
    /// The message is not sent yet. If it had to wait for an in-flight permit, the `Option` holds the start of that
    /// wait and the permit.
    New(Message, Option<(Instant, SemaphorePermit<'p>)>),
    Sent(Attempt<'p>),
    Slow(BoxFuture<'p, Result<SendReceipt>>),
    Done,
}

/// A request that is written, and awaits its answer.
struct Attempt<'p> {
    call: PendingCall,
    message: Message,
    key: UniqueKey,
    started: Instant,
    destinations: Arc<Destinations>,
    /// The index into `destinations.queues`.
    index: usize,
    permit: SemaphorePermit<'p>,
}

impl<'p> FastSend<'p> {
    pub(super) fn new(shared: &'p ProducerState, message: Message) -> Self {
        Self {
            shared,
            state: State::New(message, None),
        }
    }

    fn begin(
        &self,
        message: Message,
        start_and_permit: Option<(Instant, SemaphorePermit<'p>)>,
        cx: &Context<'_>,
    ) -> Result<State<'p>> {
        let shared = self.shared;
        if !shared.may_take_fast_path(&message) {
            return Ok(start_slow_path(shared, message, start_and_permit));
        }
        let now = Instant::now();
        let (started, permit) = match start_and_permit {
            Some(start_and_permit) => start_and_permit,
            None => match shared.in_flight.try_acquire() {
                Ok(permit) => (now, permit),
                Err(TryAcquireError::Closed) => return Err(Error::Closed),
                Err(TryAcquireError::NoPermits) => {
                    return Ok(State::Slow(Box::pin(async move {
                        let permit = shared.acquire_permit(shared.settings.timeout).await?;
                        let state = State::New(message, Some((now, permit)));
                        FastSend { shared, state }.await
                    })));
                }
            },
        };
        let Some(destinations) = shared.destinations(&message.topic) else {
            return Ok(start_slow_path(shared, message, Some((started, permit))));
        };
        message.check_content(shared.settings.max_message_size)?;
        let sequence = destinations.counter.fetch_add(1, Ordering::Relaxed);
        let index = sequence.checked_rem(destinations.queues.len()).unwrap_or(0);
        let Some(destination) = destinations.queues.get(index) else {
            return Ok(start_slow_path(shared, message, Some((started, permit))));
        };
        if destination.connection.is_closed() {
            // The slow path connects again and creates new destinations.
            shared.destinations.remove(&message.topic);
            return Ok(start_slow_path(shared, message, Some((started, permit))));
        }
        let born_ms = now_ms();
        let key = UniqueKey::new(&shared.core, born_ms);
        let remaining = (started + shared.settings.timeout).saturating_duration_since(now);
        let attempt_timeout = destinations.attempt_timeout;
        let call = PROPERTIES.with_borrow_mut(|properties| {
            properties.clear();
            message.put_properties(properties, key.as_str())?;
            let header = SendMessageFilled {
                template: &destination.template,
                born_timestamp: born_ms,
                flag: message.flag,
                properties: properties.as_str(),
            };
            let code = request::SEND_MESSAGE_V2;
            let (body, timeout) = (&message.body, attempt_timeout.min(remaining));
            let call = destination
                .connection
                .start_call_with(code, &header, body, timeout, now, cx);
            Ok::<_, Error>(call)
        })?;
        Ok(match call {
            Ok(call) => State::Sent(Attempt {
                call,
                message,
                key,
                started,
                destinations,
                index,
                permit,
            }),
            Err(error) => {
                let attempts =
                    SendAttempts::after_first(started, shared.settings.timeout, &destination.queue);
                retry_on_slow_path(shared, message, &key, attempts, permit, Err(error.into()))
            }
        })
    }
}

fn start_slow_path<'p>(
    shared: &'p ProducerState,
    message: Message,
    start_and_permit: Option<(Instant, SemaphorePermit<'p>)>,
) -> State<'p> {
    State::Slow(Box::pin(async move {
        let outgoing = Outgoing::single(shared, message)?;
        let Some((started, _permit)) = start_and_permit else {
            return shared.send(&outgoing, SendTarget::Any).await;
        };
        shared
            .send_with_permit(&outgoing, SendTarget::Any, started, shared.settings.timeout)
            .await
    }))
}

fn retry_on_slow_path<'p>(
    shared: &'p ProducerState,
    message: Message,
    key: &UniqueKey,
    mut attempts: SendAttempts,
    permit: SemaphorePermit<'p>,
    result: Result<SendReceipt>,
) -> State<'p> {
    let key = key.as_str().to_owned();
    State::Slow(Box::pin(async move {
        let _permit = permit;
        let result = result.inspect_err(|error| attempts.count_failure(error));
        let outgoing = Outgoing::with_key(shared, message, key)?;
        shared
            .retry_until_done(&outgoing, SendTarget::Any, attempts, result)
            .await
    }))
}

impl<'p> Attempt<'p> {
    fn handle_answer(
        self,
        shared: &'p ProducerState,
        answer: Result<Box<Command>, CallError>,
    ) -> ControlFlow<Result<SendReceipt>, State<'p>> {
        let Some(destination) = self.destinations.queues.get(self.index) else {
            return ControlFlow::Break(Err(Error::Closed));
        };
        let result = match answer {
            Ok(answer) => {
                shared
                    .core
                    .refresh_route_if_forwarded(&answer, &destination.queue.topic);
                let settings = &shared.core.settings;
                read_answer(
                    settings,
                    &destination.addr,
                    &answer,
                    self.key.as_str(),
                    &destination.queue,
                )
            }
            Err(error) => Err(error.into()),
        };
        if result.is_ok() {
            return ControlFlow::Break(result);
        }
        if result.as_ref().is_err_and(is_over_quota) {
            // Nothing was stored, so the send begins again on the slow path, which waits for the quota.
            return ControlFlow::Continue(State::Slow(Box::pin(async move {
                let _permit = self.permit;
                let outgoing =
                    Outgoing::with_key(shared, self.message, self.key.as_str().to_owned())?;
                shared
                    .send_with_permit(
                        &outgoing,
                        SendTarget::Any,
                        self.started,
                        shared.settings.timeout,
                    )
                    .await
            })));
        }
        shared.observe_attempt(&destination.queue, &result, self.started.elapsed());
        let attempts =
            SendAttempts::after_first(self.started, shared.settings.timeout, &destination.queue);
        let next = retry_on_slow_path(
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
            // First poll the current state in place. Then take it by value to make the transition.
            let answer = match &mut self.state {
                State::New(..) => None,
                State::Sent(attempt) => Some(ready!(Pin::new(&mut attempt.call).poll(cx))),
                State::Slow(sending) => {
                    let result = ready!(sending.as_mut().poll(cx));
                    self.state = State::Done;
                    return Poll::Ready(result);
                }
                State::Done => return Poll::Pending,
            };
            match (std::mem::replace(&mut self.state, State::Done), answer) {
                (State::New(message, start_and_permit), _) => {
                    self.state = self.begin(message, start_and_permit, cx)?;
                    if let State::Sent(_) = self.state {
                        // `begin` has registered this task's waker with the call, so there is no need to poll it now.
                        return Poll::Pending;
                    }
                }
                (State::Sent(attempt), Some(answer)) => {
                    match attempt.handle_answer(self.shared, answer) {
                        ControlFlow::Break(result) => return Poll::Ready(result),
                        ControlFlow::Continue(state) => self.state = state,
                    }
                }
                _ => {}
            }
        }
    }
}
