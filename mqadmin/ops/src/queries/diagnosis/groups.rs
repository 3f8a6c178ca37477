//! Finds problems of consumer groups and their members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use minimq_client::Error;
use minimq_protocol::body::{
    Connection, ConsumeType, ConsumerRunningInfo, MessageModel, MessageQueue,
};
use minimq_protocol::name;

use super::dropped::without_dropped_messages;
use super::stuck::{self, MemberReports, ReceivedByGroup, queue_name};
use super::{Finding, Master, Severity, Thresholds, finding, group_settings};
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::output::text;
use crate::queries::answers::is_unsupported_request;
use crate::queries::cluster::ClusterState;
use crate::queries::dead_letters;
use crate::queries::lag::{self, GroupLag, Scope, Trend};
use crate::queries::progress::{GroupProgress, with_members};

/// Maximum number of groups whose members are asked for their queues. Each member costs one request.
const MAX_QUERIED_GROUPS: usize = 200;
/// Deleting a group is suggested only after it has been idle this long. Before that, it may just be restarting.
const ABANDONED_AFTER: Duration = Duration::from_secs(86_400);

/// Adds the findings about groups, and returns the errors that left the check incomplete.
pub(super) async fn examine(
    cx: &Context,
    state: &ClusterState,
    masters: &[Master<'_>],
    limits: Thresholds,
    findings: &mut Vec<Finding>,
) -> Result<Vec<String>, Failure> {
    let addrs = Vec::from_iter(masters.iter().map(|master| master.address.addr.clone()));
    let (lags, mut failures) = lag::read(cx, &addrs, Scope::All).await?;
    let groups = with_members(cx, &lags, &mut failures).await;
    let (dead_letter_counts, dead_letter_errors) = dead_letters::counts_by_group(cx).await?;
    // Dead letters are counted at all sets, and one whose master was not reached is a finding already.
    if masters.len() == state.sets.len() {
        failures.extend(dead_letter_errors);
    }
    findings.extend(dead_letter_counts.iter().map(|(group, count)| {
        finding(
            Severity::Warning,
            "dead letters",
            format!("group {group}: {count} not handled"),
            "the group has given up on them, and they stay until they are replayed or discarded",
            format!(
                "`mqadmin dlq list {}` shows why; `dlq replay` sends them again, `dlq discard` gives up on them",
                text::quoted(group)
            ),
        )
        .with_group(group)
    }));
    let received = received_queues(cx, &groups).await;
    check_receiving_groups(&received, findings);
    group_settings::examine(masters, &groups, findings);
    check_duplicate_ids(&groups, findings);
    let reports = check_members(cx, &groups, findings).await;
    check_unowned_queues(cx, &reports, &received, findings).await;
    let stuck = stuck::examine(cx, &groups, &reports, &received, limits).await;
    // A stuck group also falls behind. Skip its lag, so that the cause is reported only once.
    let stuck_groups = BTreeSet::from_iter(stuck.iter().filter_map(|found| found.group.as_ref()));
    let other_lags = lags.iter().filter(|lag| !stuck_groups.contains(&lag.group));
    for lag in other_lags {
        let lag = without_dropped_messages(cx, lag, limits.late_after()).await;
        findings.extend(find_lag_problem(&lag, limits.late_after()));
    }
    findings.extend(stuck);
    if state.sets.iter().all(|set| set.master().is_some()) {
        check_subscribed_topics(cx, &groups, findings).await?;
    }
    Ok(failures)
}

/// Finds subscriptions to topics that do not exist. Call it only if all sets have a master. Otherwise the topics of a
/// stopped set would seem not to exist.
async fn check_subscribed_topics(
    cx: &Context,
    groups: &[GroupProgress],
    findings: &mut Vec<Finding>,
) -> Result<(), Failure> {
    let existing = BTreeSet::from_iter(cx.admin.topics().await?);
    for GroupProgress {
        group, subscribed, ..
    } in groups
    {
        for topic in subscribed
            .difference(&existing)
            .filter(|topic| !topic.starts_with(name::RETRY_PREFIX))
        {
            findings.push(finding(
                Severity::Warning,
                "subscribed topic missing",
                format!("group {group}: topic {topic}"),
                "its members subscribe to a topic that does not exist, so they get nothing from it",
                format!(
                    "correct the name in the consumer (`mqadmin topic list` shows the topics), or run `mqadmin topic \
                     create {}`",
                    text::quoted(topic)
                ),
            ).with_group(group));
        }
    }
    Ok(())
}

fn find_lag_problem(group: &GroupLag, late_after: Duration) -> Option<Finding> {
    let lag_finding = if group.total.waiting == 0 {
        return None;
    } else if group.is_paused {
        paused_finding(group)
    } else if group.members.is_empty() && !group.has_busy_worker {
        no_consumers_finding(group)
    } else {
        stays_behind_finding(group, late_after)?
    };
    Some(lag_finding.with_group(&group.group))
}

fn waiting_text(GroupLag { group, total, .. }: &GroupLag) -> String {
    format!(
        "group {group}: {}",
        text::count_as(total.waiting, "message waits", "messages wait")
    )
}

fn paused_finding(group: &GroupLag) -> Finding {
    finding(
        Severity::Warning,
        "group paused",
        waiting_text(group),
        "it gets no messages, and those that wait expire as usual",
        format!("`mqadmin group resume {}`", text::quoted(&group.group)),
    )
}

fn no_consumers_finding(group: &GroupLag) -> Finding {
    let mut reason = "no member is connected to any master".to_owned();
    if group.total.oldest_age >= Some(lag::LATE_AFTER) {
        reason += &format!(
            ", and the oldest message has waited {}",
            group.total.oldest_age_text()
        );
    }
    if group.total.has_deployed_filter {
        reason += "; the group's filter may yet drop some of these messages";
    }
    let remedy = if group.idle_time() >= Some(ABANDONED_AFTER) {
        "start a consumer. `mqadmin group list --idle 1d` lists the groups that may be abandoned, and `group delete` \
         has the same option"
    } else {
        "start a consumer"
    };
    finding(
        Severity::Warning,
        "group without consumers",
        waiting_text(group),
        reason,
        remedy,
    )
}

fn stays_behind_finding(group: &GroupLag, late_after: Duration) -> Option<Finding> {
    let (topic, lag) = group.most_delayed_topic(late_after)?;
    let name = text::quoted(&group.group);
    let reason = match lag.rates_text() {
        Some(rates) => format!("each second, {rates}"),
        None => "the members do not finish the messages in time".to_owned(),
    };
    let remedy = match lag.trend() {
        Some(Trend::Shrinking) => "wait, or add members to catch up sooner".to_owned(),
        _ => format!(
            "add members or speed up their handler; `mqadmin group describe {name}` shows whether a single queue is \
             stuck"
        ),
    };
    let subject = format!(
        "group {}: a lag of {} in {topic}, whose oldest message has waited {}",
        group.group,
        lag.messages,
        lag.oldest_age_text()
    );
    Some(finding(
        Severity::Warning,
        "group stays behind",
        subject,
        reason,
        remedy,
    ))
}

/// Client ids for which a broker has two connections of the same group.
fn duplicate_client_ids(members: &[Connection]) -> Vec<(String, Vec<String>)> {
    let mut addrs: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for member in members {
        addrs
            .entry(&member.client_id)
            .or_default()
            .insert(&member.client_addr);
    }
    addrs
        .into_iter()
        .filter(|(_, addrs)| addrs.len() > 1)
        .map(|(id, addrs)| {
            (
                id.to_owned(),
                addrs.into_iter().map(str::to_owned).collect(),
            )
        })
        .collect()
}

fn check_duplicate_ids(groups: &[GroupProgress], findings: &mut Vec<Finding>) {
    let mut seen = BTreeSet::new();
    for group in groups {
        for (id, addrs) in group
            .connections
            .values()
            .flat_map(|members| duplicate_client_ids(members))
        {
            if seen.insert((group.group.clone(), id.clone())) {
                findings.push(finding(
                    Severity::Error,
                    "duplicate client id",
                    format!("{id} in group {} from {}", group.group, addrs.join(" and ")),
                    "members with one id take the same queues: messages come twice and others never",
                    "give every client an instance name of its own, and containers addresses of their own",
                ).with_group(&group.group));
            }
        }
    }
}

/// Asks the connected members of each group which queues they own, and adds a finding if one does not answer. Returns
/// the answers of the groups that are not in receive mode.
async fn check_members<'g>(
    cx: &Context,
    groups: &'g [GroupProgress],
    findings: &mut Vec<Finding>,
) -> Vec<(&'g GroupProgress, MemberReports)> {
    // `ConsumePassively` means a push consumer.
    let asked: Vec<&GroupProgress> = groups
        .iter()
        .filter(|group| {
            !group.clients.is_empty()
                && matches!(
                    group.consume_type,
                    Some(ConsumeType::ConsumePassively | ConsumeType::ConsumePop)
                )
        })
        .take(MAX_QUERIED_GROUPS)
        .collect();
    let answers = cx
        .map_concurrently(&asked, |group| query_members(cx, group))
        .await;
    let mut reports = Vec::new();
    for (group, answer) in asked.iter().zip(answers) {
        match answer {
            // Members in receive mode own no queues, so any member that owns a queue is in pull mode.
            Ok(members) if members.values().any(is_receiving_member) => {
                let has_pulling_member = members.values().any(|info| !info.mq_table.is_empty());
                findings.extend(has_pulling_member.then(|| {
                    finding(
                        Severity::Warning,
                        "pulling and receiving",
                        format!("group {}", group.group),
                        "some members pull and others receive, so messages are consumed twice",
                        "let all members consume in the same way",
                    )
                    .with_group(&group.group)
                }));
            }
            Ok(members) => reports.push((*group, members)),
            Err(error) if is_unsupported_request(&error) => {}
            Err(error) => findings.push(
                finding(
                    Severity::Warning,
                    "member does not answer",
                    format!("group {}", group.group),
                    error.to_string(),
                    format!(
                        "`mqadmin consumerStatus -g {}` asks its members one by one",
                        text::quoted(&group.group)
                    ),
                )
                .with_group(&group.group),
            ),
        }
    }
    reports
}

