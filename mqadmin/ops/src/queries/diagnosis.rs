//! The cluster diagnosis. Each submodule checks one area, usually in a function `examine`, and yields a `Finding` for
//! each problem.
//!
//! A set is *halted* if lost nodes have left it without a master, or with too few members to accept sends.

mod archive;
mod catalog;
mod causes;
mod clocks;
mod dedup;
mod deployed;
mod disks;
mod drift;
mod dropped;
mod filling;
mod group_settings;
mod groups;
mod member_keys;
mod nodes;
mod proxies;
mod quotas;
mod replicas;
mod reported;
mod roles;
mod stuck;
mod transactions;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use minimq_protocol::body::{
    MASTER_ID, MessageQueue, MixedMember, SubscriptionGroupConfig, TopicConfig,
};
use minimq_protocol::perm;

use super::cluster::{ClusterState, Node};
use super::lag::LATE_AFTER;
use super::losses;
use super::overview::FilterServerState;
use crate::connection::context::{BrokerAddress, Context};
use crate::failure::Failure;
use crate::options::values::{WrongValue, seconds, within};
use crate::output::text;

/// By how many seconds the clocks of a cluster may differ.
pub const MAX_CLOCK_SKEW_S: i64 = 5;
/// The kind of finding for a failure that a server reports about itself.
const KIND_UNHEALTHY: &str = "cannot do its job";
const KIND_AT_RISK: &str = "at risk";
/// The kind of finding for a server that the user's account may not examine.
const KIND_NOT_EXAMINED: &str = "not examined";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Error,
    Warning,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub severity: Severity,
    pub kind: &'static str,
    pub subject: String,
    pub group: Option<String>,
    pub reason: String,
    pub remedy: String,
    /// The message that blocks a queue of the group.
    pub blocker: Option<Blocker>,
    /// Whether the finding comes from `server_findings`, which the console's home page also runs itself.
    pub is_server_finding: bool,
}

/// A message that blocks a queue, because its consumer does not finish it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocker {
    pub queue: MessageQueue,
    pub offset: i64,
    pub id: Option<String>,
    pub keys: Vec<String>,
}

impl Finding {
    pub fn is_hidden_from_account(&self) -> bool {
        self.kind == KIND_NOT_EXAMINED
    }

    fn with_group(self, group: &str) -> Self {
        let group = Some(group.to_owned());
        Self { group, ..self }
    }
}

pub struct Diagnosis {
    pub state: ClusterState,
    /// The number of registered brokers.
    pub broker_count: usize,
    /// Sorted by severity, the worst first.
    pub findings: Vec<Finding>,
    /// Findings for the servers that the user's account may not examine. They are kept apart, because they do not mean
    /// that anything is wrong.
    pub hidden: Vec<Finding>,
    /// The errors that left the check of the groups incomplete.
    pub failures: Vec<String>,
}

/// A master with its topic and group tables, which several checks read. A table that could not be read is empty or
/// `None`.
struct Master<'p> {
    address: &'p BrokerAddress,
    topics: BTreeMap<String, TopicConfig>,
    groups: Option<BTreeMap<String, SubscriptionGroupConfig>>,
}

impl<'p> Master<'p> {
    async fn read(cx: &Context, address: &'p BrokerAddress) -> Self {
        let topics = cx.admin.topic_configs(&address.addr).await;
        let groups = cx.admin.groups(&address.addr).await;
        Self {
            address,
            topics: topics.unwrap_or_default().topic_config_table,
            groups: groups.ok().map(|all| all.subscription_group_table),
        }
    }
}

fn finding(
    severity: Severity,
    kind: &'static str,
    subject: impl Into<String>,
    reason: impl Into<String>,
    remedy: impl Into<String>,
) -> Finding {
    Finding {
        severity,
        kind,
        subject: subject.into(),
        group: None,
        reason: reason.into(),
        remedy: remedy.into(),
        blocker: None,
        is_server_finding: false,
    }
}

/// From when on something counts as a problem, in seconds.
#[derive(Args, Clone, Copy)]
pub struct Thresholds {
    /// How far clocks may differ, such as 5s
    #[arg(long, default_value_t = Thresholds::DEFAULT.clock, value_parser = whole_seconds::<86_400>)]
    clock: u64,
    /// How long a member may hold messages without finishing one
    #[arg(long, default_value_t = Thresholds::DEFAULT.stuck, value_parser = whole_seconds::<3_600>)]
    stuck: u64,
    /// How long a group's oldest message may wait
    #[arg(long, default_value_t = Thresholds::DEFAULT.late, value_parser = whole_seconds::<86_400>)]
    late: u64,
}

