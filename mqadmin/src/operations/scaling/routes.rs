//! What producers get from the name servers. Each has its own routes and order configurations, so all of them are asked, also those
//! that the command line does not name.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::Command;
use minimq_protocol::body::{BodyError, KvTable, TopicRouteData};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    GetKVListByNamespaceRequest, GetMetaDataResponse, PutKVConfigRequest,
};

use super::session::{Session, not_yet};
use crate::failure::Failure;
use crate::operations::order_config::{OtherSets, WriteQueues, with_queues};

const ORDER_NAMESPACE: &str = "ORDER_TOPIC_CONFIG";

/// By topic.
pub(super) type OrderConfigs = BTreeMap<String, String>;

/// The queues to which producers are to map the keys of a topic.
pub(super) struct KeyMapping<'m> {
    pub(super) topic: &'m str,
    pub(super) queues: WriteQueues<'m>,
    /// A producer with strict order takes a set that has left the route for one that is down. Only an order configuration corrects that.
    pub(super) loses_a_set: bool,
}

/// By name server.
pub(super) async fn order_configs(
    session: &Session<'_>,
) -> Result<BTreeMap<String, OrderConfigs>, Failure> {
    let header = GetKVListByNamespaceRequest {
        namespace: ORDER_NAMESPACE,
    };
    let mut all = BTreeMap::new();
    for server in name_servers(session).await? {
        let answer = ask(
            session,
            &server,
            Command::request_with(request::GET_KVLIST_BY_NAMESPACE, &header),
        )
        .await?;
        let configs = body_or_default(&server, &answer, KvTable::from_json)?.table;
        all.insert(server, configs);
    }
    Ok(all)
}

/// Returns whether a name server had another order configuration.
pub(super) async fn store_order_configs(
    session: &Session<'_>,
    mappings: &[KeyMapping<'_>],
) -> Result<bool, Failure> {
    let mut has_changed = false;
    session
        .until(async || {
            let servers = order_configs(session).await?;
            for mapping in mappings {
                let old = servers
                    .values()
                    .find_map(|configs| configs.get(mapping.topic));
                if old.is_none() && !mapping.loses_a_set {
                    continue;
                }
                let value = with_queues(
                    old.map_or("", String::as_str),
                    mapping.queues.clone(),
                    OtherSets::Remove,
                );
                let header = PutKVConfigRequest {
                    namespace: ORDER_NAMESPACE,
                    key: mapping.topic,
                    value: &value,
                };
                for (server, _) in servers
                    .iter()
                    .filter(|(_, configs)| configs.get(mapping.topic) != Some(&value))
                {
                    has_changed = true;
                    ask(
                        session,
                        server,
                        Command::request_with(request::PUT_KV_CONFIG, &header),
                    )
                    .await?;
                }
            }
            Ok(())
        })
        .await?;
    Ok(has_changed)
}

/// Waits until the route of each topic has just these queues for producers.
pub(super) async fn wait_for_routes(
    session: &Session<'_>,
    topics: &BTreeMap<&str, WriteQueues<'_>>,
) -> Result<(), Failure> {
    for server in session.until(async || name_servers(session).await).await? {
        for (topic, wanted) in topics {
            // A lost set is missing from the routes, or a slave keeps its old queues there.
            let mut wanted = wanted.clone();
            wanted.retain(|set, _| !session.is_lost(set));
            session
                .until(async || {
                    let request = Command::request(request::GET_ROUTEINFO_BY_TOPIC).with_ext("topic", topic);
                    let route = body_or_default(&server, &ask(session, &server, request).await?, TopicRouteData::from_json)?;
                    let counts = route.queue_datas.iter().map(|queues| (queues.broker_name.as_str(), queues.write_queue_nums));
                    // Another cluster may have a topic of this name.
                    let found: WriteQueues<'_> = counts.filter(|(set, count)| *count > 0 && session.set(set).is_ok() && !session.is_lost(set)).collect();
                    if found != wanted {
                        return not_yet(format!("the name server {server} gives {topic} the queues {found:?}, not {wanted:?}"));
                    }
                    Ok(())
                })
                .await?;
        }
    }
    Ok(())
}

async fn name_servers(session: &Session<'_>) -> Result<BTreeSet<String>, Failure> {
    let mut servers = BTreeSet::from_iter(session.cx.admin.name_servers());
    let mut members = BTreeSet::new();
    for server in &servers {
        let answer = session
            .cx
            .admin
            .raw(
                server,
                Command::request(request::CONTROLLER_GET_METADATA_INFO),
            )
            .await?;
        if let Ok(metadata) = answer.header::<GetMetaDataResponse<'_>>() {
            members.extend(
                metadata
                    .peers
                    .split(';')
                    .filter_map(|peer| Some(peer.split_once('-')?.1.to_owned())),
            );
        }
    }
    // The members may know each other by addresses that this machine does not reach.
    if members.len() > servers.len() {
        servers.extend(members);
    }
    Ok(servers)
}

/// "Not found" is no error.
async fn ask(session: &Session<'_>, server: &str, request: Command) -> Result<Command, Failure> {
    let answer = session.cx.admin.raw(server, request).await?;
    match answer.code {
        response::SUCCESS | response::QUERY_NOT_FOUND | response::TOPIC_NOT_EXIST => Ok(answer),
        _ => Err(Failure::Refused(format!("{server}: {}", answer.remark()))),
    }
}

fn body_or_default<T: Default>(
    server: &str,
    answer: &Command,
    read: fn(&[u8]) -> Result<T, BodyError>,
) -> Result<T, Failure> {
    if answer.code != response::SUCCESS {
        return Ok(T::default());
    }
    read(&answer.body).map_err(|error| Failure::Refused(format!("{server}: {error}")))
}
