//! Waits until each set has applied a change of the catalog, and reports the sets that have not.

use std::time::Duration;

use futures_util::future::join_all;
use minimq_client::{Error, ErrorKind};
use minimq_protocol::catalog::sets::{CatalogMembership, MembershipReport};
use minimq_protocol::catalog::setting::Kind;
use tokio::time::{Instant, sleep};

use crate::connection::context::Context;
use crate::connection::topology::{CatalogView, SetView};
use crate::failure::Failure;
use crate::queries::catalog::revision;
use crate::queries::health::Health;

/// Sets normally apply a change within a second, but a busy machine may need longer.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often a slave that lacks the change is checked for a disk failure, which would make waiting useless.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The catalog entries that a change affects. A broker's failure to apply any other entry is not reported.
#[derive(Clone, Copy)]
pub enum ChangedEntries<'n> {
    Topic(&'n str),
    Group(&'n str),
    BrokerKey(&'n str),
    Kinds(&'n [Kind]),
}

impl ChangedEntries<'_> {
    /// Whether the change affects this catalog key. For a topic, that includes its tombstone (`Kind::Mark`).
    fn covers(self, key: &str) -> bool {
        Kind::split(key).is_some_and(|(kind, name)| match self {
            Self::Topic(topic) => matches!(kind, Kind::Topic | Kind::Mark) && name == topic,
            Self::Group(group) => kind == Kind::Group && name == group,
            Self::BrokerKey(key) => kind == Kind::BrokerKey && name == key,
            Self::Kinds(kinds) => kinds.contains(&kind),
        })
    }
}

#[derive(Default)]
pub struct ApplyOutcome {
    /// The addresses of the brokers that have the change. With a catalog, only masters are listed.
    pub brokers: Vec<String>,
    /// A message for each set that serves clients without the change, or could not be checked.
    pub failures: Vec<String>,
}

/// Why a broker is not known to have a change.
enum NotApplied {
    /// The broker serves no clients, or does not answer.
    Unavailable(String),
    /// The broker serves clients without the change.
    Behind(String),
    /// The broker refused the status request, perhaps because the user has just changed their own password.
    Unknown(Error),
}

/// Waits for all sets to reach the catalog revision of the proposer. A set that is down causes only a warning, because
/// it catches up before it serves.
pub async fn wait_until_applied(
    cx: &Context,
    catalog: &CatalogView,
    changed: ChangedEntries<'_>,
) -> ApplyOutcome {
    let mut applied = ApplyOutcome::default();
    // Sets that are down get the change from the catalog, so the command need not report them as unreached.
    cx.reach.forget(catalog.sets.keys());
    let target_revision = match cx.admin.catalog_standing(&catalog.proposer).await {
        Ok(report) if !cx.dry_run => revision(&report),
        answer => {
            // In a dry run, or if the proposer cannot be asked, there is no revision to wait for.
            match answer {
                Ok(_) => {}
                // The proposer accepted these credentials for the change and refuses them now, so the change was to the
                // caller's own account.
                Err(error) if error.kind() == ErrorKind::Unauthenticated => {
                    if catalog.sets.len() > 1 {
                        cx.reach.warn(
                            "your own account has changed, so the other sets could not be checked: run `mqadmin \
                             cluster status` with valid credentials".to_owned(),
                        );
                    }
                }
                Err(error) => cx.reach.warn(format!(
                    "the change is made, but the other sets could not be checked, which `mqadmin cluster status` does: \
                     {error}"
                )),
            }
            applied.brokers.push(catalog.proposer.clone());
            return applied;
        }
    };
    let waiter = RevisionWaiter {
        cx,
        target_revision,
        changed,
        deadline: Instant::now() + cx.common.timeout.unwrap_or(APPLY_TIMEOUT),
    };
    let sets = catalog.sets.iter().filter(|(_, set)| !set.is_retired());
    let outcomes = join_all(
        sets.clone()
            .map(|(name, set)| waiter.wait_for_set(name, set)),
    )
    .await;
    for ((name, set), not_applied) in sets.zip(outcomes) {
        match not_applied {
            None => applied.brokers.extend(set.master().cloned()),
            Some(NotApplied::Unavailable(reason)) => cx.reach.warn(format!(
                "{name} gets the change from the catalog when it is back: {reason}"
            )),
            Some(NotApplied::Behind(reason)) => applied.failures.push(format!(
                "the catalog has the change, but {name} serves without it: {reason}"
            )),
            Some(NotApplied::Unknown(error)) => applied.failures.push(format!(
                "the catalog has the change, but {name} could not be checked: {error}"
            )),
        }
    }
    applied
}

struct RevisionWaiter<'w> {
    cx: &'w Context,
    target_revision: Option<i64>,
    changed: ChangedEntries<'w>,
    deadline: Instant,
}

impl RevisionWaiter<'_> {
    /// Waits for the master and then the slaves. `None` if the master has the change; a lagging slave causes only a
    /// warning.
    async fn wait_for_set(&self, name: &str, set: &SetView) -> Option<NotApplied> {
        let Some(master) = set.master() else {
            return Some(match set.brokers.is_empty() {
                true => NotApplied::Unavailable("none of its brokers is registered".to_owned()),
                false => NotApplied::Behind(
                    "its slaves may keep their settings until it has a master".to_owned(),
                ),
            });
        };
        if let Some(not_applied) = self.wait_for_broker(master).await {
            return Some(not_applied);
        }
        for slave in set.brokers.values().filter(|addr| *addr != master) {
            if let Some(NotApplied::Behind(reason)) = self.wait_for_broker(slave).await {
                self.cx.reach.warn(format!(
                    "the slave {slave} of {name} lacks the change so far: {reason}"
                ));
            }
        }
        None
    }

    /// `None` once the broker has applied the change.
    async fn wait_for_broker(&self, addr: &str) -> Option<NotApplied> {
        let mut disk_checked = Instant::now();
        loop {
            let report = match self.cx.admin.catalog_standing(addr).await {
                Ok(report) => report,
                // An error with a response code is a refusal; without one, the broker did not answer.
                Err(error) if error.code().is_some() => return Some(NotApplied::Unknown(error)),
                Err(error) => {
                    return Some(NotApplied::Unavailable(Failure::describe_error_at(
                        addr, &error,
                    )));
                }
            };
            let follows_catalog = matches!(
                report.standing,
                CatalogMembership::Member | CatalogMembership::CatchingUp
            );
            if follows_catalog && revision(&report) >= self.target_revision {
                return self.find_unapplied_entry(&report);
            }
            // Keep waiting for a slave that has no catalog yet. Its master follows the catalog, and the slave learns of
            // the catalog a moment later.
            let will_follow = follows_catalog
                || !report.is_master && report.standing == CatalogMembership::NoCatalog;
            if !will_follow || Instant::now() >= self.deadline {
                let reason = report
                    .trouble
                    .unwrap_or_else(|| "`mqadmin cluster status` shows its progress".to_owned());
                return Some(if report.serves {
                    NotApplied::Behind(reason)
                } else {
                    NotApplied::Unavailable(reason)
                });
            }
            if !report.is_master && disk_checked.elapsed() >= DISK_CHECK_INTERVAL {
                disk_checked = Instant::now();
                let health = Health::of_broker(&self.cx.admin.broker_runtime(addr).await);
                if let Some(reason) = health.disk_failure() {
                    return Some(NotApplied::Behind(reason.to_owned()));
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A broker at the target revision has received all entries, but lists as `pending` any that it failed to apply.
    /// Returns `Behind` if a pending entry belongs to this change.
    fn find_unapplied_entry(&self, report: &MembershipReport) -> Option<NotApplied> {
        let (key, reason) = report
            .pending
            .iter()
            .find(|(key, _)| self.changed.covers(key))?;
        Some(NotApplied::Behind(format!("{key} is pending: {reason}")))
    }
}
