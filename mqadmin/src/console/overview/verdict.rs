//! Says whether all is well, or lists what is not.

use std::collections::BTreeMap;

use maud::{Markup, html};

use super::snapshot::Overview;
use crate::console::dead_letters;
use crate::console::diagnoses::Diagnoses;
use crate::console::page::{address, age, banner, count, group_link, number};
use crate::console::prose::{plain, sentence};
use crate::queries::diagnosis::{self, Diagnosis, Finding, Severity};
use crate::queries::disk;
use crate::queries::lag::{GroupLag, LATE_AFTER};

/// Most problems that are listed.
const LISTED: usize = 8;
const LISTED_GROUPS: usize = 3;

type Problem = (Severity, Markup);

fn of_servers(overview: &Overview) -> Vec<Problem> {
    let mut problems = Vec::new();
    for found in diagnosis::of_servers(&overview.state) {
        let text = html! {
            b { bdi { (found.what) } ":" } " " (sentence(&found.reason))
            br; span.dim { (sentence(&found.remedy)) }
        };
        problems.push((found.severity, text));
    }
    for node in overview
        .state
        .nodes()
        .filter(|node| node.problems().next().is_none())
    {
        if let Some(used) = node
            .disk_text()
            .filter(|_| node.broker.disk() >= disk::HIGH)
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

fn of_group(group: &GroupLag) -> Option<Markup> {
    let link = group_link(&group.group);
    if group.members.is_empty() {
        return Some(
            html! { "Group " (link) " is " (count(group.total.messages, "message")) " behind, and has no members." },
        );
    }
    group
        .is_late(LATE_AFTER)
        .then(|| html! { "Group " (link) " stays behind. " (group.total.sentence()) })
}

fn of_groups(overview: &Overview) -> Vec<Problem> {
    let mut late = overview.lagging().into_iter().filter_map(of_group);
    let mut warnings = Vec::from_iter(late.by_ref().take(LISTED_GROUPS));
    if let more @ 1.. = late.count() {
        warnings.push(html! { "See also " a href="/groups?sort=lag" { (count(more as i64, "more late group")) } "." });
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
fn is_superseded(finding: &Finding) -> bool {
    finding.is_of_servers
        || [
            "dead letters",
            "group stays behind",
            "group without consumers",
            "not examined",
        ]
        .contains(&finding.kind)
}

/// One problem for each kind of finding.
fn of_diagnosis(diagnosis: &Diagnosis) -> Vec<Problem> {
    let mut kinds: BTreeMap<(Severity, &str), i64> = BTreeMap::new();
    for finding in &diagnosis.findings {
        if !is_superseded(finding) {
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
        Some((_, Ok(diagnosis))) => problems.extend(of_diagnosis(diagnosis)),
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
        p { (overview.state.summary()) }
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
