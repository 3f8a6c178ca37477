//! Reads a cluster's catalog, and how far each set has applied it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use minimq_protocol::body::MASTER_ID;
use minimq_protocol::catalog::content::Content;
use minimq_protocol::catalog::entries::SetState;
use minimq_protocol::catalog::map::Read;
use minimq_protocol::catalog::sets::{CatalogMembership, MembershipReport};
use minimq_remoting::CatalogClient;

use crate::connection::context::{Context, brokers_in};
use crate::failure::Failure;

/// Long enough for the name servers to elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// A client for the cluster's catalog. It ignores `--dry-run`, so callers must check `cx.dry_run` before they write.
pub fn client(cx: &Context, cluster: &str) -> CatalogClient {
    cx.admin
        .catalog_client(cluster)
        .retrying_for(cx.common.timeout.unwrap_or(LEADER_TIMEOUT))
}

pub async fn read_if_any(client: &CatalogClient) -> Result<Option<Content>, Failure> {
    let update = client.read(&Read::default()).await?;
    Ok(update.version.is_some().then(|| {
        let mut content = Content::default();
        content.update(update);
        content
    }))
}

pub async fn read(cx: &Context, cluster: &str) -> Result<Content, Failure> {
    read_if_any(&client(cx, cluster)).await?.ok_or_else(|| {
        Failure::Refused(format!(
            "cluster {cluster} has no catalog: `mqadmin cluster init` makes one"
        ))
    })
}

pub struct SetStatus {
    pub name: String,
    /// `None` if the catalog does not have the set.
    pub state: Option<SetState>,
    /// The master's report, or why it could not be read.
    pub report: Result<MembershipReport, String>,
}

/// Asks each set's master for its standing. The catalog itself is not read, so this also works after the name servers
/// have lost it.
pub async fn set_statuses(cx: &Context, cluster: &str) -> Result<Vec<SetStatus>, Failure> {
    // Unlike `cluster_info`, this call also names the sets that have recently lost their last broker.
    let (info, _) = cx.admin.cluster_info_with_catalogs().await?;
    let mut masters = brokers_in(&info, Some(cluster))?;
    masters.retain(|broker| broker.id == MASTER_ID);
    let answers = cx.map_concurrently(&masters, async |master| {
        let report = cx.admin.catalog_standing(&master.addr).await;
        (
            &master.broker_name,
            report.map_err(|error| Failure::describe_error_at(&master.addr, &error)),
        )
    });
    let mut reports = BTreeMap::from_iter(answers.await);
    // Take the sets' states from the best copy of the catalog: prefer masters that follow the catalog, then the highest
    // revision.
    let best_report = reports.values().flatten().max_by_key(|report| {
        (
            report.standing == CatalogMembership::Member,
            revision(report),
        )
    });
    let set_entries = best_report
        .map(|report| report.sets.clone())
        .unwrap_or_default();
    let set_names = info
        .cluster_addr_table
        .get(cluster)
        .into_iter()
        .flatten()
        .chain(set_entries.keys());
    let statuses = BTreeSet::from_iter(set_names)
        .into_iter()
        .map(|name| SetStatus {
            name: name.clone(),
            state: set_entries.get(name).map(|entry| entry.state),
            report: reports
                .remove(name)
                .unwrap_or_else(|| Err("it has no master".to_owned())),
        });
    Ok(statuses.collect())
}

/// The revision that the broker has applied. If the catalog has been recreated, this may still be a revision of the old
/// one.
pub fn revision(report: &MembershipReport) -> Option<i64> {
    report.applied.as_ref().map(|version| version.revision)
}

impl SetStatus {
    pub fn revision(&self) -> Option<i64> {
        self.report.as_ref().ok().and_then(revision)
    }

    pub fn membership(&self) -> &'static str {
        self.report
            .as_ref()
            .map_or("away", |report| report.standing.as_str())
    }

    pub fn has_lost_catalog(&self) -> bool {
        self.report
            .as_ref()
            .is_ok_and(|report| report.standing == CatalogMembership::Lost)
    }

    /// Describes the set's problems, including the catalog entries that it could not apply yet. Being unreachable is no
    /// problem for a retired set.
    pub fn problems(&self) -> Vec<String> {
        match &self.report {
            Ok(report) => {
                let pending = report
                    .pending
                    .iter()
                    .map(|(key, reason)| format!("{key} is pending: {reason}"));
                report.trouble.iter().cloned().chain(pending).collect()
            }
            Err(_) if self.state == Some(SetState::Retired) => Vec::new(),
            Err(reason) => vec![reason.clone()],
        }
    }
}
