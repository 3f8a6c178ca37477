//! Creates benchmark topics, and finds their master.

use std::net::SocketAddr;

use anyhow::Context;
use minimq_protocol::body::{TopicConfig, TopicRouteData, TopicsToSet};
use minimq_protocol::code::request;
use minimq_protocol::{Command, SerializeType};

use crate::frames::RequestFactory;
use crate::peer::call_once;

const TOPICS_PER_REQUEST: usize = 1_000;

/// Creates a topic on one broker. In `attributes`, `+key=value` sets one, as in `+dedup.window=120`.
pub(crate) fn create_topic(
    broker: SocketAddr,
    topic: &str,
    queues: u16,
    attributes: &str,
) -> anyhow::Result<()> {
    // `size` is the size of message bodies, which this request does not use.
    let requests = RequestFactory {
        serialize: SerializeType::Json,
        queues,
        size: 0,
    };
    let request = requests
        .create_topic(topic)
        .with_ext("attributes", attributes);
    call_once(broker, &request).map(drop)
}

/// The requests that create many topics at a master.
pub(crate) fn bulk_creation(topics: &[TopicConfig]) -> impl Iterator<Item = Command> {
    topics.chunks(TOPICS_PER_REQUEST).map(|chunk| {
        let topics = chunk.to_vec();
        Command::request(request::UPDATE_AND_CREATE_TOPIC_LIST)
            .with_body(TopicsToSet { topics }.to_wire())
    })
}

pub(crate) fn route_request(topic: &str) -> Command {
    Command::request(request::GET_ROUTEINFO_BY_TOPIC).with_ext("topic", topic)
}

/// The master of the first broker set in a name server's answer to [`route_request`].
pub(crate) fn master_in_route(answer: &Command) -> anyhow::Result<SocketAddr> {
    let route = TopicRouteData::from_json(&answer.body)?;
    let master = route
        .broker_datas
        .first()
        .and_then(|set| set.broker_addrs.get(&0));
    Ok(master.context("the route has no master")?.parse()?)
}
