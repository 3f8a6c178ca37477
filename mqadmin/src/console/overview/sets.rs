//! The tables of broker sets (a master and its slaves) on the web console's home page. They cover only clusters that
//! have a catalog, the cluster-wide record of sets and topic placement, and show whether each set has applied it.

use maud::{Markup, html};
use minimq_protocol::internal::catalog::entries::SetState;

use crate::connection::context::Context;
use crate::console::page::{Table, badge};
use crate::console::prose::with_code;
use crate::queries::catalog::{SetStatus, set_statuses};

pub(super) struct ClusterSets {
    cluster: String,
    sets: Vec<SetStatus>,
}

pub(super) async fn read(cx: &Context) -> Vec<ClusterSets> {
    let (_, clusters) = cx
        .admin
        .cluster_info_with_catalogs()
        .await
        .unwrap_or_default();
    let read = cx.map_concurrently(&clusters, async |cluster| {
        Some(ClusterSets {
            sets: set_statuses(cx, cluster).await.ok()?,
            cluster: cluster.clone(),
        })
    });
    read.await.into_iter().flatten().collect()
}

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
        .text("Problems", |set| with_code(&set.problems().join("; ")))
}

pub(super) fn tables(clusters: &[ClusterSets]) -> Markup {
    html! {
        @for ClusterSets { cluster, sets } in clusters {
            h2 { "Sets in the catalog of " (cluster) }
            (sets_table(sets))
        }
    }
}
