//! Reads the lag of consumer groups, as a number of messages and as the age of the oldest one, with one request to each
//! master.

mod fallback;
mod summary;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use minimq_protocol::name;
use minimq_protocol::report::lag::{GroupReport, LagQuery};
pub use summary::{Lag, Trend};

use super::answers::may_be_unsupported;
use crate::connection::context::Context;
use crate::failure::Failure;

/// How long a group's oldest message may wait before the diagnosis warns.
pub const LATE_AFTER: Duration = Duration::from_secs(60);

/// False for the built-in groups of every broker.
pub fn is_user_group(group: &str) -> bool {
    !name::is_system_group(group)
        && !["TOOLS_CONSUMER", "FILTERSRV_CONSUMER", "SELF_TEST_C_GROUP"].contains(&group)
        && !group.starts_with("CID_ONS")
}

#[derive(Clone, Copy)]
pub enum Scope<'s> {
    All,
    Group(&'s str),
    /// The groups that read this topic, with their lag in this topic only.
    Topic(&'s str),
}

/// A group's lag, summed over all masters.
#[derive(Debug, Clone, Default)]
pub struct GroupLag {
    pub group: String,
    /// Whether the group is paused at any master.
    pub is_paused: bool,
    /// Client ids.
    pub members: BTreeSet<String>,
    /// Whether a worker that is no member any more is still at a message.
    pub has_busy_worker: bool,
    pub(super) masters_with_members: Vec<String>,
    pub topics: BTreeMap<String, Lag>,
    pub total: Lag,
    /// The shortest idle time that any master reports for any of the group's topics.
    min_idle_time: Option<Duration>,
}

impl GroupLag {
    pub fn state(&self) -> &'static str {
        match self.members.len() {
            _ if self.is_paused => "paused",
            0 => "offline",
            _ => "running",
        }
    }

    /// The time since the group last had a member, consumed a message, or had its offsets moved. `None` if it has
    /// members, or if the masters' release does not report this time.
    pub fn idle_time(&self) -> Option<Duration> {
        self.min_idle_time
            .filter(|_| self.members.is_empty() && !self.has_busy_worker)
    }

    pub fn is_late(&self, limit: Duration) -> bool {
        self.most_delayed_topic(limit).is_some()
    }

    /// Among the late topics (see `Lag::is_late`), the one whose oldest message has waited longest.
    pub fn most_delayed_topic(&self, limit: Duration) -> Option<(&String, &Lag)> {
        let late = self.topics.iter().filter(|(_, lag)| lag.is_late(limit));
        late.max_by_key(|(_, lag)| lag.oldest_age)
    }

    fn add(&mut self, master: &str, report: GroupReport) {
        if !report.members.is_empty() {
            self.masters_with_members.push(master.to_owned());
        }
        self.is_paused |= report.is_paused;
        self.members.extend(report.members);
        for (topic, topic_report) in report.topics {
            let idle_time = topic_report
                .idle_ms
                .map(|ms| Duration::from_millis(ms.unsigned_abs()));
            self.min_idle_time = self.min_idle_time.into_iter().chain(idle_time).min();
            self.has_busy_worker |= topic_report.has_busy_worker;
            self.total.add(&topic_report);
            self.topics.entry(topic).or_default().add(&topic_report);
        }
    }
}

/// The groups, sorted by name, and the errors of masters that did not answer. Built-in groups are left out, unless
/// `scope` names one.
pub async fn read(
    cx: &Context,
    masters: &[String],
    scope: Scope<'_>,
) -> Result<(Vec<GroupLag>, Vec<String>), Failure> {
    let mut query = LagQuery::default();
    match scope {
        Scope::All => {}
        Scope::Group(group) => query.group = Some(group.to_owned()),
        Scope::Topic(topic) => query.topic = Some(topic.to_owned()),
    }
    let query = &query;
    let (reports, failures) = cx
        .fan_out(masters, |addr| async move {
            match cx.admin.group_lags(addr, query).await {
                Err(error) if may_be_unsupported(&error) => fallback::report(cx, addr, query).await,
                answer => answer,
            }
        })
        .await?;
    let mut groups: BTreeMap<String, GroupLag> = BTreeMap::new();
    for (master, report) in reports {
        for (group, report) in report.groups {
            if query.group.is_some() || is_user_group(&group) {
                groups.entry(group).or_default().add(master, report);
            }
        }
    }
    let named = groups
        .into_iter()
        .map(|(group, lag)| GroupLag { group, ..lag });
    Ok((named.collect(), failures))
}

/// The groups that have been idle for at least `time`, the longest first. Paused groups wait on purpose, and are left
/// out.
pub async fn idle_groups(
    cx: &Context,
    masters: &[String],
    time: Duration,
) -> Result<(Vec<GroupLag>, Vec<String>), Failure> {
    let (mut groups, failures) = read(cx, masters, Scope::All).await?;
    groups.retain(|group| !group.is_paused && group.idle_time() >= Some(time));
    groups.sort_by_key(|group| Reverse(group.idle_time()));
    Ok((groups, failures))
}
