//! `mqadmin group delete`, which deletes the named groups, or all idle ones.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::operations::groups::delete_group;
use minimq_ops::options::times;
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::by_set::Kind;
use minimq_ops::queries::effects::failures_of_groups;
use minimq_ops::queries::lag;
use serde_json::json;

use crate::settings;
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::syntax::noun::optional_cluster;

/// How many idle groups a dry run names. A dry run precedes the confirmation prompt, so the user sees the names first.
const MAX_NAMED_GROUPS: usize = 10;

pub(crate) const DELETE: CommandSpec = CommandSpec {
    name: "group delete",
    about: "Delete consumer groups with their retries and dead letters",
    example: "group delete billing",
    confirmation: Some("deletes the consumer group with its retries and dead letters"),
    run: &Run::of(delete),
};

#[derive(Args)]
#[command(mut_arg("cluster", optional_cluster))]
struct DeleteArgs {
    /// The consumer groups
    #[arg(required_unless_present = "idle")]
    group: Vec<String>,
    /// Deletes the groups idle for this long, such as 7d, as `group list --idle` shows them
    #[arg(long, conflicts_with = "group", value_parser = times::duration)]
    idle: Option<Duration>,
    /// Deletes the offsets too; otherwise a new group of the same name continues from them
    #[arg(long)]
    with_offsets: bool,
    #[arg(short, long = "clusterName")]
    cluster: Option<String>,
}

async fn delete(cx: &Context, args: &DeleteArgs) -> Outcome {
    let target = Target::of_cluster(args.cluster.as_deref())
        .or_only_cluster(cx)
        .await?;
    let groups = match (args.idle, &args.group[..]) {
        (Some(time), _) => idle_groups(cx, &target, time).await?,
        (None, [group]) => return delete_one(cx, &target, group, args.with_offsets).await,
        (None, groups) => Vec::from_iter(BTreeSet::from_iter(groups.iter().cloned())),
    };
    let (mut deleted, mut report) = (Vec::new(), Report::default());
    let results = cx.map_concurrently(&groups, |group| {
        delete_group(cx, &target, group, args.with_offsets)
    });
    for (group, result) in groups.iter().zip(results.await) {
        report = match result {
            Ok(done) => {
                // A warning means that the group was not found.
                let was_found = done.warning.is_none();
                deleted.extend(was_found.then_some(group));
                report
                    .with_warnings(done.warning)
                    .with_failures(done.failures)
            }
            Err(failure) => report.with_failure(format!("group {group}: {}", failure.describe())),
        };
    }
    Ok(report
        .with_json(json!({ "groups": deleted }))
        .line(format!(
            "{} deleted.",
            text::count_as(deleted.len(), "group is", "groups are")
        ))
        .with_effect(effect(cx, &target, &groups).await?)
        .found_nothing(groups.is_empty()))
}

/// Only a dry run has an effect to tell, and it changes nothing before this count.
async fn effect(
    cx: &Context,
    target: &Target,
    groups: &[String],
) -> Result<Option<String>, Failure> {
    if !cx.dry_run {
        return Ok(None);
    }
    let failures = failures_of_groups(cx, &target.masters(cx).await?, groups).await;
    Ok(Some(format!("The deletion removes {failures}")))
}

/// Fails unless all masters answer, because a group may be active at any of them.
async fn idle_groups(
    cx: &Context,
    target: &Target,
    time: Duration,
) -> Result<Vec<String>, Failure> {
    let (groups, failures) = lag::idle_groups(cx, &target.masters(cx).await?, time).await?;
    if !failures.is_empty() || cx.reach.unreached_count() > 0 {
        return Err(Failure::Unreached(
            "nothing is deleted, because not every master has said which groups are idle"
                .to_owned(),
        ));
    }
    let names = Vec::from_iter(groups.into_iter().map(|group| group.group));
    if cx.dry_run && !names.is_empty() {
        let (named, others) = names.split_at(names.len().min(MAX_NAMED_GROUPS));
        let more = if others.is_empty() { "" } else { ", …" };
        let count = text::count_as(names.len(), "group is", "groups are");
        cx.reach
            .warn(format!("{count} idle: {}{more}", named.join(", ")));
    }
    Ok(names)
}

async fn delete_one(cx: &Context, target: &Target, group: &str, with_offsets: bool) -> Outcome {
    let done = delete_group(cx, target, group, with_offsets).await?;
    // A warning means that the group was not found. With `--with-offsets`, its leftover offsets may still have been
    // deleted, so that case does not count as "found nothing".
    let result_verb = if done.warning.is_some() {
        "does not exist"
    } else {
        "deleted"
    };
    Ok(
        settings::result_report(Kind::Group, group, result_verb, &done.brokers)
            .found_nothing(done.warning.is_some() && !with_offsets)
            .with_effect(effect(cx, target, &[group.to_owned()]).await?)
            .with_warnings(done.warning)
            .with_failures(done.failures),
    )
}
