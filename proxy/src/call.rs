//! What every handler works with: who calls, how long it waits, and requests to brokers in its name.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use minimq_protocol::code::request;
use minimq_protocol::header::{POLLING_TIMEOUT, SDK_CLIENT, SDK_WITHOUT_STREAM, SdkCaller};
use minimq_protocol::{Command, SerializeType, version};
use tokio::time::{Instant, sleep, timeout_at};

use crate::link::{ClientBinding, Link};
use crate::place::Place;
use crate::responses::Responses;
use crate::routes::Route;
use crate::server::State;
use crate::session::{Identity, Session};
use crate::status::{Refusal, Result, code, succeeded};

const LONGEST_CLIENT_ID: usize = 255;

/// A header, or nothing if it is missing or no text.
pub(crate) fn header<'h>(headers: &'h HeaderMap, name: &str) -> &'h str {
    let value = headers
        .get(name)
        .and_then(|value| str::from_utf8(value.as_bytes()).ok());
    value.unwrap_or_default().trim()
}

/// One call of a client.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) state: Arc<State>,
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
    pub(crate) fn new(link: &Arc<Link>, headers: &HeaderMap) -> Result<Self> {
        let id = header(headers, "x-mq-client-id");
        if !(1..=LONGEST_CLIENT_ID).contains(&id.len()) || id.contains(char::is_control) {
            let why = format!(
                "the header x-mq-client-id must have 1 to {LONGEST_CLIENT_ID} printable bytes"
            );
            return Err(Refusal::new(code::CLIENT_ID_REQUIRED, why));
        }
        let credential = credential(header(headers, "authorization"));
        let identity = Identity {
            client_id: id.to_owned(),
            access_key: credential.map(|(key, _)| key.to_owned()),
        };
        let time = timeout_of(header(headers, "grpc-timeout"))
            .map_or(link.state.timings.longest_call, |time| {
                time.min(link.state.timings.longest_call)
            });
        let ClientBinding { session, place } = link.bind(identity, headers)?;
        Ok(Self {
            state: link.state.clone(),
            session,
            deadline: Instant::now() + (time - link.state.timings.deadline_margin.min(time / 10)),
            responses: link.responses.clone(),
            place: Some(place),
            namespace: header(headers, "x-mq-namespace").to_owned(),
            peer: link.peer_text.clone(),
            signed: credential.map(|(_, signature)| {
                (
                    header(headers, "x-mq-date-time").to_owned(),
                    signature.to_owned(),
                )
            }),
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

    /// Asks the broker at an address once.
    pub(crate) async fn ask(&self, address: &Arc<str>, request: Command) -> Result<Command> {
        self.state
            .memory
            .check_room_to_brokers(request.body.len())?;
        // An account without any right may ask for a description of nothing.
        let needs_right =
            request.code != request::DESCRIBE_FOR_SDK || request.ext.contains("topic");
        let answer = self
            .session
            .brokers
            .call(address, self.with_caller(request), self.time_left())
            .await;
        let result = answer.map_err(Refusal::from).and_then(succeeded);
        if let Some(place) = &self.place {
            match &result {
                Err(refusal) if refusal.code == code::UNAUTHORIZED => place.note_refusal(),
                Err(refusal) if refusal.remoting != Some(POLLING_TIMEOUT) => {}
                _ => {
                    place.note_known_at(address);
                    if needs_right {
                        place.admit(self);
                    }
                }
            }
        }
        if result
            .as_ref()
            .is_err_and(|refusal| refusal.is_transient() && !refusal.is_about_route())
        {
            self.state.routes.suspect(address);
        }
        result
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
            route = self.fetch_route(topic, Duration::ZERO).await?;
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
        match self.state.routes.known(topic) {
            Some(route) => Ok(route),
            None => Box::pin(self.fresh_route(topic)).await,
        }
    }

    pub(crate) async fn fresh_route(&self, topic: &str) -> Result<Arc<Route>> {
        self.fetch_route(topic, self.state.timings.shared_fetch)
            .await
    }

    /// The present route, if it differs from this one. Silent name servers take only a part of the client's time.
    pub(crate) async fn changed_route(&self, topic: &str, used: &Route) -> Option<Arc<Route>> {
        let call = self.with_timeout(self.time_left().min(self.state.timings.route_refresh) / 2);
        let route = Box::pin(call.fetch_route(topic, Duration::ZERO))
            .await
            .ok()?;
        (*route != *used).then_some(route)
    }

    async fn fetch_route(&self, topic: &str, oldest: Duration) -> Result<Arc<Route>> {
        let fetched = timeout_at(self.deadline, self.state.routes.fetch(topic, oldest)).await;
        fetched.unwrap_or_else(|_| {
            Err(Refusal::transient(
                "no name server has answered the proxy in time",
            ))
        })
    }

    /// The route for the next attempt. Returns the refusal if that would be in vain, or too late.
    pub(crate) async fn retry_route(&self, topic: &str, refusal: Refusal) -> Result<Arc<Route>> {
        if refusal.is_transient()
            && self.time_left() > 2 * self.state.timings.retry_pause
            && !self.state.stopping.is_cancelled()
        {
            sleep(self.state.timings.retry_pause).await;
            return Box::pin(self.fresh_route(topic)).await.map_err(|_| refusal);
        }
        if refusal.code > code::UNAUTHORIZED {
            self.state.routes.fetch_later(topic);
        }
        Err(refusal)
    }
}

/// The access key and the signature of `MQv2-HMAC-SHA1 Credential=KEY/…, SignedHeaders=x-mq-date-time, Signature=HEX`.
fn credential(authorization: &str) -> Option<(&str, &str)> {
    let (_, parts) = authorization.split_once(' ')?;
    let part = |name: &str| {
        parts
            .split(',')
            .find_map(|part| part.trim().strip_prefix(name)?.strip_prefix('='))
    };
    // Without an account, the Python SDK signs with an empty key.
    let key = part("Credential")?
        .split('/')
        .next()
        .filter(|key| !key.is_empty())?;
    Some((key, part("Signature").unwrap_or_default()))
}

/// Reads `grpc-timeout`: a number and its unit.
fn timeout_of(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit.saturating_mul(number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_as_each_sdk_writes_them() {
        let of = |credential| {
            format!(
                "MQv2-HMAC-SHA1 Credential={credential}, SignedHeaders=x-mq-date-time, Signature=AB"
            )
        };
        assert_eq!(credential(&of("key")), Some(("key", "AB")));
        assert_eq!(
            credential(&of("key=/region/Rocketmq")),
            Some(("key=", "AB"))
        );
        assert_eq!(credential(&of("")), None);
        assert_eq!(credential("Credential=key"), None);
    }

    #[test]
    fn time_outs_are_read_in_every_unit_and_nonsense_is_none() {
        assert_eq!(
            timeout_of("2999871u"),
            Some(Duration::from_micros(2_999_871))
        );
        assert_eq!(
            timeout_of("99999999H"),
            Some(Duration::from_secs(99_999_999 * 3600))
        );
        for text in ["", "S", "3", "-3S", "3é"] {
            assert_eq!(timeout_of(text), None, "{text}");
        }
    }
}
