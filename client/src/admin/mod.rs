//! [`Admin`]: typed administrative requests to brokers and name servers (`MQClientAPIImpl` of RocketMQ 4.9.8).
//!
//! Methods with a parameter `addr` send the request to that broker or name server; the others choose the server
//! themselves. Names of topics and groups are used without the client's namespace, except by
//! [`Admin::waiting_messages`].

mod access;
mod attributes;
pub(crate) mod catalog;
mod cluster;
pub(crate) mod config;
mod connections;
mod consumption;
pub(crate) mod deployed;
mod dry_run;
mod extensions;
mod filters;
mod groups;
mod kv;
pub(crate) mod locate;
mod messages;
mod new_topic;
mod offsets;
mod preflight;
mod quotas;
mod receiving;
mod remains;
mod remedies;
mod retention;
mod sets;
pub(crate) mod store_hosts;
mod timers;
mod topics;
mod traces;
mod transactions;
pub(crate) mod usage;
mod users;
mod verdicts;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub use access::AccessVersion;
pub use consumption::{MessageTrack, TrackState};
pub use deployed::{BrokerFilters, ClusterFilters, FilterChange};
pub use dry_run::PlannedRequest;
pub use extensions::ElectedMaster;
pub use messages::{Expression, MessageLookup, PullRequest, PullStatus, PulledMessages};
use minimq_protocol::Command;
use minimq_protocol::body::{BrokerData, MASTER_ID};
pub use offsets::QueueReset;
pub use traces::{ConsumeTrace, MessageTrace, SendTrace, read_traces};

use crate::connection::core::Core;
use crate::error::answers::{ReadBody, body_of, expect_success};
use crate::error::effects::SideEffects;
use crate::error::{Error, Result};
use crate::routes::route::Route;
use crate::settings::time_limits::FOREVER;

/// Administration of a cluster, from [`Client::admin`](crate::Client::admin). Applications mostly need these calls:
///
/// | to | call |
/// |---|---|
/// | create a topic by its name | [`Client::create_topic`](crate::Client::create_topic) |
/// | set a topic's queues or permission | [`create_topic_in_cluster`](Self::create_topic_in_cluster) |
/// | list the topics | [`topics`](Self::topics) |
/// | see where a topic's queues begin and end | [`topic_stats`](Self::topic_stats) |
/// | delete a topic | [`delete_topic`](Self::delete_topic) |
/// | set a group's retries | [`create_group_in_cluster`](Self::create_group_in_cluster) |
/// | see a group's lag | [`consume_stats`](Self::consume_stats) |
/// | move a group to a time | [`reset_offsets`](Self::reset_offsets); if no member runs, [`reset_offsets_offline`](Self::reset_offsets_offline) |
/// | find a message by its id | [`message`](Self::message) |
/// | find messages by their key | [`messages_by_key`](Self::messages_by_key) |
/// | store a WebAssembly filter | [`deploy_filter`](Self::deploy_filter) |
/// | filter a group's messages | [`attach_filter`](Self::attach_filter) |
///
/// Where a method takes a `cluster`, pass `DefaultCluster`, unless the brokers have another `brokerClusterName`. The
/// methods outside this table serve tools such as `mqadmin`. A number in parentheses, such as (106), is the code of the
/// request that a method sends.
///
/// Cheap to clone. Clones of a [dry run](Self::dry_run) share the recorded requests.
#[derive(Clone)]
pub struct Admin {
    core: Arc<Core>,
    timeout: Duration,
    /// The timeout of lookups, which any name server can answer.
    lookup_timeout: Duration,
    /// `Some` in a dry run.
    dry_run_log: Option<Arc<dry_run::DryRunLog>>,
}

impl Admin {
    /// The masters that have applied a change from this client without replicating it, because none of their slaves was
    /// in sync.
    pub fn masters_without_slave(&self) -> Vec<String> {
        self.core
            .masters_without_slave
            .iter()
            .map(|entry| entry.key().clone())
            .collect()
    }

    pub(crate) fn new(core: Arc<Core>) -> Self {
        Self {
            lookup_timeout: core.settings.request_timeout,
            core,
            timeout: Duration::from_secs(5),
            dry_run_log: None,
        }
    }

