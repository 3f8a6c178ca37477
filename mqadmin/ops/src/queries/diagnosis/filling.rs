//! Finds a topic that is about to fill a disk, or that its broker refuses for that reason.

use minimq_protocol::report::usage::UsageQuery;
use minimq_protocol::settings::attributes::LOG_BYTES;

use super::{Finding, Master, Severity, disks, finding};
use crate::connection::context::Context;
use crate::output::text;
use crate::queries::cluster::Node;
use crate::queries::disk::Forecast;
use crate::queries::quotas::Quota;

const KIND: &str = "topic fills the disk";
/// A growing topic is reported once it takes 1/`WARNING_DIVISOR` of the space available to the log.
const WARNING_DIVISOR: u64 = 4;
/// The suggested quota is 1/`QUOTA_DIVISOR` of that space, or the topic's current size if that is larger.
const QUOTA_DIVISOR: u64 = 2;

pub(super) async fn examine(
    cx: &Context,
    nodes: &[&Node],
    masters: &[Master<'_>],
    disk_shares: &[Quota],
    findings: &mut Vec<Finding>,
) {
    for master in masters {
        let Some(node) = nodes.iter().find(|node| node.addr() == master.address.addr) else {
            continue;
        };
        let used_up = disk_shares.iter().find(|share| {
            share.addr == node.addr() && share.usage.stored >= Some(share.usage.limit)
        });
        let stats = node.broker.stats.as_ref().ok();
        if let Some(share) = used_up {
            findings.push(refused_topic(node, share));
        } else if let Some(forecast) = stats.and_then(Forecast::of) {
            findings.extend(filling_topics(cx, master, forecast).await);
        }
    }
}

fn refused_topic(master: &Node, share: &Quota) -> Finding {
    let size = text::size(share.usage.stored.unwrap_or(0).unsigned_abs());
    finding(
        Severity::Error,
        KIND,
        format!("topic {} at {}: ~{size}", share.usage.name, share.broker),
        "it holds most of the log, and the disk is nearly full. Its sends are refused until its oldest log files \
         expire, so that other topics go on",
        disks::free_space_remedy(master),
    )
}

async fn filling_topics(cx: &Context, master: &Master<'_>, forecast: Forecast) -> Vec<Finding> {
    let capacity = forecast.log_bytes.saturating_add(forecast.room_bytes);
    let threshold = capacity / WARNING_DIVISOR;
    // A full disk (`room_bytes == 0`) has a finding of its own.
    if forecast.log_bytes < threshold
        || forecast.room_bytes == 0
        || forecast.time_until_full().is_none()
    {
        return Vec::new();
    }
    let report = cx
        .admin
        .topic_usage(&master.address.addr, &UsageQuery::default())
        .await;
    let filling = report.unwrap_or_default().topics.into_iter().filter_map(|(topic, usage)| {
        let bytes = (usage.bytes + usage.purged_bytes).unsigned_abs();
        let quota = LOG_BYTES.number_in(&master.topics.get(&topic)?.attributes);
        let is_limited = quota.is_some_and(|quota| quota.unsigned_abs() < capacity);
        let is_growing = usage.rate > 0.0;
        (bytes >= threshold && is_growing && !is_limited).then(|| {
            finding(
                Severity::Warning,
                KIND,
                format!(
                    "topic {topic} at {}: ~{} of {}",
                    master.address.broker_name,
                    text::size(bytes),
                    text::size(capacity)
                ),
                format!(
                    "it still grows, and all topics share the disk. {}",
                    forecast.summary_text().trim_end_matches('.')
                ),
                format!(
                    "enlarge the disk, or stop the topic sooner than its broker would: `mqadmin quota set topic {} log.bytes={}`",
                    text::quoted(&topic),
                    bytes.max(capacity / QUOTA_DIVISOR)
                ),
            )
        })
    });
    filling.collect()
}
