//! Validates a pull, builds its `PullPlan`, and commits the offset that it carries.

use std::net::SocketAddr;
use std::sync::Arc;

use minimq_common::acl::Rights;
use minimq_protocol::body::{MessageModel, SubscriptionGroupConfig};
use minimq_protocol::code::response;
use minimq_protocol::filter::subscription::TYPE_SQL92;
use minimq_protocol::header::PullMessageRequest;
use minimq_protocol::message::sys_flag::pull as pull_flag;
use minimq_protocol::name;
use minimq_protocol::remark::FAQ_LINK;

use super::Pulls;
use super::plan::PullPlan;
use crate::base::Refusal;
use crate::clients::{CarriedFilter, Reader, check_expression_type, compile_request_filter};
use crate::config::BrokerConfig;
use crate::consume::positions::{CommitKind, ConnectionReads, GroupQueue, PullOffset, Redirect};
use crate::selector::PullFilter;
use crate::statistics::GetCache;

pub(crate) struct PullRequest<'r> {
    pub(crate) header: &'r PullMessageRequest<'r>,
    /// The consumer's group, if a filter server pulls on its behalf.
    pub(crate) for_group: Option<&'r str>,
    pub(crate) connection: u64,
    pub(crate) peer: SocketAddr,
    pub(crate) rights: &'r Rights,
}

impl Pulls {
    pub(crate) fn begin(
        &self,
        request: &PullRequest<'_>,
        stats_cache: &mut GetCache,
        reads: &mut ConnectionReads,
        config: &BrokerConfig,
    ) -> Result<PullPlan, Refusal> {
        let header = request.header;
        let mut plan = validate_and_plan(self, stats_cache, request, config)?;
        let positions = &self.positions;
        let pull = PullOffset {
            offset: header.queue_offset,
            commits: pull_flag::has(header.sys_flag, pull_flag::COMMIT_OFFSET),
            may_wait: pull_flag::has(header.sys_flag, pull_flag::SUSPEND),
        };
        let (group, topic, queue_id) = (header.consumer_group, header.topic, header.queue_id);
        // An offset may be outdated, for example after a fork of the log, so `judge_commit` and `judge_pull` decide
        // whether to believe it. Judge the commit first: `judge_pull` may mark the connection as up to date in this
        // queue, and an outdated commit would then be believed.
        let commit_queue = GroupQueue::new(group, topic, queue_id);
        let offset_to_commit = (pull.commits && !config.is_slave()).then(|| {
            positions.judge_commit(
                reads,
                commit_queue,
                plan.history,
                header.commit_offset,
                CommitKind::Oneway,
            )
        });
        let queue = GroupQueue::new(plan.consumer_group(), topic, queue_id);
        match positions.judge_pull(reads, queue, pull) {
            None => positions.start_if_new(reads, queue, pull.offset),
            Some(Redirect::Serve(offset)) => plan.offset = offset,
            redirect => plan.redirect = redirect,
        }
        if let Some(offset) = offset_to_commit.flatten() {
            // Ignore a refusal: a full offset table must not keep the group from reading.
            let _ = positions.commit_offset(commit_queue, offset, plan.history);
        }
        Ok(plan)
    }
}

fn validate_and_plan(
    pulls: &Pulls,
    stats_cache: &mut GetCache,
    request: &PullRequest<'_>,
    config: &BrokerConfig,
) -> Result<PullPlan, Refusal> {
    let PullRequest { header, peer, .. } = *request;
    let group = header.consumer_group;
    let topic = header.topic;
    let settings =
        pulls
            .metadata
            .check_consume_allowed(config, (group, topic, header.queue_id), peer)?;
    if let Some(group) = request.for_group {
        pulls.metadata.check_group_length(group)?;
    }
    let max_count = usize::try_from(header.max_msg_nums).map_err(|_| {
        Refusal::error(format!(
            "maxMsgNums is {}, it must not be negative",
            header.max_msg_nums
        ))
    })?;
    let has_subscription = pull_flag::has(header.sys_flag, pull_flag::SUBSCRIPTION);
    let interim_filter = if has_subscription {
        None
    } else {
        filter_before_heartbeat(pulls, config, header)
    };
    // Keep the version only if the filter comes from a heartbeat. `revalidate` then looks that filter up again.
    let sub_version = (!has_subscription && interim_filter.is_none()).then_some(header.sub_version);
    let (filter, reader) = if let Some(filter) = interim_filter {
        (Arc::new(filter), Reader::Unknown)
    } else if has_subscription {
        filter_from_request(pulls, config, request)?
    } else {
        let member = (request.connection, header.sub_version);
        filter_from_heartbeat(pulls, config, (group, topic), member, &settings)?
    };
    Ok(PullPlan {
        group: group.into(),
        // Only the filter servers' own group may pull on behalf of another group.
        on_behalf_of_group: (group == name::FILTERSRV_CONSUMER_GROUP)
            .then(|| request.for_group.map(Into::into))
            .flatten(),
        history: pulls.positions.history_of(topic),
        redirect: None,
        rights: request.rights.clone(),
        on_behalf_of_account: None,
        waits_until: None,
        grant: None,
        topic: topic.into(),
        queue_id: header.queue_id,
        offset: header.queue_offset,
        max_count: max_count.max(1),
        max_bytes: header
            .max_msg_bytes
            .and_then(|n| usize::try_from(n).ok())
            .unwrap_or(usize::MAX),
        filter,
        connection: request.connection,
        reader,
        is_stopped: false,
        sub_version,
        stats: stats_cache.items(
            &pulls.stats,
            group,
            topic,
            header.queue_id,
            config.broker.enable_detail_stat,
        ),
        suggested_brokers: suggested_brokers(&settings),
    })
}

