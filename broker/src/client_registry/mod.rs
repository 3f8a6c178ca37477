//! The connected producers and consumers, known by their heartbeats (`ClientManageProcessor` of RocketMQ 4.9.8).

mod heartbeat;
mod notices;
mod notify;
mod registry;
mod requests;
mod subscription;

pub use heartbeat::heartbeat;
pub use notices::Notices;
pub use registry::{ClientRegistry, GroupView, Member};
pub(crate) use requests::property_filter_off;
pub use requests::{
    all_producers, check_client, consumer_connections, consumer_ids, producer_connections,
    topic_consumed_by, unregister,
};
pub use subscription::Subscription;

pub use crate::filter::{PullFilter, filter_of, selector_of};