fn is_receiving_member(member: &ConsumerRunningInfo) -> bool {
    let kind = member.properties.get(ConsumerRunningInfo::CONSUME_TYPE);
    kind.is_some_and(|kind| kind == ConsumeType::ConsumePop.as_str())
        || member
            .properties
            .contains_key(ConsumerRunningInfo::RECEIVES)
}

async fn query_members(cx: &Context, group: &GroupProgress) -> Result<MemberReports, Error> {
    let mut reports = MemberReports::new();
    let with_thread_stacks = false;
    for id in &group.clients {
        let info = cx
            .admin
            .running_info(&group.group, id, with_thread_stacks)
            .await?;
        reports.insert(id.clone(), info);
    }
    Ok(reports)
}

/// Fetches the queues that each group consumes in receive mode. Asks the masters to which its members are connected, so
/// no routes are needed.
async fn received_queues<'g>(cx: &Context, groups: &'g [GroupProgress]) -> ReceivedByGroup<'g> {
    let mut requests = Vec::new();
    for group in groups {
        requests.extend(
            group
                .connections
                .keys()
                .map(|master| (group.group.as_str(), master)),
        );
    }
    let answers = cx
        .map_concurrently(&requests, |(group, master)| {
            cx.admin.received_queues_at(master, group)
        })
        .await;
    let mut received = ReceivedByGroup::new();
    for ((group, _), queues) in requests.into_iter().zip(answers) {
        received
            .entry(group)
            .or_default()
            .extend(queues.unwrap_or_default());
    }
    received
}