fn suggested_brokers(settings: &SubscriptionGroupConfig) -> (i64, i64) {
    (
        settings.broker_id,
        settings.which_broker_when_consume_slowly,
    )
}

/// The filter to use until a heartbeat brings the group's subscription. Apache RocketMQ's consumers send heartbeats
/// only every 30 s, so they would otherwise stall after a broker restart.
///
/// Returns `None` if the group is online, has never committed in this queue, or needs an SQL filter and has no usable
/// saved one.
fn filter_before_heartbeat(
    pulls: &Pulls,
    config: &BrokerConfig,
    header: &PullMessageRequest<'_>,
) -> Option<PullFilter> {
    let (group, topic) = (header.consumer_group, header.topic);
    if pulls.clients.is_online(group) {
        return None;
    }
    pulls.offsets.get(group, topic, header.queue_id)?;
    if header.expression_type != Some(TYPE_SQL92) {
        // Passing every message is safe. Clients always filter by tag themselves, because a broker compares only tag
        // hashes.
        return Some(PullFilter::All);
    }
    // Clients do not evaluate SQL, so use the group's saved filter, if it is as new as the client's.
    let is_current =
        pulls.registered_filters.get(topic, group)?.client_version >= header.sub_version;
    let selector = pulls.registered_filters.selector(topic, group)?;
    (is_current && check_expression_type(TYPE_SQL92, config).is_ok())
        .then_some(PullFilter::Sql(selector))
}

fn filter_from_request(
    pulls: &Pulls,
    config: &BrokerConfig,
    request: &PullRequest<'_>,
) -> Result<(Arc<PullFilter>, Reader), Refusal> {
    let header = request.header;
    let carried = CarriedFilter {
        group: header.consumer_group,
        topic: header.topic,
        expression_type: header.expression_type,
        text: header.subscription.unwrap_or_default(),
    };
    let class_filter = pull_flag::has(header.sys_flag, pull_flag::CLASS_FILTER);
    let filter =
        compile_request_filter(carried.text, carried.expression_type, class_filter, config)?;
    // Admin tools share a group, but commit nothing.
    if class_filter || carried.group == name::TOOLS_CONSUMER_GROUP {
        return Ok((filter, Reader::Harmless));
    }
    let limit = config.max_subscription_bytes.0;
    let reader = pulls
        .clients
        .reader_of_pull(carried, request.connection, limit)?;
    Ok((filter, reader))
}

fn filter_from_heartbeat(
    pulls: &Pulls,
    config: &BrokerConfig,
    (group, topic): (&str, &str),
    (connection, sub_version): (u64, i64),
    settings: &SubscriptionGroupConfig,
) -> Result<(Arc<PullFilter>, Reader), Refusal> {
    let missing = |what: &str| {
        Refusal::new(
            response::SUBSCRIPTION_NOT_EXIST,
            format!("the consumer's {what} not exist{FAQ_LINK}"),
        )
    };
    let found = pulls.clients.subscription(group, topic);
    let (model, subscription) = found.ok_or_else(|| missing("group info"))?;
    if !settings.consume_broadcast_enable && model == Some(MessageModel::Broadcasting) {
        return Err(Refusal::new(
            response::NO_PERMISSION,
            format!("the consumer group[{group}] can not consume by broadcast way"),
        ));
    }
    let subscription = subscription.ok_or_else(|| missing("subscription"))?;
    if subscription.data.sub_version < sub_version {
        return Err(Refusal::new(
            response::SUBSCRIPTION_NOT_LATEST,
            "the consumer's subscription not latest",
        ));
    }
    let (reader, own) = pulls
        .clients
        .reader_by_heartbeat((group, topic), connection, sub_version);
    let subscription = own.unwrap_or(subscription);
    check_expression_type(&subscription.data.expression_type, config)?;
    let filter = subscription.filter.clone().ok_or_else(|| {
        let why = subscription.compile().err().unwrap_or_default();
        Refusal::new(
            response::FILTER_DATA_NOT_EXIST,
            format!(
                "The broker's consumer filter data is not exist!Your expression may be wrong! {why}"
            ),
        )
    })?;
    Ok((filter, reader))
}

impl PullPlan {
    /// Checks a pull again after it has waited, because the broker, the topic, the group or its subscription may have
    /// changed.
    pub(super) fn revalidate(
        &mut self,
        pulls: &Arc<Pulls>,
        peer: SocketAddr,
    ) -> Result<(), Refusal> {
        let config = pulls.config.get();
        let group = &*self.group;
        let topic = &*self.topic;
        let settings =
            pulls
                .metadata
                .check_consume_allowed(&config, (group, topic, self.queue_id), peer)?;
        match self.sub_version {
            Some(version) => {
                let member = (self.connection, version);
                (self.filter, self.reader) =
                    filter_from_heartbeat(pulls, &config, (group, topic), member, &settings)?;
            }
            None if matches!(*self.filter, PullFilter::Sql(_)) => {
                check_expression_type(TYPE_SQL92, &config)?
            }
            None => {}
        }
        self.suggested_brokers = suggested_brokers(&settings);
        Ok(())
    }
}
