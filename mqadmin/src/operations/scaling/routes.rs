//! What producers get from the name servers. Each has its own routes, so all of them are asked, also those
//! that the command line does not name.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::Command;
use minimq_protocol::body::{BodyError, TopicRouteData};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::GetMetaDataResponse;

use super::session::{Session, not_yet};
use crate::failure::Failure;
use crate::operations::order_config::{self, OtherSets, WriteQueues, with_queues};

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

pub(super) async fn order_configs(session: &Session<'_>) -> Result<OrderConfigs, Failure> {
    // A name server that is down, or gives out no routes, would hold up the pause.
    for server in name_servers(session).await? {
        let request = Command::request(request::GET_ROUTEINFO_BY_TOPIC).with_ext("topic", "");
        ask(session, &server, request).await?;
    }
    Ok(session.cx.admin.list_kv(ORDER_NAMESPACE).await?)
}

async fn order_config_at(
    session: &Session<'_>,
    server: &str,
    topic: &str,
) -> Result<Option<String>, Failure> {
    let request = Command::request(request::GET_KV_CONFIG)
        .with_ext("namespace", ORDER_NAMESPACE)
        .with_ext("key", topic);
    Ok(ask(session, server, request)
        .await?
        .ext
        .get("value")
        .map(str::to_owned))
}

/// Waits until all name servers give out the new order configurations. Returns whether one had to be changed.
pub(super) async fn store_order_configs(
    session: &Session<'_>,
    mappings: &[KeyMapping<'_>],
) -> Result<bool, Failure> {
    let mut has_changed = false;
    for KeyMapping {
        topic,
        queues,
        loses_a_set,
    } in mappings
    {
        let store = async || {
            let old = session.cx.admin.order_config(topic).await?;
            if old.is_none() && !loses_a_set {
                return Ok(());
            }
            let new = Some(with_queues(
                &old.unwrap_or_default(),
                queues.clone(),
                OtherSets::Remove,
            ));
            for server in name_servers(session).await? {
                if order_config_at(session, &server, topic).await? != new {
                    has_changed = true;
                    order_config::store(session.cx, topic, new.as_deref()).await?;
                    if order_config_at(session, &server, topic).await? != new {
                        return not_yet(format!(
                            "the name server {server} lacks the order configuration of {topic}: name it in -n"
                        ));
                    }
                }
            }
            Ok(())
        };
        session.until(store).await?;
    }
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
