//! Reports whether this broker follows the catalog. `report` answers admin tools and slaves, `progress` goes to the
//! name servers, `refusal` to clients, and `warning` to the health check.

use std::collections::BTreeMap;
use std::time::Duration;

use minimq_protocol::catalog::map::Progress;
use minimq_protocol::catalog::sets::{CatalogMembership, MembershipReport};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::report::health::{Impact, Problem, ProblemKind};
use tokio::time::Instant;

use super::Catalog;
use crate::base::Refusal;
use crate::log::Phase;

/// A failure to reach the catalog is reported only after this long, because every election among the name servers
/// causes a brief one.
const FAILURE_GRACE_PERIOD: Duration = Duration::from_secs(3);
const MAX_REPORTED_PENDING: usize = 8;
/// A topic resize pauses sends for about 35 s. After this time the resize is considered stuck or abandoned.
const MAX_EXPECTED_PAUSE: Duration = Duration::from_secs(120);
const MAX_NAMED_TOPICS: usize = 50;

impl Catalog {
    /// The membership according to the verdict. Before there is a verdict, it is inferred from the local copy.
    pub(crate) fn membership(&self) -> CatalogMembership {
        let from_verdict = self
            .view
            .lock()
            .verdict
            .as_ref()
            .map(|verdict| verdict.membership);
        from_verdict.unwrap_or_else(|| match self.local_copy().version() {
            _ if !self.is_enabled() => CatalogMembership::NoCatalog,
            Some(_) if self.log.catch_up.is_current() => CatalogMembership::Member,
            _ => CatalogMembership::CatchingUp,
        })
    }

    pub(crate) fn report(&self) -> MembershipReport {
        // Read this flag before the version. Otherwise the broker could catch up in between, and report an outdated
        // version as caught up. A slave that waits for that version would then stop waiting too early.
        let is_caught_up = self.log.catch_up.is_current();
        let pending = self.view.lock().pending.clone();
        let mut report = MembershipReport::default();
        report.applied = self.local_copy().version();
        // Apply the broker keys of the local copy now, because tools assume that the reported version is in effect.
        self.keys.refresh();
        report.knows_broker_keys = true;
        report.checks_access = self.access.is_some();
        report.is_caught_up = is_caught_up;
        report.is_master = !self.config.get().is_slave();
        report.lacks_filter_server = !self.filters.has_server();
        report.longest_hours = self.max_retention_hours();
        report.pending = pending;
        report.serves = self.log.catch_up.serves();
        report.sets = self.local_copy().broker_sets();
        report.standby_lag_ms = self.log.standby_lag().map(|lag| lag.as_millis() as i64);
        report.standing = self.membership();
        report.trouble = self.why_not_following().or_else(|| self.log.fence_notice());
        report
    }

    /// The applied version and the current problems, which each poll reports to the name servers. `None` without a
    /// local copy of the catalog.
    pub(super) fn progress(&self) -> Option<Progress> {
        let applied = self.local_copy().version()?;
        let view = self.view.lock();
        let reason = view
            .verdict
            .as_ref()
            .and_then(|verdict| verdict.reason.clone());
        let pending = view
            .pending
            .iter()
            .take(MAX_REPORTED_PENDING)
            .map(|(key, why)| format!("{key}: {why}"));
        Some(Progress::new(
            self.identity.name.clone(),
            applied,
            reason
                .into_iter()
                .chain(pending)
                .chain(view.missing_module.clone())
                .collect(),
        ))
    }

    pub(super) fn why_pending(&self, key: &str) -> Option<String> {
        self.view.lock().pending.get(key).cloned()
    }

