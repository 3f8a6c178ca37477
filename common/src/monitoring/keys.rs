//! Configuration keys for metrics and health checks, named as in `BrokerConfig` of RocketMQ 5.3.3.

use crate::config::{Reading, Value};

pub(super) const LOOPBACK: &str = "127.0.0.1";

crate::config_enum! {
    /// How metrics are exported.
    pub enum Exporter {
        /// Metrics are not exported.
        Disable = "DISABLE",
        /// Prometheus gets them over HTTP.
        Prom = "PROM",
        /// Not supported: RocketMQ 5.x sends metrics to an OpenTelemetry collector.
        OtlpGrpc = "OTLP_GRPC",
        /// Not supported: RocketMQ 5.x writes metrics to its log.
        Log = "LOG",
    }
}

crate::config! {
    /// Keys of monitoring, the same for every role but for the port.
    pub struct MonitoringKeys {
        /// `PROM` serves `/metrics` for Prometheus, `/healthz` and `/readyz`. `DISABLE` serves none of them.
        exporter: Exporter = Exporter::Disable, "metricsExporterType", important;
        /// Address on which metrics are served. Change it if Prometheus runs on another machine.
        host: String = LOOPBACK.into(), "metricsPromExporterHost", important;
        /// Labels that are added to every series, for example `region:eu,rack:7`.
        labels: Labels = Labels::default(), "metricsLabel";
        /// Maximum number of series per metric. Further series are omitted, with a warning.
        series_limit: usize = 50_000, "metricsOtelCardinalityLimit", range(1..=10_000_000);
    }
}

/// The label names that built-in metrics use. `metricsLabel` must not repeat them.
pub(super) const RESERVED_LABELS: [&str; 37] = [
    "broker_id",
    "broker_name",
    "class_name",
    "clean",
    "cluster",
    "consume_mode",
    "consumer_group",
    "is_long_polling",
    "is_retry",
    "is_system",
    "language",
    "le",
    "level",
    "message_type",
    "metric",
    "mismatch_hint",
    "mismatch_path",
    "mismatch_type",
    "node_id",
    "node_type",
    "problem_impact",
    "problem_kind",
    "protocol_type",
    "quantile",
    "queue_id",
    "quota_key",
    "quota_owner",
    "quota_owner_kind",
    "request_code",
    "response_code",
    "result",
    "slave",
    "storage_medium",
    "storage_path",
    "storage_type",
    "topic",
    "version",
];

/// Additional labels, as pairs of name and value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Labels(Vec<(String, String)>);

impl Labels {
    #[must_use]
    pub fn list(&self) -> &[(String, String)] {
        &self.0
    }
}

fn is_valid_label_name(name: &str) -> bool {
    !name.starts_with(|first: char| first.is_ascii_digit())
        && !name.starts_with("__")
        && !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

impl Value for Labels {
    const EXPECTED: &'static str =
        "labels as in region:eu,rack:7; names of letters, digits and _ that no series has yet";

    fn parse(text: &str, _reading: Reading) -> Result<Self, String> {
        let mut labels: Vec<(String, String)> = Vec::new();
        let pairs = text.split(',').map(str::trim);
        for pair in pairs.filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once(':').ok_or(Self::EXPECTED)?;
            let (name, value) = (name.trim(), value.trim());
            let is_duplicate = labels.iter().any(|(known, _)| known == name);
            if is_duplicate || !is_valid_label_name(name) || RESERVED_LABELS.contains(&name) {
                return Err(Self::EXPECTED.to_owned());
            }
            labels.push((name.to_owned(), value.to_owned()));
        }
        Ok(Self(labels))
    }

    fn show(&self) -> Option<String> {
        let pairs = self.0.iter().map(|(name, value)| format!("{name}:{value}"));
        Some(pairs.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_pairs_whose_names_no_series_has() {
        let parsed = |text| Labels::parse(text, Reading::Start).map(|labels| labels.0);
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(parsed(""), Ok(vec![]));
        assert_eq!(
            parsed("region:eu, rack:a:7,"),
            Ok(vec![pair("region", "eu"), pair("rack", "a:7")])
        );
        for bad in [
            "region", "topic:x", "a:1,a:2", ":x", "1a:x", "__a:x", "a-b:x", "ü:x",
        ] {
            assert!(parsed(bad).is_err(), "{bad}");
        }
    }
}
