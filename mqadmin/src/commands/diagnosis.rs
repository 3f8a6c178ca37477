//! `clusterDiagnose`: finds problems of a cluster, and says why they matter and what to do. `groups` finds problems
//! of consumer groups, `replicas` those of slaves.

use serde_json::json;

use crate::command::{CommandSpec, Kind, Outcome, long, optional};
use crate::context::Context;
use crate::queries::diagnosis::{Blocker, Diagnosis, Severity, look};
use crate::report::{Colour, Report};
use crate::text;

/// Clocks that differ by more seconds are reported. Brokers report their time in whole seconds.
const CLOCK_APART_S: &str = "5";
/// A member that has messages and finishes none for this many seconds is reported.
const STUCK_S: &str = "10";

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "clusterDiagnose",
    about: "Find the problems of a cluster, each with its effect and remedy",
    example: "clusterDiagnose",
    options: &[
        optional('c', "clusterName", "Only this cluster's brokers"),
        long(
            "clock",
            Kind::Default(CLOCK_APART_S),
            "Seconds by which clocks may differ",
        ),
        long(
            "stuck",
            Kind::Default(STUCK_S),
            "Seconds in which a member that holds messages has to finish one",
        ),
        long(
            "check",
            Kind::Flag,
            "Ends with status 4 if there is an error",
        ),
    ],
    danger: None,
    run: |cx| Box::pin(diagnose(cx)),
}];

async fn diagnose(cx: &Context) -> Outcome {
    let Diagnosis {
        brokers,
        findings: found,
        missing,
    } = look(cx).await?;
    let json: Vec<_> = found
        .iter()
        .map(|one| {
            let mut json = json!({
                "severity": match one.severity { Severity::Error => "error", Severity::Warning => "warning" },
                "kind": one.kind, "what": one.what, "reason": one.reason, "remedy": one.remedy,
            });
            if let Some(Blocker { queue, offset, id, keys }) = &one.blocker {
                json["message"] = json!({
                    "group": one.group, "topic": queue.topic, "broker": queue.broker_name, "queueId": queue.queue_id,
                    "offset": offset, "id": id, "keys": keys,
                });
            }
            json
        })
        .collect();
    let mut report = Report::new(json!({ "brokers": brokers, "findings": json }));
    for one in &found {
        let (colour, mark) = match one.severity {
            Severity::Error => (Colour::Red, "ERROR"),
            Severity::Warning => (Colour::Yellow, "WARN"),
        };
        report = report
            .painted(colour, format!("{mark} {}: {}", one.kind, one.what))
            .line(format!("  why:    {}", one.reason))
            .line(format!("  remedy: {}", one.remedy));
    }
    if found.is_empty() {
        report = report.painted(
            Colour::Green,
            format!(
                "{} looked at, nothing found",
                text::count(brokers, "broker")
            ),
        );
    }
    let errors = found
        .iter()
        .filter(|one| one.severity == Severity::Error)
        .count();
    if errors > 0 && cx.flag("check") {
        report = report.partly(format!("errors found: {errors}"));
    }
    Ok(report.missing(missing))
}
