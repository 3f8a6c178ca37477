//! `mqadmin export`, `diff` and `apply`: declarative configuration with a cluster file. `diff` and `apply` read the
//! file and the state of each broker set, and plan the changes section by section. `apply` sends them, then plans again
//! to verify that no difference is left.
//!
//! A plan's *losses* are its changes that could lose messages. `apply` makes them only with `--allow-loss`. A `path`
//! such as `["groups", name, "sets"]` is a list of YAML keys, from which the line number for an error message is found.

mod export;
mod filters;
mod format;
mod groups;
mod plan;
mod requests;
mod source;
mod state;
mod topics;
mod users;

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::json;

use self::format::ClusterFile;
use self::plan::{Change, Plan, Request};
use self::source::SourceFile;
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::operations::scaling::resize::resize_to;
use crate::output::report::Report;
use crate::output::text;

pub async fn export(cx: &Context, cluster: Option<&str>) -> Result<Report, Failure> {
    let mut state = state::read(cx, cluster, None).await?;
    state.forget_leaving_topics();
    let document = export::document(cx, &state.sets).await?;
    let text = minimq_common::yaml::to_text(&document)
        .map_err(|error| Failure::Refused(format!("cannot write YAML: {error}")))?;
    Ok(Report::new(document).paragraph(&text))
}

async fn make_plan(
    cx: &Context,
    source: &SourceFile,
    cluster: Option<&str>,
) -> Result<Plan, Failure> {
    let file: ClusterFile = source.parse()?;
    let state = state::read(cx, cluster, Some(&file)).await?;
    let sets = &state.sets;
    let mut plan = Plan {
        catalog: state.catalog.clone(),
        ..Plan::default()
    };
    // Planning a changed topic takes several requests, so topics are planned concurrently.
    let entries = Vec::from_iter(&file.topics);
    let topic_plans = cx.map_concurrently(&entries, |(name, entry)| async {
        let mut topic_plan = Plan::default();
        topics::plan(cx, &mut topic_plan, &state, name, entry).await?;
        Ok::<_, Failure>(topic_plan)
    });
    for topic_plan in topic_plans.await {
        plan.append(topic_plan?);
    }
    for (name, entry) in &file.groups {
        groups::plan(cx, &mut plan, sets, name, entry);
    }
    filters::plan(cx, &mut plan, sets, source, &file).await;
    for (name, entry) in &file.users {
        users::plan(cx, &mut plan, sets, name, entry);
    }
    users::plan_quotas(&mut plan, sets, &file);
    // Update users last: an update may change the password with which our requests are signed.
    plan.changes
        .sort_by_key(|change| matches!(change.request, Request::UpdateUser(_)));
    source.fail_if_any(
        &plan.errors,
        &format!(
            "the file has {}:",
            text::count(plan.errors.len(), "mistake")
        ),
    )?;
    Ok(plan)
}

pub async fn diff(cx: &Context, path: &Path, cluster: Option<&str>) -> Result<Report, Failure> {
    let source = SourceFile::read(path)?;
    let plan = make_plan(cx, &source, cluster).await?;
    let losses = source.describe(&plan.losses);
    Ok(changes_report(&Vec::from_iter(&plan.changes), "to make")
        .lines(
            losses
                .iter()
                .map(|loss| format!("Needs --allow-loss: {loss}")),
        )
        .wrap_json(|changes| json!({ "changes": changes, "losses": losses })))
}

pub async fn apply(
    cx: &Context,
    path: &Path,
    cluster: Option<&str>,
    allow_loss: bool,
) -> Result<Report, Failure> {
    if cx.dry_run {
        return diff(cx, path, cluster).await;
    }
    let source = SourceFile::read(path)?;
    let plan = make_plan(cx, &source, cluster).await?;
    if !allow_loss {
        source.fail_if_any(
            &plan.losses,
            "nothing is changed, because messages could be lost. If you mean that, use `mqadmin apply --allow-loss`:",
        )?;
    }
    // Ordered topics are resized first, by a separate procedure that pauses their sends to keep the order. That
    // procedure needs a catalog.
    if let Some(catalog) = &plan.catalog {
        for (topic, planned) in &plan.resizes {
            resize_to(cx, &catalog.cluster, topic, planned).await?;
        }
    }
    let mut sent = requests::send(cx, &plan).await;
    if sent.failures.is_empty() && !sent.applied.is_empty() {
        sent.failures = match make_plan(cx, &source, cluster).await {
            Ok(remaining) => remaining
                .changes
                .iter()
                .map(|change| {
                    format!(
                        "{} at {} still differs from the file",
                        change.subject,
                        change.target_name()
                    )
                })
                .collect(),
            Err(failure) => vec![format!(
                "the changes are made, but could not be checked: {}",
                failure.describe()
            )],
        };
    }
    Ok(changes_report(&sent.applied, "made")
        .wrap_json(|changes| json!({ "changes": changes, "losses": source.describe(&plan.losses) }))
        .with_failures(sent.failures))
}

/// Identical changes at several sets share a line. `summary_suffix` follows the count in the last line.
fn changes_report(changes: &[&Change], summary_suffix: &str) -> Report {
    let mut targets_by_change = BTreeMap::<_, Vec<_>>::new();
    for change in changes {
        targets_by_change
            .entry((&change.subject, change.is_new, &change.details))
            .or_default()
            .push(change.target_name());
    }
    targets_by_change
        .values_mut()
        .for_each(|targets| targets.sort_unstable());
    let mut report = Report::default();
    let mut json = Vec::new();
    for (&(subject, is_new, details), targets) in &targets_by_change {
        let sign = if is_new { '+' } else { '~' };
        let colon = if details.is_empty() { "" } else { ": " };
        report = report.line(format!(
            "{sign} {subject} at {}{colon}{}",
            targets.join(", "),
            details.join(", ")
        ));
        json.push(json!({ "subject": subject, "new": is_new, "at": targets, "details": details }));
    }
    report
        .line(format!(
            "{} {summary_suffix}",
            text::count(targets_by_change.len(), "change")
        ))
        .with_json(json.into())
}
