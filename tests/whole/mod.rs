//! Tests of a cluster of real processes. Producers and consumers of all kinds run while roles are stopped, killed,
//! moved and absent; afterwards a checker compares what was acknowledged with what was delivered.

mod roles;
mod soak;
mod traffic;

use crate::processes::{Setup, TestCluster};

/// A name server, and a broker with a filter server for each letter.
fn start_cluster(sets: &'static str) -> TestCluster {
    Setup::sets(sets)
        .filter_servers()
        .keys([
            "registerNameServerPeriod=10000",
            "mappedFileSizeCommitLog=4194304",
            "mappedFileSizeConsumeQueue=60000",
            "maxHashSlotNum=50000",
            "maxIndexNum=200000",
            "transactionTimeOut=1000",
            "transactionCheckInterval=1000",
            // With one check per second, the default of 15 checks would be used up before a producer is connected
            // again.
            "transactionCheckMax=1000",
        ])
        .start_without_catalog()
}
