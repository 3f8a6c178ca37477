//! Finds the routes of topics and the addresses of brokers, in the route cache or at the name servers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::body::{MessageQueue, TopicRouteData};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{GetRouteInfoRequest, WITH_ABSENT_SETS};
use minimq_protocol::{Command, name};
use minimq_remoting::{CallError, ConnectCause, ConnectFailure};
use tokio::time::Instant;

use crate::connection::core::Core;
use crate::error::answers::body_of;
use crate::error::{Error, Result};
use crate::routes::name_servers::is_closed;
use crate::routes::route::{Route, any_address};
use crate::routes::table::FailedFetch;

/// Shortest time between two route refreshes that are triggered by errors.
const MIN_ERROR_REFRESH_INTERVAL: Duration = Duration::from_millis(700);

fn route_request(topic: &str) -> Command {
    let header = GetRouteInfoRequest {
        topic,
        accept_standard_json_only: Some(true),
    };
    let mut request = Command::request_with(request::GET_ROUTEINFO_BY_TOPIC, &header);
    // Identify as a Rust client. The route then lists the master's own address rather than a load balancer's.
    request.language = minimq_protocol::Language::Rust;
    request
}

impl Core {
    /// Asks a name server for the route, and does not cache it.
    pub(crate) async fn fetch_route(&self, topic: &str) -> Result<Route> {
        self.fetch_route_within(topic, self.settings.request_timeout)
            .await
    }

    pub(crate) async fn fetch_route_within(&self, topic: &str, timeout: Duration) -> Result<Route> {
        self.ask_for_route(topic, route_request(topic), timeout)
            .await
    }

    /// The route's queues include those of the sets that are down, as far as the name server knows them.
    pub(crate) async fn fetch_route_with_absent_sets(&self, topic: &str) -> Result<Route> {
        let request = route_request(topic).with_ext(WITH_ABSENT_SETS, "true");
        self.ask_for_route(topic, request, self.settings.request_timeout)
            .await
    }

