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
        // RocketMQ's field names call a slave an "HA client". `master_flush_offset` is the end of the master's log.
        let replica = status.ha_client_runtime_info;
        let lag_bytes = replica.master_flush_offset - replica.max_offset;
        series.one(LAG_METRIC, LAG_HELP, lag_bytes)?;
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
    let mut lag_by_host = BTreeMap::new();
    for slave in &status.ha_connection_info {
        let host = slave.addr.rsplit_once(':').map_or("", |(host, _)| host);
        let lag_bytes: &mut i64 = lag_by_host.entry(host).or_default();
        *lag_bytes = slave.diff.max(*lag_bytes);
    }
    let mut family = series.family(LAG_METRIC, LAG_HELP)?;
    let mut lags = lag_by_host.into_iter();
    lags.try_for_each(|(host, lag_bytes)| family.add([("slave", host)], lag_bytes))
}
