//! The health banner of the web console's home page. It lists the current problems of servers and consumer groups, and
//! the findings of the last background diagnosis.

use std::collections::BTreeMap;

use maud::{Markup, html};
use minimq_ops::queries::diagnosis::{Diagnosis, Finding, Severity};
use minimq_ops::queries::lag::{GroupLag, LATE_AFTER};
use minimq_ops::queries::{diagnosis, disk};

use super::snapshot::Overview;
use crate::dead_letters;
use crate::diagnoses::DiagnosisCache;
use crate::page::{age, banner, count, group_link, number, page_url};
use crate::prose::sentence;

const MAX_LISTED_PROBLEMS: usize = 8;
const MAX_LISTED_GROUPS: usize = 3;

type Problem = (Severity, Markup);

fn server_problems(overview: &Overview) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut findings = diagnosis::server_findings(&overview.state);
    // Leave out the findings that only say that this account may not examine a server.
    findings.retain(|finding| !finding.is_hidden_from_account());
    for finding in findings {
        let text = html! {
            b { bdi { (finding.subject) } ":" } " " (sentence(&finding.reason))
            br; span.dim { (sentence(&finding.remedy)) }
        };
        problems.push((finding.severity, text));
    }
    for node in overview
        .state
        .nodes()
        .filter(|node| node.problems().next().is_none())
    {
        if let Some(used) = node
            .disk_text()
            .filter(|_| node.broker.disk_usage() >= disk::HIGH_USAGE)
        {
            problems.push((
                Severity::Warning,
                html! { (node.title()) " has used " (used) " of its disk." },
            ));
        }
    }
    for server in &overview.missing_servers {
        problems.push((
            Severity::Error,
            html! { "The name servers no longer list the filter server at " (server.addr) "." },
        ));
    }
    problems
}

fn group_warning(group: &GroupLag) -> Option<Markup> {
    let link = group_link(&group.group);
    if group.is_paused {
        return Some(html! { "Group " (link) " is paused. " (group.total.sentence()) });
    }
    if group.members.is_empty() {
        return Some(
            html! { "Group " (link) " is " (count(group.total.messages, "message")) " behind, and has no members." },
        );
    }
    group
        .is_late(LATE_AFTER)
        .then(|| html! { "Group " (link) " stays behind. " (group.total.sentence()) })
}

fn group_problems(overview: &Overview) -> Vec<Problem> {
    let mut lag_warnings = overview.lagging().into_iter().filter_map(group_warning);
    let mut warnings = Vec::from_iter(lag_warnings.by_ref().take(MAX_LISTED_GROUPS));
    if let more @ 1.. = lag_warnings.count() {
        warnings.push(html! { "See also " a href="/groups?sort=lag" { (count(more as i64, "more late group")) } "." });
    }
    match &overview.dead_letters[..] {
        [] => {}
        [(group, letters)] => warnings.push(html! {
            "Group " (group) " has " a href=(dead_letters::url_of(group)) { (count(*letters, "dead letter")) } "."
        }),
        groups => warnings.push(html! {
            (count(groups.len() as i64, "group")) " have " a href="/dead-letters" { "dead letters" } "."
        }),
    }
    if let Some(reason) = overview.stats.errors.first() {
        warnings.push(html! { "Not all groups were read: " (sentence(reason)) });
    }
    if let Some(reason) = overview.dead_letter_errors.first() {
        warnings.push(html! { "Not all dead letters were counted: " (sentence(reason)) });
    }
    warnings
        .into_iter()
        .map(|text| (Severity::Warning, text))
        .collect()
}

/// Whether the home page runs this finding's check itself. The page's result is then fresher, so the cached finding is
/// left out.
fn is_rechecked_by_home_page(finding: &Finding) -> bool {
    finding.is_server_finding
        || [
            "dead letters",
            "group stays behind",
            "group without consumers",
            "group paused",
        ]
        .contains(&finding.kind)
}

/// One problem for each kind of finding.
fn diagnosis_problems(diagnosis: &Diagnosis) -> Vec<Problem> {
    let mut kinds: BTreeMap<(Severity, &str), i64> = BTreeMap::new();
    for finding in &diagnosis.findings {
        if !is_rechecked_by_home_page(finding) {
            *kinds.entry((finding.severity, finding.kind)).or_default() += 1;
        }
    }
    let mut problems = Vec::new();
    for ((severity, kind), times) in kinds {
        let text = html! {
            "The diagnosis found: " a href=(page_url("/diagnosis", &[("kind", kind)])) { (kind) }
            @if times > 1 { ", " (number(times)) " times" } "."
        };
        problems.push((severity, text));
    }
    if let Some(reason) = diagnosis.failures.first() {
        problems.push((
            Severity::Warning,
            html! { "The diagnosis is incomplete: " (sentence(reason)) },
        ));
    }
    problems
}

pub(super) fn render(overview: &Overview, diagnoses: &DiagnosisCache) -> Markup {
    let mut problems = server_problems(overview);
    problems.extend(group_problems(overview));
    let last_diagnosis = diagnoses.recent();
    match last_diagnosis.as_deref() {
        Some((_, Ok(diagnosis))) => problems.extend(diagnosis_problems(diagnosis)),
        Some((_, Err(failure))) => {
            problems.push((
                Severity::Warning,
                html! { "The diagnosis failed: " (sentence(&failure.describe())) },
            ));
        }
        None => {}
    }
    problems.sort_by_key(|(severity, _)| *severity);
    let (css_class, headline) = match problems.first() {
        Some((Severity::Error, _)) => ("bad", "The cluster has problems."),
        Some((Severity::Warning, _)) => ("warn", "The cluster is running, but needs attention."),
        None if last_diagnosis.is_some() => ("good", "All is well."),
        None => ("", "All servers are healthy."),
    };
    let details = html! {
        p { (overview.state.summary()) }
        @if !problems.is_empty() {
            ul {
                @for (_, text) in problems.iter().take(MAX_LISTED_PROBLEMS) { li { (text) } }
                @if problems.len() > MAX_LISTED_PROBLEMS {
                    li { "And " (problems.len() - MAX_LISTED_PROBLEMS) " more." }
                }
            }
        }
        p.note {
            a href="/diagnosis" { "The diagnosis" } " of consumers, replication and filters "
            @match last_diagnosis.as_deref() {
                Some((ended_ms, _)) => { "ran " (age(*ended_ms)) "." }
                None => { "is still running." }
            }
        }
    };
    banner(css_class, headline, details)
}
