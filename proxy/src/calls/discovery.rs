//! Handles `QueryRoute` and `QueryAssignment`. A request names the address at which the client reaches the proxy, and
//! the response gives that address for every queue. The proxy therefore works behind port mappings without
//! configuration.

use crate::calls::call::Call;
use crate::calls::membership::filter_of;
use crate::upstream::routes;
use crate::wire::status::{Refusal, Result, code, ok};
use crate::wire::{
    Assignment, Broker, Endpoints, MessageQueue, QueryAssignmentRequest, QueryAssignmentResponse,
    QueryRouteRequest, QueryRouteResponse, Resource, message_type,
};

/// The maximum number of queues that a route lists for one broker. Omitting the rest is harmless, because the proxy,
/// not the client, chooses the queue for each call.
const MAX_LISTED_QUEUES: i32 = 1024;
const MAX_ADDRESSES: usize = 64;
const MAX_NAME_BYTES: usize = 255;
pub(super) const ANY_QUEUE_ID: i32 = -1;

/// Limits the request fields that the response repeats for every queue.
fn check_echoed_fields(topic: &Option<Resource>, endpoints: &Option<Endpoints>) -> Result<()> {
    let addresses = endpoints
        .as_ref()
        .map_or(&[][..], |endpoints| &endpoints.addresses);
    if !(1..=MAX_ADDRESSES).contains(&addresses.len())
        || addresses
            .iter()
            .any(|address| address.host.len() > MAX_NAME_BYTES)
    {
        let reason = format!(
            "the request must name 1 to {MAX_ADDRESSES} addresses by which the client reaches the proxy"
        );
        return Err(Refusal::new(code::ILLEGAL_ACCESS_POINT, reason));
    }
    if topic
        .as_ref()
        .is_some_and(|topic| topic.namespace.len() > MAX_NAME_BYTES)
    {
        Err(Refusal::new(
            code::ILLEGAL_TOPIC,
            format!("a namespace has at most {MAX_NAME_BYTES} bytes"),
        ))
    } else {
        Ok(())
    }
}

fn build_message_queue(
    topic: &Option<Resource>,
    endpoints: &Option<Endpoints>,
    broker: &routes::Broker,
    id: i32,
) -> MessageQueue {
    let is_readable = id < broker.read_queues;
    // `ANY_QUEUE_ID` counts as writable if the broker has a write queue.
    let is_writable = id.max(0) < broker.write_queues;
    MessageQueue {
        topic: topic.clone(),
        id,
        // NONE, READ, WRITE and READ_WRITE are 1 to 4.
        permission: 1 + i32::from(is_readable) + 2 * i32::from(is_writable),
        broker: Some(Broker {
            name: broker.name.clone(),
            endpoints: endpoints.clone(),
        }),
        accept_message_types: Vec::new(),
    }
}

/// Updates the cached route before a response is built from it. An SDK keeps the response for up to 30 s, and meanwhile
/// rejects any call of its application that the response does not allow.
async fn refresh_route(call: &Call, topic: &str) {
    if let Some(cached) = call.context.routes.cached(topic) {
        // Called only to update the cache.
        call.changed_route(topic, &cached).await;
    }
}

pub(crate) async fn route(call: &Call, request: QueryRouteRequest) -> Result<QueryRouteResponse> {
    let topic = &*call.topic(&request.topic)?;
    check_echoed_fields(&request.topic, &request.endpoints)?;
    refresh_route(call, topic).await;
    // A broker checks the client's rights, and reports which message types the topic accepts.
    let (route, description) = call.refresh_description(topic).await?;
    // If the proxy has recently refused this client's settings, repeat that refusal here. The Java SDK hides why its
    // settings were refused, but shows errors of this call.
    call.context
        .refused_starts
        .repeat_refusal(&call.session.member.identity, &request.topic)?;
    let types = description
        .rules
        .only_type
        .map_or(message_type::MIXED.to_vec(), |only| vec![only]);
    let queues = route.brokers.iter().flat_map(|broker| {
        let count = broker
            .read_queues
            .max(broker.write_queues)
            .clamp(1, MAX_LISTED_QUEUES);
        (0..count).map(|id| MessageQueue {
            accept_message_types: types.clone(),
            ..build_message_queue(&request.topic, &request.endpoints, broker, id)
        })
    });
    Ok(QueryRouteResponse {
        status: ok(),
        message_queues: queues.collect(),
    })
}

/// Assigns the consumer "any queue" (id -1) of each readable broker. This also suits a FIFO group, because the broker
/// itself holds back the later messages of a message group while one is in flight.
pub(crate) async fn assignment(
    call: &Call,
    request: QueryAssignmentRequest,
) -> Result<QueryAssignmentResponse> {
    let topic = &*call.topic(&request.topic)?;
    let group = &*call.group(&request.group)?;
    check_echoed_fields(&request.topic, &request.endpoints)?;
    refresh_route(call, topic).await;
    // A broker checks the client's rights on the topic and the group.
    let match_all = filter_of(&None);
    let (route, _) = call.describe(topic, Some((group, match_all))).await?;
    let readable = route.brokers.iter().filter(|broker| broker.read_queues > 0);
    let assignments: Vec<_> = readable
        .map(|broker| Assignment {
            message_queue: Some(build_message_queue(
                &request.topic,
                &request.endpoints,
                broker,
                ANY_QUEUE_ID,
            )),
        })
        .collect();
    if assignments.is_empty() {
        Err(no_readable_queue(topic))
    } else {
        Ok(QueryAssignmentResponse {
            status: ok(),
            assignments,
        })
    }
}

pub(crate) fn no_readable_queue(topic: &str) -> Refusal {
    Refusal::new(
        code::FORBIDDEN,
        format!("topic {topic} has no readable queue: see `mqadmin topic describe {topic}`"),
    )
}
