//! General Prometheus gauges of the broker.

use std::fmt;

use minimq_common::monitoring::Series;

use crate::services::Broker;

use super::gauge_value;

pub(super) fn write_metrics(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let config = broker.config.get();
    series.one(
        "rocketmq_topic_number",
        "Topics",
        gauge_value(broker.topics.len()),
    )?;
    let groups = gauge_value(broker.groups.len());
    series.one("rocketmq_consumer_group_number", "Consumer groups", groups)?;
    let permission = i64::from(config.broker.broker_permission);
    let help = "What the broker allows: 2 sends, 4 pulls, 6 both";
    series.one("rocketmq_broker_permission", help, permission)?;
    let long_polls = gauge_value(broker.held.len());
    series.one(
        "minimq_held_pulls",
        "Pulls that wait for messages",
        long_polls,
    )?;
    let servers = gauge_value(broker.filter_servers.addresses().len());
    series.one(
        "minimq_filter_servers",
        "Filter servers beside this broker",
        servers,
    )?;
    let catalog = broker.catalog.report();
    let revision = catalog.applied.map_or(0, |version| version.revision);
    series.one(
        "minimq_catalog_applied_revision",
        "The revision of the cluster's catalog that this broker has applied; 0 without one",
        revision,
    )?;
    series.one(
        "minimq_catalog_pending_entries",
        "Entries of the catalog that this master cannot apply",
        gauge_value(catalog.pending.len()),
    )?;
    let seconds = broker.started_ms as f64 / 1000.0;
    let help = "When the broker started, seconds since 1970";
    series.one("minimq_start_time_seconds", help, seconds)
}
