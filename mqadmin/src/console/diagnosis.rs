//! The diagnosis page. A diagnosis may take many seconds, so it runs in the background and the page shows its last result.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use maud::{Markup, html};
use tokio::sync::Notify;
use tokio::task::spawn_local;

use super::page::{Fields, Page, address, badge, count, group_link, number, part};
use super::server::Site;
use crate::failure::Failure;
use crate::queries::diagnosis::{Diagnosis, Finding, Severity, look};
use crate::text;

/// How long the page waits for a diagnosis that is running.
const MAX_WAIT: Duration = Duration::from_secs(1);
/// A result older than this is replaced by a new diagnosis.
const MAX_AGE_MS: i64 = 60_000;
/// Most findings of each kind, on the page that shows all kinds.
const FIRST: usize = 5;

/// The last diagnosis, and whether one is running.
#[derive(Default)]
pub(super) struct Diagnoses {
    is_running: Cell<bool>,
    /// End of the last diagnosis, ms since 1970, and its result.
    last: RefCell<Option<(i64, Result<Diagnosis, Failure>)>>,
    ended: Notify,
}

fn begin(site: &Rc<Site>) {
    if site.diagnoses.is_running.replace(true) {
        return;
    }
    let site = site.clone();
    spawn_local(async move {
        let found = async {
            let (_, cx) = super::command(&site.cx, &["clusterDiagnose".to_owned()])?;
            look(&cx).await
        };
        let found = found.await;
        site.diagnoses.last.replace(Some((text::now_ms(), found)));
        site.diagnoses.is_running.set(false);
        site.diagnoses.ended.notify_waiters();
    });
}

/// Escapes a text and shows spans between backticks as code. An unpaired backtick stays as it is.
fn with_code(text: &str) -> Markup {
    let pieces: Vec<&str> = text.split('`').collect();
    html! {
        @for (at, piece) in pieces.iter().enumerate() {
            @if at % 2 == 0 { (piece) }
            @else if at + 1 == pieces.len() { "`" (piece) }
            @else { code { (piece) } }
        }
    }
}

/// The text of a finding, with a link to its group.
fn what(one: &Finding) -> Markup {
    let group = one.group.as_deref();
    match group.and_then(|group| Some((group, one.what.split_once(group)?))) {
        Some((group, (before, after))) => html! { (before) (group_link(group)) bdi { (after) } },
        None => html! { bdi { (one.what) } },
    }
}

/// Some of the `count` findings of one kind. Findings with the same reason are grouped, so that it appears once.
fn section(count: usize, shown: &[&Finding]) -> Markup {
    let causes = shown.chunk_by(|a, b| (&a.reason, &a.remedy) == (&b.reason, &b.remedy));
    html! {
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
                p { b { "Why: " } (with_code(&one.reason)) }
                p { b { "Remedy: " } (with_code(&one.remedy)) }
                @if let (Some(group), Some(blocker)) = (&one.group, &one.blocker) {
                    p { (super::one_queue::skip_links(group, &blocker.queue, blocker.offset)) }
                }
            }
        }
    }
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
            (section(all.len(), shown))
            (others)
            p { a href="/diagnosis" { "All kinds" } }
        };
    }
    html! {
        @if all.is_empty() {
            p { (badge("good", "No problems")) " found with " (count(found.brokers as i64, "broker")) ", their groups and filters." }
        }
        @for kind in all.chunk_by(|a, b| order(a) == order(b)) {
            (section(kind.len(), kind.get(..FIRST).unwrap_or(kind)))
            @if let Some(one) = kind.get(FIRST) {
                p { a href=(address("/diagnosis", &[("kind", one.kind)])) { "All " (number(kind.len() as i64)) } }
            }
        }
    }
}

pub(super) async fn page(site: &Rc<Site>, fields: &Fields) -> Result<Page, Failure> {
    let diagnoses = &site.diagnoses;
    let is_old = match &*diagnoses.last.borrow() {
        Some((ended, _)) => text::now_ms() - ended > MAX_AGE_MS,
        None => true,
    };
    let ended = diagnoses.ended.notified();
    // Links to further findings stay with the result that they belong to.
    if is_old && fields.get("kind").is_empty() || !fields.get("again").is_empty() {
        begin(site);
    }
    if diagnoses.is_running.get() {
        let _ = tokio::time::timeout(MAX_WAIT, ended).await;
    }
    let mut page = Page::new("/diagnosis", "Diagnosis", html! {});
    let last = diagnoses.last.borrow();
    page.body = match &*last {
        _ if diagnoses.is_running.get() => {
            let refresh = ("refresh", fields.get("refresh"));
            page.next = Some((2, address("/diagnosis", &[refresh])));
            html! {
                p role="status" { "The diagnosis is running. It takes ten seconds if it has to check whether consumers make progress." }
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
                p { "As of " (text::time_or_na(*ended)) ". " a href="/diagnosis?again=1" { "Diagnose again" } }
            }
        }
    };
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_in_backticks_become_escaped_code() {
        for (text, expected) in [
            ("", ""),
            ("`a` or `b`", "<code>a</code> or <code>b</code>"),
            ("<i> `<b> &`", "&lt;i&gt; <code>&lt;b&gt; &amp;</code>"),
            ("`a` and `<b>", "<code>a</code> and `&lt;b&gt;"),
        ] {
            assert_eq!(with_code(text).into_string(), expected);
        }
    }
}
