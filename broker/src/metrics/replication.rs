//! Copies: how many slaves there are and how much each lacks, or how much this slave lacks. RocketMQ 5.x has no figures of
//! these.

use std::collections::BTreeMap;
use std::fmt;

use minimq_common::monitoring::Series;

use crate::services::Broker;

use super::count;

const LACKS: &str = "minimq_replication_missing_bytes";
const LACKS_HELP: &str = "Bytes of the master's log that a slave lacks";

pub(super) fn figures(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let status = broker.replication.status();
    if !status.master {
        let copy = status.ha_client_runtime_info;
        let missing = copy.master_flush_offset - copy.max_offset;
        series.one(LACKS, LACKS_HELP, missing)?;
        let help = "1 while this slave copies its master";
        let copies = status.trouble.is_none() && copy.last_read_timestamp > 0;
        return series.one("minimq_replication_running", help, i64::from(copies));
    }
    let slaves = count(status.ha_connection_info.len());
    let help = "Slaves connected to this master";
    series.one("minimq_replication_slaves", help, slaves)?;
    // Each connection has another port: by host, or there were ever more series. Of several there the one that lacks most.
    let mut hosts = BTreeMap::new();
    for slave in &status.ha_connection_info {
        let host = slave.addr.rsplit_once(':').map_or("", |(host, _)| host);
        let missing: &mut i64 = hosts.entry(host).or_default();
        *missing = slave.diff.max(*missing);
    }
    let mut family = series.family(LACKS, LACKS_HELP)?;
    let mut all = hosts.into_iter();
    all.try_for_each(|(host, missing)| family.add([("slave", host)], missing))
}