    async fn ask_for_route(
        &self,
        topic: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<Route> {
        let answered = self.name_servers.call(&self.remoting, &request, timeout);
        let (addr, answer) = match answered.await {
            Err(Error::NameServers { tried, source }) if is_closed(&source) => {
                let source = self.find_lone_name_server(timeout).await.unwrap_or(source);
                return Err(Error::NameServers { tried, source });
            }
            answered => answered?,
        };
        match answer.code {
            response::SUCCESS if !answer.body.is_empty() => {
                let data = body_of(&addr, &answer, TopicRouteData::from_json)?;
                self.name_servers
                    .fingerprints
                    .record_filter_servers(&data.filter_server_table);
                Ok(Route::new(topic, data))
            }
            response::SUCCESS | response::TOPIC_NOT_EXIST => Err(Error::TopicNotFound {
                topic: topic.to_owned(),
                remark: answer.remark().to_owned(),
            }),
            response::SERVICE_NOT_AVAILABLE => Err(Error::RoutePending {
                topic: topic.to_owned(),
                remark: answer.remark().to_owned(),
            }),
            _ => Err(Error::refused(&addr, &answer)),
        }
    }

    /// A name server that cannot reach a majority closes the connection on a route request, but answers other requests.
    /// So if a server answers a request for the cluster info, returns an error that blames the missing majority.
    async fn find_lone_name_server(&self, timeout: Duration) -> Option<CallError> {
        let request = Command::request(request::GET_BROKER_CLUSTER_INFO);
        let answered = self.name_servers.call(&self.remoting, &request, timeout);
        let (addr, _) = answered.await.ok()?;
        Some(CallError::Connect {
            addr,
            reason: ConnectFailure::new(
                ConnectCause::NoMajority,
                "gives no routes, because it cannot reach a majority of the name servers",
            ),
        })
    }

    pub(crate) async fn with_lookup_deadline<T>(
        &self,
        topic: &str,
        deadline: Instant,
        lookup: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let found = tokio::time::timeout_at(deadline, Box::pin(lookup)).await;
        found.unwrap_or_else(|_| {
            // Prefer the error of the previous lookup, which is more informative than this timeout.
            if let Some(failed) = self.routes.failed_fetches.get(topic) {
                return Err(failed.error.clone());
            }
            let tried = self.name_servers.list().join(";");
            let source = CallError::Timeout {
                peer: tried.as_str().into(),
                code: request::GET_ROUTEINFO_BY_TOPIC,
                timeout,
            };
            Err(Error::NameServers { tried, source })
        })
    }

    pub(crate) async fn route(&self, topic: &str) -> Result<Arc<Route>> {
        match self.routes.get(topic) {
            Some(route) => Ok(route),
            None => self.refresh_route(topic, Duration::ZERO).await,
        }
    }

    /// Refreshes the route in the background if a former master has forwarded the request to the new master.
    pub(crate) fn refresh_route_if_forwarded(self: &Arc<Self>, answer: &Command, topic: &str) {
        if answer.ext.contains(minimq_protocol::refusal::FORWARDED) {
            let (core, topic) = (self.clone(), topic.to_owned());
            let max_age = Duration::from_millis(500);
            self.runtime
                .spawn(async move { core.refresh_route(&topic, max_age).await });
        }
    }

    /// Fetches a route, unless the cached one is at most `max_age` old. If the topic no longer exists, its last route
    /// stays in the cache.
    pub(crate) async fn refresh_route(&self, topic: &str, max_age: Duration) -> Result<Arc<Route>> {
        let started = Instant::now();
        let lock = self
            .routes
            .fetch_locks
            .entry(topic.into())
            .or_default()
            .clone();
        // Only one task at a time fetches a topic's route. The tasks that have waited here reuse its result.
        let _fetching = lock.lock().await;
        if let Some(cached) = self.routes.topics.get(topic)
            && cached.fetched_at + max_age >= started
        {
            return Ok(cached.route.clone());
        }
        if let Some(FailedFetch { ended, error }) = self.routes.failed_fetches.get(topic).as_deref()
            && *ended >= started
        {
            return Err(error.clone());
        }
        let fetched = self.fetch_route(topic).await;
        if let Err(error @ Error::NameServers { .. }) = &fetched {
            let failure = FailedFetch {
                ended: Instant::now(),
                error: error.clone(),
            };
            self.routes.failed_fetches.insert(topic.into(), failure);
        } else {
            self.routes.failed_fetches.remove(topic);
        }
        if matches!(fetched, Err(Error::TopicNotFound { .. })) && self.routes.get(topic).is_none() {
            self.routes.record_missing(topic);
        }
        let route = Arc::new(fetched?);
        let is_provisional = false;
        if self.routes.put(topic, route.clone(), is_provisional) {
            self.route_changed();
        }
        Ok(route)
    }

    /// Refreshes eight routes at a time, to spare the name servers.
    pub(crate) async fn refresh_routes(&self, topics: &[String], max_age: Duration) {
        for chunk in topics.chunks(8) {
            join_all(chunk.iter().map(|topic| async move {
                // Brokers create retry topics and topics with a provisional route on demand, so these may not exist
                // yet.
                if let Err(error) = self.refresh_route(topic, max_age).await
                    && !(self.is_provisional(topic) || topic.starts_with(name::RETRY_PREFIX))
                {
                    tracing::debug!(%topic, %error, "route not refreshed");
                }
            }))
            .await;
        }
    }

    /// Rate-limited, because all queues of a broker fail together. Failed refreshes count towards the limit too, since
    /// the name servers may not know the topic for a while.
    pub(crate) async fn refresh_route_after_error(&self, topic: &str) {
        if self
            .routes
            .allow_error_refresh(topic, MIN_ERROR_REFRESH_INTERVAL)
        {
            let _ = self.refresh_route(topic, MIN_ERROR_REFRESH_INTERVAL).await;
        }
    }

    /// If the topic does not exist, returns a provisional route with up to `queue_count` queues at each broker.
    pub(crate) async fn route_to_send(&self, topic: &str, queue_count: i32) -> Result<Arc<Route>> {
        if let Some(cached) = self.routes.topics.get(topic)
            && !cached.route.writable.is_empty()
        {
            return Ok(cached.route.clone());
        }
        let max_age = Duration::from_millis(200);
        match self.refresh_route(topic, max_age).await {
            Err(missing @ Error::TopicNotFound { .. }) => {
                let template = match self.fetch_route(name::AUTO_CREATE_TOPIC).await {
                    Ok(template) => template,
                    Err(Error::TopicNotFound { .. }) => return Err(missing),
                    Err(error) => return Err(error),
                };
                let route = Arc::new(template.for_new_topic(topic, queue_count));
                let is_provisional = true;
                if self.routes.put(topic, route.clone(), is_provisional) {
                    self.route_changed();
                }
                Ok(route)
            }
            other => other,
        }
    }

    pub(crate) fn is_provisional(&self, topic: &str) -> bool {
        self.routes
            .topics
            .get(topic)
            .is_some_and(|cached| cached.provisional)
    }

    pub(crate) async fn master(&self, topic: &str, broker_name: &str) -> Result<String> {
        if let Some(addr) = self.routes.master(broker_name) {
            return Ok(addr);
        }
        let max_age = Duration::from_secs(1);
        let _ = self.refresh_route(topic, max_age).await?;
        self.routes
            .master(broker_name)
            .ok_or_else(|| Error::broker_not_found(broker_name))
    }

    /// As [`master`](Self::master), but fails at `deadline`. No timer is created if the address is known.
    pub(crate) async fn master_by(
        &self,
        deadline: Instant,
        topic: &str,
        broker_name: &str,
    ) -> Result<String> {
        if let Some(addr) = self.routes.master(broker_name) {
            return Ok(addr);
        }
        self.with_lookup_deadline(topic, deadline, self.master(topic, broker_name))
            .await
    }

    pub(crate) async fn master_or_slave(&self, queue: &MessageQueue) -> Result<String> {
        let broker_name = &queue.broker_name;
        match self.master(&queue.topic, broker_name).await {
            Err(Error::BrokerNotFound { .. }) => {
                let addrs = self.routes.broker(broker_name).unwrap_or_default();
                let addr =
                    any_address(&addrs).ok_or_else(|| Error::broker_not_found(broker_name))?;
                Ok(addr.to_owned())
            }
            other => other,
        }
    }
}
