//! Handles route lookups, topic lists and topic deletion (`DefaultRequestProcessor` of RocketMQ 4.9.8).

use bytes::Bytes;
use minimq_common::acl::Rights;
use minimq_protocol::body::{Flavour, QueueData, TopicRouteData};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    DeleteTopicFromNamesrvRequest, GetRouteInfoRequest, GetTopicsByClusterRequest, WITH_ABSENT_SETS,
};
use minimq_protocol::remark::FAQ_LINK;
use minimq_protocol::wire::version::V4_9_4;
use minimq_protocol::{Command, Language};

use super::access::is_listed_for;
use super::{HandlerResult, LockMode, Refusal, State, log_changes, success};
use crate::catalog::queues_of_order;
use crate::registry::{MASTER_ID, UnitList};

impl State {
    /// The encoded route of a topic. The encoding is cached until the route changes, unless it has to be adjusted for
    /// the client.
    pub(super) fn route(&self, request: &Command) -> Result<Bytes, Refusal> {
        // As in RocketMQ, a request without a topic name is treated as one for the topic "null".
        let header = request.header().unwrap_or(GetRouteInfoRequest {
            topic: "null",
            accept_standard_json_only: None,
        });
        let config = self.config.get();
        let use_standard_json = request.version >= V4_9_4
            || header.accept_standard_json_only == Some(true)
            || config.standard_json_for_all;
        let flavour = if use_standard_json {
            Flavour::Standard
        } else {
            Flavour::Fastjson
        };
        let order_topic_conf = match config.order_message_enable {
            true => self.order_of(header.topic),
            false => None,
        };
        // If the client asks for it, the route also lists the queues of broker sets that are down.
        let mut absent_queues = Vec::new();
        if request.ext.contains(WITH_ABSENT_SETS) {
            absent_queues = self.expected_queues(header.topic);
        }
        let body = self.view.route(header.topic).and_then(|route| {
            absent_queues.retain(|queues| route.queue_of(&queues.broker_name).is_none());
            let sets = || route.queues().iter().map(|queue| &queue.broker);
            // A set may advertise a load balancer in place of its master. Our Rust clients still get the master's own
            // address, because they follow a failover at once, and the admin tools need the brokers' addresses.
            let needs_load_balancers = request.language != Language::Rust && {
                let addresses = self.master_addresses.read();
                sets().any(|set| addresses.contains_key(&**set.name()))
            };
            let needs_substitute_master = request.language == Language::Go
                && sets().any(|set| !set.members().addrs.contains_key(&MASTER_ID));
            if order_topic_conf.is_none()
                && absent_queues.is_empty()
                && !needs_load_balancers
                && !needs_substitute_master
            {
                return route.body(flavour);
            }
            let mut data = route.data(order_topic_conf)?;
            data.queue_datas.extend(absent_queues);
            if needs_load_balancers {
                self.substitute_load_balancers(&mut data);
            }
            if needs_substitute_master {
                self.substitute_missing_masters(&mut data);
            }
            Some(data.to_json(flavour).into())
        });
        body.ok_or_else(|| {
            if let Some(why) = self.why_route_is_unknown(request, header.topic) {
                return Refusal::With(response::SERVICE_NOT_AVAILABLE, format!("{why}: try again"));
            }
            Refusal::With(
                response::TOPIC_NOT_EXIST,
                format!(
                    "No topic route info in name server for the topic: {}{FAQ_LINK}",
                    header.topic
                ),
            )
        })
    }

    /// For a topic without a route: why that does not show that the topic is missing. Routes come from masters, so after
    /// a start there are none until those have registered. A client that asks for the sets that are down also hears of
    /// a master that was lost later.
    fn why_route_is_unknown(&self, request: &Command, topic: &str) -> Option<String> {
        let heard_sets = self.heard_sets.read();
        let Some(queues) = self.catalogs().active_queues(topic) else {
            // Without elections nothing says whether a master will come. RocketMQ's tools expect "no such topic" then.
            let expects_master = match &self.consensus {
                Some(consensus) => self.deployment.is_some() || consensus.may_know_sets(),
                None => request.language == Language::Rust,
            };
            return (heard_sets.is_empty() && expects_master).then(|| {
                "this name server has started, and no master has registered yet".to_owned()
            });
        };
        let mut sets = queues.into_iter().map(|queues| queues.broker_name);
        let awaited = sets.find(|set| match request.ext.contains(WITH_ABSENT_SETS) {
            true => !self.view.has_master(set),
            false => !heard_sets.contains(set),
        })?;
        Some(format!(
            "topic {topic} exists, but no master of {awaited} is registered"
        ))
    }

