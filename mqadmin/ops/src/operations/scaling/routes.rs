//! Checks and updates what producers get from the name servers during a resize or a drain: routes and order
//! configurations.
//!
//! Each name server has its own routes, so all are asked, including those that the command line does not name. The
//! operation starts only if all of them serve routes. A name server that fails later is skipped: it cannot give
//! producers a stale route, and waiting for it could prolong a pause of sends.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use minimq_protocol::Command;
use minimq_protocol::body::{BodyError, KvTable, TopicRouteData};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::GetMetaDataResponse;

use super::session::{Session, not_yet};
use crate::failure::Failure;
use crate::operations::order_config::{OtherSets, WriteQueues, with_queues};

const ORDER_NAMESPACE: &str = "ORDER_TOPIC_CONFIG";
/// Asking for this topic's route tests whether a name server serves routes. The answer "not found" counts as success.
const PROBE_TOPIC: &str = "";

/// By topic.
pub(super) type OrderConfigs = BTreeMap<String, String>;

/// The queues to which producers are to map the keys of a topic.
pub(super) struct KeyMapping<'m> {
    pub(super) topic: &'m str,
    pub(super) queues: WriteQueues<'m>,
    /// Whether a broker set stops accepting the topic's sends. The topic then needs an order configuration. Without
    /// one, a producer that keeps strict order assumes that the set is merely down, and still maps keys to it.
    pub(super) removes_broker_set: bool,
}

impl KeyMapping<'_> {
    /// The new order configuration. `None` if the topic needs none.
    fn order_config(&self, old: Option<&String>) -> Option<String> {
        let old = old
            .map(String::as_str)
            .or(self.removes_broker_set.then_some(""))?;
        Some(with_queues(old, self.queues.clone(), OtherSets::Remove))
    }
}

/// Fails unless every name server serves routes.
pub(super) async fn check_name_servers(session: &Session<'_>) -> Result<(), Failure> {
    for server in name_servers(session).await {
        route_at(session, &server, PROBE_TOPIC).await?;
    }
    Ok(())
}

pub(super) async fn order_configs(session: &Session<'_>) -> Result<OrderConfigs, Failure> {
    let mut all = OrderConfigs::new();
    for server in working_name_servers(session).await? {
        all.extend(order_configs_at(session, &server).await?);
    }
    Ok(all)
}

async fn order_configs_at(session: &Session<'_>, server: &str) -> Result<OrderConfigs, Failure> {
    let request =
        Command::request(request::GET_KVLIST_BY_NAMESPACE).with_ext("namespace", ORDER_NAMESPACE);
    Ok(
        call_name_server(session, server, request, KvTable::from_json)
            .await?
            .table,
    )
}

