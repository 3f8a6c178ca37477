//! Finds the topics, groups and accounts that a quota limits.

use super::{Finding, Severity, finding};
use crate::connection::context::{BrokerAddress, Context};
use crate::output::text;
use crate::queries::quotas::{Quota, quotas_at};

pub(super) async fn examine(
    cx: &Context,
    alive: &[&BrokerAddress],
    known: &[BrokerAddress],
    found: &mut Vec<Finding>,
) {
    let addrs: Vec<String> = alive.iter().map(|place| place.addr.clone()).collect();
    // A broker that does not answer has a finding of its own.
    let (quotas, _) = quotas_at(cx, &addrs, known).await.unwrap_or_default();
    found.extend(
        quotas
            .iter()
            .filter(|quota| quota.is_limiting())
            .map(describe),
    );
}

fn describe(quota: &Quota) -> Finding {
    let usage = &quota.usage;
    let name = &usage.name;
    let key = &usage.quota;
    let reason = if key == "consume.rate" {
        "consumers had to wait for it in the last minute, so their lag may grow".to_owned()
    } else if usage.dropped > 0 {
        let dropped = text::count_as(usage.dropped, "one-way send", "one-way sends");
        format!("it has refused sends in the last minute, and has dropped {dropped} so far")
    } else {
        "it has refused sends in the last minute".to_owned()
    };
    let kind = match &*usage.kind {
        "account" => "user",
        kind => kind,
    };
    let found = finding(
        Severity::Warning,
        "limited by a quota",
        format!(
            "{} {name} at {}: {key}={}",
            usage.kind,
            quota.place(),
            usage.limit
        ),
        reason,
        format!(
            "if that is not intended, raise it with `mqadmin quota set {kind} {name} {key}=N -b {}`",
            quota.broker
        ),
    );
    if usage.kind == "group" {
        found.of_group(name)
    } else {
        found
    }
}
