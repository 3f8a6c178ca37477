//! Handlers of the requests that unregister a client, validate a consumer's SQL filter, and list the connected
//! producers and consumers (`ClientManageProcessor` of RocketMQ 4.9.8).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use minimq_common::acl::{AccessLevel, Rights};
use minimq_protocol::Command;
use minimq_protocol::body::{
    CheckClientRequestBody, ClientVersions, Connection as ConnectionBody, ConsumerConnection,
    ConsumerIdList, GroupList, ProducerConnection, ProducerInfo, ProducerTableInfo,
};
use minimq_protocol::code::response;
use minimq_protocol::filter::subscription::is_tag_type;
use minimq_protocol::header::{
    COMPARE_FIELD, GetConsumerConnectionListRequest, GetConsumerListByGroupRequest,
    GetProducerConnectionListRequest, MISMATCH_FIELD, QueryTopicConsumeByWhoRequest,
    UnregisterClientRequest,
};
use minimq_protocol::report::clients::{ClientList, ConnectedClient};

use super::context::{Handled, RequestContext, success};
use super::sdk_client::sdk_identity;
use crate::base::Refusal;
use crate::clients::{Member, check_expression_type};
use crate::consume::receive::Consumer;
use crate::selector::filter_of;
use crate::services::Broker;

pub(crate) fn unregister(cx: &RequestContext<'_, '_>, request: &Command) -> Handled {
    let header: UnregisterClientRequest<'_> = request.header()?;
    let broker = cx.broker;
    let connection = cx.connection();
    if let Some(group) = header.producer_group {
        broker.clients.unregister_producer(group, connection);
    }
    if let Some(group) = header.consumer_group {
        let should_notify_members = broker
            .groups
            .get(group)
            .is_none_or(|settings| settings.notify_consumer_ids_changed_enable);
        let workers = &broker.receives.workers;
        let consumer = match sdk_identity(request) {
            Some(identity) => Consumer::BehindProxy(workers.sdk_clients.get_or_register(identity)),
            None => Consumer::Connected(connection.clone()),
        };
        workers.member_left(group, &consumer);
        if broker.clients.unregister_consumer(group, connection) {
            on_consumer_left(broker, group);
            if should_notify_members {
                broker.notices.add(group);
            }
        }
    }
    Ok(success(request))
}

/// Returns the client ids of a consumer group, for rebalancing. If the request names a topic in `COMPARE_FIELD`, it
/// instead reports whether the members' subscriptions to that topic differ.
pub(crate) fn consumer_ids(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetConsumerListByGroupRequest<'_> = request.header()?;
    if let Some(topic) = request.ext.get(COMPARE_FIELD) {
        let mut answer = success(request);
        if let Some(mismatch) = broker.clients.mismatch(header.consumer_group, topic) {
            answer.ext.push(MISMATCH_FIELD, mismatch.as_str());
        }
        return Ok(answer);
    }
    let members = broker.clients.members_of(header.consumer_group);
    if members.is_empty() {
        return Err(Refusal::error(format!(
            "no consumer for this group, {}",
            header.consumer_group
        )));
    }
    let mut consumer_id_list =
        Vec::from_iter(members.iter().map(|member| member.client_id.to_string()));
    let has_member_behind_gateway = members
        .iter()
        .any(|member| member.connection.source().gateway_client.is_some());
    if has_member_behind_gateway || broker.config.get().store.master_address.is_some() {
        // A client may be connected twice: both directly and through a load balancer (at `master_address`), or both
        // through a gateway that has died and through a new one. If its id were listed twice, the queues assigned to
        // the second entry would have no reader.
        consumer_id_list.sort();
        consumer_id_list.dedup();
    }
    Ok(success(request).with_body(ConsumerIdList { consumer_id_list }.to_wire()))
}

pub(crate) fn check_client(broker: &Arc<Broker>, request: &Command) -> Handled {
    let body = CheckClientRequestBody::from_json(&request.body)
        .map_err(|error| Refusal::error(format!("the body is not readable: {error}")))?;
    let Some(data) = body
        .subscription_data
        .filter(|data| !is_tag_type(Some(&data.expression_type)))
    else {
        return Ok(success(request));
    };
    check_expression_type(&data.expression_type, &broker.config.get())?;
    let is_class_filter = false;
    filter_of(
        &data.sub_string,
        Some(&data.expression_type),
        is_class_filter,
    )
    .map_err(|why| Refusal::new(response::SUBSCRIPTION_PARSE_FAILED, why))?;
    Ok(success(request))
}

fn connection_body(member: &Member) -> ConnectionBody {
    ConnectionBody {
        client_addr: member.address.to_string(),
        client_id: member.client_id.to_string(),
        language: member.language.name().map(str::to_owned),
        version: member.version,
    }
}

fn library_versions(members: &[Member]) -> ClientVersions {
    let reported = members.iter().filter_map(|member| {
        let version = member.library_version.as_ref()?;
        Some((member.client_id.to_string(), version.to_string()))
    });
    reported.collect()
}

