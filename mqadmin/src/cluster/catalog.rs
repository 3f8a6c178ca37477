//! `mqadmin cluster init`, `cluster join` and `cluster status`, which manage the catalog.

use std::collections::BTreeMap;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::{Target, cluster_or_only};
use minimq_ops::failure::Failure;
use minimq_ops::operations::catalog::applied::{ChangedEntries, wait_until_applied};
use minimq_ops::operations::catalog::init::{Init, Origin};
use minimq_ops::operations::catalog::join::read_candidate;
use minimq_ops::operations::catalog::merge::{CATALOG, Difference};
use minimq_ops::output::columns::{Column, formatted_cell, plain_cell};
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::output::text;
use minimq_ops::queries::catalog::{SetStatus, set_statuses};
use minimq_protocol::catalog::entries::SetState;
use minimq_protocol::catalog::map::{MAX_CATALOG_BYTES, Reason, Status, StatusQuery, Version};
use minimq_protocol::catalog::setting::Kind;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const INIT: CommandSpec = CommandSpec {
    name: "cluster init",
    about: "Merge the settings of all broker sets into a catalog, or rebuild a lost catalog",
    example: "cluster init --prefer broker-a",
    confirmation: Some("moves the settings into a catalog, which cannot be undone"),
    run: &Run::of(init),
};

pub(crate) const JOIN: CommandSpec = CommandSpec {
    name: "cluster join",
    about: "Add a broker set to the catalog, and merge its settings",
    example: "cluster join broker-b --prefer catalog",
    confirmation: None,
    run: &Run::of(join),
};

pub(crate) const STATUS: CommandSpec = CommandSpec {
    name: "cluster status",
    about: "Show the catalog's revision, and the state of each set",
    example: "cluster status",
    confirmation: None,
    run: &Run::of(status),
};

#[derive(Args, Default)]
struct ClusterArgs {
    /// The cluster; needed only if there are several
    #[arg(short, long = "clusterName", alias = "cluster")]
    cluster: Option<String>,
}

#[derive(Args, Default)]
struct InitArgs {
    #[command(flatten)]
    scope: ClusterArgs,
    /// The sets whose values win conflicts, in order of priority, separated by ,
    #[arg(long, value_delimiter = ',')]
    prefer: Vec<String>,
    /// The sets to leave out and join later, separated by ,
    #[arg(long, value_delimiter = ',')]
    without: Vec<String>,
}

#[derive(Args)]
struct JoinArgs {
    /// The set's brokerName
    set: String,
    /// Whose value wins a conflict: catalog, or the name of the set
    #[arg(long)]
    prefer: Option<String>,
}

async fn init(cx: &Context, args: &InitArgs) -> Outcome {
    let cluster = &cluster_or_only(cx, args.scope.cluster.as_deref()).await?;
    let outcome = Init {
        cluster,
        prefer: &args.prefer,
        without: &args.without,
    }
    .run(cx)
    .await?;
    let verb = if cx.dry_run { "would be" } else { "is" };
    let result = match &outcome.origin {
        Origin::Merged => format!("the catalog of {cluster} {verb} created"),
        Origin::Rebuilt(source) => {
            format!("the catalog of {cluster} {verb} rebuilt from the copy of {source}")
        }
        Origin::Existing => format!("the catalog of {cluster} already exists"),
    };
    let joined_line = (!outcome.joined.is_empty() && !cx.dry_run)
        .then(|| format!("joined: {}", outcome.joined.join(", ")));
    Ok(
        merge_report(cx, &outcome.version, &outcome.differences, &outcome.joined)
            .line(result)
            .lines(joined_line)
            .with_failures(outcome.failures),
    )
}

async fn join(cx: &Context, JoinArgs { set, prefer }: &JoinArgs) -> Outcome {
    if prefer
        .as_ref()
        .is_some_and(|prefer| prefer != CATALOG && prefer != set)
    {
        return Err(Failure::Usage(format!(
            "--prefer must be {CATALOG} or {set}"
        )));
    }
    let candidate = read_candidate(cx, set).await?;
    let outcome = candidate.join(cx, prefer.as_slice()).await?;
    let target = Target {
        broker: Some(set.clone()),
        cluster: None,
    };
    let apply_failures = match target.catalog(cx).await? {
        Some(catalog) => {
            wait_until_applied(cx, &catalog, ChangedEntries::Kinds(Kind::ALL))
                .await
                .failures
        }
        None => Vec::new(),
    };
    let result = match (candidate.is_member(), cx.dry_run) {
        (true, _) => "is a member of",
        (false, true) => "would join",
        (false, false) => "has joined",
    };
    Ok(merge_report(
        cx,
        &outcome.version,
        &outcome.differences,
        std::slice::from_ref(set),
    )
    .with_failures(apply_failures)
    .line(format!(
        "{set} {result} the catalog of {}",
        candidate.master.cluster
    )))
}

