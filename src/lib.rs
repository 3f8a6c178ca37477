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

// Terms of `node/`, which is the program `minimq node`:
// - The *peers* are the machines of `--peers`, whose brokers form one set. A node's *slot* is its index among them.
// - The nodes of a cluster's *first set* also run the name servers. The nodes of further sets list the first set's
//   nodes in `--join`.
// - The *cluster key* is the shared file of `--key`, from which certificates and credentials are derived. Elsewhere,
//   "key" means a configuration setting.
// - The number of *copies* is `minInSyncReplicas`: on how many disks a message must be before it is acknowledged.
// - The *setup* creates the catalog and the first user, and applies the file of `--apply`.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod cluster;
pub mod command_line;
mod data;
mod defaults;
mod demo;
mod error;
mod key_values;
mod node;
mod ports;
mod probe;
mod roles;
mod security;

pub use cluster::{Cluster, ClusterBuilder, Role, RoleError};
pub use data::{Data, DataError};
pub use error::{ClusterError, FilterServerError};
pub use ports::Ports;
