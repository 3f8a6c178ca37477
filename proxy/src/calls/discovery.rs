//! QueryRoute and QueryAssignment. Every queue gets the address by which the client has come, so port mappings need no setting.

use crate::calls::call::Call;
use crate::calls::membership::filter_of;
use crate::upstream::routes;
use crate::wire::status::{Refusal, Result, code, ok};
use crate::wire::{
    Assignment, Broker, Endpoints, MessageQueue, QueryAssignmentRequest, QueryAssignmentResponse,
    QueryRouteRequest, QueryRouteResponse, Resource, message_type,
};

/// The proxy chooses the queues, so a client needs to know only a few of each broker.
const MOST_LISTED: i32 = 1024;
const MOST_ADDRESSES: usize = 64;
const LONGEST_NAME: usize = 255;

/// The parts of a request that each queue of the response repeats.
fn check(topic: &Option<Resource>, endpoints: &Option<Endpoints>) -> Result<()> {
    let addresses = endpoints
        .as_ref()
        .map_or(&[][..], |endpoints| &endpoints.addresses);
    if !(1..=MOST_ADDRESSES).contains(&addresses.len())
        || addresses.iter().any(|one| one.host.len() > LONGEST_NAME)
    {
        let why = format!(
            "the request must name 1 to {MOST_ADDRESSES} addresses by which the client reaches the proxy"
        );
        return Err(Refusal::new(code::ILLEGAL_ACCESS_POINT, why));
    }
    if topic
        .as_ref()
        .is_some_and(|topic| topic.namespace.len() > LONGEST_NAME)
    {
        Err(Refusal::new(
            code::ILLEGAL_TOPIC,
            format!("a namespace has at most {LONGEST_NAME} bytes"),
        ))
    } else {
        Ok(())
    }
}

fn queue(
    topic: &Option<Resource>,
    endpoints: &Option<Endpoints>,
    broker: &routes::Broker,
    id: i32,
) -> MessageQueue {
    let reads = id < broker.read_queues;
    let writes = id.max(0) < broker.write_queues;
    MessageQueue {
        topic: topic.clone(),
        id,
        // NONE, READ, WRITE and READ_WRITE are 1 to 4.
        permission: 1 + i32::from(reads) + 2 * i32::from(writes),
        broker: Some(Broker {
            name: broker.name.clone(),
            endpoints: endpoints.clone(),
        }),
        accept_message_types: Vec::new(),
    }
}

/// An SDK keeps its answer for up to 30 s and refuses calls by it, so that answer must not be old already.
async fn refresh(call: &Call, topic: &str) {
    if let Some(known) = call.context.routes.known(topic) {
        call.changed_route(topic, &known).await;
    }
}

pub(crate) async fn route(call: &Call, request: QueryRouteRequest) -> Result<QueryRouteResponse> {
    let topic = &*call.topic(&request.topic)?;
    check(&request.topic, &request.endpoints)?;
    refresh(call, topic).await;
    let (route, description) = call.describe_again(topic).await?;
    call.context
        .refused_starts
        .check(&call.session.member.identity, &request.topic)?;
    let types = description
        .rules
        .only_type
        .map_or(message_type::MIXED.to_vec(), |only| vec![only]);
    let queues = route.brokers.iter().flat_map(|broker| {
        let count = broker
            .read_queues
            .max(broker.write_queues)
            .clamp(1, MOST_LISTED);
        (0..count).map(|id| MessageQueue {
            accept_message_types: types.clone(),
            ..queue(&request.topic, &request.endpoints, broker, id)
        })
    });
    Ok(QueryRouteResponse {
        status: ok(),
        message_queues: queues.collect(),
    })
}

/// One entry for each broker, also for a group with order: a broker holds back only the message group that is in flight.
pub(crate) async fn assignment(
    call: &Call,
    request: QueryAssignmentRequest,
) -> Result<QueryAssignmentResponse> {
    let topic = &*call.topic(&request.topic)?;
    let group = &*call.group(&request.group)?;
    check(&request.topic, &request.endpoints)?;
    refresh(call, topic).await;
    let (route, _) = call
        .describe(topic, Some((group, filter_of(&None))))
        .await?;
    let readable = route.brokers.iter().filter(|broker| broker.read_queues > 0);
    let assignments: Vec<_> = readable
        .map(|broker| Assignment {
            message_queue: Some(queue(&request.topic, &request.endpoints, broker, -1)),
        })
        .collect();
    if assignments.is_empty() {
        Err(unreadable(topic))
    } else {
        Ok(QueryAssignmentResponse {
            status: ok(),
            assignments,
        })
    }
}

pub(crate) fn unreadable(topic: &str) -> Refusal {
    Refusal::new(
        code::FORBIDDEN,
        format!("topic {topic} has no readable queue: see `mqadmin topic describe {topic}`"),
    )
}
