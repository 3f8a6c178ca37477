//! The context of one call: the client's identity and deadline. A `Call` sends requests to brokers on the client's
//! behalf, and looks up routes.
//!
//! The proxy passes a client's credentials on with each request, and learns from the brokers' answers whether they are
//! valid.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::Either;
use minimq_protocol::code::request;
use minimq_protocol::header::{POLLING_TIMEOUT, SDK_CLIENT, SDK_WITHOUT_STREAM, SdkCaller};
use minimq_protocol::wire::version;
use minimq_protocol::{Command, SerializeType};
use minimq_remoting::CallError;
use tokio::time::{Instant, sleep, timeout_at};

use crate::calls::context::Context;
use crate::calls::link::ConnectionContext;
use crate::sessions::member::Identity;
use crate::sessions::session::Session;
use crate::sessions::slot::{ClientBinding, ClientSlot};
use crate::upstream::routes::Route;
use crate::wire::headers::{Headers, parse_credential, parse_timeout};
use crate::wire::responses::Responses;
use crate::wire::signature::{Signature, Signed};
use crate::wire::status::{Refusal, Result, check_answer, code};

const MAX_CLIENT_ID_BYTES: usize = 255;

#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) context: Arc<Context>,
    pub(crate) session: Arc<Session>,
    /// Encodes responses, and counts their memory.
    pub(crate) responses: Arc<Responses>,
    pub(crate) deadline: Instant,
    /// The client's slot on its connection. `None` for HTTP. Also `None` in background requests, because they must not
    /// keep the slot alive.
    pub(crate) slot: Option<Arc<ClientSlot>>,
    pub(crate) namespace: String,
    peer: Arc<str>,
    pub(crate) signature: Option<Signature>,
    pub(crate) missing_topic: MissingTopic,
}

/// What a call does if its topic does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MissingTopic {
    /// Where the brokers allow that.
    Create,
    Refuse,
}

impl Call {
    pub(crate) fn new(connection: &ConnectionContext, headers: &Headers) -> Result<Self> {
        let id = headers.client_id.text();
        if !(1..=MAX_CLIENT_ID_BYTES).contains(&id.len()) || id.contains(char::is_control) {
            let reason = format!(
                "the header x-mq-client-id must have 1 to {MAX_CLIENT_ID_BYTES} printable bytes"
            );
            return Err(Refusal::new(code::CLIENT_ID_REQUIRED, reason));
        }
        let credential = parse_credential(headers.authorization.text());
        let identity = Identity {
            client_id: id.to_owned(),
            access_key: credential.map(|(key, _)| key.to_owned()),
        };
        let timeout = parse_timeout(headers.timeout.text())
            .map_or(connection.context.timings.max_call_timeout, |timeout| {
                timeout.min(connection.context.timings.max_call_timeout)
            });
        let ClientBinding { session, slot } = connection.clients.bind(identity, headers)?;
        Ok(Self {
            context: connection.context.clone(),
            session,
            // End a little before the client gives up, so that it learns the reason for a failure.
            deadline: Instant::now()
                + (timeout - connection.context.timings.deadline_margin.min(timeout / 10)),
            responses: connection.responses.clone(),
            slot: Some(slot),
            namespace: headers.namespace.text().to_owned(),
            peer: connection.peer_text.clone(),
            signature: credential.map(|(_, hex)| Signature {
                of: Signed::Date(headers.date_time.text().to_owned()),
                hex: hex.to_owned(),
            }),
            missing_topic: MissingTopic::Create,
        })
    }

