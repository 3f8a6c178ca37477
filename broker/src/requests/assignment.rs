//! Server-side rebalancing for consumers of RocketMQ 5.x. A consumer asks which queues it should read, and whether in
//! pull or in pop mode. An operator sets that mode.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use minimq_protocol::body::{
    Assignment, Assignments, MessageModel, MessageQueue, QueryAssignmentRequest, SetModeRequest,
    TopicRouteData,
};
use minimq_protocol::catalog::entries::ConsumeMode;
use minimq_protocol::code::{request, response};
use minimq_protocol::{Command, name, perm};

use super::context::{Handled, RequestContext, success};
use super::settings::SettingChange;
use crate::base::{Refusal, name_servers_of, spawn};
use crate::services::Broker;
use crate::state::MAX_QUEUES;

const ROUTE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn parse_set_mode(_: &Broker, request: &Command) -> Result<SettingChange, Refusal> {
    let requested = SetModeRequest::from_json(&request.body)
        .map_err(|error| Refusal::error(error.to_string()))?;
    let share = match &*requested.mode {
        "POP" => Some(requested.pop_share_queue_num.max(0)),
        "PULL" => None,
        other => {
            return Err(Refusal::error(format!(
                "the mode is PULL or POP, not {other:?}"
            )));
        }
    };
    if requested.topic.starts_with(name::RETRY_PREFIX) {
        return Err(Refusal::new(
            response::NO_PERMISSION,
            "retry topic is not allowed to set mode",
        ));
    }
    Ok(SettingChange::Mode {
        group: requested.consumer_group,
        topic: requested.topic,
        mode: ConsumeMode { share },
    })
}

async fn route_of(broker: &Broker, topic: &str) -> Option<TopicRouteData> {
    let ask = async |addr: String| {
        let request = Command::request(request::GET_ROUTEINFO_BY_TOPIC).with_ext("topic", topic);
        let answer = broker.client.call(&addr, request, ROUTE_TIMEOUT).await.ok();
        let answer = answer.filter(|answer| answer.code == response::SUCCESS)?;
        TopicRouteData::from_json(&answer.body).ok()
    };
    let mut answers = FuturesUnordered::new();
    for addr in name_servers_of(&broker.config.get()) {
        answers.push(ask(addr));
    }
    while let Some(answer) = answers.next().await {
        if answer.is_some() {
            return answer;
        }
    }
    None
}

/// The readable queues of all brokers, sorted.
fn queues_of(route: &TopicRouteData, topic: &str) -> Vec<MessageQueue> {
    let readable = route
        .queue_datas
        .iter()
        .filter(|data| perm::is_readable(data.perm));
    let queues = readable.flat_map(|data| {
        (0..data.read_queue_nums.min(MAX_QUEUES))
            .map(|id| MessageQueue::new(topic, &data.broker_name, id))
    });
    queues
        .into_iter()
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect::<Vec<_>>()
}

/// The indexes of a member's queues, by the Java client's strategies: contiguous ranges (`AVG`) or round robin
/// (`AVG_BY_CIRCLE`).
fn allocate_queues(
    queue_count: usize,
    member_count: usize,
    member_index: usize,
    round_robin: bool,
) -> Vec<usize> {
    let per_member = queue_count / member_count;
    let remainder = queue_count % member_count;
    let start = member_index * per_member + member_index.min(remainder);
    if round_robin {
        (member_index..queue_count).step_by(member_count).collect()
    } else {
        (start..start + per_member + usize::from(member_index < remainder)).collect()
    }
}

