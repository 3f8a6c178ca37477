//! The requests that this broker sends to clients and other servers. The broker's services make them through traits
//! that are implemented here, so that the simulation test can replace the network.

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
