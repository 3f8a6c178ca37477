//! Finds the problems of a cluster, and says why they matter and what to do.

mod archive;
mod catalog;
mod dedup;
mod deployed;
mod drift;
mod group_settings;
mod groups;
mod member_keys;
mod proxies;
mod quotas;
mod replicas;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use minimq_protocol::body::{FullGroup, FullTopic, MessageQueue};
use minimq_protocol::internal::health::{Impact, Problem, ProblemKind, ProblemList};
use minimq_protocol::perm;

use super::health::{Health, NEEDS_ACCOUNT};
use super::{disk, losses, pairs};
use crate::context::{Context, Place, places};
use crate::failure::Failure;
use crate::text;
use crate::values::within;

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
    pub(crate) brokers: usize,
    /// Sorted by severity, the worst first.
    pub(crate) findings: Vec<Finding>,
    /// What could not be examined.
    pub(crate) missing: Vec<String>,
}

/// A master with its tables, which several checks read. One that it did not give is empty or `None`.
struct Master<'p> {
    place: &'p Place,
    topics: BTreeMap<String, FullTopic>,
    groups: Option<BTreeMap<String, FullGroup>>,
}

impl<'p> Master<'p> {
    async fn read(cx: &Context, place: &'p Place) -> Self {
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
    }
}

/// From when on something counts as a problem.
#[derive(Args, Clone, Copy)]
pub(crate) struct Limits {
    // Brokers report their time in whole seconds.
    /// Seconds by which clocks may differ
    #[arg(long, default_value_t = Limits::DEFAULT.clock, value_parser = within::<i64>(1..=86_400))]
    clock: i64,
    /// Seconds in which a member that holds messages has to finish one
    #[arg(long, default_value_t = Limits::DEFAULT.stuck, value_parser = within::<u64>(1..=3_600))]
    stuck: u64,
}

impl Limits {
    pub(crate) const DEFAULT: Self = Self {
        clock: MAX_CLOCK_SKEW_S,
        stuck: 10,
    };
}

/// Examines one cluster, or all.
pub(crate) async fn look(
    cx: &Context,
    cluster: Option<&str>,
    limits: Limits,
) -> Result<Diagnosis, Failure> {
    let topology = cx.topology().await?;
    let places = places(&topology.info, cluster)?;
    let (mut found, of_proxies) = tokio::join!(name_servers(cx), proxies::examine(cx));
    found.extend(of_proxies);
    if places.is_empty() {
        found.push(finding(
            Severity::Error,
            "no broker",
            "no broker is registered at the name servers",
            "nothing can be sent or consumed",
            "start a broker; if one runs, its log says why it is not registered, such as a wrong namesrvAddr or account",
        ));
    }
    replicas::without_members(&topology, cluster, &mut found);
    replicas::without_master(&places, &mut found);
    let alive = brokers(cx, &places, limits.clock, &mut found).await;
    replicas::absent(cx, cluster, &places, &mut found).await;
    replicas::accounts(cx, &alive, &mut found).await;
    let masters = Vec::from_iter(alive.iter().filter(|place| place.id == 0));
    let masters = cx.all(&masters, |place| Master::read(cx, place)).await;
    archive::examine(cx, &alive, &masters, &mut found).await;
    member_keys::examine(cx, &alive, &mut found).await;
    filter_servers(cx, &places, &mut found).await;
    own_figures(cx, &alive, &mut found).await;
    quotas::examine(cx, &alive, &places, &mut found).await;
    for view in topology
        .catalogs
        .iter()
        .filter(|view| cluster.is_none_or(|wanted| wanted == view.cluster))
    {
        catalog::examine(cx, view, &mut found).await;
    }
    dedup::examine(&masters, &mut found);
    drift::examine(cx, &masters, &mut found).await;
    unread_queues(&masters, &mut found);
    deployed::examine(cx, &masters, &mut found).await;
    let missing = if masters.is_empty() {
        Vec::new()
    } else {
        let stuck = Duration::from_secs(limits.stuck);
        match groups::examine(cx, &masters, stuck, &mut found).await {
            // What was found without an account is still worth showing.
            Err(failure) if failure.is_denied() => vec![failure.describe()],
            other => other?,
        }
    };
    found.sort_by(|a, b| (a.severity, a.kind, &a.what).cmp(&(b.severity, b.kind, &b.what)));
    Ok(Diagnosis {
        brokers: places.len(),
        findings: found,
        missing,
    })
}

