//! What every handler works with: who calls, how long it waits, and requests to brokers in its name.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::Either;
use minimq_protocol::code::request;
use minimq_protocol::header::{POLLING_TIMEOUT, SDK_CLIENT, SDK_WITHOUT_STREAM, SdkCaller};
use minimq_protocol::{Command, SerializeType, version};
use minimq_remoting::CallError;
use tokio::time::{Instant, sleep, timeout_at};

use crate::calls::context::Context;
use crate::calls::link::Link;
use crate::sessions::member::Identity;
use crate::sessions::place::{ClientBinding, Place};
use crate::sessions::session::Session;
use crate::upstream::routes::Route;
use crate::wire::headers::{Headers, credential, timeout_of};
use crate::wire::responses::Responses;
use crate::wire::status::{Refusal, Result, code, succeeded};

const LONGEST_CLIENT_ID: usize = 255;

/// One call of a client.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) context: Arc<Context>,
    pub(crate) session: Arc<Session>,
    pub(crate) responses: Arc<Responses>,
    pub(crate) deadline: Instant,
    /// `None` in the requests that watch the place, which must not keep it.
    pub(crate) place: Option<Arc<Place>>,
    /// The value of `x-mq-namespace`.
    pub(crate) namespace: String,
    peer: Arc<str>,
    /// The value of `x-mq-date-time` and its signature.
    pub(crate) signed: Option<(String, String)>,
}

impl Call {
    pub(crate) fn new(link: &Link, headers: &Headers) -> Result<Self> {
        let id = headers.client_id.text();
        if !(1..=LONGEST_CLIENT_ID).contains(&id.len()) || id.contains(char::is_control) {
            let why = format!(
                "the header x-mq-client-id must have 1 to {LONGEST_CLIENT_ID} printable bytes"
            );
            return Err(Refusal::new(code::CLIENT_ID_REQUIRED, why));
        }
        let credential = credential(headers.authorization.text());
        let identity = Identity {
            client_id: id.to_owned(),
            access_key: credential.map(|(key, _)| key.to_owned()),
        };
        let time = timeout_of(headers.timeout.text())
            .map_or(link.context.timings.longest_call, |time| {
                time.min(link.context.timings.longest_call)
            });
        let ClientBinding { session, place } = link.places.bind(identity, headers)?;
        Ok(Self {
            context: link.context.clone(),
            session,
            deadline: Instant::now() + (time - link.context.timings.deadline_margin.min(time / 10)),
            responses: link.responses.clone(),
            place: Some(place),
            namespace: headers.namespace.text().to_owned(),
            peer: link.peer_text.clone(),
            signed: credential
                .map(|(_, signature)| (headers.date_time.text().to_owned(), signature.to_owned())),
        })
    }

    /// The same caller with another deadline.
    pub(crate) fn with_timeout(&self, time: Duration) -> Self {
        Self {
            deadline: Instant::now() + time,
            ..self.clone()
        }
    }

