//! Waits until the sets have applied a change of the catalog, and names those that have not.

use std::time::Duration;

use futures_util::future::join_all;
use minimq_client::{Error, ErrorKind};
use minimq_protocol::internal::catalog::sets::{CatalogMembership, MembershipReport};
use minimq_protocol::internal::catalog::setting::Kind;
use tokio::time::{Instant, sleep};

use crate::connection::context::Context;
use crate::connection::topology::{CatalogView, SetView};
use crate::failure::Failure;
use crate::queries::catalog::revision;
use crate::queries::health::Health;

/// Sets obey within a second. The rest is for a busy machine.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_PAUSE: Duration = Duration::from_millis(20);
/// How often a slave that lacks the change is asked whether its disk is the cause. Waiting is useless then.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The entries that a change is about. Others may be pending for reasons of their own.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'n> {
    Topic(&'n str),
    Group(&'n str),
    BrokerKey(&'n str),
    Kinds(&'n [Kind]),
}

impl Subject<'_> {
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
pub(crate) struct Applied {
    /// The addresses of the brokers that have the change. With a catalog, only masters are listed.
    pub(crate) brokers: Vec<String>,
    pub(crate) missing: Vec<String>,
}

/// Why a broker is not known to have a change.
enum Lag {
    /// It serves no clients, or does not answer.
    Away(String),
    /// It serves clients without the change.
    Behind(String),
    /// It does not tell this account, whose password may just have changed.
    Unknown(Error),
}

/// To be called when the proposer has made a change. A set that is down gets only a warning, because it catches up before it serves.
pub(crate) async fn confirm(cx: &Context, catalog: &CatalogView, subject: Subject<'_>) -> Applied {
    let mut applied = Applied::default();
    cx.reach.forget(catalog.sets.keys());
    let wanted = match cx.admin.catalog_standing(&catalog.proposer).await {
        Ok(report) if !cx.dry_run => revision(&report),
        answer => {
            match answer {
                Ok(_) => {}
                // The proposer has just accepted this account, so the refusal shows that it has the change.
                Err(error) if error.kind() == ErrorKind::Unauthenticated => {
                    if catalog.sets.len() > 1 {
                        cx.reach.warn("your own account has changed, so the other sets could not be checked: run `mqadmin cluster status` with valid credentials".to_owned());
                    }
                }
                Err(error) => cx.reach.warn(format!("the change is made, but the other sets could not be checked, which `mqadmin cluster status` does: {error}")),
            }
            applied.brokers.push(catalog.proposer.clone());
            return applied;
        }
    };
    let wait = Wait {
        cx,
        wanted,
        subject,
        deadline: Instant::now() + cx.common.timeout.unwrap_or(APPLY_TIMEOUT),
    };
    let sets = catalog.sets.iter().filter(|(_, set)| !set.is_retired());
    let lags = join_all(sets.clone().map(|(name, set)| wait.for_set(name, set))).await;
    for ((name, set), lag) in sets.zip(lags) {
        match lag {
            None => applied.brokers.extend(set.master().cloned()),
            Some(Lag::Away(reason)) => cx.reach.warn(format!(
                "{name} gets the change from the catalog when it is back: {reason}"
            )),
            Some(Lag::Behind(reason)) => applied.missing.push(format!(
                "the catalog has the change, but {name} serves without it: {reason}"
            )),
            Some(Lag::Unknown(error)) => applied.missing.push(format!(
                "the catalog has the change, but {name} could not be checked: {error}"
            )),
        }
    }
    applied
}

struct Wait<'w> {
    cx: &'w Context,
    wanted: Option<i64>,
    subject: Subject<'w>,
    deadline: Instant,
}

impl Wait<'_> {
    async fn for_set(&self, name: &str, set: &SetView) -> Option<Lag> {
        let Some(master) = set.master() else {
            return Some(match set.brokers.is_empty() {
                true => Lag::Away("none of its brokers is registered".to_owned()),
                false => Lag::Behind(
                    "its slaves may keep their settings until it has a master".to_owned(),
                ),
            });
        };
        if let Some(lag) = self.for_broker(master).await {
            return Some(lag);
        }
        for slave in set.brokers.values().filter(|addr| *addr != master) {
            if let Some(Lag::Behind(reason)) = self.for_broker(slave).await {
                self.cx.reach.warn(format!(
                    "the slave {slave} of {name} lacks the change so far: {reason}"
                ));
            }
        }
        None
    }

    async fn for_broker(&self, addr: &str) -> Option<Lag> {
        let mut disk_checked = Instant::now();
        loop {
            let report = match self.cx.admin.catalog_standing(addr).await {
                Ok(report) => report,
                Err(error) if error.code().is_some() => return Some(Lag::Unknown(error)),
                Err(error) => return Some(Lag::Away(Failure::describe_error_at(addr, &error))),
            };
            let follows = matches!(
                report.standing,
                CatalogMembership::Member | CatalogMembership::CatchingUp
            );
            if follows && revision(&report) >= self.wanted {
                return self.pending(&report);
            }
            if !follows || Instant::now() >= self.deadline {
                let reason = report
                    .trouble
                    .unwrap_or_else(|| "`mqadmin cluster status` shows its progress".to_owned());
                return Some(if report.serves {
                    Lag::Behind(reason)
                } else {
                    Lag::Away(reason)
                });
            }
            if !report.is_master && disk_checked.elapsed() >= DISK_CHECK_INTERVAL {
                disk_checked = Instant::now();
                let health = Health::of_broker(&self.cx.admin.broker_runtime(addr).await);
                if let Some(reason) = health.disk_failure() {
                    return Some(Lag::Behind(reason.to_owned()));
                }
            }
            sleep(POLL_PAUSE).await;
        }
    }

    fn pending(&self, report: &MembershipReport) -> Option<Lag> {
        let (key, reason) = report
            .pending
            .iter()
            .find(|(key, _)| self.subject.covers(key))?;
        Some(Lag::Behind(format!("{key} is pending: {reason}")))
    }
}
