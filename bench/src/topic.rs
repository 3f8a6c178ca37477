//! Creates a benchmark topic on one broker. Its attributes are given in RocketMQ's syntax, where `+key=value` sets one,
//! as in `+dedup.window=120`.

use std::net::SocketAddr;

use minimq_protocol::SerializeType;

use crate::frames::RequestFactory;
use crate::peer::call_once;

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
