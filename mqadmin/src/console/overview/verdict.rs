//! Says whether all is well, or lists what is not.

use std::collections::BTreeMap;

use maud::{Markup, html};
use minimq_protocol::internal::health::{Impact, ProblemKind};

use super::snapshot::Overview;
use crate::console::dead_letters;
use crate::console::diagnoses::Diagnoses;
use crate::console::page::{address, age, banner, count, group_link, number};
use crate::console::prose::{plain, with_code};
use crate::queries::diagnosis::{Diagnosis, Finding, Severity};
use crate::queries::disk;
use crate::queries::health::{Health, NEEDS_ACCOUNT};
use crate::report::Colour;

/// Most problems that are listed.
const LISTED: usize = 8;

type Problem = (Severity, Markup);

fn severity(colour: Option<Colour>) -> Severity {
    match colour {
        Some(Colour::Red) => Severity::Error,
        _ => Severity::Warning,
    }
}

fn of_server(role: &str, addr: &str, state: &Health) -> Vec<Problem> {
    let line = |severity, what: &str, reason: &str| {
        let reason = plain(reason);
        let text = html! { (role) " at " (addr) " " (what) ": " (with_code(reason.trim_end_matches('.'))) "." };
        (severity, text)
    };
    match state {
        Health::Away(why) => vec![line(Severity::Error, "is unreachable", why)],
        Health::NeedsAccount => vec![line(Severity::Warning, "was not checked", NEEDS_ACCOUNT)],
        Health::Reported(list) => {
            Vec::from_iter(list.problems.iter().map(|problem| match problem.impact {
                Impact::Warning => line(Severity::Warning, "warns", &problem.reason),
                _ => line(Severity::Error, "reports a problem", &problem.reason),
            }))
        }
    }
}

fn of_servers(overview: &Overview) -> Vec<Problem> {
    let reading = &overview.reading;
    let mut problems = Vec::new();
    if reading.brokers.is_empty() {
        problems.push((
            Severity::Error,
            html! { "No broker is registered at the name servers." },
        ));
    }
    for set in &reading.sets_without_master {
        problems.push((
            Severity::Error,
            html! { "Broker set " (set) " has no master, so it accepts no messages." },
        ));
    }
    for broker in &reading.brokers {
        let role = format!("Broker {}", broker.place.broker);
        problems.extend(of_server(&role, &broker.place.addr, &broker.state));
        let warns_of_disk = broker
            .state
            .warnings()
            .any(|warning| warning.kind == ProblemKind::Disk);
        if broker.state.is_well() && broker.disk() >= disk::HIGH && !warns_of_disk {
            let used = format!("{:.0} %", broker.disk() * 100.0);
            problems.push((
                severity(broker.colour()),
                html! { (role) " at " (broker.place.addr) " has used " (used) " of its disk." },
            ));
        }
    }
    for server in &overview.servers {
        problems.extend(of_server(&server.role, &server.addr, &server.state));
    }
    problems
}

fn of_groups(overview: &Overview) -> Vec<Problem> {
    let mut warnings = Vec::new();
    for one in overview.lagging.iter().filter(|one| one.members == Some(0)) {
        warnings.push(html! {
            "Group " (group_link(&one.group)) " is " (count(one.progress.behind, "message")) " behind, and has no members."
        });
    }
    match &overview.dead_letters[..] {
        [] => {}
        [(group, letters)] => warnings.push(html! {
            "Group " (group) " has " a href=(dead_letters::address_of(group)) { (count(*letters, "dead letter")) } "."
        }),
        groups => warnings.push(html! {
            (count(groups.len() as i64, "group")) " have " a href="/dead-letters" { "dead letters" } "."
        }),
    }
    if let Some(reason) = overview.reading.errors.first() {
        warnings.push(html! { "Not all groups were read: " (plain(reason)) "." });
    }
    if let Some(reason) = overview.uncounted.first() {
        warnings.push(html! { "Not all dead letters were counted: " (plain(reason)) "." });
    }
    warnings
        .into_iter()
        .map(|text| (Severity::Warning, text))
        .collect()
}

/// Whether the page has checked this itself. Its own result is newer than the diagnosis.
fn is_superseded(finding: &Finding, overview: &Overview) -> bool {
    match (finding.kind, &finding.group) {
        ("group without consumers", Some(group)) => {
            let progress = overview.reading.groups.get(group);
            progress.is_none_or(|progress| progress.behind == 0)
                || overview.lagging.iter().any(|one| one.group == *group)
        }
        ("no master", _) => !overview.reading.sets_without_master.is_empty(),
        (kind, _) => matches!(
            kind,
            "address not reached"
                | "at risk"
                | "broker set away"
                | "cannot do its job"
                | "dead letters"
                | "name server away"
                | "no broker"
                | "not examined"
                | "proxy away"
        ),
    }
}

/// One problem for each kind of finding.
fn of_diagnosis(diagnosis: &Diagnosis, overview: &Overview) -> Vec<Problem> {
    let mut kinds: BTreeMap<(Severity, &str), i64> = BTreeMap::new();
    for finding in &diagnosis.findings {
        if !is_superseded(finding, overview) {
            *kinds.entry((finding.severity, finding.kind)).or_default() += 1;
        }
    }
    let mut problems = Vec::new();
    for ((severity, kind), times) in kinds {
        let text = html! {
            "The diagnosis found: " a href=(address("/diagnosis", &[("kind", kind)])) { (kind) }
            @if times > 1 { ", " (number(times)) " times" } "."
        };
        problems.push((severity, text));
    }
    if let Some(reason) = diagnosis.missing.first() {
        problems.push((
            Severity::Warning,
            html! { "The diagnosis is incomplete: " (plain(reason)) "." },
        ));
    }
    problems
}

pub(super) fn of(overview: &Overview, diagnoses: &Diagnoses) -> Markup {
    let mut problems = of_servers(overview);
    problems.extend(of_groups(overview));
    let recent = diagnoses.recent();
    match recent.as_deref() {
        Some((_, Ok(diagnosis))) => problems.extend(of_diagnosis(diagnosis, overview)),
        Some((_, Err(failure))) => {
            problems.push((
                Severity::Warning,
                html! { "The diagnosis failed: " (plain(&failure.describe())) "." },
            ));
        }
        None => {}
    }
    problems.sort_by_key(|(severity, _)| *severity);
    let (kind, headline) = match problems.first() {
        Some((Severity::Error, _)) => ("bad", "The cluster has problems."),
        Some((Severity::Warning, _)) => ("warn", "The cluster is running, but needs attention."),
        None if recent.is_some() => ("good", "All is well."),
        None => ("", "All servers are healthy."),
    };
    let details = html! {
        @if !problems.is_empty() {
            ul {
                @for (_, text) in problems.iter().take(LISTED) { li { (text) } }
                @if problems.len() > LISTED { li { "And " (problems.len() - LISTED) " more." } }
            }
        }
        p.note {
            a href="/diagnosis" { "The diagnosis" } " of consumers, replication and filters "
            @match recent.as_deref() {
                Some((ended_ms, _)) => { "ran " (age(*ended_ms)) "." }
                None => { "is still running." }
            }
        }
    };
    banner(kind, headline, details)
}
