//! Checks the catalog. A broker's errors in applying the catalog appear in that broker's health instead.

use minimq_protocol::catalog::content::Content;
use minimq_protocol::catalog::entries::TopicEntry;
use minimq_protocol::catalog::map::{MAX_CATALOG_BYTES, StatusQuery};
use minimq_protocol::catalog::setting::Kind;

use super::{Finding, KIND_NOT_EXAMINED, Severity, causes, finding};
use crate::connection::context::Context;
use crate::connection::topology::CatalogView;
use crate::failure::Failure;
use crate::output::text;
use crate::queries::answers::is_unsupported_request;
use crate::queries::catalog::read_if_any;
use crate::queries::cluster::ClusterState;

const NEARLY_FULL_BYTES: usize = MAX_CATALOG_BYTES / 5 * 4;
/// A healthy set acknowledges a catalog change within this time, even if the name servers have just elected a new
/// leader.
const LAG_TIMEOUT_MS: i64 = 5_000;

pub(super) async fn examine(
    cx: &Context,
    catalog: &CatalogView,
    state: &ClusterState,
    findings: &mut Vec<Finding>,
) {
    find_sets_of_rocketmq(cx, catalog, findings).await;
    if let Err(failure) = examine_at_leader(cx, catalog, state, findings).await {
        let (severity, kind, reason, remedy) = if failure.is_denied() {
            (
                Severity::Warning,
                KIND_NOT_EXAMINED,
                "the name servers show it only to their administrators".to_owned(),
                "use an admin account",
            )
        } else {
            (
                Severity::Error,
                "catalog away",
                failure.describe(),
                "see that more than half of the nodes or name servers run, and reach each other; until then messages \
                 flow, but no setting can change",
            )
        };
        findings.push(finding(
            severity,
            kind,
            format!("the catalog of {}", catalog.cluster),
            reason,
            remedy,
        ));
    }
}

/// Finds the sets that have not joined because they run RocketMQ. Their brokers report
/// themselves as healthy.
async fn find_sets_of_rocketmq(cx: &Context, catalog: &CatalogView, findings: &mut Vec<Finding>) {
    for (name, set) in &catalog.sets {
        if let Some(master) = set.master().filter(|_| set.state.is_none())
            && let Err(error) = cx.admin.catalog_standing(master).await
            && is_unsupported_request(&error)
        {
            findings.push(finding(
                Severity::Error,
                "set outside the catalog",
                format!("the release of {name} cannot follow a catalog"),
                "it serves with its own settings, so it may admit deleted users",
                format!(
                    "replace its brokers by those of mini-MQ, and run `mqadmin cluster join {name}`"
                ),
            ));
        }
    }
}

/// Asks the leading name server for lagging sets, the catalog's size, and partly deleted topics.
async fn examine_at_leader(
    cx: &Context,
    catalog: &CatalogView,
    state: &ClusterState,
    findings: &mut Vec<Finding>,
) -> Result<(), Failure> {
    let client = cx.admin.catalog_client(&catalog.cluster);
    // The leader waits up to `LAG_TIMEOUT_MS` for these sets to apply the latest change, and reports those that do not.
    let running_sets = state.sets.iter().filter(|set| {
        catalog.state_of(&set.name).is_some()
            && set.master().is_some()
            && !causes::is_halted_by_lost_nodes(state, set)
    });
    let mut query = StatusQuery::default();
    query.wait_ms = LAG_TIMEOUT_MS;
    query.sets = running_sets.map(|set| set.name.clone()).collect();
    let status = client.status(&query).await?;
    for set in status.lagging {
        findings.push(finding(
            Severity::Error,
            "set behind the catalog",
            format!("{set} has not applied the latest change"),
            "it may admit deleted users, and use old filters and times",
            "`mqadmin cluster status` shows what its master says",
        ));
    }
    if status.bytes >= NEARLY_FULL_BYTES as i64 {
        findings.push(finding(
            Severity::Warning,
            "catalog near its limit",
            format!(
                "the catalogs take {} of {}",
                text::size(status.bytes.unsigned_abs()),
                text::size(MAX_CATALOG_BYTES as u64)
            ),
            "a full catalog takes no new topics, groups or users",
            "delete those that are no longer used",
        ));
    }
    find_partly_deleted_topics(&read_if_any(&client).await?.unwrap_or_default(), findings);
    Ok(())
}

/// Finds topics that were deleted at only some sets. RocketMQ's tools delete a topic only at the sets that they reach.
fn find_partly_deleted_topics(content: &Content, findings: &mut Vec<Finding>) {
    for entry in content.of_kind(Kind::Topic) {
        let Some(topic) = entry
            .decode::<TopicEntry>()
            .ok()
            .filter(|topic| !topic.deleted_at.is_empty())
        else {
            continue;
        };
        let name = entry.name();
        findings.push(finding(
            Severity::Warning,
            "topic partly deleted",
            format!(
                "topic {name} was deleted at {}, and is still at {}",
                Vec::from_iter(topic.deleted_at).join(", "),
                Vec::from_iter(topic.sets.0.into_keys()).join(", ")
            ),
            "clients can still send to it, and read its old messages",
            format!("`mqadmin topic delete {name}` deletes it everywhere; any change with `mqadmin topic alter {name}` \
                     keeps it"),
        ));
    }
}
