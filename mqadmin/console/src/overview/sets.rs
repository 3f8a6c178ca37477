//! The home page's tables of broker sets, one for each cluster that has a catalog.

use maud::{Markup, html};
use minimq_ops::connection::context::Context;
use minimq_ops::queries::catalog::{SetStatus, set_statuses};
use minimq_protocol::catalog::entries::SetState;

use crate::page::{Table, badge};
use crate::prose::with_code_spans;

pub(super) struct ClusterSets {
    cluster: String,
    sets: Vec<SetStatus>,
}

/// Omits clusters that cannot be queried.
pub(super) async fn read(cx: &Context) -> Vec<ClusterSets> {
    let (_, clusters) = cx
        .admin
        .cluster_info_with_catalogs()
        .await
        .unwrap_or_default();
    let fetches = cx.map_concurrently(&clusters, async |cluster| {
        Some(ClusterSets {
            sets: set_statuses(cx, cluster).await.ok()?,
            cluster: cluster.clone(),
        })
    });
    fetches.await.into_iter().flatten().collect()
}

/// The column "State" says whether the catalog lists the set as active, draining or retired. "Catalog" and "Revision"
/// are the set's own report of whether it follows the catalog, and how far.
fn sets_table(sets: &[SetStatus]) -> Table<'_, SetStatus> {
    Table::of(sets)
        .text("Set", |set| &set.name)
        .nowrap("State", |set| match set.state {
            Some(state @ SetState::Active) => badge("good", state.as_str()),
            Some(state @ SetState::Draining) => badge("warn", state.as_str()),
            Some(state @ SetState::Retired) => html! { span.dim { (state.as_str()) } },
            None => badge("bad", "not joined"),
        })
        .nowrap("Catalog", |set| {
            html! { @if set.problems().is_empty() { (set.membership()) } @else { (badge("bad", set.membership())) } }
        })
        .number("Revision", SetStatus::revision)
        .text("Problems", |set| with_code_spans(&set.problems().join("; ")))
}

pub(super) fn tables(clusters: &[ClusterSets]) -> Markup {
    html! {
        @for ClusterSets { cluster, sets } in clusters {
            h2 { "Sets in the catalog of " (cluster) }
            (sets_table(sets))
        }
    }
}
