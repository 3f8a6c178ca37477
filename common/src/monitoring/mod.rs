//! Metrics and health of a role over HTTP: `/metrics` for Prometheus, `/healthz` (the process runs), `/readyz` (the
//! role is ready, or why not) and `/masterz` (the broker is a master).
//!
//! A role implements [`Monitored`]. Its health and metrics are read only when a client requests them, so monitoring
//! costs nothing otherwise.

mod http;
mod keys;
mod process;
mod series;
mod server;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

pub use keys::{Exporter, Labels, MonitoringKeys};
use minimq_protocol::report::health::{Impact, Problem, ProblemKind, ProblemList};
use minimq_remoting::{ClientTls, Listener, ServerTls};
use parking_lot::{Mutex, RwLock};
pub use series::{Family, Figure, Histogram, Quantile, Series, Total};
pub use server::Served;
use tokio_util::sync::CancellationToken;

use crate::http::HttpAcceptor;

/// A role's most severe health problem, not counting warnings.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trouble {
    /// A human-readable description.
    pub reason: String,
    /// The role is degraded, for example because it is waiting for other servers. It is still reported as ready,
    /// because an orchestrator may not start the other servers until this one is ready.
    pub is_waiting: bool,
}

impl Trouble {
    #[must_use]
    pub fn into_problem(self) -> Problem {
        let impact = if self.is_waiting {
            Impact::Degraded
        } else {
            Impact::NotReady
        };
        Problem::new(impact, ProblemKind::Server, self.reason)
    }

    /// A problem that makes a role not ready.
    pub fn new(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            is_waiting: false,
        }
    }

    /// Sets [`Trouble::is_waiting`].
    #[must_use]
    pub fn waiting(self) -> Self {
        Self {
            is_waiting: true,
            ..self
        }
    }

    /// The result of [`Monitored::trouble`] for a role with these problems.
    #[must_use]
    pub fn worst_of(problems: &ProblemList) -> Option<Self> {
        let worst = problems.failures().next()?;
        Some(Self {
            reason: worst.reason.clone(),
            is_waiting: problems.is_ready(),
        })
    }

    /// The result of [`Monitored::ready`] for a role with this trouble.
    ///
    /// # Errors
    /// The trouble's reason, unless the role is only waiting.
    pub fn readiness(trouble: Option<Self>) -> Result<(), String> {
        trouble
            .filter(|trouble| !trouble.is_waiting)
            .map_or(Ok(()), |trouble| Err(trouble.reason))
    }
}

/// The warning that a CA is given, but the operator has switched its check off.
#[must_use]
pub fn tls_warning(tls: &ClientTls) -> Option<Problem> {
    let reason = tls.unchecked_authority()?;
    Some(Problem::new(Impact::Warning, ProblemKind::Tls, reason))
}

/// A role whose health and metrics are served.
///
/// `ready`, `trouble` and `problems` describe the same health in increasing detail. A role that can fail in only one
/// way implements just `ready`, because the defaults of `trouble` and `problems` build on it.
///
/// Any other role implements all three: `problems` does the checks, `trouble` calls `Trouble::worst_of`, and `ready`
/// calls `Trouble::readiness`.
pub trait Monitored: Send + Sync + 'static {
    /// Whether the role is ready for requests.
    ///
    /// # Errors
    /// Why it is not ready, in plain text.
    fn ready(&self) -> Result<(), String>;

    /// Why the role cannot do its job, if it cannot.
    fn trouble(&self) -> Option<Trouble> {
        self.ready().err().map(Trouble::new)
    }

    /// All that is wrong with the role. `/readyz` and the metrics show this list.
    fn problems(&self) -> ProblemList {
        let mut problems = ProblemList::default();
        problems.extend(self.trouble().map(Trouble::into_problem));
        problems
    }

    /// Whether the role is the master of a broker set. `/masterz` reports this to load balancers.
    fn is_master(&self) -> bool {
        false
    }

    /// Writes the role's metrics. Runs on a thread that may block. Never called twice at the same time.
    ///
    /// # Errors
    /// Writing failed.
    fn figures(&self, series: &mut Series<'_>) -> std::fmt::Result;
}

/// Identifies the server in the labels of every metric series, as in RocketMQ 5.x.
#[derive(Debug, Clone)]
pub struct Node {
    /// Cluster; `None` if the role belongs to none.
    pub cluster: Option<String>,
    /// Type of the role: `broker`, `nameserver`, `proxy` or `filtersrv`.
    pub kind: &'static str,
    /// Name or address of the role.
    pub id: String,
}

/// The address for metrics cannot be used.
#[derive(Debug, thiserror::Error)]
#[error(
    "metrics cannot be served on {address}: {source}. Set metricsPromExporterHost and metricsPromExporterPort to an \
     address of this machine and a free port"
)]
pub struct MonitoringError {
    address: String,
    source: io::Error,
}

/// A running HTTP server for metrics and health. It ends when this is dropped.
#[derive(Debug)]
pub struct Monitoring {
    address: SocketAddr,
    shared: Arc<MonitoringState>,
    stop: CancellationToken,
}

impl Drop for Monitoring {
    fn drop(&mut self) {
        // The server's task ends some time later, but a role that restarts needs the port at once.
        *self.shared.listener.lock() = None;
        self.stop.cancel();
    }
}