/// Finds groups in receive mode that have too many messages in flight.
fn check_receiving_groups(received: &ReceivedByGroup<'_>, findings: &mut Vec<Finding>) {
    for (group, queues) in received {
        let full = queues
            .iter()
            .filter(|entry| entry.at_limit && entry.waiting > 0);
        findings.extend(BTreeSet::from_iter(full.map(|entry| &entry.queue.broker_name)).iter().map(|broker| {
            finding(
                Severity::Warning,
                "too many in flight",
                format!("group {group} at {broker}"),
                "it gets no new messages until it acknowledges some",
                format!(
                    "`mqadmin group describe {}` shows the oldest; or raise maxInFlightPerGroup, or maxInFlight for \
                     all groups together",
                    text::quoted(group)
                ),
            )
            .with_group(group)
        }));
    }
}

fn subscribed_topics(members: &MemberReports) -> BTreeSet<&str> {
    let subscriptions = members.values().flat_map(|info| &info.subscription_set);
    subscriptions
        .map(|subscription| subscription.topic.as_str())
        .filter(|topic| !topic.starts_with(name::RETRY_PREFIX))
        .collect()
}

async fn check_unowned_queues(
    cx: &Context,
    reports: &[(&GroupProgress, MemberReports)],
    received: &ReceivedByGroup<'_>,
    findings: &mut Vec<Finding>,
) {
    let topics = reports
        .iter()
        .flat_map(|(_, members)| subscribed_topics(members));
    let topics = Vec::from_iter(BTreeSet::from_iter(topics));
    let routes = cx
        .map_concurrently(&topics, |topic| cx.admin.topic_route(topic))
        .await;
    let routes = BTreeMap::from_iter(topics.into_iter().zip(routes));
    for (group, members) in reports {
        // If a group broadcasts, every member has all queues.
        if group.model != Some(MessageModel::Clustering) {
            continue;
        }
        let received = received
            .get(group.group.as_str())
            .map(Vec::as_slice)
            .unwrap_or_default();
        let mut unowned_names = Vec::new();
        for topic in subscribed_topics(members) {
            let Some(Ok(route)) = routes.get(topic) else {
                continue;
            };
            let has_owner = |queue: &MessageQueue| {
                received.iter().any(|entry| entry.queue == *queue)
                    || members
                        .values()
                        .any(|info| info.mq_table.contains_key(queue))
            };
            let unowned = route.readable.iter().filter(|queue| !has_owner(queue));
            unowned_names.extend(unowned.map(queue_name));
        }
        if !unowned_names.is_empty() {
            findings.push(finding(
                Severity::Warning,
                "queues without owner",
                format!("group {}: {}", group.group, unowned_names.join(", ")),
                "no member consumes them, so their messages wait",
                "it may be a rebalance under way (look again in half a minute); else see that all members subscribe \
                 alike and use one allocation",
            ).with_group(&group.group));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_id_from_two_addresses_is_found() {
        let member = |id: &str, addr: &str| Connection {
            client_id: id.to_owned(),
            client_addr: addr.to_owned(),
            ..Connection::default()
        };
        let members = [member("a", "h:1"), member("a", "h:2"), member("b", "h:3")];
        assert_eq!(
            duplicate_client_ids(&members),
            [("a".to_owned(), vec!["h:1".to_owned(), "h:2".to_owned()])]
        );
    }
}
