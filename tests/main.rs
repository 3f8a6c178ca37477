//! Tests of the programs and of whole clusters.

mod broker_config;
mod broker_kill;
mod broker_process;
mod build;
mod cluster;
mod cluster_access;
mod cluster_roles;
mod console;
mod damaged_journal;
mod demo;
mod filtersrv;
mod first_hour;
mod kit;
mod kit_layers;
mod metrics;
mod mqadmin;
mod namesrv;
mod prometheus;
mod proxy;
mod quotas;
mod readme;
mod released;
mod released_managed;
mod replication;
mod safe_start;
mod whole;