impl Thresholds {
    pub const DEFAULT: Self = Self {
        clock: MAX_CLOCK_SKEW_S.unsigned_abs(),
        stuck: 10,
        late: LATE_AFTER.as_secs(),
    };

    fn stuck_after(self) -> Duration {
        Duration::from_secs(self.stuck)
    }

    fn late_after(self) -> Duration {
        Duration::from_secs(self.late)
    }
}

/// Parses a duration such as `90s` or `5m`, which must be a whole number of seconds from 1 to `MAX`.
fn whole_seconds<const MAX: u64>(text: &str) -> Result<u64, WrongValue> {
    within(1..=MAX)(&seconds(text)?.as_secs_f64().to_string())
}

pub async fn diagnose_cluster(
    cx: &Context,
    cluster: Option<&str>,
    thresholds: Thresholds,
) -> Result<Diagnosis, Failure> {
    let state = ClusterState::read(cx, cluster).await?;
    let mut found = server_findings(&state);
    let mut nodes = state.registered();
    let registered_addresses = Vec::from_iter(nodes.iter().map(|node| node.broker.address.clone()));
    nodes.retain(|node| node.is_broker_reachable());
    for node in &nodes {
        check_stats(node, thresholds, &mut found);
    }
    found.extend(state.filter_servers.iter().flat_map(failing_filters));
    member_keys::examine(&nodes, &mut found);
    member_keys::examine_releases(&nodes, &mut found);
    let responding = Vec::from_iter(nodes.iter().map(|node| &node.broker.address));
    replicas::check_accounts(cx, &responding, state.layout, &mut found).await;
    check_records_and_subscriptions(cx, &responding, &mut found).await;
    let disk_shares = quotas::examine(cx, &responding, &registered_addresses, &mut found).await;
    // The name servers serve a catalog only while they have a majority.
    for view in &state.topology.catalogs {
        if cluster.is_none_or(|name| name == view.cluster) && !causes::lacks_quorum(&state) {
            catalog::examine(cx, view, &state, &mut found).await;
        }
    }
    let masters = Vec::from_iter(responding.iter().filter(|address| address.id == MASTER_ID));
    let masters = cx
        .map_concurrently(&masters, |address| Master::read(cx, address))
        .await;
    archive::examine(cx, &nodes, &masters, &mut found).await;
    filling::examine(cx, &nodes, &masters, &disk_shares, &mut found).await;
    dedup::examine(&masters, &mut found);
    drift::examine(cx, &masters, &mut found).await;
    check_unread_queues(&masters, &mut found);
    deployed::examine(cx, &masters, &mut found).await;
    // Without a majority, the name servers withhold the routes through which groups are found.
    let failures = if masters.is_empty() || causes::lacks_quorum(&state) {
        Vec::new()
    } else {
        match groups::examine(cx, &state, &masters, thresholds, &mut found).await {
            // Do not fail: the findings so far are still worth showing.
            Err(failure) if failure.is_denied() || failure.is_unanswered() => {
                vec![failure.describe()]
            }
            other => other?,
        }
    };
    let mut findings = causes::merge_shared(found);
    findings
        .sort_by(|a, b| (a.severity, a.kind, &a.subject).cmp(&(b.severity, b.kind, &b.subject)));
    let hidden = Vec::from_iter(findings.extract_if(.., |found| found.is_hidden_from_account()));
    Ok(Diagnosis {
        broker_count: registered_addresses.len(),
        state,
        hidden,
        findings,
        failures,
    })
}

/// The findings about servers that can be derived from `state` alone, without further requests.
pub fn server_findings(state: &ClusterState) -> Vec<Finding> {
    let mut findings = nodes::examine(state);
    findings.extend(replicas::examine(state));
    findings.extend(roles::examine(state));
    findings.extend(proxies::examine(state));
    for finding in &mut findings {
        finding.is_server_finding = true;
    }
    causes::merge_shared(findings)
}

