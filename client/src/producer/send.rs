//! The slow path of a send: encodes a message, chooses a queue, and retries or fails over until the message is
//! confirmed or the deadline passes.
//!
//! A send takes an in-flight permit, makes a first `attempt`, and passes the result to `retry_until_done`. Its
//! `SendTarget` decides where a retry goes:
//!
//! - `Any`: the producer chooses the queue, and prefers another broker.
//! - `Selected`: a function chooses the queue, anew for each attempt.
//! - `Keyed`: the key chooses the queue, which changes only if the topic is resized.
//! - `Queue`: the queue is fixed. An attempt that may have stored the message is not repeated, unless the send is
//!   pinned (see below).
//!
//! Only the broker set that has the first copy drops a repeated message. So after an attempt that may have stored the
//! message, a send with a `DEDUP_ID` or to a topic with `dedup.window` is *pinned*: all retries go to that attempt's
//! queue.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::{MASTER_ID, MessageQueue};
use minimq_protocol::code::request;
use minimq_protocol::header::{BORN_TIMES_FIELD, SendMessageRequest, SendMessageRequestV2};
use minimq_protocol::message::properties::name as property;
use minimq_protocol::message::sys_flag;
use minimq_protocol::{Command, ExtFields, name};
use minimq_remoting::CallError;
use tokio::sync::{AcquireError, SemaphorePermit};
use tokio::time::Instant;

use super::answer::read_answer;
use super::hung_brokers::failover_time;
use super::quota::is_over_quota;
use super::shared::ProducerState;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::message::outgoing::{Outgoing, SendTarget};
use crate::observing::hooks::{Sending, Sent};
use crate::receipt::SendReceipt;
use crate::routes::route::Route;
use crate::system::clock::now_ms;
use crate::system::panics;

pub(super) const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_millis(150);
/// Between attempts, a route is fetched again if it is older than this.
const MAX_ROUTE_AGE: Duration = Duration::from_millis(100);

/// A send that had to wait for a permit or an earlier batch starts only if more than this time is left. A request's
/// timer may fire 2 ms early, so with less time the request could time out before any answer.
pub(super) const MIN_REMAINING_TIME: Duration = Duration::from_millis(5);

impl Outgoing {
    pub(crate) fn single(producer: &ProducerState, message: Message) -> Result<Self> {
        let unique_key = producer.core.unique_keys.next(now_ms());
        Self::with_key(producer, message, unique_key)
    }

    pub(super) fn with_key(
        producer: &ProducerState,
        mut message: Message,
        unique_key: String,
    ) -> Result<Self> {
        producer.add_producer_properties(&mut message);
        message.topic = producer.core.add_namespace(&message.topic);
        let settings = &producer.settings;
        message.check(settings.max_message_size)?;
        name::check_send_allowed(&message.topic)?;
        let properties = message.properties(&unique_key)?;
        let mut sys_flag = 0;
        if message.reserved_property(property::TRAN_MSG) == Some("true") {
            sys_flag |= sys_flag::message::TRANSACTION_PREPARED;
        }
        let is_reply = message.reserved_property(property::MSG_TYPE) == Some("reply");
        Ok(Self {
            code: if is_reply {
                request::SEND_REPLY_MESSAGE_V2
            } else {
                request::SEND_MESSAGE_V2
            },
            sys_flag,
            flag: message.flag,
            properties,
            body: message.body.clone(),
            awaits_compression: message.body.len() >= settings.compression_threshold,
            unique_keys: unique_key,
            dedup_id: message.get_dedup_id().map(str::to_owned),
            delay_level: message.delay_level,
            is_timed: message.is_timed(),
            topic: message.topic,
            ..Self::default()
        })
    }

    pub(crate) fn request(
        &self,
        group: &str,
        new_topic_queues: i32,
        queue: &MessageQueue,
    ) -> Command {
        let header = SendMessageRequestV2(SendMessageRequest {
            producer_group: group,
            topic: &self.topic,
            default_topic: name::AUTO_CREATE_TOPIC,
            default_topic_queue_nums: new_topic_queues,
            queue_id: queue.queue_id,
            sys_flag: self.sys_flag,
            born_timestamp: self.born_ms.unwrap_or_else(now_ms),
            flag: self.flag,
            properties: Some(self.properties.as_str()),
            reconsume_times: Some(self.reconsume_times),
            unit_mode: false,
            max_reconsume_times: self.max_reconsume_times,
            batch: self.is_batch,
            bname: Some(&queue.broker_name),
        });
        let request = Command::request_with(self.code, &header).with_body(self.body.clone());
        match &self.born_times {
            Some(times) => request.with_ext(BORN_TIMES_FIELD, times),
            None => request,
        }
    }
}

