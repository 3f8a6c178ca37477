//! Prometheus metrics of quotas.

use std::fmt;

use minimq_common::monitoring::Series;
use minimq_protocol::body::QuotaUsage;

use crate::services::Broker;

/// A counter's metric name, its help text, and the function that reads its value.
type CounterSpec = (&'static str, &'static str, fn(&QuotaUsage) -> i64);

const COUNTERS: [CounterSpec; 3] = [
    (
        "minimq_quota_used",
        "Messages or bytes that counted against a quota",
        |quota| quota.used,
    ),
    (
        "minimq_quota_limited_requests",
        "Requests that a quota refused or held",
        |quota| quota.limited,
    ),
    (
        "minimq_quota_dropped_requests",
        "One-way sends that a quota dropped",
        |quota| quota.dropped,
    ),
];

fn labels(quota: &QuotaUsage) -> [(&str, &str); 3] {
    [
        ("quota_owner_kind", &quota.kind),
        ("quota_owner", &quota.name),
        ("quota_key", &quota.quota),
    ]
}

pub(super) fn write_metrics(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let quotas = broker.quotas.usage(|_owner_kind, _owner_name| true);
    for (name, help, value) in COUNTERS {
        let mut family = series.family(name, help)?;
        for quota in &quotas {
            family.add(labels(quota), value(quota).unsigned_abs())?;
        }
    }
    let mut family = series.family(
        "minimq_quota_stored_bytes",
        "Estimated bytes in the log of a topic with the quota log.bytes",
    )?;
    for quota in &quotas {
        if let Some(bytes) = quota.stored {
            family.add(labels(quota), bytes)?;
        }
    }
    drop(family);
    let mut family = series.family(
        "minimq_quota_limit",
        "Messages or bytes that a quota allows per second, or bytes in the log",
    )?;
    quotas
        .iter()
        .try_for_each(|quota| family.add(labels(quota), quota.limit))
}