fn merge_report(
    cx: &Context,
    version: &Version,
    differences: &[Difference],
    joined: &[String],
) -> Report {
    let joined = if cx.dry_run { &[] } else { joined };
    Report::new(json!({ "id": version.id, "revision": version.revision, "joined": joined, "differences": differences }))
        .lines(differences.iter().map(Difference::to_string))
}

const SET_COLUMNS: &[Column<SetStatus>] = &[
    ("Set", "set", |set| plain_cell(&*set.name)),
    ("State", "state", |set| {
        plain_cell(set.state.map(SetState::as_str))
    }),
    ("Catalog", "standing", |set| {
        let words = match set.membership() {
            "member" => "follows it",
            "noCatalog" => "has none",
            "catchingUp" => "catching up",
            "outside" => "must join",
            other => other,
        };
        formatted_cell(set.membership(), words)
    }),
    ("Revision", "revision", |set| plain_cell(set.revision())),
    ("Problems", "problems", |set| {
        let problems = set.problems();
        formatted_cell(problems.clone(), problems.join("; "))
            .colour_row_if(!problems.is_empty(), Colour::Red)
    }),
];

async fn status(cx: &Context, args: &ClusterArgs) -> Outcome {
    let cluster = &cluster_or_only(cx, args.cluster.as_deref()).await?;
    let sets = set_statuses(cx, cluster).await?;
    let (status, failure) = match cx
        .admin
        .catalog_client(cluster)
        .status(&StatusQuery::default())
        .await
    {
        // If the name servers do not support catalogs, the cluster simply has none. Any other refusal is a failure.
        Err(refusal) if refusal.reason != Reason::Unsupported => (Status::default(), Some(refusal)),
        answer => (answer.unwrap_or_default(), None),
    };
    let version = status.version.as_ref();
    let report = Report::new(json!({
        "cluster": cluster,
        "id": version.map(|version| &version.id),
        "revision": version.map(|version| version.revision),
        "entries": version.map(|_| status.entries),
        "bytes": version.map(|_| status.bytes),
    }));
    let report = match (version, failure) {
        (Some(Version { id, revision, .. }), _) => report.line(format!(
            "catalog {id} of {cluster}: revision {revision}, {}, {} of {}",
            text::count_as(status.entries, "entry", "entries"),
            text::size(status.bytes.unsigned_abs()),
            text::size(MAX_CATALOG_BYTES as u64)
        )),
        (None, Some(refusal)) => {
            report.with_failure(format!("the catalog could not be read: {refusal}"))
        }
        // The name servers have no catalog, but a set still has its copy.
        (None, None) if sets.iter().any(|set| set.revision().is_some()) => {
            report.with_failure(format!(
                "the name servers have lost the catalog of {cluster}: `mqadmin cluster init` rebuilds it"
            ))
        }
        (None, None) => report.line(format!(
            "{cluster} has no catalog: `mqadmin cluster init` makes one"
        )),
    };
    let has_lost_changes = version.is_some() && sets.iter().any(SetStatus::has_lost_catalog);
    let report = report.with_failures(has_lost_changes.then(|| {
        format!("the name servers have lost the latest changes of {cluster}: `mqadmin cluster init` rebuilds the \
                 catalog")
    }));
    let standby_lags_ms = BTreeMap::from_iter(
        sets.iter()
            .filter_map(|set| Some((&set.name, set.report.as_ref().ok()?.standby_lag_ms?))),
    );
    let report = report
        .lines(standby_lags_ms.iter().map(|(set, ms)| {
            format!(
                "the standby of {set} is {:.1} s behind",
                *ms as f64 / 1000.0
            )
        }))
        .with_field("standbyLagMillis", json!(standby_lags_ms));
    Ok(report.section("sets", Report::default().columns(&sets, SET_COLUMNS)))
}
