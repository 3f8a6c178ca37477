//! Renders the result of a web console action, or the requests that a dry run would have sent.

use maud::{Markup, html};
use minimq_client::UnconfirmedReason;
use minimq_client::admin::PlannedRequest;
use minimq_ops::output::dry_run;

use super::page::{Table, banner, count};
use super::prose::sentence;

#[derive(Default)]
pub(super) struct ActionResult {
    summary: Markup,
    /// Whether the group whose offsets were changed has members. `None` if the action changed no offsets.
    is_group_online: Option<bool>,
    warnings: Vec<String>,
    failures: Vec<String>,
}

impl ActionResult {
    pub(super) fn new(summary: Markup) -> Self {
        Self {
            summary,
            ..Self::default()
        }
    }

    pub(super) fn with_group_online(mut self, is_online: bool) -> Self {
        self.is_group_online = Some(is_online);
        self
    }

    pub(super) fn with_warnings(mut self, warnings: impl IntoIterator<Item = String>) -> Self {
        self.warnings.extend(warnings);
        self
    }

    pub(super) fn with_failures(mut self, failures: impl IntoIterator<Item = String>) -> Self {
        self.failures.extend(failures);
        self
    }

    /// For an action that sent a message: adds a failure if the master stored it, but did not flush or replicate it as
    /// its settings require.
    pub(super) fn with_unconfirmed(self, reason: Option<UnconfirmedReason>) -> Self {
        let problem = match reason {
            None => return self,
            Some(UnconfirmedReason::FlushTimeout) => {
                "The broker did not flush the message to its disk in time."
            }
            Some(UnconfirmedReason::SlaveTimeout) => "No slave confirmed the message in time.",
            Some(UnconfirmedReason::NoSlave) => {
                "No slave is in sync, so the message is on one disk only."
            }
        };
        self.with_failures([problem.to_owned()])
    }

    pub(super) fn banner(&self) -> Markup {
        let details = html! {
            p { (self.summary) }
            @match self.is_group_online {
                Some(true) => { p { "The group's members may take 10 s to follow." } }
                Some(false) => { p { "No member is connected. The next member starts from there." } }
                None => {}
            }
            @for warning in &self.warnings { p { b { "Note: " } (sentence(warning)) } }
            @if !self.failures.is_empty() { ul { @for failure in &self.failures { li { (sentence(failure)) } } } }
        };
        if self.failures.is_empty() {
            banner("good", "Done.", details)
        } else {
            banner("warn", "Only partly done.", details)
        }
    }
}

pub(super) fn dry_run_result(requests: &[PlannedRequest]) -> Markup {
    let table = Table::of(requests)
        .nowrap("Server", |request| &request.addr)
        .text("Request", |request| {
            html! { code { (dry_run::name(request.code)) } }
        })
        .text("Content", |request| {
            html! {
                code {
                    @for (name, value) in &request.fields { (name) "=" (dry_run::masked(name, value)) " " }
                    (dry_run::masked_body(&request.body))
                }
            }
        });
    let details = html! {
        p {
            "This console was started with " code { "--dry-run" } "."
            @if !requests.is_empty() { " Otherwise it would have sent " (count(requests.len() as i64, "request")) "." }
        }
    };
    html! {
        (banner("", "Nothing was changed.", details))
        @if !requests.is_empty() { (table) }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_message_that_lacks_its_copy_is_not_called_done() {
        let page = ActionResult::default()
            .with_unconfirmed(Some(UnconfirmedReason::NoSlave))
            .banner()
            .into_string();
        assert!(
            page.contains("Only partly done.") && page.contains("on one disk only"),
            "{page}"
        );
    }

    #[test]
    fn a_dry_run_shows_no_secrets() {
        let mut request = PlannedRequest::default();
        request.addr = "broker".to_owned();
        request.code = 25;
        request.fields = vec![("secretKey".to_owned(), "s3cret".to_owned())];
        request.body = "traceOn=true\ntls.server.keyPassword=s3cret".to_owned();
        let page = dry_run_result(&[request]).into_string();
        assert!(
            page.contains("traceOn=true") && !page.contains("s3cret"),
            "{page}"
        );
    }
}
