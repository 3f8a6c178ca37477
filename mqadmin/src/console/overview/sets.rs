//! The state of each broker set of the clusters that have a catalog.

use maud::{Markup, html};
use minimq_protocol::internal::catalog::entries::SetState;

use crate::console::page::{Column, badge, number, table};
use crate::console::prose::with_code;
use crate::context::Context;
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
    let read = cx.all(&clusters, async |cluster| {
        Some(ClusterSets {
            sets: set_statuses(cx, cluster).await.ok()?,
            cluster: cluster.clone(),
        })
    });
    read.await.into_iter().flatten().collect()
}

fn row(set: &SetStatus) -> Vec<Markup> {
    let problems = set.problems();
    vec![
        html! { (set.name) },
        match set.state {
            Some(state @ SetState::Active) => badge("good", state.as_str()),
            Some(state @ SetState::Draining) => badge("warn", state.as_str()),
            Some(state @ SetState::Retired) => html! { span.dim { (state.as_str()) } },
            None => badge("bad", "not joined"),
        },
        html! { @if problems.is_empty() { (set.standing()) } @else { (badge("bad", set.standing())) } },
        html! { @if let Some(revision) = set.revision() { (number(revision)) } },
        with_code(&problems.join("; ")),
    ]
}

pub(super) fn tables(clusters: &[ClusterSets]) -> Markup {
    let columns = [
        Column::Text("Set"),
        Column::Whole("State"),
        Column::Whole("Standing"),
        Column::Number("Revision"),
        Column::Text("Problems"),
    ];
    html! {
        @for ClusterSets { cluster, sets } in clusters {
            h2 { "Sets in the catalog of " (cluster) }
            (table(&columns, sets.iter().map(row)))
        }
    }
}
