//! The protocol layer, the only layer of the broker that knows request codes. `server` calls the handler of each code.
//! A handler parses its request, calls a service, and answers through `context`. `outgoing` has the requests that the
//! broker itself sends.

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
mod sqs;
pub(crate) mod statistics;
mod timers;
mod topics;
mod transactions;
mod users;

pub(crate) use clients::on_consumer_left;
pub(crate) use server::BrokerService;