/// The history of one send, from which its retries are decided.
pub(super) struct SendAttempts {
    started: Instant,
    deadline: Instant,
    /// The attempts that count towards the retry limit, because they may have reached a broker.
    counted_attempts: u32,
    total_attempts: u32,
    /// The names of the brokers that were tried, in order.
    brokers: Vec<String>,
    /// The queue of the last attempt.
    queue_id: i32,
    /// The queue of the first attempt that may have stored the message.
    maybe_stored_in: Option<MessageQueue>,
    /// Whether all further attempts go to `maybe_stored_in`, whose broker can recognise the duplicate.
    pinned_to_queue: bool,
    /// Whether an attempt has timed out. Later attempts are then not cut short to try another broker, since all brokers
    /// may just be slow.
    has_timed_out: bool,
    backoff: Duration,
}

impl ProducerState {
    pub(crate) async fn send(
        &self,
        outgoing: &Outgoing,
        target: SendTarget<'_>,
    ) -> Result<SendReceipt> {
        let timeout = self.settings.timeout;
        self.send_within(outgoing, target, timeout).await
    }

    pub(crate) async fn send_within(
        &self,
        outgoing: &Outgoing,
        target: SendTarget<'_>,
        timeout: Duration,
    ) -> Result<SendReceipt> {
        let started = Instant::now();
        let _permit = self.acquire_permit(timeout).await?;
        self.send_with_permit(outgoing, target, started, timeout)
            .await
    }

    pub(super) async fn send_with_permit(
        &self,
        outgoing: &Outgoing,
        target: SendTarget<'_>,
        started: Instant,
        timeout: Duration,
    ) -> Result<SendReceipt> {
        let compressed;
        let outgoing = if outgoing.awaits_compression {
            compressed = Box::new(match target {
                SendTarget::Any => Box::pin(self.compress_off_thread(outgoing.clone())).await,
                // While this send waited for another thread, a later one to its queue could overtake it.
                _ => self.compress(outgoing.clone()),
            });
            &compressed
        } else {
            outgoing
        };
        let mut attempts = SendAttempts::new(started, timeout);
        let first = self.attempt(outgoing, &target, &mut attempts).await;
        self.retry_until_done(outgoing, target, attempts, first)
            .await
    }

    /// Adds the client's namespace to a queue that the application has chosen for `outgoing`.
    pub(super) fn resolve_queue(
        &self,
        queue: &MessageQueue,
        outgoing: &Outgoing,
    ) -> Result<MessageQueue> {
        let topic = self.core.add_namespace(&queue.topic);
        if topic != outgoing.topic {
            return Err(Error::invalid(
                "queue",
                format!("{queue} is not a queue of topic {}", outgoing.topic),
            ));
        }
        Ok(MessageQueue::new(
            topic,
            &*queue.broker_name,
            queue.queue_id,
        ))
    }

    pub(super) fn add_producer_properties(&self, message: &mut Message) {
        // A message may pass here twice, for example when it is batched, but the hooks must run once.
        if std::mem::replace(&mut message.has_producer_properties, true) {
            return;
        }
        for hook in &self.hooks {
            hook.properties(message)
                .into_iter()
                .for_each(|property| message.add_unless_set(property));
        }
        let namespace = &self.core.settings.namespace;
        if !namespace.is_empty() {
            message.set_reserved(property::INSTANCE_ID, namespace.clone());
        }
    }

