//! Tests of the programs and of whole clusters.

mod addresses;
mod broker_config;
mod broker_kill;
mod broker_process;
mod build;
mod catalog;
mod closed_streams;
mod cluster;
mod cluster_access;
mod cluster_roles;
mod console;
mod damaged_journal;
mod demo;
mod documented_errors;
mod filtersrv;
mod four_name_servers;
mod kit;
mod kit_layers;
mod layers;
mod listening;
mod metrics;
mod mqadmin;
mod namesrv;
mod node;
mod preload;
mod processes;
mod prometheus;
mod proxy;
mod quotas;
mod readme;
mod released;
mod released_managed;
mod replication;
mod safe_defaults;
mod safe_start;
mod whole;

/// Waits until `minimq --json` is ready, and returns the addresses that it has printed.
fn addresses_of(minimq: &mut minimq_testkit::Program) -> serde_json::Value {
    serde_json::from_str(&minimq.wait_for_line("nameServer")).unwrap()
}

/// [`minimq::Cluster::builder`], once it is the calling test's turn to run servers.
fn cluster_builder() -> minimq::ClusterBuilder {
    minimq_testkit::turn::take();
    minimq::Cluster::builder()
}
