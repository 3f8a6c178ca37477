//! Prometheus metrics and health of a broker, with the names, labels and histogram buckets of RocketMQ 5.x
//! (`BrokerMetricsManager`, `DefaultStoreMetricsManager` and `RemotingMetricsManager` of RocketMQ 5.3.3). Names that
//! 5.x does not have start with `minimq_`.
//!
//! To add metrics for another component, add a file here and list its function in `COLLECTORS`.

mod archive;
mod clients;
mod consumers;
mod dedup;
mod filters;
mod messages;
mod quotas;
mod replication;
mod sickness;
mod start;
mod state;
mod store;
mod timers;

use std::fmt;

use minimq_common::monitoring::{Monitored, Series, Trouble};
use minimq_protocol::name;
use minimq_protocol::report::health::ProblemList;
pub(crate) use start::{StartupStatus, start_monitoring};

use crate::services::Broker;

type Collector = fn(&Broker, &mut Series<'_>) -> fmt::Result;

const COLLECTORS: &[Collector] = &[
    state::write_metrics,
    messages::write_metrics,
    messages::write_transaction_metrics,
    dedup::write_metrics,
    consumers::write_metrics,
    filters::write_metrics,
    clients::write_metrics,
    quotas::write_metrics,
    store::write_metrics,
    store::write_send_and_store_counters,
    archive::write_metrics,
    timers::write_metrics,
    replication::write_metrics,
];

impl Monitored for Broker {
    fn ready(&self) -> Result<(), String> {
        Trouble::readiness(self.trouble())
    }

    fn trouble(&self) -> Option<Trouble> {
        Trouble::worst_of(&self.problems())
    }

    fn is_master(&self) -> bool {
        // A master that has lost contact with its in-sync slaves refuses metadata changes. It is then not reported as
        // master, because one of those slaves may have been elected in its place.
        !self.config.get().is_slave() && self.log.check_changes_allowed().is_ok()
    }

    fn problems(&self) -> ProblemList {
        self.check_health()
    }

    fn figures(&self, series: &mut Series<'_>) -> fmt::Result {
        sickness::write_metrics(self, series)?;
        // The other collectors would block on the hung disk, and the whole scrape would fail.
        if self.replication.disk_hangs() {
            return Ok(());
        }
        COLLECTORS
            .iter()
            .try_for_each(|collect| collect(self, series))?;
        self.proxy
            .get()
            .into_iter()
            .flatten()
            .try_for_each(|proxy| proxy.figures(series))
    }
}

fn bool_label(value: bool) -> &'static str {
    if value { "true" } else { "false" }
}

fn gauge_value(value: usize) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn is_system(topic: &str, group: &str) -> bool {
    name::is_system_topic(topic) || name::is_system_group(group)
}
