//! The diagnosis page. A diagnosis may take many seconds, so it runs in the background. A request waits briefly for the
//! result, and otherwise returns a page that reloads itself.

use std::rc::Rc;

use maud::{Markup, html};
use minimq_ops::failure::Failure;
use minimq_ops::output::text;
use minimq_ops::queries::diagnosis::{Diagnosis, Finding, Severity, Thresholds, diagnose_cluster};
use tokio::task::spawn_local;

use super::page::{
    Fields, Page, age, badge, banner, count, empty, group_link, number, page_url, paginate,
};
use super::prose::sentence;
use super::site::Site;

/// Maximum number of findings of each kind on the page that shows all kinds.
const MAX_FINDINGS_PER_KIND: usize = 5;
const RELOAD_AFTER_SECONDS: u32 = 2;

pub(super) async fn refresh_if_stale(site: &Rc<Site>) {
    if site.diagnoses.needs_refresh() {
        start_diagnosis(site);
        site.diagnoses.wait().await;
    }
}

fn start_diagnosis(site: &Rc<Site>) {
    if site.diagnoses.is_running.replace(true) {
        return;
    }
    site.diagnoses.is_outdated.set(false);
    let site = site.clone();
    spawn_local(async move {
        let only_cluster = None;
        let diagnosis = diagnose_cluster(&site.cx.fresh(), only_cluster, Thresholds::DEFAULT).await;
        site.diagnoses
            .last
            .replace(Some((text::now_ms(), diagnosis)));
        site.diagnoses.is_running.set(false);
        site.diagnoses.ended.notify_waiters();
    });
}

/// The text before and after the first occurrence of `name` that is not part of a longer word.
fn split_at_name<'t>(text: &'t str, name: &str) -> Option<(&'t str, &'t str)> {
    text.match_indices(name)
        .map(|(at, _)| (&text[..at], &text[at + name.len()..]))
        .find(|(before, after)| {
            !before.ends_with(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric)
        })
}

fn finding_text(finding: &Finding) -> Markup {
    let group = finding.group.as_deref();
    match group.and_then(|group| Some((group, split_at_name(&finding.subject, group)?))) {
        Some((group, (before, after))) => html! { (before) (group_link(group)) bdi { (after) } },
        None => html! { bdi { (finding.subject) } },
    }
}

/// Renders `shown`, a subset of the `count` findings of one kind. Adjacent findings with the same reason and remedy
/// share one explanation.
fn render_kind_section(count: usize, shown: &[&Finding]) -> Markup {
    let causes = shown.chunk_by(|a, b| (&a.reason, &a.remedy) == (&b.reason, &b.remedy));
    let content = html! {
        @if let Some(first) = shown.first() {
            h2 {
                @match first.severity {
                    Severity::Error => (badge("bad", "Error")),
                    Severity::Warning => (badge("warn", "Warning")),
                }
                " " (first.kind)
                @if count > 1 { ", " (number(count as i64)) " times" }
            }
        }
        @for same_cause in causes {
            ul.found { @for finding in same_cause { li { (finding_text(finding)) } } }
            @if let Some(finding) = same_cause.first() {
                p { b { "Why: " } (sentence(&finding.reason)) }
                p { b { "Remedy: " } (sentence(&finding.remedy)) }
                @if let (Some(group), Some(blocker)) = (&finding.group, &finding.blocker) {
                    div.actions { (super::one_queue::skip_links(group, &blocker.queue, blocker.offset)) }
                }
            }
        }
    };
    html! { section.card { (content) } }
}

/// Renders the first few findings of each kind, or all findings of the selected kind.
fn render_findings(diagnosis: &Diagnosis, fields: &Fields) -> Markup {
    let requested_kind = fields.get("kind");
    let mut findings: Vec<&Finding> = diagnosis
        .findings
        .iter()
        .filter(|finding| requested_kind.is_empty() || finding.kind == requested_kind)
        .collect();
    let order = |finding: &Finding| (finding.severity, finding.kind);
    findings
        .sort_by(|a, b| (order(a), &a.reason, &a.subject).cmp(&(order(b), &b.reason, &b.subject)));
    if !requested_kind.is_empty() {
        let (shown, page_links) = paginate(&findings, fields, "/diagnosis", &["kind"]);
        return html! {
            @if findings.is_empty() {
                (empty("The last diagnosis has no finding of this kind."))
            } @else {
                (render_kind_section(findings.len(), shown))
            }
            (page_links)
            p { a href="/diagnosis" { "Show all findings" } }
        };
    }
    html! {
        @if findings.is_empty() && diagnosis.failures.is_empty() {
            (banner("good", "No problems were found.", html! {
                p {
                    "The diagnosis checked " (count(diagnosis.broker_count as i64, diagnosis.state.noun()))
                    ", and all groups and filters."
                }
            }))
        }
        @for part in &diagnosis.hidden { p.dim { "Not examined with this account: " bdi { (part.subject) } "." } }
        @for same_kind in findings.chunk_by(|a, b| order(a) == order(b)) {
            (render_kind_section(same_kind.len(), same_kind.get(..MAX_FINDINGS_PER_KIND).unwrap_or(same_kind)))
            @if let Some(finding) = same_kind.get(MAX_FINDINGS_PER_KIND) {
                p {
                    a href=(page_url("/diagnosis", &[("kind", finding.kind)])) {
                        "Show all " (number(same_kind.len() as i64))
                    }
                }
            }
        }
    }
}

pub(super) async fn page(site: &Rc<Site>, fields: &Fields) -> Result<Page, Failure> {
    let diagnoses = &site.diagnoses;
    // A page for one kind of finding does not start a new diagnosis. The user came to it from the page with all kinds,
    // and expects the same findings.
    if diagnoses.needs_refresh() && fields.get("kind").is_empty() || !fields.get("again").is_empty()
    {
        start_diagnosis(site);
    }
    diagnoses.wait().await;
    let mut page = Page::new("/diagnosis", "Diagnosis", html! {});
    let last = diagnoses.last.borrow();
    page.body = match &*last {
        _ if diagnoses.is_running.get() => {
            let refresh = ("refresh", fields.get("refresh"));
            let kind = ("kind", fields.get("kind"));
            page.redirect = Some((
                RELOAD_AFTER_SECONDS,
                page_url("/diagnosis", &[kind, refresh]),
            ));
            html! {
                (banner("", "The diagnosis is running.", html! {
                    p { "Checking whether consumers make progress can take ten seconds." }
                }))
                p { a href="/diagnosis" { "Show the result" } }
            }
        }
        None => {
            return Err(Failure::NotFound(
                "there is no diagnosis yet: open /diagnosis".to_owned(),
            ));
        }
        Some((_, Err(failure))) => return Ok(Page::failed(failure)),
        Some((ended_ms, Ok(diagnosis))) => {
            page.notices = diagnosis.failures.clone();
            html! {
                (render_findings(diagnosis, fields))
                div.actions {
                    a.button href="/diagnosis?again=1" { "Diagnose again" }
                    span.dim { "This diagnosis ran " (age(*ended_ms)) "." }
                }
            }
        }
    };
    Ok(page)
}
