//! Prometheus metrics of replication. A master reports its slaves and their lag in bytes, and a slave reports its own
//! lag. RocketMQ 5.x has no such metrics.

use std::collections::BTreeMap;
use std::fmt;

use minimq_common::monitoring::Series;

use crate::services::Broker;

use super::gauge_value;

const LAG_METRIC: &str = "minimq_replication_missing_bytes";
const LAG_HELP: &str = "Bytes of the master's log that a slave lacks";

pub(super) fn write_metrics(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let status = broker.replication.status();
    if !status.master {
        let replica = status.ha_client_runtime_info;
        let missing = replica.master_flush_offset - replica.max_offset;
        series.one(LAG_METRIC, LAG_HELP, missing)?;
        let help = "1 while this slave copies its master";
        let is_replicating = status.trouble.is_none() && replica.last_read_timestamp > 0;
        return series.one(
            "minimq_replication_running",
            help,
            i64::from(is_replicating),
        );
    }
    let slaves = gauge_value(status.ha_connection_info.len());
    let help = "Slaves connected to this master";
    series.one("minimq_replication_slaves", help, slaves)?;
    // Label by host only: each connection has a new port, which would create ever more series. For several slaves on
    // one host, report the largest lag.
    let mut hosts = BTreeMap::new();
    for slave in &status.ha_connection_info {
        let host = slave.addr.rsplit_once(':').map_or("", |(host, _)| host);
        let missing: &mut i64 = hosts.entry(host).or_default();
        *missing = slave.diff.max(*missing);
    }
    let mut family = series.family(LAG_METRIC, LAG_HELP)?;
    let mut all = hosts.into_iter();
    all.try_for_each(|(host, missing)| family.add([("slave", host)], missing))
}
