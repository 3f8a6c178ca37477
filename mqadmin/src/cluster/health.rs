//! `mqadmin cluster health`, also called `cluster health`: prints the nodes of a cluster and the findings of
//! `queries::diagnosis`.

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::output::report::{Colour, Report};
use minimq_ops::output::text;
use minimq_ops::queries::diagnosis::{
    Blocker, Diagnosis, Finding, Severity, Thresholds, diagnose_cluster,
};
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::node_table;

pub(crate) const HEALTH: CommandSpec = CommandSpec {
    name: "cluster health",
    about: "Find the problems of a cluster, each with its effect and remedy",
    example: "cluster health",
    confirmation: None,
    run: &Run::of(diagnose),
};

const MAX_PRINTED_PER_KIND: usize = 10;

#[derive(Args)]
struct ClusterDiagnoseArgs {
    /// Only this cluster's brokers
    #[arg(short, long = "clusterName")]
    cluster: Option<String>,
    #[command(flatten)]
    limits: Thresholds,
    /// Exits with status 4 if any finding is an error
    #[arg(long)]
    check: bool,
    /// Prints all findings of a kind, instead of the first ten
    #[arg(long)]
    all: bool,
}

async fn diagnose(cx: &Context, args: &ClusterDiagnoseArgs) -> Outcome {
    let Diagnosis {
        state,
        broker_count,
        findings,
        // Findings about servers that the account may not examine.
        hidden,
        failures,
    } = diagnose_cluster(cx, args.cluster.as_deref(), args.limits).await?;
    let json: Vec<_> = findings
        .iter()
        .map(|finding| {
            let mut json = json!({
                "severity": match finding.severity { Severity::Error => "error", Severity::Warning => "warning" },
                "kind": finding.kind, "what": finding.subject, "reason": finding.reason, "remedy": finding.remedy,
            });
            if let Some(Blocker { queue, offset, id, keys }) = &finding.blocker {
                json["message"] = json!({
                    "group": finding.group,
                    "topic": queue.topic,
                    "broker": queue.broker_name,
                    "queueId": queue.queue_id,
                    "offset": offset,
                    "id": id,
                    "keys": keys,
                });
            }
            json
        })
        .collect();
    let report = node_table::text_report(&state).line("");
    let report = report.with_json(json!({
        "brokers": broker_count,
        "findings": json,
        "notExamined": Vec::from_iter(hidden.iter().map(|finding| &finding.subject)),
    }));
    let mut report = node_table::with_json_fields(report, &state);
    let limit = if args.all {
        usize::MAX
    } else {
        MAX_PRINTED_PER_KIND
    };
    for same_kind in findings.chunk_by(|a, b| (a.severity, a.kind) == (b.severity, b.kind)) {
        report = same_kind.iter().take(limit).fold(report, with_finding);
        if let Some(next) = same_kind.get(limit) {
            report = report.line(format!(
                "And {} more of the kind \"{}\"; --all prints them.",
                same_kind.len() - limit,
                next.kind
            ));
        }
    }
    for finding in &hidden {
        report = report.line(format!(
            "Not examined: {}: {}",
            finding.subject, finding.reason
        ));
    }
    if findings.is_empty() {
        let checked = text::count(broker_count, state.noun());
        let (colour, line) = if !failures.is_empty() {
            (
                Colour::Yellow,
                "The check is incomplete, so the cluster's health is unknown.".to_owned(),
            )
        } else if !hidden.is_empty() {
            (
                Colour::Green,
                "No problem was found in what this account may see.".to_owned(),
            )
        } else {
            (Colour::Green, format!("All is well: {checked} checked."))
        };
        report = report.coloured_line(colour, line);
    }
    // Count `hidden` too, so that `--check` does not pass with servers unexamined.
    let errors = findings
        .iter()
        .chain(&hidden)
        .filter(|finding| finding.severity == Severity::Error)
        .count();
    if errors > 0 && args.check {
        report = report.with_failure(format!("errors found: {errors}"));
    }
    Ok(report.with_failures(failures))
}

fn with_finding(report: Report, finding: &Finding) -> Report {
    let (colour, label) = match finding.severity {
        Severity::Error => (Colour::Red, "ERROR"),
        Severity::Warning => (Colour::Yellow, "WARN"),
    };
    report
        .coloured_line(
            colour,
            format!("{label} {}: {}", finding.kind, finding.subject),
        )
        .line(format!("  why:    {}", finding.reason))
        .line(format!("  remedy: {}", finding.remedy))
}