    /// Why changes of the catalog do not reach this broker. `None` if they do, or if there is no catalog.
    pub(crate) fn why_not_following(&self) -> Option<String> {
        let phase = self.log.catch_up.state().phase;
        if phase == Phase::Current && !self.is_enabled() {
            return None;
        }
        let view = self.view.lock();
        let reason = view
            .verdict
            .as_ref()
            .and_then(|verdict| verdict.reason.clone());
        let state = match phase {
            Phase::Waiting => "this broker waits until it has caught up with the cluster's catalog",
            Phase::Stale => {
                "this broker has not caught up with the cluster's catalog, so it serves with its old settings, while \
                 filtered groups and reserve.time wait"
            }
            Phase::AdminsOnly => "this broker serves only administrators",
            Phase::Current => {
                let failure = view
                    .sync_failure
                    .as_ref()
                    .filter(|failure| failure.since.elapsed() >= FAILURE_GRACE_PERIOD);
                return reason.or_else(|| {
                    Some(format!(
                        "this broker cannot follow the cluster's catalog: {}",
                        failure?.cause
                    ))
                });
            }
        };
        let cause = reason.or_else(|| Some(view.sync_failure.as_ref()?.cause.clone()));
        Some(cause.map_or_else(|| state.to_owned(), |cause| format!("{state}: {cause}")))
    }

    /// Why this broker refuses producers and consumers. `None` if it serves them, or if the reason is a fence.
    pub(crate) fn why_closed(&self) -> Option<String> {
        self.why_not_following()
            .filter(|_| !self.log.catch_up.serves() && !self.log.catch_up.is_fenced())
    }

    /// The refusal for clients while this broker is not serving. Its kind makes them refresh the route and retry.
    pub(crate) fn refusal(&self) -> Refusal {
        let kind = match self.log.catch_up.state().phase {
            Phase::AdminsOnly => RefusalKind::StaleRoute,
            _ => RefusalKind::NotMaster,
        };
        let not_following =
            || Refusal::unavailable(kind, self.why_not_following().unwrap_or_default());
        self.log
            .refuse_while_fenced()
            .err()
            .unwrap_or_else(not_following)
    }

    /// Why this broker does not follow the catalog, or what it could not apply.
    pub(crate) fn warning(&self) -> Option<String> {
        self.why_not_following().or_else(|| self.pending_warning())
    }

    pub(crate) fn paused_topics_problem(&self) -> Option<Problem> {
        pause_problem(&self.local_copy().paused_topics())
    }

    fn pending_warning(&self) -> Option<String> {
        let view = self.view.lock();
        let Some((key, why)) = view.pending.first_key_value() else {
            return view
                .missing_module
                .clone()
                .or_else(|| view.unproposed_users.clone());
        };
        Some(match view.pending.len() {
            1 => format!("the catalog's entry {key} is pending: {why}"),
            count => format!("{count} entries of the catalog are pending, such as {key}: {why}"),
        })
    }
}

fn pause_problem(paused_since: &BTreeMap<String, Instant>) -> Option<Problem> {
    let impact = if paused_since.values().min()?.elapsed() < MAX_EXPECTED_PAUSE {
        Impact::Warning
    } else {
        Impact::Degraded
    };
    let names = paused_since
        .keys()
        .take(MAX_NAMED_TOPICS)
        .map(String::as_str);
    let mut topics = Vec::from_iter(names).join(", ");
    if paused_since.len() > MAX_NAMED_TOPICS {
        topics += &format!(" and {} more", paused_since.len() - MAX_NAMED_TOPICS);
    }
    let reason = format!(
        "sends to {topics} are paused by a resize or drain: if no mqadmin runs it, repeat that command, or undo it \
         with `mqadmin topic resize TOPIC --abort`"
    );
    Some(Problem::new(impact, ProblemKind::Catalog, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_is_a_warning_until_it_has_lasted_too_long() {
        assert_eq!(pause_problem(&BTreeMap::new()), None);
        let topic_count = MAX_NAMED_TOPICS + 2;
        let paused = BTreeMap::from_iter(
            (0..topic_count).map(|number| (format!("T{number}"), Instant::now())),
        );
        let problem = pause_problem(&paused).unwrap();
        assert_eq!(problem.impact, Impact::Warning);
        assert!(problem.reason.contains("and 2 more"), "{problem:?}");
        tokio::time::advance(MAX_EXPECTED_PAUSE).await;
        assert_eq!(pause_problem(&paused).unwrap().impact, Impact::Degraded);
    }
}
