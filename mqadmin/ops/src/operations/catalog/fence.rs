//! Fences a site, or opens it again.

use std::time::Duration;

use minimq_protocol::catalog::entries::{FenceEntry, SetState};
use minimq_protocol::catalog::map::Version;
use minimq_protocol::catalog::setting::Kind;
use tokio::time::{Instant, sleep};

use super::edit_catalog;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::output::text;
use crate::queries::catalog::{SetStatus, set_statuses};

/// The fence is the only catalog entry of its kind, so its name is empty.
const FENCE_NAME: &str = "";
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fence {
    Up,
    Down,
}

/// Records in the catalog that the site is fenced (`Up`) or open (`Down`).
///
/// Fails if `expected_id` is given and is not the catalog's id. Only the id tells the old site from the new one,
/// because both sites have the same `--key` and cluster name, and may have had the same address.
pub async fn set_fence(
    cx: &Context,
    cluster: &str,
    expected_id: Option<&str>,
    fence: Fence,
) -> Result<Version, Failure> {
    edit_catalog(cx, cluster, |content, edits| {
        let id = &content.version.id;
        if let Some(wanted) = expected_id.filter(|wanted| wanted != id) {
            return Err(Failure::Usage(format!(
                "nothing is changed, because this site has the catalog {id}, not {wanted}: give -n the old site's own \
                 addresses"
            )));
        }
        // An urgent change may use the catalog's reserved space.
        edits.is_urgent = true;
        match fence {
            Fence::Up => {
                let new = FenceEntry {
                    at_ms: text::now_ms(),
                    ..FenceEntry::default()
                };
                // An existing fence keeps its time.
                edits.set(FENCE_NAME, &content.get(FENCE_NAME)?.unwrap_or(new));
            }
            Fence::Down => edits.remove(Kind::Fence, FENCE_NAME),
        }
        Ok(())
    })
    .await
}

/// Waits until the masters have applied `version` of the catalog. Returns a reason for each set that has not.
pub async fn sets_behind_fence(
    cx: &Context,
    cluster: &str,
    version: &Version,
) -> Result<Vec<String>, Failure> {
    let deadline = Instant::now() + cx.common.timeout.unwrap_or(APPLY_TIMEOUT);
    loop {
        let sets = set_statuses(cx, cluster).await?;
        let behind = Vec::from_iter(sets.iter().filter_map(|set| why_behind(set, version)));
        if behind.is_empty() || Instant::now() >= deadline {
            return Ok(behind);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn why_behind(set: &SetStatus, version: &Version) -> Option<String> {
    let is_current =
        |applied: &Version| applied.id == version.id && applied.revision >= version.revision;
    let why = match &set.report {
        _ if set.state == Some(SetState::Retired) => return None,
        Ok(report) if report.applied.as_ref().is_some_and(is_current) => {
            // The set has this version, so it is behind only if it lists the fence as not fully applied.
            report.pending.get(&Kind::Fence.key(FENCE_NAME))?.clone()
        }
        Ok(report) => report
            .trouble
            .clone()
            .unwrap_or_else(|| "it is behind the catalog".to_owned()),
        Err(why) => why.clone(),
    };
    Some(format!(
        "the catalog has the change, but {} has not applied it: {why}",
        set.name
    ))
}
