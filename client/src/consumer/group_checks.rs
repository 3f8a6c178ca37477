//! Background health checks for two cases in which messages do not reach a consumer although no request fails: a broker
//! set has left a topic's route, or the members have different subscriptions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{
    COMPARE_FIELD, GetConsumerListByGroupRequest, MISMATCH_FIELD, Mismatch,
};
use tokio::time::sleep;

use super::membership::Membership;
use super::status::ConsumerPart;
use crate::admin::Admin;
use crate::consumer::rebalance::Allocation;
use crate::error::Error;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A set that has left a topic's route is reported as a problem. This task clears the problem unless the name servers
/// consider the set down. Never returns.
pub(super) async fn watch_absent_sets(membership: Arc<Membership>) {
    let core = &membership.core;
    let admin = Admin::new(core.clone());
    loop {
        sleep(CHECK_INTERVAL).await;
        let mut topics = membership.topics();
        topics.retain(|topic| topic.broker_sets.has_absent_set());
        if !topics.is_empty()
            && let Ok((cluster, _)) = admin.cluster_info_with_catalogs().await
        {
            for topic in topics {
                // Refresh first, so that a set that has come back is in the route before its problem is cleared.
                core.refresh_route_after_error(topic.name()).await;
                topic.broker_sets.reconcile_with(&cluster);
            }
        }
    }
}

/// Reports a problem for each topic whose messages may wait because the members' subscriptions differ.
/// Does not run for a broadcasting consumer, or one with manually assigned queues. Never returns.
pub(super) async fn watch_subscriptions(membership: Arc<Membership>) {
    let mut problems = BTreeMap::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        // The indicators that are not moved back into `problems` are dropped at the end of this round, which clears
        // their problems.
        let mut previous_problems = std::mem::take(&mut problems);
        for topic in membership
            .topics()
            .iter()
            .filter(|topic| !topic.is_retry_topic())
        {
            let topic = topic.name().to_owned();
            let existing = previous_problems.remove(&topic);
            // If no broker answers, keep the previous result.
            if !has_mixed_subscriptions(&membership, &topic)
                .await
                .unwrap_or(existing.is_some())
            {
                continue;
            }
            let error = Error::MixedSubscriptions {
                group: membership.group.clone(),
                topic: topic.clone(),
            };
            let part = ConsumerPart::Topic(topic.clone());
            let indicator =
                existing.unwrap_or_else(|| membership.health.report_group_problem(part, &error));
            indicator.report_failure(&error);
            problems.insert(topic, indicator);
        }
    }
}

/// Whether the members' subscriptions differ in a way that can make messages of this topic wait. `None` if no
/// broker has answered.
async fn has_mixed_subscriptions(membership: &Membership, topic: &str) -> Option<bool> {
    let Membership {
        core,
        group,
        settings,
        ..
    } = membership;
    let route = core.routes.get(topic)?;
    let header = GetConsumerListByGroupRequest {
        consumer_group: group,
    };
    // With `COMPARE_FIELD`, the broker compares the members' subscriptions instead of listing the members.
    let request = Command::request_with(request::GET_CONSUMER_LIST_BY_GROUP, &header)
        .with_ext(COMPARE_FIELD, topic);
    let answer = core
        .call(route.any_broker()?, request, core.settings.request_timeout)
        .await
        .ok()?;
    Some(
        match answer.ext.get(MISMATCH_FIELD).and_then(Mismatch::from_name) {
            Some(Mismatch::Filters) => true,
            // Some member does not subscribe to this topic. Rebalancing still assigns it some of the topic's queues,
            // which nobody then reads. That cannot happen in receive mode or with a fixed allocation.
            Some(Mismatch::Topics) => {
                settings.receiving.is_none() && !matches!(settings.allocation, Allocation::Fixed(_))
            }
            None => false,
        },
    )
}