/// The queues assigned to the requesting client. `None` if the topic has no queue, or the client is not a member of the
/// group. Queue id -1 stands for all queues of a broker.
///
/// `share` is `None` in pull mode. In pop mode, `Some(n)` means that the client also reads the queues of the next `n`
/// members, and `Some(0)` that it reads all queues.
fn assigned_queues(
    broker: &Broker,
    query: &QueryAssignmentRequest,
    route: &TopicRouteData,
    share: Option<i32>,
) -> Option<Vec<MessageQueue>> {
    let mut queues = Some(queues_of(route, &query.topic)).filter(|queues| !queues.is_empty())?;
    if query.message_model == Some(MessageModel::Broadcasting) {
        return Some(queues);
    }
    let members: BTreeSet<_> = broker
        .clients
        .members_of(&query.consumer_group)
        .into_iter()
        .map(|member| member.client_id)
        .collect();
    let member_index = members.iter().position(|id| **id == *query.client_id)?;
    let member_count = members.len();
    let round_robin = query.strategy_name == "AVG_BY_CIRCLE";
    let indexes = match share.map(|share| share as usize) {
        // Pop mode, shared with all members: one entry for each broker.
        Some(share) if share == 0 || share + 1 >= member_count => {
            queues.iter_mut().for_each(|queue| queue.queue_id = -1);
            queues.dedup();
            return Some(queues);
        }
        // Pop mode with more members than queues: each member gets one queue.
        Some(_) if member_count > queues.len() => BTreeSet::from([member_index % queues.len()]),
        // The member's own queues, and in pop mode those of the next `share` members.
        share => (0..=share.unwrap_or(0))
            .flat_map(|distance| {
                allocate_queues(
                    queues.len(),
                    member_count,
                    (member_index + distance) % member_count,
                    round_robin,
                )
            })
            .collect(),
    };
    Some(
        indexes
            .into_iter()
            .map(|index| queues[index].clone())
            .collect(),
    )
}

/// Answers from its own task, outside the concurrency limit for admin requests, because it waits for the name servers.
pub(crate) fn query_assignment(
    cx: &mut RequestContext<'_, '_>,
    request: Command,
) -> Result<(), Refusal> {
    let broker = cx.broker.clone();
    let id = request.id();
    let responder = cx.answers.later(id);
    spawn(async move {
        let handled = assignments(&broker, &request).await;
        responder.respond(handled.unwrap_or_else(|refusal| refusal.to_answer(id)));
    });
    Ok(())
}

async fn assignments(broker: &Broker, request: &Command) -> Handled {
    let query = QueryAssignmentRequest::from_json(&request.body)
        .map_err(|error| Refusal::error(error.to_string()))?;
    let is_clustering = query.message_model != Some(MessageModel::Broadcasting);
    if is_clustering && !["AVG", "AVG_BY_CIRCLE"].contains(&&*query.strategy_name) {
        return Err(Refusal::error(format!(
            "the broker shares queues by AVG or AVG_BY_CIRCLE, not by {:?}",
            query.strategy_name
        )));
    }
    let share = broker
        .receives
        .receive_mode(&query.consumer_group, &query.topic)
        .filter(|_| is_clustering);
    let assignment = |message_queue| Assignment {
        message_queue,
        mode: share.map_or("PULL", |_| "POP").to_owned(),
    };
    let route = route_of(broker, &query.topic).await;
    let queues = route.and_then(|route| assigned_queues(broker, &query, &route, share));
    let assignments = queues.map(|queues| queues.into_iter().map(assignment).collect());
    Ok(success(request).with_body(Assignments { assignments }.to_wire()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_are_shared_in_blocks_or_in_a_circle() {
        let (in_blocks, in_a_circle) = (false, true);
        let among_three = |queue_count, round_robin| {
            [0, 1, 2].map(|member| allocate_queues(queue_count, 3, member, round_robin))
        };
        assert_eq!(among_three(5, in_blocks), [vec![0, 1], vec![2, 3], vec![4]]);
        assert_eq!(
            among_three(5, in_a_circle),
            [vec![0, 3], vec![1, 4], vec![2]]
        );
        assert_eq!(among_three(2, in_blocks), [vec![0], vec![1], vec![]]);
    }
}
