//! Monitoring of a role that handles the requests of a TCP `Server`.

use std::fmt;
use std::sync::{Arc, Weak};

use minimq_protocol::report::health::{Impact, ProblemKind, ProblemList};
use minimq_remoting::{Latencies, Latency, LatencyRow, Server, Service};

use super::{
    Histogram, Monitored, Monitoring, MonitoringError, MonitoringKeys, Node, Series, Trouble,
};

/// Wraps a role, and adds the request latencies of its server to the role's metrics. The reference to the role is weak,
/// because the role may stop during a scrape.
pub struct Served<R> {
    role: Weak<R>,
    latencies: Arc<Latencies>,
}

impl<R> Served<R> {
    /// `latencies` are those of the role's server.
    pub fn new(role: &Arc<R>, latencies: Arc<Latencies>) -> Arc<Self> {
        Arc::new(Self {
            role: Arc::downgrade(role),
            latencies,
        })
    }
}

impl<R: Monitored> Monitored for Served<R> {
    fn ready(&self) -> Result<(), String> {
        Trouble::readiness(self.trouble())
    }

    fn trouble(&self) -> Option<Trouble> {
        Trouble::worst_of(&self.problems())
    }

    fn is_master(&self) -> bool {
        self.role.upgrade().is_some_and(|role| role.is_master())
    }

    fn problems(&self) -> ProblemList {
        if let Some(role) = self.role.upgrade() {
            return role.problems();
        }
        let mut problems = ProblemList::default();
        problems.add(
            Impact::NotReady,
            ProblemKind::Server,
            Some("this server has stopped"),
        );
        problems
    }

    fn figures(&self, series: &mut Series<'_>) -> fmt::Result {
        let Some(role) = self.role.upgrade() else {
            return Ok(());
        };
        let requests: Vec<_> = self.latencies.list().iter().map(Latency::row).collect();
        series.requests(&requests)?;
        role.figures(series)
    }
}

impl Monitoring {
    /// Starts the metrics and health endpoint for `role`, and makes `server` measure how long its requests take.
    /// Returns `None` if the configuration disables the endpoint.
    ///
    /// # Errors
    /// As [`Monitoring::start`].
    pub fn of_server<S: Service, R: Monitored>(
        server: &Server<S>,
        role: &Arc<R>,
        config: &MonitoringKeys,
        metrics_port: u16,
        node: Node,
    ) -> Result<Option<Self>, MonitoringError> {
        let latencies = Arc::new(Latencies::default());
        let served = Served::new(role, latencies.clone());
        let monitoring = Self::start(config, (metrics_port, server.tls()), node, served)?;
        if monitoring.is_some() {
            server.measure(latencies);
        }
        Ok(monitoring)
    }
}

impl Series<'_> {
    /// Writes the histograms of request latencies, under the metric name that RocketMQ 5.x uses.
    ///
    /// # Errors
    /// Writing failed.
    pub fn requests(&mut self, rows: &[LatencyRow]) -> fmt::Result {
        let name = "rocketmq_rpc_latency_milliseconds";
        let mut family = self.family(name, "How long requests took until they were answered")?;
        for (labels, buckets, sum) in rows {
            let labels = labels
                .each_ref()
                .map(|(name, value)| (*name, value.as_str()));
            let histogram = Histogram {
                sum: *sum,
                classes: buckets.clone(),
            };
            family.add(labels, histogram)?;
        }
        Ok(())
    }
}