    pub(super) async fn acquire_permit(&self, timeout: Duration) -> Result<SemaphorePermit<'_>> {
        if let Ok(permit) = self.in_flight.try_acquire() {
            return Ok(permit);
        }
        acquire_within(self.in_flight.acquire(), timeout, || {
            self.permit_timeout_text()
        })
        .await
    }

    pub(super) fn permit_timeout_text(&self) -> String {
        format!(
            "none of the {} sends in flight was answered",
            self.settings.max_in_flight
        )
    }

    pub(super) async fn retry_until_done(
        &self,
        outgoing: &Outgoing,
        target: SendTarget<'_>,
        mut attempts: SendAttempts,
        mut result: Result<SendReceipt>,
    ) -> Result<SendReceipt> {
        // Of the earlier attempts that may have reached a broker.
        let mut earlier_error = None;
        let mut never_sent_error = None;
        loop {
            let error = match (result, never_sent_error.take()) {
                (Ok(receipt), _) => return Ok(receipt),
                // The send has waited for a set that is down, and its deadline has cut the last lookup short.
                (Err(Error::NameServers { .. }), Some(cause @ Error::BrokerNotFound { .. }))
                    if attempts.remaining() <= MIN_REMAINING_TIME =>
                {
                    cause
                }
                (Err(error), _) => error,
            };
            attempts.has_timed_out |= matches!(error, Error::Call(CallError::Timeout { .. }));
            Box::pin(self.pin_if_maybe_stored(outgoing, &error, &target, &mut attempts)).await;
            let may_retry = self.may_retry(&error, &target, &attempts);
            let backoff = match error {
                // If the first attempt could not connect, another broker can be tried at once. Such an attempt does
                // not count towards the retry limit, so the two counts differ by one.
                Error::Call(_) if attempts.counted_attempts + 1 == attempts.total_attempts => {
                    Duration::ZERO
                }
                _ => attempts.backoff,
            };
            if !may_retry || Instant::now() + backoff >= attempts.deadline {
                let error = error_to_report(earlier_error, error);
                return Err(attempts.into_error(&outgoing.topic, error));
            }
            if error.never_sent() {
                never_sent_error = Some(error);
            } else {
                earlier_error = Some(error_to_report(earlier_error, error));
            }
            // The first retry starts at once if `backoff` is zero. Every other retry waits at least `INITIAL_BACKOFF`.
            if attempts.total_attempts > 1 || !backoff.is_zero() {
                attempts.backoff = (attempts.backoff * 2).min(MAX_BACKOFF);
                tokio::time::sleep(backoff.max(INITIAL_BACKOFF)).await;
            }
            self.refresh_route(&outgoing.topic, attempts.max_route_wait())
                .await;
            result = self.attempt(outgoing, &target, &mut attempts).await;
        }
    }

    /// Refreshes the route, since a failed broker may have been removed or have a new address. If the name servers take
    /// longer than `wait`, the send continues with its current route.
    async fn refresh_route(&self, topic: &str, wait: Duration) {
        let (core, topic) = (self.core.clone(), topic.to_owned());
        let refresh = async move { core.refresh_route(&topic, MAX_ROUTE_AGE).await };
        let refresh = self
            .core
            .stopping
            .clone()
            .run_until_cancelled_owned(refresh);
        let _ = tokio::time::timeout(wait, self.core.runtime.spawn(refresh)).await;
    }

    pub(super) fn attempt_timeout(&self, can_fail_over: bool, timeout: Duration) -> Duration {
        match self.settings.attempt_timeout {
            Some(limit) => limit,
            None if can_fail_over => failover_time(timeout.min(self.settings.timeout)),
            None => timeout,
        }
    }

    async fn pin_if_maybe_stored(
        &self,
        outgoing: &Outgoing,
        error: &Error,
        target: &SendTarget<'_>,
        attempts: &mut SendAttempts,
    ) {
        let topic = &outgoing.topic;
        if attempts.maybe_stored_in.is_none() && error.may_be_stored() {
            let broker = attempts.brokers.last();
            attempts.maybe_stored_in =
                broker.map(|broker| MessageQueue::new(topic, &**broker, attempts.queue_id));
        }
        // Pin the send only if the error allows a retry. With the real target, `may_retry` could forbid the retry just
        // because a fixed-queue send is not pinned yet. Passing `SendTarget::Any` leaves out that rule.
        let may_pin = attempts.maybe_stored_in.is_some()
            && !attempts.pinned_to_queue
            && self.may_retry(error, &SendTarget::Any, attempts);
        // Pinning has two uses: it makes the retry of a fixed-queue send safe, and it keeps a retry from reaching
        // another broker set, which could not recognise the duplicate. Skip the lookup if neither applies.
        if may_pin && (matches!(target, SendTarget::Queue(_)) || self.may_reach_several_sets(topic))
        {
            // An id does not make the retry of a fixed-queue send safe: it may be inherited, or be one of a batch.
            if outgoing.dedup_id.is_some() && !matches!(target, SendTarget::Queue(_)) {
                attempts.pinned_to_queue = true;
                return;
            }
            // If it is unknown whether the topic deduplicates, pin only if an attempt has timed out. That attempt's
            // broker may just be slow, so trying another would risk a duplicate and gain little.
            let pin_if_unknown = attempts.has_timed_out && matches!(target, SendTarget::Any);
            let has_window = self.has_dedup_window(topic, attempts.deadline).await;
            attempts.pinned_to_queue = has_window.ok().flatten().unwrap_or(pin_if_unknown);
        }
    }

    /// A refusal during a change of master, and a retryable error from before the request was sent, are retried until
    /// the deadline. Other errors are retried only up to the retry limit.
    fn may_retry(&self, error: &Error, target: &SendTarget<'_>, attempts: &SendAttempts) -> bool {
        if Instant::now() >= attempts.deadline {
            return false;
        }
        let retry_may_duplicate =
            matches!(target, SendTarget::Queue(_)) && !attempts.pinned_to_queue;
        match error {
            error if error.is_master_change() => true,
            // The attempt has already waited for the quota for as long as the deadline allows.
            error if is_over_quota(error) => false,
            Error::TopicNotFound { .. } => false,
            error if error.never_sent() => error.is_retryable(),
            Error::Call(_) => {
                !retry_may_duplicate && attempts.counted_attempts <= self.settings.retries
            }
            Error::Refused { .. } | Error::Unconfirmed { .. } => {
                !retry_may_duplicate
                    && attempts.counted_attempts <= self.settings.retries
                    && error
                        .code()
                        .is_some_and(|code| self.settings.retry_codes.contains(&code))
            }
            _ => false,
        }
    }

    async fn attempt(
        &self,
        outgoing: &Outgoing,
        target: &SendTarget<'_>,
        attempts: &mut SendAttempts,
    ) -> Result<SendReceipt> {
        attempts.total_attempts += 1;
        let route = self
            .route_with_deadline(&outgoing.topic, attempts.deadline)
            .await?;
        let required_queue = self
            .required_queue(&route, outgoing, target, attempts)
            .await?;
        let last_broker = attempts.brokers.last().map(String::as_str);
        let queue = match &required_queue {
            Some(queue) => queue,
            None => self.choose_queue(&route, &outgoing.topic, target, last_broker)?,
        };
        let addr = self
            .master_address(&route, &outgoing.topic, queue, attempts)
            .await?;
        attempts.record_queue(queue);
        let can_fail_over = matches!(target, SendTarget::Any)
            && required_queue.is_none()
            && !attempts.has_timed_out
            && attempts.counted_attempts < self.settings.retries
            && self
                .hung_brokers
                .has_alternative(&route.writable, &queue.broker_name);
        let attempt_timeout =
            self.attempt_timeout(can_fail_over, attempts.deadline - attempts.started);
        if outgoing.needs_delay_check() {
            let check = Box::pin(self.check_delay_level(&addr, outgoing));
            self.run_step_with_timeout(
                attempt_timeout.min(attempts.remaining()),
                queue,
                &addr,
                check,
            )
            .await?;
        }
        self.run_before_hooks(outgoing, queue, &addr)?;
        let request = || outgoing.request(&self.group, self.settings.new_topic_queues, queue);
        let started = Instant::now();
        let is_ordered = !matches!(target, SendTarget::Any);
        let answer = self
            .call_within_quota(
                &addr,
                request,
                queue,
                is_ordered,
                attempts.deadline,
                attempt_timeout,
            )
            .await;
        if let Ok(answer) = &answer {
            self.core
                .refresh_route_if_forwarded(answer, &outgoing.topic);
        }
        let (result, answer_fields) = match answer {
            Ok(answer) => (
                read_answer(
                    &self.core.settings,
                    &addr,
                    &answer,
                    &outgoing.unique_keys,
                    queue,
                ),
                Some(answer.ext),
            ),
            Err(error) => (Err(Error::Call(error)), None),
        };
        let elapsed = started.elapsed();
        self.run_after_hooks(outgoing, queue, &addr, &result, answer_fields, elapsed);
        self.observe_attempt(queue, &result, elapsed);
        if !result.as_ref().is_err_and(is_client_side) {
            self.queue_selector
                .record(&queue.broker_name, result.is_ok().then_some(elapsed));
        }
        result.inspect_err(|error| attempts.count_failure(error))
    }

    /// The queue that order or deduplication demands, if any: that of a pinned send, that of a key, or a queue of the
    /// one broker set that gets all messages with this `DEDUP_ID`.
    async fn required_queue(
        &self,
        route: &Route,
        outgoing: &Outgoing,
        target: &SendTarget<'_>,
        attempts: &SendAttempts,
    ) -> Result<Option<MessageQueue>> {
        match target {
            _ if attempts.pinned_to_queue => Ok(attempts.maybe_stored_in.clone()),
            SendTarget::Any => self.dedup_queue(route, outgoing),
            SendTarget::Keyed(key) => {
                let topic = &outgoing.topic;
                let lookup = Box::pin(self.queue_of_key(topic, *key));
                let queue = self
                    .core
                    .with_lookup_deadline(topic, attempts.deadline, lookup);
                queue.await.map(Some)
            }
            _ => Ok(None),
        }
    }

    /// If the master is hung, refreshes the route first, since it may name a new master.
    async fn master_address(
        &self,
        route: &Route,
        topic: &str,
        queue: &MessageQueue,
        attempts: &SendAttempts,
    ) -> Result<String> {
        let is_hung = self.hung_brokers.contains(&queue.broker_name);
        if is_hung {
            self.refresh_route(topic, attempts.max_route_wait()).await;
        }
        match route
            .broker(&queue.broker_name)
            .and_then(|addrs| addrs.get(&MASTER_ID))
        {
            Some(addr) if !is_hung => Ok(addr.clone()),
            _ => {
                self.core
                    .master_by(attempts.deadline, topic, &queue.broker_name)
                    .await
            }
        }
    }

    pub(super) fn run_before_hooks(
        &self,
        outgoing: &Outgoing,
        queue: &MessageQueue,
        addr: &str,
    ) -> Result<()> {
        if self.hooks.is_empty() {
            return Ok(());
        }
        let sending = Sending::new(&self.group, queue, addr, outgoing);
        let allowed = self.hooks.iter().try_for_each(|hook| hook.before(&sending));
        allowed.map_err(|reason| Error::Forbidden {
            topic: outgoing.topic.clone(),
            reason,
        })
    }

    fn run_after_hooks(
        &self,
        outgoing: &Outgoing,
        queue: &MessageQueue,
        addr: &str,
        result: &Result<SendReceipt>,
        answer: Option<ExtFields>,
        elapsed: Duration,
    ) {
        if self.hooks.is_empty() {
            return;
        }
        let answer_field = |key| answer.as_ref().and_then(|ext| ext.get(key));
        let sent = Sent {
            result: result.as_ref(),
            elapsed,
            region: answer_field(property::MSG_REGION).unwrap_or("DefaultRegion"),
            traced: answer_field(property::TRACE_ON) != Some("false"),
        };
        let sending = Sending::new(&self.group, queue, addr, outgoing);
        for hook in &self.hooks {
            hook.after(&sending, &sent);
        }
    }

    /// Also adds the topic to those whose routes are refreshed regularly.
    pub(super) async fn route(&self, topic: &str) -> Result<Arc<Route>> {
        if !self.topics.contains_key(topic) {
            self.topics.insert(topic.to_owned(), ());
        }
        self.core
            .route_to_send(topic, self.settings.new_topic_queues)
            .await
    }

    pub(super) async fn route_with_deadline(
        &self,
        topic: &str,
        deadline: Instant,
    ) -> Result<Arc<Route>> {
        match self.core.routes.get(topic) {
            Some(route) if !route.writable.is_empty() && self.topics.contains_key(topic) => {
                Ok(route)
            }
            _ => {
                self.core
                    .with_lookup_deadline(topic, deadline, self.route(topic))
                    .await
            }
        }
    }

    fn any_queue<'q>(
        &self,
        topic: &str,
        queues: &'q [MessageQueue],
        last_broker: Option<&str>,
    ) -> Option<&'q MessageQueue> {
        if self.hung_brokers.is_empty() {
            return self.queue_selector.choose(topic, queues, last_broker);
        }
        let is_responsive = |broker: &str| !self.hung_brokers.contains(broker);
        // Prefer the latency-based choice, then any other responsive broker, and finally any broker.
        if !self.queue_selector.is_round_robin()
            && let Some(fast_queue) = self.queue_selector.choose(topic, queues, last_broker)
            && is_responsive(&fast_queue.broker_name)
        {
            return Some(fast_queue);
        }
        self.queue_selector
            .choose_among(topic, queues, |broker| {
                is_responsive(broker) && Some(broker) != last_broker
            })
            .or_else(|| self.queue_selector.choose(topic, queues, last_broker))
    }

    pub(super) fn choose_queue<'q>(
        &self,
        route: &'q Route,
        topic: &str,
        target: &'q SendTarget<'_>,
        last_broker: Option<&str>,
    ) -> Result<&'q MessageQueue> {
        let queues = &route.writable;
        let no_queue = || Error::no_queue(topic, "send to");
        match target {
            SendTarget::Any => self
                .any_queue(topic, queues, last_broker)
                .ok_or_else(no_queue),
            SendTarget::Queue(queue) => Ok(queue),
            // A key leaves no choice: see `required_queue`.
            SendTarget::Keyed(_) => Err(no_queue()),
            SendTarget::Selected(_) if queues.is_empty() => Err(no_queue()),
            SendTarget::Selected(select) => {
                let index = panics::catch_panic("the queue selector", || select(queues)).map_err(
                    |panic| Error::invalid("queue selector", format!("panicked: {panic}")),
                )?;
                queues.get(index).ok_or_else(|| {
                    Error::invalid(
                        "queue selector",
                        format!("chose queue {index} of {}", queues.len()),
                    )
                })
            }
        }
    }
}