/// Stores the new order configurations at each working name server, and reads them back to verify them. Returns whether
/// any configuration was written.
pub(super) async fn store_order_configs(
    session: &Session<'_>,
    mappings: &[KeyMapping<'_>],
) -> Result<bool, Failure> {
    let mut has_changed = false;
    let store = async || {
        let old = order_configs(session).await?;
        let new = OrderConfigs::from_iter(mappings.iter().filter_map(|mapping| {
            let config = mapping.order_config(old.get(mapping.topic))?;
            Some((mapping.topic.to_owned(), config))
        }));
        for server in working_name_servers(session).await? {
            let fetch_outdated = async || {
                let stored = order_configs_at(session, &server).await?;
                let outdated = new
                    .iter()
                    .filter(|(topic, config)| stored.get(*topic) != Some(config));
                Ok::<_, Failure>(Vec::from_iter(outdated))
            };
            for (topic, config) in fetch_outdated().await? {
                has_changed = true;
                let request = Command::request(request::PUT_KV_CONFIG)
                    .with_ext("namespace", ORDER_NAMESPACE)
                    .with_ext("key", topic)
                    .with_ext("value", config);
                call_name_server(session, &server, request, |_| Ok(())).await?;
            }
            if let Some((topic, _)) = fetch_outdated().await?.first() {
                return not_yet(format!(
                    "the name server {server} lacks the order configuration of {topic}"
                ));
            }
        }
        Ok(())
    };
    session.retry(store).await?;
    Ok(has_changed)
}

/// Waits until each topic's route has exactly the given write queues, at every working name server.
pub(super) async fn wait_for_routes(
    session: &Session<'_>,
    topics: &BTreeMap<&str, WriteQueues<'_>>,
) -> Result<(), Failure> {
    let check = async || {
        for server in working_name_servers(session).await? {
            for (topic, expected) in topics {
                check_route(session, &server, topic, expected.clone()).await?;
            }
        }
        Ok(())
    };
    session.retry(check).await
}

async fn check_route(
    session: &Session<'_>,
    server: &str,
    topic: &str,
    mut expected: WriteQueues<'_>,
) -> Result<(), Failure> {
    let route = route_at(session, server, topic).await?;
    let counts = route
        .queue_datas
        .iter()
        .map(|queues| (queues.broker_name.as_str(), queues.write_queue_nums));
    // Count only the sets of this cluster: another cluster may have a topic of this name.
    let mut found: WriteQueues<'_> = counts
        .filter(|(set, count)| *count > 0 && session.require_broker_set(set).is_ok())
        .collect();
    // Do not compare the skipped sets, which have no master. Such a set is missing from the route, or its slave still
    // registers the old queues.
    found.retain(|set, _| !session.is_skipped(set));
    expected.retain(|set, _| !session.is_skipped(set));
    if found != expected {
        return not_yet(format!(
            "the name server {server} gives {topic} the queues {found:?}, not {expected:?}"
        ));
    }
    Ok(())
}

async fn route_at(
    session: &Session<'_>,
    server: &str,
    topic: &str,
) -> Result<TopicRouteData, Failure> {
    let request = Command::request(request::GET_ROUTEINFO_BY_TOPIC).with_ext("topic", topic);
    call_name_server(session, server, request, TopicRouteData::from_json).await
}

async fn working_name_servers(session: &Session<'_>) -> Result<Vec<String>, Failure> {
    let (mut working, mut failures) = (Vec::new(), Vec::new());
    for server in name_servers(session).await {
        match route_at(session, &server, PROBE_TOPIC).await {
            Ok(_) => working.push(server),
            Err(failure) if failure.is_denied() => return Err(failure),
            Err(failure) => {
                session.cx.reach.warn(format!(
                    "the name server {server} gave out no routes, so it was not checked: see to it with `mqadmin \
                     cluster health`"
                ));
                failures.push(failure);
            }
        }
    }
    match failures.pop() {
        Some(failure) if working.is_empty() => Err(failure),
        _ => Ok(working),
    }
}

/// The addresses of the command line's name servers, and of the peers that they report (as `ID-ADDRESS;...`).
async fn name_servers(session: &Session<'_>) -> BTreeSet<String> {
    let mut servers = BTreeSet::from_iter(session.cx.admin.name_servers());
    let mut peers = BTreeSet::new();
    for server in &servers {
        let request = Command::request(request::CONTROLLER_GET_METADATA_INFO);
        if let Ok(answer) = session.cx.admin.raw(server, request).await
            && let Ok(metadata) = answer.header::<GetMetaDataResponse<'_>>()
        {
            peers.extend(
                metadata
                    .peers
                    .split(';')
                    .filter_map(|peer| Some(peer.split_once('-')?.1.to_owned())),
            );
        }
    }
    // Add the peers only if the command line omits some name servers. Otherwise keep to the given addresses, because
    // this machine may be unable to reach the reported ones.
    if peers.len() > servers.len() {
        servers.extend(peers);
    }
    servers
}

/// Returns `T::default()` for "not found".
async fn call_name_server<T: Default>(
    session: &Session<'_>,
    server: &str,
    request: Command,
    decode: fn(&[u8]) -> Result<T, BodyError>,
) -> Result<T, Failure> {
    let answer = session.cx.admin.raw(server, request).await?;
    let refused = |why: &dyn Display| Failure::Refused(format!("{server}: {why}"));
    match answer.code {
        response::SUCCESS => decode(&answer.body).map_err(|error| refused(&error)),
        // The last is the answer for a topic whose masters have yet to register.
        response::QUERY_NOT_FOUND | response::TOPIC_NOT_EXIST | response::SERVICE_NOT_AVAILABLE => {
            Ok(T::default())
        }
        _ => Err(refused(&answer.remark())),
    }
}