    /// An HTTP call has no slot, because its session does not depend on a connection.
    pub(crate) fn for_http(
        connection: &ConnectionContext,
        session: Arc<Session>,
        signature: Option<Signature>,
        missing_topic: MissingTopic,
    ) -> Self {
        Self {
            context: connection.context.clone(),
            session,
            deadline: Instant::now() + connection.context.timings.http_timeout,
            responses: connection.responses.clone(),
            slot: None,
            namespace: String::new(),
            peer: connection.peer_text.clone(),
            signature,
            missing_topic,
        }
    }

    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            deadline: Instant::now() + timeout,
            ..self.clone()
        }
    }

    pub(crate) fn without_slot(&self) -> Self {
        Self {
            slot: None,
            ..self.clone()
        }
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Adds the client's address and credentials. Without these fields a broker would authorize the request by the
    /// proxy's address.
    pub(crate) fn with_caller(&self, request: Command) -> Command {
        let (member, signature) = (&self.session.member, self.signature.as_ref());
        let mut request = request.with_header(&SdkCaller {
            peer: &self.peer,
            access_key: member.identity.access_key.as_deref(),
            date: signature.and_then(Signature::date),
            aws_text: signature.and_then(Signature::aws_text),
            signature: signature.map(|signature| &*signature.hex),
        });
        if matches!(
            request.code,
            request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE
        ) {
            // Sends use binary headers, because JSON would have to escape the separators of the properties.
            request.serialize = SerializeType::Rocketmq;
        } else {
            request.ext.push(SDK_CLIENT, &member.identity.client_id);
        }
        // Tell the broker if the client has no `Telemetry` stream. Without one, the broker's requests cannot reach the
        // client.
        if request.code == request::HEART_BEAT && member.activity.lock().stream.is_none() {
            request.ext.push(SDK_WITHOUT_STREAM, "true");
        }
        request.language = member.language;
        request.version = version::V5_0_0;
        request
    }

    /// Sends one request to a broker, without retries. This is not an `async fn`, because its future would then reserve
    /// space for several copies of the request.
    pub(crate) fn call_broker(
        &self,
        address: &Arc<str>,
        request: Command,
    ) -> impl Future<Output = Result<Command>> {
        // The client is admitted only when a broker allows a request that needs a permission. All requests need one,
        // except the settings query `DESCRIBE_FOR_SDK` without a topic.
        let needs_permission =
            request.code != request::DESCRIBE_FOR_SDK || request.ext.contains("topic");
        let memory_check = self.context.connector.check_room_for(request.body.len());
        let pending_answer =
            memory_check.map(|()| self.start_request(address, self.with_caller(request)));
        async move {
            let result = pending_answer?
                .await
                .map_err(Refusal::from)
                .and_then(|answer| check_answer(*answer));
            self.record_result(address, needs_permission, &result);
            result
        }
    }

    fn start_request(
        &self,
        address: &str,
        request: Command,
    ) -> impl Future<Output = std::result::Result<Box<Command>, CallError>> {
        let brokers = &self.session.brokers;
        let timeout = self.time_left();
        match brokers.connection(address) {
            Some(connection) => {
                let started = connection.start_call(request, timeout);
                Either::Left(async { started?.await })
            }
            None => Either::Right(Box::pin(
                brokers.call(address, request, timeout).map_ok(Box::new),
            )),
        }
    }

    /// Records what a broker's answer shows about the client and the broker. A success proves the client's credentials.
    /// An `UNAUTHORIZED` refusal lets the proxy evict a connection that has no admitted client.
    ///
    /// A transient failure marks the broker as suspect, unless a stale route explains the failure.
    fn record_result(&self, address: &Arc<str>, needs_permission: bool, result: &Result<Command>) {
        if let Some(slot) = &self.slot {
            match result {
                Err(refusal) if refusal.code == code::UNAUTHORIZED => slot.record_refusal(),
                // Other errors prove nothing about the credentials. The exception is `POLLING_TIMEOUT`, a long poll
                // without messages, which the next arm treats as a success.
                Err(refusal) if refusal.broker_code != Some(POLLING_TIMEOUT) => {}
                _ => {
                    slot.set_authenticating_broker(address);
                    if needs_permission {
                        self.admit();
                    }
                }
            }
        }
        if result
            .as_ref()
            .is_err_and(|refusal| refusal.is_transient() && !refusal.suggests_stale_route())
        {
            self.context.routes.mark_suspect(address);
        }
    }

    /// Sends a one-way request, or drops it if the connection to the broker is lost. Dropping a request that releases
    /// undelivered messages does no harm, because a broker that loses the connection makes them visible again anyway.
    pub(crate) fn send_oneway(&self, address: &str, request: Command) {
        if let Some(connection) = self.session.brokers.connection(address) {
            let _ = connection.oneway(self.with_caller(request));
        }
    }

    /// Sends `request` to the master of `broker`, a broker name in the topic's route. Retries transient failures, such
    /// as a failover, but not a missing topic.
    pub(crate) async fn call_master(
        &self,
        topic: &str,
        broker: &str,
        request: Command,
    ) -> Result<Command> {
        let mut route = self.route(topic).await?;
        // If the cached route lacks this broker, the broker may have been added since.
        if route.broker(broker).is_none() {
            route = Box::pin(self.fetch_route(topic, Duration::ZERO)).await?;
        }
        loop {
            let Some(broker) = route.broker(broker) else {
                let reason =
                    format!("the name servers know no broker {broker:.127} with topic {topic}");
                return Err(Refusal::new(code::TOPIC_NOT_FOUND, reason));
            };
            let refusal = match broker.master() {
                Ok(address) => match self.call_broker(address, request.clone()).await {
                    Ok(answer) => return Ok(answer),
                    Err(refusal) if refusal.code == code::TOPIC_NOT_FOUND => return Err(refusal),
                    Err(refusal) => refusal,
                },
                Err(refusal) => refusal,
            };
            route = self.backoff_and_refresh_route(topic, refusal).await?;
        }
    }

    /// The route of a topic. It may be a few seconds old, and is empty if the topic does not exist.
    pub(crate) async fn route(&self, topic: &str) -> Result<Arc<Route>> {
        match self.context.routes.cached(topic) {
            Some(route) => Ok(route),
            None => Box::pin(self.fresh_route(topic)).await,
        }
    }

    /// Fetches the route from a name server, unless another call has just done so.
    pub(crate) async fn fresh_route(&self, topic: &str) -> Result<Arc<Route>> {
        self.fetch_route(topic, self.context.timings.shared_fetch)
            .await
    }

    /// Fetches the route, and returns it if it differs from `used`. Waits for at most half of the call's remaining
    /// time.
    pub(crate) async fn changed_route(&self, topic: &str, used: &Route) -> Option<Arc<Route>> {
        let call = self.with_timeout(self.time_left().min(self.context.timings.route_refresh) / 2);
        let route = Box::pin(call.fetch_route(topic, Duration::ZERO))
            .await
            .ok()?;
        (*route != *used).then_some(route)
    }

    async fn fetch_route(&self, topic: &str, max_age: Duration) -> Result<Arc<Route>> {
        let fetched = timeout_at(self.deadline, self.context.routes.fetch(topic, max_age)).await;
        fetched.unwrap_or_else(|_| {
            Err(Refusal::transient(
                "no name server has answered the proxy in time",
            ))
        })
    }

    /// Waits before the next attempt. Returns `false` at once if time is short, or the proxy is stopping.
    pub(crate) async fn back_off(&self) -> bool {
        let backoff = self.context.timings.retry_backoff;
        let may_retry = self.time_left() > 2 * backoff && !self.context.stopping.is_cancelled();
        if may_retry {
            sleep(backoff).await;
        }
        may_retry
    }

    /// Waits for the retry backoff, and returns a fresh route for the next attempt. Returns `refusal` instead if the
    /// refusal is permanent, if time is short, or if the proxy is stopping.
    pub(crate) async fn backoff_and_refresh_route(
        &self,
        topic: &str,
        refusal: Refusal,
    ) -> Result<Arc<Route>> {
        if refusal.is_transient() && self.back_off().await {
            return Box::pin(self.fresh_route(topic)).await.map_err(|_| refusal);
        }
        // The codes up to `UNAUTHORIZED` blame the request or its credentials. Higher codes, such as "forbidden", "not
        // found" and server errors, may come from a stale route.
        if refusal.code > code::UNAUTHORIZED {
            self.context.routes.refresh_in_background(topic);
        }
        Err(refusal)
    }
}
