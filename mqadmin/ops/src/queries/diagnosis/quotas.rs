//! Finds the topics, groups and accounts that a quota has throttled in the last minute.

use super::{Finding, Severity, finding};
use crate::connection::context::{BrokerAddress, Context};
use crate::output::text;
use crate::queries::quotas::{Quota, quotas_at};

/// Asks the brokers in `alive`. `registered` serves only to look up their names by address. Returns the shares of the
/// disk, which `filling` reports.
pub(super) async fn examine(
    cx: &Context,
    alive: &[&BrokerAddress],
    registered: &[BrokerAddress],
    findings: &mut Vec<Finding>,
) -> Vec<Quota> {
    let addrs: Vec<String> = alive.iter().map(|broker| broker.addr.clone()).collect();
    // Ignore errors: another check reports brokers that do not answer.
    let (quotas, _failures) = quotas_at(cx, &addrs, registered).await.unwrap_or_default();
    let (disk_shares, quotas): (Vec<_>, Vec<_>) = quotas
        .into_iter()
        .partition(|quota| quota.usage.is_disk_share);
    findings.extend(
        quotas
            .iter()
            .filter(|quota| quota.is_limiting())
            .map(throttling_warning),
    );
    disk_shares
}

fn throttling_warning(quota: &Quota) -> Finding {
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
    // The suggested `mqadmin quota set` command calls an account a "user".
    let kind = match &*usage.kind {
        "account" => "user",
        kind => kind,
    };
    let warning = finding(
        Severity::Warning,
        "limited by a quota",
        format!(
            "{} {name} at {}: {key}={}",
            usage.kind,
            quota.broker_label(),
            usage.limit
        ),
        reason,
        format!(
            "if that is not intended, raise it, as with `mqadmin quota set {kind} {} {key}={} -b {}`",
            text::quoted(name),
            usage.limit.saturating_mul(2),
            quota.broker
        ),
    );
    if usage.kind == "group" {
        warning.with_group(name)
    } else {
        warning
    }
}