    /// Queues that a topic has even if its route lacks them. Producers count them, so that a key keeps its queue while a
    /// set is down. Without a catalog, they are known from the last route or from the order configuration.
    fn expected_queues(&self, topic: &str) -> Vec<QueueData> {
        if let Some(queues) = self.catalogs().active_queues(topic) {
            return queues;
        }
        let mut queues = self.view.last_queues_of_absent_sets(topic);
        for ordered in queues_of_order(&self.order_of(topic).unwrap_or_default()) {
            if queues
                .iter()
                .all(|known| known.broker_name != ordered.broker_name)
            {
                queues.push(ordered);
            }
        }
        // A master registers all its topics, so it has lost one that it does not register.
        queues.retain(|queues| !self.view.has_master(&queues.broker_name));
        queues
    }

    /// Lists a slave as master during an election, because the Go client would cache a route without a master for 30 s.
    /// The slave holds the client's sends until there is a master, and forwards them.
    fn substitute_missing_masters(&self, route: &mut TopicRouteData) {
        let Some(consensus) = &self.consensus else {
            return;
        };
        for set in &mut route.broker_datas {
            if !set.broker_addrs.contains_key(&MASTER_ID)
                && consensus.can_fail_over(&set.broker_name)
                && let Some(slave) = set.broker_addrs.values().next().cloned()
            {
                set.broker_addrs.insert(MASTER_ID, slave);
            }
        }
    }

    /// Replaces each master's address with that of its load balancer (`masterAddress`). The slaves stay in the route,
    /// so that they get consumers' heartbeats before one of them is elected.
    fn substitute_load_balancers(&self, route: &mut TopicRouteData) {
        let addresses = self.master_addresses.read();
        for set in &mut route.broker_datas {
            if let Some(balancer) = addresses.get(&set.broker_name)
                && let Some(master) = set.broker_addrs.insert(MASTER_ID, balancer.clone())
                && let Some(servers) = route.filter_server_table.remove(&master)
            {
                route.filter_server_table.insert(balancer.clone(), servers);
            }
        }
    }

    pub(super) fn topic_list(&self, request: &Command, rights: &Rights) -> HandlerResult {
        let view = &self.view;
        let mut list = match request.code {
            request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER => view.all_topics(),
            request::GET_TOPICS_BY_CLUSTER => {
                let header: GetTopicsByClusterRequest<'_> = request.header()?;
                view.topics_of_cluster(header.cluster)
            }
            request::GET_UNIT_TOPIC_LIST => view.unit_topics(UnitList::Unit),
            request::GET_HAS_UNIT_SUB_TOPIC_LIST => view.unit_topics(UnitList::HasUnitSub),
            request::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST => {
                view.unit_topics(UnitList::HasUnitSubUnunit)
            }
            // Despite its name, this list has only the names of clusters and broker sets.
            _ => return Ok(success(request).with_body(view.system_topics().to_wire())),
        };
        list.topic_list.retain(|topic| is_listed_for(rights, topic));
        Ok(success(request).with_body(list.to_wire()))
    }

    pub(super) fn delete_topic(&self, request: &Command, lock_mode: LockMode) -> HandlerResult {
        let header: DeleteTopicFromNamesrvRequest<'_> = request.header()?;
        let cluster = header.cluster_name.filter(|cluster| !cluster.is_empty());
        let changes = self
            .registry(lock_mode)?
            .delete_topic(header.topic, cluster);
        log_changes(&changes);
        Ok(success(request))
    }
}