    pub(crate) fn without_place(&self) -> Self {
        Self {
            place: None,
            ..self.clone()
        }
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Adds who asks. Without these fields a broker would authorize the request by the proxy's address.
    pub(crate) fn with_caller(&self, request: Command) -> Command {
        let member = &self.session.member;
        let mut request = request.with_header(&SdkCaller {
            peer: &self.peer,
            access_key: member.identity.access_key.as_deref(),
            date: self.signed.as_ref().map(|(date, _)| &**date),
            signature: self.signed.as_ref().map(|(_, signature)| &**signature),
        });
        if matches!(
            request.code,
            request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE
        ) {
            // JSON would have to escape the separators of the properties.
            request.serialize = SerializeType::Rocketmq;
        } else {
            request.ext.push(SDK_CLIENT, &member.identity.client_id);
        }
        if request.code == request::HEART_BEAT && member.activity.lock().stream.is_none() {
            request.ext.push(SDK_WITHOUT_STREAM, "true");
        }
        request.language = member.language;
        request.version = version::V5_0_0;
        request
    }

    /// Asks the broker at an address once. This is no `async fn`, whose future would keep room for several copies of the request.
    pub(crate) fn ask(
        &self,
        address: &Arc<str>,
        request: Command,
    ) -> impl Future<Output = Result<Command>> {
        // An account without any right may ask for a description of nothing.
        let needs_right =
            request.code != request::DESCRIBE_FOR_SDK || request.ext.contains("topic");
        let room = self.context.connector.check_room_for(request.body.len());
        let answer = room.map(|()| self.start_request(address, self.with_caller(request)));
        async move {
            let result = answer?
                .await
                .map_err(Refusal::from)
                .and_then(|answer| succeeded(*answer));
            self.note_result(address, needs_right, &result);
            result
        }
    }

    /// Queues the request at once if the broker is connected.
    fn start_request(
        &self,
        address: &str,
        request: Command,
    ) -> impl Future<Output = std::result::Result<Box<Command>, CallError>> {
        let brokers = &self.session.brokers;
        let time = self.time_left();
        match brokers.connection(address) {
            Some(connection) => {
                let started = connection.start_call(request, time);
                Either::Left(async { started?.await })
            }
            None => Either::Right(Box::pin(
                brokers.call(address, request, time).map_ok(Box::new),
            )),
        }
    }

    /// Notes what a broker's answer says about the client's rights, and about that broker.
    fn note_result(&self, address: &Arc<str>, needs_right: bool, result: &Result<Command>) {
        if let Some(place) = &self.place {
            match result {
                Err(refusal) if refusal.code == code::UNAUTHORIZED => place.note_refusal(),
                Err(refusal) if refusal.remoting != Some(POLLING_TIMEOUT) => {}
                _ => {
                    place.note_known_at(address);
                    if needs_right {
                        self.admit();
                    }
                }
            }
        }
        if result
            .as_ref()
            .is_err_and(|refusal| refusal.is_transient() && !refusal.is_about_route())
        {
            self.context.routes.suspect(address);
        }
    }

    /// Sends a request without an answer, if the broker is connected. Otherwise it takes back what was not passed on.
    pub(crate) fn send_oneway(&self, address: &str, request: Command) {
        if let Some(connection) = self.session.brokers.connection(address) {
            let _ = connection.oneway(self.with_caller(request));
        }
    }

    /// Asks the master of one of a topic's brokers, and waits for a new master if necessary.
    pub(crate) async fn ask_master(
        &self,
        topic: &str,
        broker: &str,
        request: Command,
    ) -> Result<Command> {
        let mut route = self.route(topic).await?;
        if route.broker(broker).is_none() {
            route = Box::pin(self.fetch_route(topic, Duration::ZERO)).await?;
        }
        loop {
            let Some(broker) = route.broker(broker) else {
                let why =
                    format!("the name servers know no broker {broker:.127} with topic {topic}");
                return Err(Refusal::new(code::TOPIC_NOT_FOUND, why));
            };
            let refusal = match broker.master() {
                Ok(address) => match self.ask(address, request.clone()).await {
                    Ok(answer) => return Ok(answer),
                    Err(refusal) if refusal.code == code::TOPIC_NOT_FOUND => return Err(refusal),
                    Err(refusal) => refusal,
                },
                Err(refusal) => refusal,
            };
            route = self.retry_route(topic, refusal).await?;
        }
    }

    /// The route of a topic. It may be a few seconds old, and is empty if the topic does not exist.
    pub(crate) async fn route(&self, topic: &str) -> Result<Arc<Route>> {
        match self.context.routes.known(topic) {
            Some(route) => Ok(route),
            None => Box::pin(self.fresh_route(topic)).await,
        }
    }

    pub(crate) async fn fresh_route(&self, topic: &str) -> Result<Arc<Route>> {
        self.fetch_route(topic, self.context.timings.shared_fetch)
            .await
    }

    /// The present route, if it differs from this one. Silent name servers take only a part of the client's time.
    pub(crate) async fn changed_route(&self, topic: &str, used: &Route) -> Option<Arc<Route>> {
        let call = self.with_timeout(self.time_left().min(self.context.timings.route_refresh) / 2);
        let route = Box::pin(call.fetch_route(topic, Duration::ZERO))
            .await
            .ok()?;
        (*route != *used).then_some(route)
    }

    async fn fetch_route(&self, topic: &str, oldest: Duration) -> Result<Arc<Route>> {
        let fetched = timeout_at(self.deadline, self.context.routes.fetch(topic, oldest)).await;
        fetched.unwrap_or_else(|_| {
            Err(Refusal::transient(
                "no name server has answered the proxy in time",
            ))
        })
    }

    /// The route for the next attempt. Returns the refusal if that would be in vain, or too late.
    pub(crate) async fn retry_route(&self, topic: &str, refusal: Refusal) -> Result<Arc<Route>> {
        if refusal.is_transient()
            && self.time_left() > 2 * self.context.timings.retry_pause
            && !self.context.stopping.is_cancelled()
        {
            sleep(self.context.timings.retry_pause).await;
            return Box::pin(self.fresh_route(topic)).await.map_err(|_| refusal);
        }
        if refusal.code > code::UNAUTHORIZED {
            self.context.routes.fetch_later(topic);
        }
        Err(refusal)
    }
}