    /// Time limit of a request: 5 s by default. Some requests that a broker forwards to clients get three times as
    /// long. Until this method is called, lookups at name servers use the client's `request_timeout`.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout.min(FOREVER);
        self.lookup_timeout = self.timeout;
        self
    }

    /// The addresses of the name servers. Once a gateway has answered, these are the name servers behind it.
    pub fn name_servers(&self) -> Vec<String> {
        let servers = &self.core.name_servers;
        servers
            .behind_gateway()
            .unwrap_or_else(|| servers.list())
            .iter()
            .map(|addr| addr.to_string())
            .collect()
    }

    /// Sends any request to any address, and returns the answer whatever its code. The request is sent even in a dry
    /// run.
    pub async fn raw(&self, addr: &str, request: Command) -> Result<Command> {
        Ok(self.core.remoting.call(addr, request, self.timeout).await?)
    }

    /// Fails unless the answer is a success. In a dry run, a request that would change something is recorded instead of
    /// sent.
    async fn call(&self, addr: &str, request: Command) -> Result<Command> {
        if let Some(answer) = self.record_if_dry_run(addr, &request) {
            return Ok(answer);
        }
        self.core.call(addr, request, self.timeout).await
    }

    /// As `call`, with three times the timeout, for slow requests and those that a broker forwards to a client.
    async fn call_long(&self, addr: &str, request: Command) -> Result<Command> {
        if let Some(answer) = self.record_if_dry_run(addr, &request) {
            return Ok(answer);
        }
        self.core.call(addr, request, self.timeout * 3).await
    }

    async fn fetch<T>(&self, addr: &str, request: Command, read: ReadBody<T>) -> Result<T> {
        body_of(addr, &self.call(addr, request).await?, read)
    }

    async fn fetch_with_long_timeout<T>(
        &self,
        addr: &str,
        request: Command,
        read: ReadBody<T>,
    ) -> Result<T> {
        body_of(addr, &self.call_long(addr, request).await?, read)
    }

    /// Returns the address of the name server that has answered, and its answer.
    async fn call_name_server(&self, request: Command) -> Result<(String, Command)> {
        let Core {
            name_servers,
            remoting,
            ..
        } = &*self.core;
        let (addr, answer) = name_servers
            .call(remoting, &request, self.lookup_timeout)
            .await?;
        Ok((addr.to_string(), expect_success(&addr, answer)?))
    }

    async fn fetch_from_name_server<T>(&self, request: Command, read: ReadBody<T>) -> Result<T> {
        let (addr, answer) = self.call_name_server(request).await?;
        body_of(&addr, &answer, read)
    }

    /// Sends a request to every name server, even after a failure. Succeeds only if all do; otherwise returns the last
    /// error.
    async fn call_all_name_servers(&self, request: Command) -> Result<()> {
        let mut result = Err(Error::NoNameServer);
        let mut failed = false;
        let mut effects = SideEffects::None;
        for addr in self.name_servers() {
            let answer = self.call(&addr, request.clone()).await;
            effects.record(&answer);
            match answer {
                Ok(_) if !failed => result = Ok(()),
                Ok(_) => {}
                Err(error) => {
                    failed = true;
                    result = Err(match error {
                        Error::Call(source) => Error::NameServers {
                            tried: addr,
                            source,
                        },
                        other => other,
                    });
                }
            }
        }
        result.map_err(|error| effects.wrap_error(error))
    }

    /// The present route of a topic, from a name server.
    pub async fn topic_route(&self, topic: &str) -> Result<Route> {
        self.core
            .fetch_route_within(topic, self.lookup_timeout)
            .await
    }

    /// One address for each broker set of a topic, as (broker name, address).
    pub async fn brokers_of(&self, topic: &str) -> Result<Vec<(String, String)>> {
        let route = self.topic_route(topic).await?;
        Ok(route
            .each_broker()
            .map(|(name, addr)| (name.to_owned(), addr.to_owned()))
            .collect())
    }

    /// As [`brokers_of`](Self::brokers_of), for the brokers from which a group consumes. These are the brokers of its
    /// retry topic.
    pub async fn brokers_of_group(&self, group: &str) -> Result<Vec<(String, String)>> {
        match self
            .brokers_of(&minimq_protocol::name::retry_topic(group))
            .await
        {
            Err(Error::TopicNotFound { .. }) => Err(Error::GroupNotFound {
                group: group.to_owned(),
            }),
            other => other,
        }
    }

    async fn first_broker_of(&self, topic: &str) -> Result<String> {
        let route = self.topic_route(topic).await?;
        let addr = route.each_broker().next().map(|(_, addr)| addr.to_owned());
        addr.ok_or_else(|| Error::no_queue(topic, "consume from"))
    }
}

fn body_text(addr: &str, answer: &Command) -> Result<String> {
    String::from_utf8(answer.body.to_vec()).map_err(|error| Error::bad_answer(addr, error))
}

/// The masters among some brokers, as (broker name, address).
pub(crate) fn masters<'a>(
    brokers: impl IntoIterator<Item = &'a BrokerData>,
) -> Vec<(String, String)> {
    let all = brokers.into_iter();
    let master = |broker: &BrokerData| {
        Some((
            broker.broker_name.clone(),
            broker.broker_addrs.get(&MASTER_ID)?.clone(),
        ))
    };
    all.filter_map(master).collect()
}

fn properties_text(settings: &BTreeMap<String, String>) -> String {
    settings
        .iter()
        .map(|(key, value)| format!("{key}={value}\n"))
        .collect()
}

impl std::fmt::Debug for Admin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admin")
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

/// The error for a broker that has answered with success, but has not stored a setting.
fn unsupported_setting(addr: &str, setting: &str) -> Error {
    Error::Refused {
        addr: addr.to_owned(),
        code: minimq_protocol::code::response::REQUEST_CODE_NOT_SUPPORTED,
        remark: format!(
            "the broker is too old for {setting}: it has stored only the settings of RocketMQ 4"
        ),
        kind: None,
    }
}