/// Finds topics with more write queues than read queues. No consumer reads the messages in the extra queues.
fn check_unread_queues(masters: &[Master<'_>], findings: &mut Vec<Finding>) {
    for Master {
        address, topics, ..
    } in masters
    {
        for topic in topics.values().filter(|topic| {
            topic.write_queue_nums > topic.read_queue_nums && perm::is_writable(topic.perm)
        }) {
            findings.push(finding(
                Severity::Error,
                "queues without readers",
                format!(
                    "topic {} at {}: {} written, {} read",
                    topic.topic_name,
                    address.broker_name,
                    text::count_as(topic.write_queue_nums, "queue is", "queues are"),
                    text::count_as(topic.read_queue_nums, "is", "are")
                ),
                "consumers get no messages of the other queues",
                format!(
                    "let consumers read them with `mqadmin topic alter {} -b {} --set readQueueNums={}`",
                    text::quoted(&topic.topic_name), address.broker_name, topic.write_queue_nums
                ),
            ));
        }
    }
}

fn check_stats(node: &Node, thresholds: Thresholds, findings: &mut Vec<Finding>) {
    let Ok(stats) = &node.broker.stats else {
        return;
    };
    let set = &node.broker.address.broker_name;
    findings.extend(clocks::examine(node, thresholds.clock));
    dedup::find_short_windows(&node.title(), stats, findings);
    findings.extend(
        losses::parse_losses(set, stats)
            .iter()
            .map(lost_messages_finding),
    );
    transactions::examine(set, stats, findings);
}

fn lost_messages_finding(loss: &losses::Loss) -> Finding {
    finding(
        Severity::Warning,
        "messages lost",
        &loss.description,
        "they expired, were purged or damaged, or went for a full disk; the broker's log says which",
        "a backup may have them; to lose no more, keep messages for longer, and leave cleanFileForciblyEnable off",
    )
    .with_group(&loss.group)
}

fn failing_filters(server: &FilterServerState) -> impl Iterator<Item = Finding> {
    let filters = server.stats.iter().flat_map(|stats| &stats.filters);
    filters.filter(|filter| filter.state != "active").map(|filter| {
        finding(
            if filter.state == "failing" { Severity::Error } else { Severity::Warning },
            "filter failing",
            format!("{}@{} at {} is {}", filter.topic, filter.consumer_group, server.addr, filter.state),
            filter.last_error.clone().unwrap_or_default(),
            "`filter test` runs a module, or with --where an expression, over the same messages; a deployed filter \
             gets past them if you repeat its `filter attach` with --on-error, or with `group skip`, and \
             `filterAttachments -g` shows its last failures",
        )
    })
}

/// Finds damaged commit log records, and groups whose members subscribe differently. Only mini-MQ's brokers report
/// either problem.
async fn check_records_and_subscriptions(
    cx: &Context,
    responding: &[&BrokerAddress],
    findings: &mut Vec<Finding>,
) {
    let answers = cx
        .map_concurrently(responding, |address| async {
            let damaged = cx.admin.damaged_records(&address.addr).await;
            let mixed = cx.admin.mixed_subscriptions(&address.addr).await;
            (damaged, mixed)
        })
        .await;
    for (address, (damaged, mixed)) in responding.iter().zip(answers) {
        if let Ok(damaged) = damaged
            && !damaged.records.is_empty()
        {
            findings.push(finding(
                Severity::Error,
                "damaged records",
                format!(
                    "{} of the commit log at {}",
                    text::count(damaged.records.len(), "part"),
                    address.addr
                ),
                "this broker does not deliver their messages",
                "`mqadmin damagedRecords` shows them. Unless the broker still waits for a copy, look for the messages \
                 at another member or in a backup",
            ));
        }
        for (group, members) in mixed.map(|mixed| mixed.groups).unwrap_or_default() {
            findings.extend(lasting_mismatch(&group, &address.addr, &members));
        }
    }
}

/// Subscriptions differ for a while during each rolling release that changes them. A broker that does not say for how
/// long is too old to keep the messages.
pub fn is_lasting(members: &[MixedMember]) -> bool {
    const LASTING_MS: i64 = 40_000;
    members
        .iter()
        .any(|member| member.lasted_ms.is_none_or(|ms| ms >= LASTING_MS))
}

fn lasting_mismatch(group: &str, addr: &str, members: &[MixedMember]) -> Option<Finding> {
    let ids = Vec::from_iter(members.iter().map(|member| member.client_id.as_str()));
    is_lasting(members).then(|| {
        finding(
            Severity::Error,
            "mixed subscriptions",
            format!("group {group} at {addr}: {}", ids.join(", ")),
            "if their topics, tags or SQL filters differ, messages may wait until they agree. What an uploaded filter \
             drops is lost to the group",
            "finish the release, or give each subscription a group of its own. `mqadmin mixedSubscriptions` names the \
             topics",
        )
        .with_group(group)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mismatch_is_named_if_it_lasts_or_its_broker_is_too_old_to_tell() {
        for (lasted_ms, is_named) in [(Some(30_000), false), (Some(40_000), true), (None, true)] {
            let member = MixedMember {
                lasted_ms,
                ..Default::default()
            };
            assert_eq!(lasting_mismatch("G", "b:1", &[member]).is_some(), is_named);
        }
    }
}