/// Finds name servers that do not answer, that cannot elect masters, or that know other brokers than the first one.
async fn name_servers(cx: &Context) -> Vec<Finding> {
    let servers = cx.admin.name_servers();
    let answers = cx
        .all(&servers, |server| cx.admin.cluster_info_at(server))
        .await;
    let mut found = Vec::new();
    let mut first: Option<(&str, BTreeSet<String>)> = None;
    for (server, answer) in servers.iter().zip(answers) {
        let info = match answer {
            Ok(info) => info,
            Err(error) => {
                found.push(finding(
                    Severity::Error,
                    "name server away",
                    server,
                    error.to_string(),
                    "start it, or take its address out of the lists of brokers and clients",
                ));
                continue;
            }
        };
        let health = Health::of_name_server(cx, server).await;
        // A name server without elections refuses the request. One with a failing disk would not be helped by starting others.
        if health.disk_failure().is_none()
            && let Ok(None) = cx.admin.leading_name_server(server).await
        {
            found.push(finding(
                Severity::Error,
                "name server without leader",
                server,
                "it takes no part in elections; a lost master is replaced only while more than half of the name servers do",
                "start the other name servers of controllerDLegerPeers; if they run, this one's log names the cause, such as a lost disk",
            ));
        } else {
            found.extend(unwell(&format!("name server {server}"), &health));
        }
        let own: BTreeSet<String> = info
            .broker_addr_table
            .into_values()
            .flat_map(|broker| broker.broker_addrs.into_values())
            .collect();
        match &first {
            None => first = Some((server, own)),
            Some((other, known)) if *known != own => {
                let differing: Vec<&str> = known
                    .symmetric_difference(&own)
                    .map(String::as_str)
                    .collect();
                found.push(finding(
                    Severity::Error,
                    "name servers disagree",
                    format!("{server} and {other} differ on {}", differing.join(", ")),
                    "clients of one of them do not see all brokers",
                    "see that namesrvAddr of those brokers lists every name server",
                ));
            }
            Some(_) => {}
        }
    }
    found
}

/// What a server that answers says about itself.
fn unwell(who: &str, health: &Health) -> Vec<Finding> {
    if *health == Health::NeedsAccount {
        let remedy = "run the command again with an admin account";
        return vec![finding(
            Severity::Error,
            "not examined",
            who,
            NEEDS_ACCOUNT,
            remedy,
        )];
    }
    let to_finding = |problem: &Problem| {
        let (severity, kind) = match problem.impact {
            Impact::NotReady | Impact::Degraded => (Severity::Error, UNWELL),
            Impact::Warning => (Severity::Warning, "at risk"),
        };
        let remedy = "the reason names the key or the server to look at; its log may say more";
        finding(severity, kind, who, &problem.reason, remedy)
    };
    health.problems().iter().map(to_finding).collect()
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
                    place.broker,
                    text::count_as(topic.write_queue_nums, "queue is", "queues are"),
                    text::count_as(topic.read_queue_nums, "is", "are")
                ),
                "consumers get no messages of the other queues",
                "let consumers read them with `mqadmin topic alter TOPIC --set readQueueNums=N`",
            ));
        }
    }
}

/// Reads the seconds of `[ 0 days, 0 hours, 10 minutes, 2 seconds ]`.
fn uptime_s(text: &str) -> Option<i64> {
    let mut sum = 0;
    let mut words = text.split([' ', ',']).filter(|word| !word.is_empty());
    while let Some(word) = words.next() {
        let Ok(count) = word.parse::<i64>() else {
            continue;
        };
        sum += count
            * match words.next()? {
                unit if unit.starts_with("day") => 86_400,
                unit if unit.starts_with("hour") => 3600,
                unit if unit.starts_with("minute") => 60,
                unit if unit.starts_with("second") => 1,
                _ => return None,
            };
    }
    Some(sum)
}