struct MonitoringState {
    /// `None` once `Monitoring` has been dropped.
    listener: Mutex<Option<Listener>>,
    monitored: RwLock<Arc<dyn Monitored>>,
    labels: Vec<(String, String)>,
    /// The maximum number of series of one metric.
    series_limit: usize,
    /// The metrics for which a warning about dropped series has been logged.
    warned_metrics: Mutex<BTreeSet<String>>,
    /// Serializes requests for metrics, so that concurrent scrapes do not multiply the load.
    scrape_lock: tokio::sync::Mutex<()>,
}

impl std::fmt::Debug for MonitoringState {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Shared").finish_non_exhaustive()
    }
}

impl Monitoring {
    /// Starts the HTTP server if the configuration says so, with the TLS settings of the role.
    ///
    /// # Errors
    /// The address is in use or does not belong to this machine, or the certificate cannot be used.
    pub fn start(
        keys: &MonitoringKeys,
        (port, tls): (u16, ServerTls),
        node: Node,
        monitored: Arc<dyn Monitored>,
    ) -> Result<Option<Self>, MonitoringError> {
        match keys.exporter {
            Exporter::Disable => return Ok(None),
            Exporter::Prom => {}
            other => {
                tracing::warn!(
                    "metricsExporterType={} is not supported, there are no metrics; PROM serves them over HTTP",
                    other.text()
                );
                return Ok(None);
            }
        }
        let host = match keys.host.trim() {
            "" => keys::LOOPBACK,
            host => host,
        };
        let start_error = |source| MonitoringError {
            address: format!("{host}:{port}"),
            source,
        };
        let listener = std::net::TcpListener::bind((host, port)).map_err(start_error)?;
        let _runtime = http::runtime().map_err(start_error)?.enter();
        let listener = Listener::try_from(listener).map_err(start_error)?;
        let address = listener.local_addr().map_err(start_error)?;
        let mut labels = keys.labels.list().to_vec();
        let node_labels = [
            ("cluster", node.cluster.as_deref()),
            ("node_type", Some(node.kind)),
            ("node_id", Some(&node.id)),
        ];
        labels.extend(
            node_labels
                .into_iter()
                .filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))),
        );
        let shared = Arc::new(MonitoringState {
            listener: Mutex::new(Some(listener)),
            monitored: RwLock::new(monitored),
            labels,
            series_limit: keys.series_limit,
            warned_metrics: Mutex::default(),
            scrape_lock: tokio::sync::Mutex::new(()),
        });
        let stop = CancellationToken::new();
        let acceptor =
            HttpAcceptor::new(tls).map_err(|error| start_error(io::Error::other(error)))?;
        tracing::info!("metrics at {}://{address}/metrics", acceptor.scheme());
        tokio::spawn(http::serve(acceptor, shared.clone(), stop.clone()));
        Ok(Some(Self {
            address,
            shared,
            stop,
        }))
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Replaces the monitored role. A broker reports only the progress of its startup at first, and calls this when it
    /// has started.
    pub fn show(&self, monitored: Arc<dyn Monitored>) {
        *self.shared.monitored.write() = monitored;
    }
}

/// The warning for metrics whose series exceeded the limit. Each metric is reported only once.
fn dropped_series_warning(
    series_limit: usize,
    warned_metrics: &mut BTreeSet<String>,
    dropped_series: Vec<(String, u64)>,
) -> Option<String> {
    let unreported: Vec<String> = dropped_series
        .into_iter()
        .filter(|(name, _)| warned_metrics.insert(name.clone()))
        .map(|(name, count)| format!("{count} of {name}"))
        .collect();
    (!unreported.is_empty()).then(|| {
        format!(
            "/metrics lacks series: {}. Each topic and group has its own, and a metric has at most \
             metricsOtelCardinalityLimit={series_limit}. Set that key higher and start again, or delete topics and \
             groups that nobody needs",
            unreported.join(", ")
        )
    })
}

impl MonitoringState {
    fn warn_of_dropped_series(&self, dropped_series: Vec<(String, u64)>) {
        if let Some(warning) = dropped_series_warning(
            self.series_limit,
            &mut self.warned_metrics.lock(),
            dropped_series,
        ) {
            tracing::warn!("{warning}");
        }
    }

    fn monitored(&self) -> Arc<dyn Monitored> {
        self.monitored.read().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_without_all_their_series_are_named_once_with_the_remedy() {
        let mut warned_metrics = BTreeSet::new();
        let mut warn = |names: &[&str]| {
            let (series_limit, dropped_count) = (3, 2);
            let dropped_series = names.iter().map(|name| ((*name).to_owned(), dropped_count));
            dropped_series_warning(series_limit, &mut warned_metrics, dropped_series.collect())
        };
        let text = warn(&["messages_in", "messages_out"]).unwrap();
        for part in [
            "2 of messages_in, 2 of messages_out.",
            "metricsOtelCardinalityLimit=3. Set that key higher",
        ] {
            assert!(text.contains(part), "{text}");
        }
        assert_eq!(warn(&["messages_in"]), None);
        let text = warn(&["messages_in", "lag"]).unwrap();
        assert!(text.contains("series: 2 of lag."), "{text}");
    }
}