pub(super) async fn acquire_within<P>(
    permit: impl Future<Output = std::result::Result<P, AcquireError>>,
    timeout: Duration,
    timeout_text: impl Fn() -> String,
) -> Result<P> {
    let started = Instant::now();
    let timeout_error = || Error::Timeout {
        what: timeout_text(),
        after: timeout,
    };
    let permit = tokio::time::timeout(timeout, permit).await;
    let permit = permit.map_err(|_| timeout_error())?;
    let permit = permit.map_err(|_| Error::Closed)?;
    // The permit may have come too late to leave time for an answer.
    if started.elapsed() + MIN_REMAINING_TIME >= timeout {
        return Err(timeout_error());
    }
    Ok(permit)
}

/// The later error, unless it would hide that an earlier attempt has reached a broker or may have stored the message.
/// The caller would then assume that resending creates no duplicate.
fn error_to_report(earlier: Option<Error>, later: Error) -> Error {
    earlier
        .filter(|earlier| later.never_sent() || (earlier.may_be_stored() && !later.may_be_stored()))
        .unwrap_or(later)
}

/// Whether the client refused the attempt without trying the broker, which may therefore be healthy.
fn is_client_side(error: &Error) -> bool {
    matches!(
        error,
        Error::Call(CallError::BackingOff { .. } | CallError::TooMany { .. })
    )
}

