//! The diagnosis page. A diagnosis may take many seconds, so it runs in the background and the page shows its last result.

use std::rc::Rc;

use maud::{Markup, html};
use tokio::task::spawn_local;

use super::page::{
    Fields, Page, address, age, badge, banner, count, empty, group_link, number, part,
};
use super::prose::sentence;
use super::site::Site;
use crate::failure::Failure;
use crate::output::text;
use crate::queries::diagnosis::{Diagnosis, Finding, Limits, Severity, look};

/// Most findings of each kind, on the page that shows all kinds.
const FIRST: usize = 5;

pub(super) async fn renew_if_old(site: &Rc<Site>) {
    if site.diagnoses.is_old() {
        begin(site);
        site.diagnoses.wait().await;
    }
}

fn begin(site: &Rc<Site>) {
    if site.diagnoses.is_running.replace(true) {
        return;
    }
    site.diagnoses.is_outdated.set(false);
    let site = site.clone();
    spawn_local(async move {
        let found = look(&site.cx.fresh(), None, Limits::DEFAULT).await;
        site.diagnoses.last.replace(Some((text::now_ms(), found)));
        site.diagnoses.is_running.set(false);
        site.diagnoses.ended.notify_waiters();
    });
}

/// The text before and after the first place where a name is not part of a longer one.
fn split_at_name<'t>(text: &'t str, name: &str) -> Option<(&'t str, &'t str)> {
    text.match_indices(name)
        .map(|(at, _)| (&text[..at], &text[at + name.len()..]))
        .find(|(before, after)| {
            !before.ends_with(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric)
        })
}

/// The text of a finding, with a link to its group.
fn what(one: &Finding) -> Markup {
    let group = one.group.as_deref();
    match group.and_then(|group| Some((group, split_at_name(&one.what, group)?))) {
        Some((group, (before, after))) => html! { (before) (group_link(group)) bdi { (after) } },
        None => html! { bdi { (one.what) } },
    }
}

/// Some of the `count` findings of one kind. Findings with the same reason are grouped, so that it appears once.
fn section(count: usize, shown: &[&Finding]) -> Markup {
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
        @for alike in causes {
            ul.found { @for one in alike { li { (what(one)) } } }
            @if let Some(one) = alike.first() {
                p { b { "Why: " } (sentence(&one.reason)) }
                p { b { "Remedy: " } (sentence(&one.remedy)) }
                @if let (Some(group), Some(blocker)) = (&one.group, &one.blocker) {
                    div.actions { (super::one_queue::skip_links(group, &blocker.queue, blocker.offset)) }
                }
            }
        }
    };
    html! { section.card { (content) } }
}

/// The first findings of each kind, or all findings of the selected kind.
fn findings(found: &Diagnosis, fields: &Fields) -> Markup {
    let wanted = fields.get("kind");
    let all = found.findings.iter();
    let mut all: Vec<&Finding> = all
        .filter(|one| wanted.is_empty() || one.kind == wanted)
        .collect();
    let order = |one: &Finding| (one.severity, one.kind);
    all.sort_by(|a, b| (order(a), &a.reason, &a.what).cmp(&(order(b), &b.reason, &b.what)));
    if !wanted.is_empty() {
        let (shown, others) = part(&all, fields, "/diagnosis", &["kind"]);
        return html! {
            @if all.is_empty() { (empty("The last diagnosis has no finding of this kind.")) } @else { (section(all.len(), shown)) }
            (others)
            p { a href="/diagnosis" { "Show all findings" } }
        };
    }
    html! {
        @if all.is_empty() && found.missing.is_empty() {
            (banner("good", "No problems were found.", html! { p { "The diagnosis checked " (count(found.brokers as i64, found.state.noun())) ", and all groups and filters." } }))
        }
        @for kind in all.chunk_by(|a, b| order(a) == order(b)) {
            (section(kind.len(), kind.get(..FIRST).unwrap_or(kind)))
            @if let Some(one) = kind.get(FIRST) {
                p { a href=(address("/diagnosis", &[("kind", one.kind)])) { "Show all " (number(kind.len() as i64)) } }
            }
        }
    }
}

pub(super) async fn page(site: &Rc<Site>, fields: &Fields) -> Result<Page, Failure> {
    let diagnoses = &site.diagnoses;
    // Links to further findings stay with the result that they belong to.
    if diagnoses.is_old() && fields.get("kind").is_empty() || !fields.get("again").is_empty() {
        begin(site);
    }
    diagnoses.wait().await;
    let mut page = Page::new("/diagnosis", "Diagnosis", html! {});
    let last = diagnoses.last.borrow();
    page.body = match &*last {
        _ if diagnoses.is_running.get() => {
            let refresh = ("refresh", fields.get("refresh"));
            let kind = ("kind", fields.get("kind"));
            page.next = Some((2, address("/diagnosis", &[kind, refresh])));
            html! {
                (banner("", "The diagnosis is running.", html! { p { "Checking whether consumers make progress can take ten seconds." } }))
                p { a href="/diagnosis" { "Show the result" } }
            }
        }
        None => {
            return Err(Failure::NotFound(
                "there is no diagnosis yet: open /diagnosis".to_owned(),
            ));
        }
        Some((_, Err(failure))) => return Ok(Page::failed(failure)),
        Some((ended, Ok(found))) => {
            page.notices = found.missing.clone();
            html! {
                (findings(found, fields))
                div.actions { a.button href="/diagnosis?again=1" { "Diagnose again" } span.dim { "This diagnosis ran " (age(*ended)) "." } }
            }
        }
    };
    Ok(page)
}
