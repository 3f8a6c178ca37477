//! The proxy, as a gRPC client sees it. `tests/interop/sdks.sh` runs the official SDKs against it.
#![cfg(feature = "proxy")]

mod access;
mod archive;
mod client_starts;
mod deadlines;
mod dedup;
mod delivery_attempts;
mod embedded;
mod failures;
pub(crate) mod gateway;
mod http;
mod layers;
mod limits;
mod lost_sets;
mod memory;
mod missing_groups;
mod namespaces;
mod network;
mod options;
mod priorities;
mod programs;
mod quotas;
mod receiving;
mod rights;
mod sdk;
mod sending;
mod sqs;
mod timeouts;
mod topic_changes;

use minimq::ClusterBuilder;
use minimq_testkit::wait::Within;

use crate::mqadmin::support::Lab;
use sdk::Sdk;

const WAIT: Within = Within::seconds(60);

fn cluster() -> ClusterBuilder {
    crate::cluster_builder().filter_servers(0)
}

/// A cluster, and a client of its proxy.
async fn start(builder: ClusterBuilder) -> (Lab, Sdk) {
    let cluster = builder.start().await.unwrap();
    let sdk = Sdk::connect(cluster.proxy().unwrap(), "first").await;
    (Lab { cluster }, sdk)
}
