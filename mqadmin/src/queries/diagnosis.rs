//! Finds the problems of a cluster, and says why they matter and what to do.

mod archive;
mod catalog;
mod causes;
mod clocks;
mod dedup;
mod deployed;
mod disks;
mod drift;
mod group_settings;
mod groups;
mod member_keys;
mod nodes;
mod proxies;
mod quotas;
mod replicas;
mod reported;
mod roles;
mod transactions;

use std::collections::BTreeMap;

use clap::Args;
use minimq_protocol::body::{FullGroup, FullTopic, MessageQueue};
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
/// The kind of finding for a server that reports trouble itself.
const UNWELL: &str = "cannot do its job";

/// Severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    Error,
    Warning,
}

/// A problem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) severity: Severity,
    pub(crate) kind: &'static str,
    pub(crate) what: String,
    /// The group that it names, if any.
    pub(crate) group: Option<String>,
    pub(crate) reason: String,
    pub(crate) remedy: String,
    /// The message that blocks a queue of the group.
    pub(crate) blocker: Option<Blocker>,
    /// Whether [`of_servers`] has found it.
    pub(crate) is_of_servers: bool,
}

/// A message that a member does not finish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Blocker {
    pub(crate) queue: MessageQueue,
    pub(crate) offset: i64,
    pub(crate) id: Option<String>,
    pub(crate) keys: Vec<String>,
}

impl Finding {
    fn of_group(self, group: &str) -> Self {
        let group = Some(group.to_owned());
        Self { group, ..self }
    }
}

/// Result of the examination.
pub(crate) struct Diagnosis {
    pub(crate) state: ClusterState,
    /// The number of registered brokers.
    pub(crate) brokers: usize,
    /// Sorted by severity, the worst first.
    pub(crate) findings: Vec<Finding>,
    /// What could not be examined.
    pub(crate) missing: Vec<String>,
}

/// A master with its tables, which several checks read. One that it did not give is empty or `None`.
struct Master<'p> {
    place: &'p BrokerAddress,
    topics: BTreeMap<String, FullTopic>,
    groups: Option<BTreeMap<String, FullGroup>>,
}

impl<'p> Master<'p> {
    async fn read(cx: &Context, place: &'p BrokerAddress) -> Self {
        let topics = cx.admin.full_topics(&place.addr).await;
        let groups = cx.admin.full_groups(&place.addr).await;
        Self {
            place,
            topics: topics.unwrap_or_default().topic_config_table,
            groups: groups.ok().map(|all| all.subscription_group_table),
        }
    }
}

fn finding(
    severity: Severity,
    kind: &'static str,
    what: impl Into<String>,
    reason: impl Into<String>,
    remedy: impl Into<String>,
) -> Finding {
    Finding {
        severity,
        kind,
        what: what.into(),
        group: None,
        reason: reason.into(),
        remedy: remedy.into(),
        blocker: None,
        is_of_servers: false,
    }
}

/// From when on something counts as a problem, in seconds.
#[derive(Args, Clone, Copy)]
pub(crate) struct Limits {
    /// How far clocks may differ, such as 5s
    #[arg(long, default_value_t = Limits::DEFAULT.clock, value_parser = whole_seconds::<86_400>)]
    clock: u64,
    /// How soon a member that holds messages has to finish one
    #[arg(long, default_value_t = Limits::DEFAULT.stuck, value_parser = whole_seconds::<3_600>)]
    stuck: u64,
    /// How long a group's oldest message may wait
    #[arg(long, default_value_t = Limits::DEFAULT.late, value_parser = whole_seconds::<86_400>)]
    late: u64,
}

impl Limits {
    pub(crate) const DEFAULT: Self = Self {
        clock: MAX_CLOCK_SKEW_S.unsigned_abs(),
        stuck: 10,
        late: LATE_AFTER.as_secs(),
    };
}

fn whole_seconds<const MAX: u64>(text: &str) -> Result<u64, WrongValue> {
    within(1..=MAX)(&seconds(text)?.as_secs_f64().to_string())
}

/// Examines one cluster, or all.
pub(crate) async fn look(
    cx: &Context,
    cluster: Option<&str>,
    limits: Limits,
) -> Result<Diagnosis, Failure> {
    let state = ClusterState::read(cx, cluster).await?;
    let mut found = of_servers(&state);
    let mut nodes = state.registered();
    let places = Vec::from_iter(nodes.iter().map(|node| node.broker.address.clone()));
    nodes.retain(|node| node.broker_answers());
    for node in &nodes {
        statistics(node, limits, &mut found);
    }
    found.extend(state.filter_servers.iter().flat_map(failing_filters));
    member_keys::examine(&nodes, &mut found);
    let alive = Vec::from_iter(nodes.iter().map(|node| &node.broker.address));
    replicas::accounts(cx, &alive, state.layout, &mut found).await;
    own_figures(cx, &alive, &mut found).await;
    quotas::examine(cx, &alive, &places, &mut found).await;
    for view in &state.topology.catalogs {
        if cluster.is_none_or(|name| name == view.cluster) && !causes::lacks_voters(&state) {
            catalog::examine(cx, view, &state, &mut found).await;
        }
    }
    let masters = Vec::from_iter(alive.iter().filter(|place| place.id == 0));
    let masters = cx
        .map_concurrently(&masters, |place| Master::read(cx, place))
        .await;
    archive::examine(cx, &nodes, &masters, &mut found).await;
    dedup::examine(&masters, &mut found);
    drift::examine(cx, &masters, &mut found).await;
    unread_queues(&masters, &mut found);
    deployed::examine(cx, &masters, &mut found).await;
    // Groups are found through routes, which nodes without a majority withhold.
    let missing = if masters.is_empty() || causes::lacks_voters(&state) {
        Vec::new()
    } else {
        match groups::examine(cx, &masters, limits, &mut found).await {
            // What was found so far is still worth showing.
            Err(failure) if failure.is_denied() || failure.is_unanswered() => {
                vec![failure.describe()]
            }
            other => other?,
        }
    };
    let mut findings = causes::merge_shared(found);
    findings.sort_by(|a, b| (a.severity, a.kind, &a.what).cmp(&(b.severity, b.kind, &b.what)));
    Ok(Diagnosis {
        brokers: places.len(),
        state,
        findings,
        missing,
    })
}

