//! The requests that this broker sends to clients and other servers. The broker's services make them through traits
//! that are implemented here, so that the simulation test can replace the network.
//!
//! * `attachments`: detects filters that other brokers apply to a consumer group, but that this broker lacks
//! * `epoch_history`: the form in which members of a set report the epochs of their logs to each other
//! * `filter_servers`: calls to the filter servers, the processes that run message filters
//! * `group_settings`: copies a missing consumer group's settings from another broker
//! * `name_servers`: the transport for reading and changing cluster-wide metadata
//! * `notices`: notifies consumers that their group's membership has changed
//! * `peers`: calls to other brokers and name servers; its constants are names of header fields
//! * `precompile`: makes filter servers compile filters before they are needed
//! * `producers`: asks producers whether to commit their open transactions
//! * `readers`: keeps a topic's existing consumer groups from skipping messages when it is extended to this broker

mod attachments;
pub(super) mod epoch_history;
mod filter_servers;
mod group_settings;
mod name_servers;
mod notices;
mod peers;
mod precompile;
mod producers;
mod readers;

pub(crate) use attachments::AttachmentCheck;
pub(crate) use filter_servers::ConnectedFilterServers;
pub(crate) use group_settings::copy_missing_group;
pub(crate) use notices::send_notices;
pub(crate) use peers::RemotePeers;
pub(super) use peers::{
    FIRST_CONTACT_FIELD, FROM_SLAVE, HIDDEN_ATTACHMENTS, HIDDEN_OFFSETS, TOPIC_LIST,
};
pub(crate) use precompile::{compiling_modules, keep_precompiling};
pub(crate) use producers::ConnectedProducers;
pub(crate) use readers::adopt_readers;