/// How many seconds a broker's clock differs from this machine's. The broker reports its start time and its uptime,
/// which add up to its present time.
fn clock_difference_s(figures: &BTreeMap<String, String>, now_ms: i64) -> Option<i64> {
    let boot: i64 = figures.get("bootTimestamp")?.parse().ok()?;
    let uptime = uptime_s(figures.get("runtime")?)?;
    Some((boot - now_ms) / 1000 + uptime)
}

/// Finds brokers that cannot be reached, whose clocks differ, or whose disks fill up. Returns the brokers that
/// answer.
async fn brokers<'p>(
    cx: &Context,
    places: &'p [Place],
    apart: i64,
    found: &mut Vec<Finding>,
) -> Vec<&'p Place> {
    let answers = cx
        .all(places, |place| async {
            let figures = cx.admin.broker_runtime(&place.addr).await;
            let now = text::now_ms();
            let config = cx.admin.broker_config(&place.addr).await;
            (figures, now, config)
        })
        .await;
    let (mut alive, mut told) = (Vec::new(), Vec::new());
    for (place, (figures, now, config)) in places.iter().zip(answers) {
        let who = format!("{} ({}) at {}", place.broker, place.id, place.addr);
        let health = Health::of_broker(&figures);
        found.extend(unwell(&who, &health));
        let figures = match figures {
            Ok(figures) => figures,
            Err(error) if error.code().is_some() => {
                alive.push(place);
                continue;
            }
            Err(error) => {
                found.push(finding(
                    Severity::Error,
                    "address not reached",
                    who,
                    error.to_string(),
                    "see that the broker runs; if it does, set brokerIP1 to an address that clients reach and open the port",
                ));
                continue;
            }
        };
        alive.push(place);
        if let Some(apart_s) = clock_difference_s(&figures, now)
            && apart_s.abs() > apart
        {
            found.push(finding(
                Severity::Warning,
                "clocks apart",
                format!("{who}: its clock is {apart_s} s from this machine's"),
                "searches by time, delayed messages and retention go by the broker's clock",
                "synchronise the clocks, by NTP for instance",
            ));
        }
        let config = config.map(|text| pairs(&text)).unwrap_or_default();
        dedup::short_windows(&who, &figures, found);
        disk(&who, &figures, &config, found);
        found.extend(
            losses::listed_in(&place.broker, &figures)
                .iter()
                .map(lost_messages),
        );
        transactions::examine(&place.broker, &figures, found);
        told.push(replicas::Told {
            place,
            figures,
            config,
        });
    }
    replicas::examine(cx, &told, found).await;
    // The findings about replicas have better remedies for the same reasons.
    let special: Vec<Finding> = found
        .iter()
        .filter(|one| one.kind != UNWELL)
        .cloned()
        .collect();
    found.retain(|one| {
        one.kind != UNWELL
            || !special
                .iter()
                .any(|other| other.what == one.what && other.reason.starts_with(&one.reason))
    });
    alive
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

fn disk(
    who: &str,
    figures: &BTreeMap<String, String>,
    config: &BTreeMap<String, String>,
    found: &mut Vec<Finding>,
) {
    let used = disk::usage(figures);
    let Some(limit) = disk::near_limit(used, config) else {
        return;
    };
    let mut reason = format!("at {:.0} % the broker refuses messages", limit * 100.0);
    // This finding replaces the broker's own warning, which knows better what will happen.
    let own = ProblemList::from_fields(|key| figures.get(key).map(String::as_str)).problems;
    if let Some(warning) = own
        .into_iter()
        .find(|problem| problem.kind == ProblemKind::Disk)
    {
        found.retain(|other| other.what != who || other.reason != warning.reason);
        reason = warning.reason;
    }
    found.push(finding(
        Severity::Error,
        "disk near its limit",
        format!("{who}: {:.0} % used", used * 100.0),
        reason,
        "free space or move the store; a smaller fileReservedTime keeps messages for less long",
    ));
}

