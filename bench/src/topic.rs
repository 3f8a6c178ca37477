//! Creates the topic of a load that needs attributes.

use std::net::SocketAddr;

use minimq_protocol::SerializeType;

use crate::frames::Requests;
use crate::peer::call_once;

pub(crate) fn create_topic(
    broker: SocketAddr,
    topic: &str,
    queues: u16,
    attributes: &str,
) -> anyhow::Result<()> {
    let requests = Requests {
        serialize: SerializeType::Json,
        queues,
        size: 0,
    };
    let request = requests
        .create_topic(topic)
        .with_ext("attributes", attributes);
    call_once(broker, &request).map(drop)
}