pub(crate) fn consumer_connections(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Handled {
    let header: GetConsumerConnectionListRequest<'_> = request.header()?;
    let view = broker.clients.group(header.consumer_group).ok_or_else(|| {
        Refusal::new(
            response::CONSUMER_NOT_ONLINE,
            format!("the consumer group[{}] not online", header.consumer_group),
        )
    })?;
    let body = ConsumerConnection {
        connection_set: view.members.iter().map(connection_body).collect(),
        consume_from_where: view.from_where,
        consume_type: view.consume_type,
        message_model: view.model,
        subscription_table: view
            .subscriptions
            .iter()
            .filter(|(topic, _)| rights.sees_topic(topic))
            .map(|(topic, subscription)| (topic.clone(), subscription.data.clone()))
            .collect(),
        client_versions: library_versions(&view.members),
    };
    Ok(success(request).with_body(body.to_wire()))
}

/// The members of a producer group that the caller may see; `None` if there are none. Producer groups have no access
/// rules, so a caller that may not inspect the cluster sees only producers of its own account.
fn visible_producers(mut members: Vec<Member>, rights: &Rights) -> Option<Vec<Member>> {
    if !rights.allows([AccessLevel::Inspect.on_cluster()]) {
        members.retain(|member| member.rights.is_same_account(rights));
    }
    (!members.is_empty()).then(|| Member::deduplicated(members))
}

pub(crate) fn producer_connections(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Handled {
    let header: GetProducerConnectionListRequest<'_> = request.header()?;
    let members = broker
        .clients
        .producers_of(header.producer_group)
        .and_then(|members| visible_producers(members, rights))
        .ok_or_else(|| {
            Refusal::error(format!(
                "the producer group[{}] not exist",
                header.producer_group
            ))
        })?;
    let body = ProducerConnection {
        connection_set: members.iter().map(connection_body).collect(),
        client_versions: library_versions(&members),
    };
    Ok(success(request).with_body(body.to_wire()))
}

pub(crate) fn all_producers(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let info = |member: &Member| ProducerInfo {
        client_id: member.client_id.to_string(),
        language: member.language.name().map(str::to_owned),
        last_update_timestamp: member.seen_ms,
        remote_ip: member.address.to_string(),
        version: member.version,
    };
    let data = broker
        .clients
        .all_producers()
        .into_iter()
        .filter_map(|(group, members)| Some((group, visible_producers(members, rights)?)))
        .map(|(group, members)| (group, members.iter().map(info).collect()))
        .collect();
    Ok(success(request).with_body(ProducerTableInfo { data }.to_wire()))
}

/// A caller that may not inspect the cluster sees only the clients of its own account.
pub(crate) fn all_clients(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let sees_all = rights.allows([AccessLevel::Inspect.on_cluster()]);
    let mut clients = BTreeMap::new();
    let mut add = |group: &str,
                   members: Vec<Member>,
                   groups_of: fn(&mut ConnectedClient) -> &mut Vec<String>| {
        for member in Member::deduplicated(members) {
            if sees_all || member.rights.is_same_account(rights) {
                let key = (member.client_id.clone(), member.address);
                let groups = groups_of(
                    clients
                        .entry(key)
                        .or_insert_with(|| connected_client(&member)),
                );
                groups.push(group.to_owned());
            }
        }
    };
    for (group, members) in broker.clients.all_producers() {
        add(&group, members, |client| &mut client.producer_groups);
    }
    for group in BTreeSet::from_iter(broker.clients.consumer_groups()) {
        add(&group, broker.clients.members_of(&group), |client| {
            &mut client.consumer_groups
        });
    }
    let mut list = ClientList::default();
    list.clients.extend(clients.into_values());
    Ok(success(request).with_body(list.to_wire()))
}

fn connected_client(member: &Member) -> ConnectedClient {
    let mut client = ConnectedClient::default();
    client.account = member
        .rights
        .caller()
        .map(|caller| caller.name().to_owned());
    client.addr = member.address.to_string();
    client.client_id = member.client_id.to_string();
    client.language = member.language.name().unwrap_or_default().to_owned();
    client.version = match &member.library_version {
        Some(version) => version.to_string(),
        None => minimq_protocol::wire::version::name(member.version).into_owned(),
    };
    client
}

/// Returns the groups that subscribe to a topic or have offsets in it.
pub(crate) fn topic_consumed_by(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Handled {
    let header: QueryTopicConsumeByWhoRequest<'_> = request.header()?;
    let mut groups: BTreeSet<String> = broker
        .clients
        .groups_subscribing(header.topic)
        .into_iter()
        .collect();
    groups.extend(broker.offsets.groups_of(header.topic));
    groups.retain(|group| rights.sees_group(group));
    let body = GroupList {
        group_list: groups.into_iter().collect(),
    };
    Ok(success(request).with_body(body.to_wire()))
}

/// If the group's last member has left, disables the group's filters until the group comes back.
pub(crate) fn on_consumer_left(broker: &Broker, group: &str) {
    if !broker.clients.is_online(group) {
        broker
            .registered_filters
            .group_gone(group, broker.clock.now_ms());
    }
}