impl SendAttempts {
    pub(super) fn new(started: Instant, timeout: Duration) -> Self {
        Self {
            started,
            deadline: started + timeout,
            counted_attempts: 0,
            total_attempts: 0,
            brokers: Vec::new(),
            queue_id: 0,
            maybe_stored_in: None,
            pinned_to_queue: false,
            has_timed_out: false,
            backoff: INITIAL_BACKOFF,
        }
    }

    /// The history of a send whose first attempt was made by `fast_path`.
    pub(super) fn after_first(started: Instant, timeout: Duration, queue: &MessageQueue) -> Self {
        let mut attempts = Self::new(started, timeout);
        attempts.total_attempts = 1;
        attempts.record_queue(queue);
        attempts
    }

    /// Counts a failed attempt towards the retry limit if it may have reached a broker, unless the master was changing.
    pub(super) fn count_failure(&mut self, error: &Error) {
        self.counted_attempts += u32::from(!error.never_sent() && !error.is_master_change());
    }

    fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// How long the send may wait for a refreshed route. Most of the remaining time is kept for the attempt itself.
    fn max_route_wait(&self) -> Duration {
        self.remaining() / 3
    }

    fn record_queue(&mut self, queue: &MessageQueue) {
        self.queue_id = queue.queue_id;
        if self.brokers.last() != Some(&queue.broker_name) {
            self.brokers.push(queue.broker_name.clone());
        }
    }

    /// Wraps the last error in `Error::SendFailed`. After a single attempt, only a transport error is wrapped.
    /// `Error::Unconfirmed` never is, because callers match it to get its receipt.
    fn into_error(self, topic: &str, error: Error) -> Error {
        let is_wrapped = match error {
            Error::Unconfirmed { .. } => false,
            Error::Call(_) => true,
            _ => self.total_attempts > 1,
        };
        if !is_wrapped {
            return error;
        }
        Error::SendFailed {
            topic: topic.to_owned(),
            attempts: self.total_attempts,
            elapsed: self.started.elapsed(),
            brokers: self.brokers.join(","),
            source: Box::new(error),
        }
    }
}
