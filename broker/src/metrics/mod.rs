//! Metrics and health of a broker, with the names, labels and classes of RocketMQ 5.x (`BrokerMetricsManager`,
//! `DefaultStoreMetricsManager` and `RemotingMetricsManager` of RocketMQ 5.3.3). Names that 5.x does not have start with
//! `minimq_`. The values are read from the broker's tables when a client requests them.
//!
//! A further part of the broker gets a file here with a function in [`PARTS`].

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
use minimq_protocol::internal::health::ProblemList;
use minimq_protocol::name;

use crate::services::Broker;

pub(crate) use start::{Starting, monitor};

/// Writes the figures of one part.
type Part = fn(&Broker, &mut Series<'_>) -> fmt::Result;

const PARTS: &[Part] = &[
    state::figures,
    messages::figures,
    messages::transactions,
    dedup::figures,
    consumers::figures,
    filters::figures,
    clients::figures,
    quotas::figures,
    store::figures,
    store::stages,
    archive::figures,
    timers::figures,
    replication::figures,
];

impl Monitored for Broker {
    fn ready(&self) -> Result<(), String> {
        Trouble::readiness(self.trouble())
    }

    fn trouble(&self) -> Option<Trouble> {
        Trouble::worst_of(&self.problems())
    }

    fn is_master(&self) -> bool {
        // Without its leases, it may have been replaced.
        !self.config.get().is_slave() && self.log.refuse_changes().is_ok()
    }

    fn problems(&self) -> ProblemList {
        self.check_health()
    }

    fn figures(&self, series: &mut Series<'_>) -> fmt::Result {
        sickness::figures(self, series)?;
        // The other parts would wait for the disk, and the whole scrape would fail.
        if self.replication.disk_hangs() {
            return Ok(());
        }
        PARTS.iter().try_for_each(|part| part(self, series))?;
        self.proxy
            .get()
            .into_iter()
            .flatten()
            .try_for_each(|proxy| proxy.figures(series))
    }
}

/// `true` or `false`.
fn flag(value: bool) -> &'static str {
    if value { "true" } else { "false" }
}

fn count(value: usize) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn is_system(topic: &str, group: &str) -> bool {
    name::is_system_topic(topic) || name::is_system_group(group)
}
