//! Client-side rebalancing (`RebalanceImpl` of RocketMQ 4.9.8).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use minimq_protocol::Command;
use minimq_protocol::body::{ConsumerIdList, MessageQueue};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::GetConsumerListByGroupRequest;

use super::assignment::Assignment;
use crate::consumer::membership::{Membership, SubscribedTopic};
use crate::consumer::rebalance::Allocation;
use crate::error::answers::body_of;
use crate::error::{Error, Result};
use crate::routes::route::Route;
use crate::system::panics::catch_panic;

/// When to try again if a topic has no route or no broker has answered.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// If a broker has not returned the member list within this time, the next broker is asked in parallel.
const HEDGE_DELAY: Duration = Duration::from_millis(300);

/// Rebalances periodically, and whenever subscriptions, routes or members change. Never returns.
pub(in crate::consumer) fn keep_balanced(assignment: Arc<Assignment>) -> impl Future<Output = ()> {
    // The consumer's start waits for this token, which is dropped after the first round. The token is created outside
    // the future, so that it exists before the task runs.
    let mut first_round = Some(assignment.expect_queues());
    async move {
        let Membership {
            settings, changed, ..
        } = assignment.membership();
        loop {
            let pause = match rebalance(&assignment).await {
                Ok(()) => settings.rebalance_every,
                Err(_) => settings.rebalance_every.min(RETRY_BACKOFF),
            };
            drop(first_round.take());
            _ = tokio::time::timeout(pause, changed.notified()).await;
        }
    }
}

/// A topic whose rebalance fails keeps its current queues.
async fn rebalance(assignment: &Arc<Assignment>) -> Result<()> {
    let membership = assignment.membership();
    let topics = membership.topics();
    if assignment.is_manual {
        topics
            .iter()
            .for_each(|topic| topic.indicator.report_healthy());
        return Ok(());
    }
    // Give up the queues of topics that are no longer subscribed.
    for topic in assignment.topics() {
        if membership.subscription(&topic).is_none() {
            assignment.set_topic(&topic, BTreeSet::new());
        }
    }
    let topic_rebalances = topics.iter().map(|topic| async {
        let share = allocate_queues(membership, topic).await;
        let result = share.map(|queues| {
            assignment.set_topic(topic.name(), queues);
            assignment.release_stale_locks(topic.name());
        });
        topic.report_health(&result);
        result
    });
    join_all(topic_rebalances).await.into_iter().collect()
}

async fn allocate_queues(
    membership: &Membership,
    subscribed: &SubscribedTopic,
) -> Result<BTreeSet<MessageQueue>> {
    let Membership {
        core,
        group,
        settings,
        ..
    } = membership;
    let topic = subscribed.name();
    let route = core.route(topic).await?;
    subscribed.record_route(&route, &membership.health);
    if settings.broadcast {
        return Ok(route.readable.iter().cloned().collect());
    }
    let ids = member_ids(membership, topic, &route).await?;
    let own_id = &core.client_id;
    if ids.iter().filter(|id| *id == own_id).count() > 1 {
        tracing::warn!(
            group, client_id = %own_id,
            "this client id is listed twice: by an old connection that the broker still considers open, or by another \
             client, which must have an instance name of its own"
        );
    }
    let share = catch_panic("the allocation", || {
        settings.allocation.allocate(own_id, &route.readable, &ids)
    })
    .map_err(|panic| Error::invalid("allocation", format!("it panicked: {panic}")))?
    .map_err(|error| Error::invalid("allocation", error.to_string()))?;
    Ok(share
        .into_iter()
        .filter(|queue| queue.topic == topic)
        .collect())
}

/// All members ask the brokers in the same order, so that they get the same list.
async fn member_ids(membership: &Membership, topic: &str, route: &Route) -> Result<Vec<String>> {
    let requests = Vec::from_iter(route.each_broker().zip(0..).map(|((_, addr), position)| {
        Box::pin(async move {
            if position > 0 {
                tokio::time::sleep(HEDGE_DELAY * position).await;
            }
            match member_ids_at(membership, addr).await {
                // The broker does not know this client: it has restarted, or it refuses the heartbeats. Send a
                // heartbeat, and ask again.
                Err(Error::Refused { .. }) => {
                    membership.core.start_heartbeat(addr).await?;
                    member_ids_at(membership, addr).await
                }
                ids => ids,
            }
        })
    }));
    if requests.is_empty() {
        return Err(Error::no_queue(topic, "consume from"));
    }
    let ids = select_ok(requests).await.map(|(ids, _others)| ids);
    if matches!(ids, Err(Error::Call(_))) {
        membership.core.refresh_route_after_error(topic).await;
    }
    ids
}

/// Fails with a refusal if this client is missing from the broker's list, unless the allocation is fixed and so does
/// not use the list.
async fn member_ids_at(membership: &Membership, addr: &str) -> Result<Vec<String>> {
    let Membership {
        core,
        group,
        settings,
        ..
    } = membership;
    let header = GetConsumerListByGroupRequest {
        consumer_group: group,
    };
    let request = Command::request_with(request::GET_CONSUMER_LIST_BY_GROUP, &header);
    let answer = core
        .call(addr, request, core.settings.request_timeout)
        .await?;
    let ids = body_of(addr, &answer, ConsumerIdList::from_json)?.consumer_id_list;
    if ids.contains(&core.client_id) || matches!(settings.allocation, Allocation::Fixed(_)) {
        return Ok(ids);
    }
    Err(Error::Refused {
        addr: addr.to_owned(),
        code: response::CONSUMER_NOT_ONLINE,
        remark: format!("this client is not among the members of group {group}"),
        kind: None,
    })
}
