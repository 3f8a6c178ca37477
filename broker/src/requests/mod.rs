//! The protocol layer, the only layer of the broker that knows request codes. `server` calls the handler of each code.
//! A handler parses its request, calls a service, and answers through `context`. `outgoing` has the requests that the
//! broker itself sends.
//!
//! Most other modules are named after the subject of their requests. The less obvious ones:
//!
//! - `archive`: administration of tiered storage.
//! - `assignment`: server-side rebalancing.
//! - `broadcasters`: fetches the offsets of broadcasting consumers.
//! - `catalog`: membership in the catalog, the cluster-wide metadata on the name servers.
//! - `catching_up`: which requests are served until the broker has caught up with the catalog.
//! - `expiry`: the dry run of a retention change.
//! - `receive`, `received_queues`: POP consumption, and the admin view of its state.
//! - `remains`: counts the messages that removing a broker or its queues would lose.
//! - `reset`, `one_queue`: reset a group's offsets in all queues, or in a single queue.
//! - `revocation`: enforces revoked access rights on connected clients.
//! - `sdk`, `sdk_client`: requests that the proxy makes for gRPC clients.

pub(crate) mod access;
mod admin;
mod archive;
mod assignment;
mod broadcasters;
mod catalog;
mod catching_up;
mod clients;
mod context;
mod expiry;
mod filter_servers;
mod filters;
mod groups;
mod heartbeat;
mod locks;
mod offsets;
mod one_queue;
pub(crate) mod outgoing;
mod pull;
mod query;
mod quotas;
mod receive;
mod received_queues;
mod remains;
pub(crate) mod replication;
mod reset;
mod retries;
pub(crate) mod revocation;
mod sdk;
mod sdk_client;
mod send;
mod server;
mod settings;
pub(crate) mod statistics;
mod timers;
mod topics;
mod transactions;
mod users;

pub(crate) use clients::on_consumer_left;
pub(crate) use server::BrokerService;