async fn filter_servers(cx: &Context, places: &[Place], found: &mut Vec<Finding>) {
    let Ok(table) = cx.admin.filter_servers().await else {
        return;
    };
    replicas::without_filter_server(places, &table, found);
    let servers: Vec<String> = table.into_values().flatten().collect();
    let answers = cx.all(&servers, |addr| cx.admin.filter_stats(addr)).await;
    for (addr, answer) in servers.iter().zip(answers) {
        if !answer.as_ref().is_err_and(|error| error.code().is_none()) {
            found.extend(unwell(
                &format!("filter server {addr}"),
                &Health::of_filter_server(cx, addr).await,
            ));
        }
        match answer {
            Err(error) if error.code().is_none() => found.push(finding(
                Severity::Error,
                "address not reached",
                format!("filter server {addr}"),
                error.to_string(),
                "see that mqfiltersrv runs and that its filterServerIP is an address that clients reach; behind mapped ports, give clients and -n the gateway (port 8081)",
            )),
            Err(_) => {}
            Ok(stats) => {
                for filter in stats.filters.iter().filter(|filter| filter.state != "active") {
                    found.push(finding(
                        if filter.state == "failing" { Severity::Error } else { Severity::Warning },
                        "filter failing",
                        format!("{}@{} at {addr} is {}", filter.topic, filter.consumer_group, filter.state),
                        filter.last_error.clone().unwrap_or_default(),
                        "`mqadmin filter test` runs a module, or with --where an expression, over the same messages; a deployed filter gets past them with `filter attach --on-error` or `skipMessage`, and `filterAttachments -g` shows its last failures",
                    ));
                }
            }
        }
    }
}

/// Uses information that only mini-MQ's brokers report.
async fn own_figures(cx: &Context, alive: &[&Place], found: &mut Vec<Finding>) {
    let answers = cx
        .all(alive, |place| async {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brokers_clock_is_told_from_its_start_and_its_running_time() {
        assert_eq!(
            uptime_s("[ 1 days, 2 hours, 3 minutes, 4 seconds ]"),
            Some(93_784)
        );
        assert_eq!(uptime_s("[ 4 weeks ]"), None);
        let figures = BTreeMap::from([
            ("bootTimestamp".to_owned(), "1000000000".to_owned()),
            (
                "runtime".to_owned(),
                "[ 0 days, 0 hours, 1 minutes, 40 seconds ]".to_owned(),
            ),
        ]);
        assert_eq!(clock_difference_s(&figures, 1_000_100_000), Some(0));
        assert_eq!(clock_difference_s(&figures, 1_000_040_000), Some(60));
        assert_eq!(clock_difference_s(&BTreeMap::new(), 0), None);
    }

    #[test]
    fn a_disk_near_its_limit_is_one_finding_with_the_brokers_reason() {
        let mut problems = ProblemList::default();
        problems.add(Impact::Warning, ProblemKind::Disk, Some("it fills up"));
        let mut figures = BTreeMap::from([("commitLogDiskRatio".to_owned(), "0.86".to_owned())]);
        figures.extend(
            problems
                .to_fields()
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value)),
        );
        let mut found = unwell("b", &Health::Reported(problems));
        disk("b", &figures, &BTreeMap::new(), &mut found);
        let found = Vec::from_iter(found.iter().map(|one| (one.severity, &*one.reason)));
        assert_eq!(found, [(Severity::Error, "it fills up")]);
    }

    #[test]
    fn a_disk_counts_as_near_its_limit_by_the_brokers_own_key() {
        let found_at = |used: &str, config: &[(&str, &str)]| {
            let figures = BTreeMap::from([("commitLogDiskRatio".to_owned(), used.to_owned())]);
            let config = config
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                .collect();
            let mut found = Vec::new();
            disk("b", &figures, &config, &mut found);
            found.len()
        };
        assert_eq!(found_at("0.86", &[]), 1);
        assert_eq!(
            found_at("0.86", &[("diskSpaceWarningLevelRatio", "0.95")]),
            0
        );
        assert_eq!(found_at("0.99", &[("diskSpaceWarningLevelRatio", "95")]), 1);
        assert_eq!(
            found_at("0.99", &[("diskSpaceWarningLevelRatio", "100")]),
            0
        );
    }
}
