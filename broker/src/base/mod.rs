//! The broker's lowest layer: utilities that depend on none of its metadata tables or services.

mod blocking;
mod environment;
mod hash_map;
mod identity;
mod locks;
mod names;
mod ordered_watch;
mod peer_permits;
mod peers;
mod refusal;
mod saved_file;
mod set_lookup;
mod spawn;
mod start_error;
pub(crate) mod time;

pub(crate) use blocking::{block_on, in_new_thread, in_thread, may_block};
#[cfg(test)]
pub(crate) use environment::{DEFAULT_MASTER_WAIT, LEASE};
pub use environment::{Environment, Timings};
pub(crate) use hash_map::HashMap;
pub(crate) use identity::Identity;
pub(crate) use identity::{bracketed, name_servers_of};
pub(crate) use locks::{Mutex, MutexGuard, RwLock, rank};
pub(crate) use names::check_length;
pub(crate) use ordered_watch::OrderedWatch;
pub(crate) use peer_permits::{Peer, PeerPermits};
pub(crate) use peers::{
    Call, HeartbeatAnswer, HeartbeatExtras, LogHistory, LogStream, MasterTable, PeerError, Peers,
    RegistrationAnswer, RegistrationExtras, Target, TopicReader, TopicReaders, account_of,
    client_of,
};
pub(crate) use refusal::PARTLY_DONE;
pub(crate) use refusal::Refusal;
pub(crate) use saved_file::{SavedFile, decode_table, read_saved};
pub(crate) use set_lookup::{Scope, SetLookup};
pub(crate) use spawn::{sleep_unless_stopping, spawn};
pub use start_error::StartError;
pub(crate) use time::boot_time;
