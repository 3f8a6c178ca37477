//! The name server. Brokers register here with their topics, and clients ask where a topic is. Routes are only in
//! memory, so brokers register again after a restart. Changed settings are on disk, as is the *KV configuration*, a
//! key-value table that admin tools edit. Name servers exchange no routes. With `enableControllerInNamesrv` they form a
//! Raft group, which elects the brokers' masters and stores each cluster's catalog of shared settings.
//!
//! To read the code, begin with `registry`, which holds the brokers and routes and does no I/O. Continue with
//! `handler`, which answers requests, and `server`, which starts and stops everything. `consensus` is the Raft group,
//! and `catalog` the state that it keeps for each cluster.
//!
//! Terms of `registry` and `handler`:
//! - A *registration* tells a name server a broker's address and topics.
//! - A *broker name* is the name of a broker set, and the registry's `Broker` is a whole set, as in RocketMQ.
//! - The *view* is the registry's current state, which requests read without its lock.
//! - An *absent* set has recently lost its last registered broker.
//! - An *order configuration*, or *order*, such as `broker-a:4;broker-b:4`, fixes the queues over which producers
//!   spread the keys of an ordered topic.
//!
//! Terms of `consensus`:
//! - The *group* is the Raft group, and a *member* is a name server of that group or a broker of a set, not a consumer.
//! - The *leader* is the name server that leads the Raft group. A *master* is always a broker.
//! - The *peers* are the name servers that the setting `controllerDLegerPeers` lists.
//! - A *slot* is a name in that list, such as `n0`.
//! - An *incarnation* is a later member in a slot, with a new Raft id, as which a name server returns after it has lost
//!   its Raft log.
//! - A *hello* is a name server's description of itself and of its group.
//! - A *command* in the Raft log is a change of one broker set or of a catalog.
//! - A *store id*, or *store*, identifies the data on the disk of a name server or broker, so that a wiped server is
//!   not mistaken for its former self.
//! - A *heartbeat* is the request, separate from the registration, in which a broker reports its state for the
//!   elections.
//! - An *epoch* is the term of one master of a broker set. Each election begins a higher one.
//! - An *intact* broker is known to still have every message that it has acknowledged.
//! - A master *hands over* when it gives up its role voluntarily, so that a slave can be elected.
//!
//! Terms of `catalog`:
//! - A catalog's *revision* counts its changes.
//! - A catalog's *version* is its id and its revision, whereas the version of an elected set (`consensus`) or of a
//!   broker's topic table (`registry`) just tells whether that has changed.
//! - A *proposal* is a request to edit an existing catalog.
//! - A *draft* is a new catalog that is being *staged* (uploaded in steps), and replaces the cluster's catalog when it
//!   is published.
//! - The *followers* of a catalog are the broker sets that poll and apply it. They are not Raft followers.
//! - An *inactive* set is one that the catalog marks as draining or retired.
#![forbid(unsafe_code)]
#![recursion_limit = "256"]

mod blocking;
mod catalog;
mod command_line;
pub mod config;
pub mod consensus;
mod handler;
mod in_memory;
pub mod kv_config;
mod metrics;
mod proxies;
pub mod registry;
pub mod server;

pub use catalog::LocalCatalogs;
pub use command_line::run;
pub use config::NamesrvConfig;
pub use consensus::disk::{Folder, LogFile};
pub use consensus::machine::Machine;
pub use consensus::peers::MAX_PEERS;
pub use consensus::{Ending, Greeting, GreetingError, LogError, greet};
pub use handler::OnUpdate;
pub use in_memory::InMemory;
pub use server::{Embedding, InNode, NameServer, Running, StartError};
