//! Serves readiness and recovery-progress metrics during startup, while the broker is still opening its store.

use std::fmt;
use std::sync::Arc;

use minimq_common::monitoring::{Monitored, Monitoring, MonitoringError, Node, Series};
use minimq_store::RecoveryProgress;

use crate::base::Mutex;
use crate::config::BrokerConfig;

/// Stands in for the broker at the monitoring endpoint until the broker has started.
#[derive(Default)]
pub(crate) struct StartupStatus {
    progress: Mutex<Option<RecoveryProgress>>,
}

impl StartupStatus {
    pub(crate) fn set_progress(&self, progress: RecoveryProgress) {
        *self.progress.lock() = Some(progress);
    }
}

impl Monitored for StartupStatus {
    fn ready(&self) -> Result<(), String> {
        Err(match *self.progress.lock() {
            None => "the broker is starting".to_owned(),
            Some(progress) => format!(
                "the broker is starting: {} % of {} bytes of the log are checked",
                progress.percent(),
                progress.total
            ),
        })
    }

    fn figures(&self, series: &mut Series<'_>) -> fmt::Result {
        let progress = *self.progress.lock();
        let (scanned, total) = progress.map_or((0, 0), |p| (p.scanned, p.total));
        let saturating_i64 = |count| i64::try_from(count).unwrap_or(i64::MAX);
        let help = "Bytes of the log that this start has looked at";
        series.one(
            "minimq_recovery_scanned_bytes",
            help,
            saturating_i64(scanned),
        )?;
        let help = "Bytes of the log that this start looks at, at most";
        series.one("minimq_recovery_total_bytes", help, saturating_i64(total))
    }
}

/// Starts the HTTP endpoint for metrics and health. `None` if no endpoint is configured.
pub(crate) fn start_monitoring(
    config: &BrokerConfig,
    status: Arc<StartupStatus>,
) -> Result<Option<Monitoring>, MonitoringError> {
    let node = Node {
        cluster: Some(config.broker.broker_cluster_name.clone()),
        kind: "broker",
        id: config.broker.broker_name.clone(),
    };
    Monitoring::start(
        &config.monitoring,
        (config.metrics_port, config.server_tls()),
        node,
        status,
    )
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;
    use std::time::Duration;

    use minimq_common::config::{Config, Sources};

    use super::*;

    #[tokio::test]
    async fn a_restart_finds_the_metrics_port_free() {
        let mut sources = Sources::default();
        sources.set_key("metricsExporterType", "PROM");
        sources.set_key(
            "metricsPromExporterPort",
            &minimq_testkit::ports::free(1).to_string(),
        );
        let config: Config<BrokerConfig> = Config::load(&sources).unwrap();
        // Dropping the first endpoint must free the port by itself: the runtime has one thread, so no other task runs
        // before the second start.
        for _ in 0..2 {
            assert!(
                start_monitoring(&config.to_arc(), Arc::default())
                    .unwrap()
                    .is_some()
            );
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_start_tells_how_far_it_is() {
        let mut sources = Sources::default();
        sources.set_key("metricsExporterType", "PROM");
        sources.set_key("metricsPromExporterPort", "0");
        let config: Config<BrokerConfig> = Config::load(&sources).unwrap();
        let status = Arc::new(StartupStatus::default());
        let monitoring = start_monitoring(&config.to_arc(), status.clone())
            .unwrap()
            .unwrap();
        let ask = |page: &str| {
            let mut stream = TcpStream::connect(monitoring.address()).unwrap();
            write!(stream, "GET {page} HTTP/1.0\r\n\r\n").unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            answer
        };
        let answer = ask("/readyz");
        assert!(answer.starts_with("HTTP/1.0 503"), "{answer}");
        assert!(answer.ends_with("the broker is starting\n"), "{answer}");
        status.set_progress(RecoveryProgress {
            scanned: 40,
            total: 100,
            records: 1,
            elapsed: Duration::ZERO,
        });
        let answer = ask("/readyz");
        assert!(answer.contains("40 % of 100 bytes"), "{answer}");
        let answer = ask("/metrics");
        for (name, value) in [("scanned", 40), ("total", 100)] {
            let has_metric = answer.lines().any(|line| {
                line.starts_with(&format!("minimq_recovery_{name}_bytes{{"))
                    && line.ends_with(&format!(" {value}"))
            });
            assert!(has_metric, "{name}: {answer}");
        }
    }
}
