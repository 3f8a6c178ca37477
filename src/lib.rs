//! mini-MQ in one process: a whole cluster (name server, brokers, filter servers, proxy) for development, and for tests
//! of programs that use mini-MQ.
//!
//! Each server of a cluster is called a *role*. A *broker key* is a configuration setting, as in `broker.conf`. An
//! *embedded* cluster is one that runs entirely in this process.
//!
//! ```no_run
//! # async fn test() -> Result<(), minimq::ClusterError> {
//! let cluster = minimq::Cluster::builder().start().await?;
//! // Producers and consumers connect to this address:
//! println!("{}", cluster.name_server());
//! // The cluster uses free ports and a temporary folder. It ends when `cluster` is dropped.
//! # Ok(())
//! # }
//! ```
#![forbid(unsafe_code)]

mod cluster;
#[doc(hidden)]
pub mod command_line;
mod console;
mod data;
mod defaults;
mod demo;
mod error;
mod filter_servers;
mod key_values;
mod name_servers;
mod node;
mod ports;
mod probe;
mod proxy;
mod security;

pub use cluster::{Cluster, ClusterBuilder, Role, RoleError};
pub use data::{Data, DataError};
pub use error::{ClusterError, FilterServerError};
pub use ports::Ports;