/// The findings that need no further request.
pub(crate) fn of_servers(state: &ClusterState) -> Vec<Finding> {
    let mut found = nodes::examine(state);
    found.extend(replicas::examine(state));
    found.extend(roles::examine(state));
    found.extend(proxies::examine(state));
    for finding in &mut found {
        finding.is_of_servers = true;
    }
    causes::merge_shared(found)
}

/// Finds topics whose last queues take messages that no consumer reads.
fn unread_queues(masters: &[Master<'_>], found: &mut Vec<Finding>) {
    for Master { place, topics, .. } in masters {
        for topic in topics.values().filter(|topic| {
            topic.write_queue_nums > topic.read_queue_nums && perm::is_writable(topic.perm)
        }) {
            found.push(finding(
                Severity::Error,
                "queues without readers",
                format!(
                    "topic {} at {}: {} written, {} read",
                    topic.topic_name,
                    place.broker_name,
                    text::count_as(topic.write_queue_nums, "queue is", "queues are"),
                    text::count_as(topic.read_queue_nums, "is", "are")
                ),
                "consumers get no messages of the other queues",
                "let consumers read them with `mqadmin topic alter TOPIC --set readQueueNums=N`",
            ));
        }
    }
}

/// Finds what a broker's statistics say about its clock, its topics and its clients.
fn statistics(node: &Node, limits: Limits, found: &mut Vec<Finding>) {
    let Ok(stats) = &node.broker.stats else {
        return;
    };
    let set = &node.broker.address.broker_name;
    found.extend(clocks::examine(node, limits.clock));
    dedup::short_windows(&node.title(), stats, found);
    found.extend(losses::listed_in(set, stats).iter().map(lost_messages));
    transactions::examine(set, stats, found);
}

fn lost_messages(loss: &losses::Loss) -> Finding {
    finding(
        Severity::Warning,
        "messages lost",
        &loss.description,
        "they expired, were purged or damaged, or went for a full disk; the broker's log says which",
        "a backup may have them; to lose no more, keep messages for longer, set cleanFileForciblyEnable=false, or delete a group that nobody needs",
    )
    .of_group(&loss.group)
}

fn failing_filters(server: &FilterServerState) -> impl Iterator<Item = Finding> {
    let filters = server.stats.iter().flat_map(|stats| &stats.filters);
    filters.filter(|filter| filter.state != "active").map(|filter| {
        finding(
            if filter.state == "failing" { Severity::Error } else { Severity::Warning },
            "filter failing",
            format!("{}@{} at {} is {}", filter.topic, filter.consumer_group, server.addr, filter.state),
            filter.last_error.clone().unwrap_or_default(),
            "`mqadmin filter test` runs a module, or with --where an expression, over the same messages; a deployed filter gets past them if you repeat its `filter attach` with --on-error, or with `group skip`, and `filterAttachments -g` shows its last failures",
        )
    })
}

/// Uses information that only mini-MQ's brokers report.
async fn own_figures(cx: &Context, alive: &[&BrokerAddress], found: &mut Vec<Finding>) {
    let answers = cx
        .map_concurrently(alive, |place| async {
            let damaged = cx.admin.damaged_records(&place.addr).await;
            let mixed = cx.admin.mixed_subscriptions(&place.addr).await;
            (damaged, mixed)
        })
        .await;
    for (place, (damaged, mixed)) in alive.iter().zip(answers) {
        if let Ok(damaged) = damaged
            && !damaged.records.is_empty()
        {
            found.push(finding(
                Severity::Error,
                "damaged records",
                format!(
                    "{} of the commit log at {}",
                    text::count(damaged.records.len(), "part"),
                    place.addr
                ),
                "this broker does not deliver their messages",
                "`mqadmin damagedRecords` shows them. Unless the broker still waits for a copy, look for the messages at another member or in a backup",
            ));
        }
        for (group, members) in mixed.map(|mixed| mixed.groups).unwrap_or_default() {
            let ids: Vec<&str> = members
                .iter()
                .map(|member| member.client_id.as_str())
                .collect();
            found.push(finding(
                Severity::Error,
                "mixed subscriptions",
                format!("group {group} at {}: {}", place.addr, ids.join(", ")),
                "the broker filters by one subscription for all members, so messages of the others are lost to the group",
                "give all members the same topics and expressions, or different groups",
            )
            .of_group(&group));
        }
    }
}
