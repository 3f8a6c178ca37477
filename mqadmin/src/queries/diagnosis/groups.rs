//! Part of the cluster diagnosis: finds problems of consumer groups and their members. A member either pulls the queues
//! assigned to it, or *receives*: it gets and acknowledges messages one by one (RocketMQ's POP). Each problem is built
//! by `finding` from a severity, a title, a subject, a reason and a remedy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use minimq_client::{Delivery, Error};
use minimq_protocol::body::{
    Connection, ConsumeType, ConsumerRunningInfo, MessageModel, MessageQueue, ProcessQueueInfo,
    ReceivedQueue,
};
use minimq_protocol::name;

use super::{Blocker, Finding, Master, Severity, Thresholds, finding, group_settings};
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::output::text;
use crate::queries::answers::is_unsupported_request;
use crate::queries::dead_letters;
use crate::queries::lag::{self, GroupLag, Scope, Trend};
use crate::queries::one_queue::{describe_message, first_unfinished, message_at};
use crate::queries::progress::{GroupProgress, with_members};

/// Maximum number of groups whose members are asked for their queues, which takes a request to every member.
const MAX_QUERIED_GROUPS: usize = 200;

/// Finds groups that stay behind or have no consumers, duplicate client ids, queues without an owner, stuck members,
/// and dead letters. Returns the errors that left the check incomplete.
pub(super) async fn examine(
    cx: &Context,
    masters: &[Master<'_>],
    limits: Thresholds,
    findings: &mut Vec<Finding>,
) -> Result<Vec<String>, Failure> {
    let [stuck_after, late_after] = [limits.stuck, limits.late].map(Duration::from_secs);
    let addrs = Vec::from_iter(masters.iter().map(|master| master.address.addr.clone()));
    let (lags, mut failures) = lag::read(cx, &addrs, Scope::All).await?;
    let groups = with_members(cx, &lags, &mut failures).await;
    let (dead_letter_counts, dead_letter_errors) = dead_letters::counts_by_group(cx).await?;
    failures.extend(dead_letter_errors);
    findings.extend(dead_letter_counts.iter().map(|(group, count)| {
        finding(
            Severity::Warning,
            "dead letters",
            format!("group {group}: {count} not handled"),
            "the group has given up on them, and they expire like all messages",
            "`mqadmin dlq list GROUP` shows why; `dlq replay` sends them again, `dlq discard` gives up on them",
        )
        .with_group(group)
    }));
    // `masters` are the brokers that answered earlier in the diagnosis. Keep only their errors, since the others were
    // already reported as unreachable.
    let failures = failures
        .into_iter()
        .filter(|text| {
            masters
                .iter()
                .any(|master| text.contains(&master.address.addr))
        })
        .collect();
    findings.extend(
        lags.iter()
            .filter_map(|group| find_lag_problem(group, late_after)),
    );
    let received = received_queues(cx, &groups).await;
    check_receiving_groups(&received, findings);
    group_settings::examine(masters, &groups, findings);
    check_duplicate_ids(&groups, findings);
    check_members(cx, &groups, &received, stuck_after, findings).await;
    Ok(failures)
}

/// At most one finding about a group's lag.
fn find_lag_problem(group: &GroupLag, late_after: Duration) -> Option<Finding> {
    let lag_finding = if group.members.is_empty() {
        no_consumers_finding(group)
    } else {
        stays_behind_finding(group, late_after)
    };
    Some(lag_finding?.with_group(&group.group))
}

fn no_consumers_finding(GroupLag { group, total, .. }: &GroupLag) -> Option<Finding> {
    let count = text::count_as(total.waiting, "message waits", "messages wait");
    let mut reason = "no member is connected to any master".to_owned();
    if total.oldest_age >= Some(lag::LATE_AFTER) {
        reason += &format!(
            ", and the oldest message has waited {}",
            total.oldest_age_text()
        );
    }
    if total.has_deployed_filter {
        reason += "; the group's filter may yet drop some of these messages";
    }
    (total.waiting > 0).then(|| {
        finding(
            Severity::Warning,
            "group without consumers",
            format!("group {group}: {count}"),
            reason,
            "start a consumer, or delete the group with `mqadmin group delete GROUP`",
        )
    })
}

fn stays_behind_finding(group: &GroupLag, late_after: Duration) -> Option<Finding> {
    let (topic, lag) = group.most_delayed_topic(late_after)?;
    let name = text::quoted(&group.group);
    let reason = match lag.rates_text() {
        _ if group.is_paused => "the group is paused".to_owned(),
        Some(rates) => format!("each second, {rates}"),
        None => "the members do not finish the messages in time".to_owned(),
    };
    let remedy = match lag.trend() {
        _ if group.is_paused => format!("`mqadmin group resume {name}`"),
        Some(Trend::Shrinking) => "wait, or add members to catch up sooner".to_owned(),
        _ => format!(
            "add members or speed up their handler; `mqadmin group describe {name}` shows whether a single queue is stuck"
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

/// What the members have reported, by client id.
type MemberReports = BTreeMap<String, ConsumerRunningInfo>;

/// Asks the connected members of groups for their queues. Finds queues that nobody consumes and members that finish
/// nothing.
async fn check_members(
    cx: &Context,
    groups: &[GroupProgress],
    received: &ReceivedByGroup<'_>,
    stuck_after: Duration,
    findings: &mut Vec<Finding>,
) {
    // Ask push consumers (`ConsumePassively`) and POP consumers, but not pull consumers.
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
            // Receiving members own no queues, so such a group is checked only for members that pull as well.
            Ok(members) if members.values().any(is_receiving_member) => {
                let pulls = members.values().any(|info| !info.mq_table.is_empty());
                findings.extend(pulls.then(|| {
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
                    "`mqadmin consumerStatus -g` asks its members one by one",
                )
                .with_group(&group.group),
            ),
        }
    }
    check_unowned_queues(cx, &reports, received, findings).await;
    check_stuck_members(cx, &reports, stuck_after, findings).await;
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
    for id in &group.clients {
        let info = cx.admin.running_info(&group.group, id, false).await?;
        reports.insert(id.clone(), info);
    }
    Ok(reports)
}

/// The queues from which each group receives single messages (RocketMQ's pop).
type ReceivedByGroup<'g> = BTreeMap<&'g str, Vec<ReceivedQueue>>;

/// Fetches the queues from which each group receives. Asks the masters to which its members are connected, so no routes
/// are needed.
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

/// Finds groups that receive a topic of type FIFO without order, or that have too many messages in flight.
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
                "`mqadmin group describe GROUP` shows the oldest; or raise maxInFlightPerGroup, or maxInFlight for all groups together",
            )
            .with_group(group)
        }));
        let unordered = queues.iter().filter(|entry| entry.unordered);
        findings.extend(BTreeSet::from_iter(unordered.map(|entry| &entry.queue.topic)).iter().map(|topic| {
            finding(
                Severity::Warning,
                "no order",
                format!("group {group} for {topic}"),
                "the topic is of type FIFO, but only a group that is set to order gets its messages in order",
                "`mqadmin group alter GROUP --set consumeMessageOrderly=true`, or let the consumers ask for order",
            )
            .with_group(group)
        }));
    }
}

/// The topics that any member subscribes, without retry topics.
fn subscribed_topics(members: &MemberReports) -> BTreeSet<&str> {
    let subscriptions = members.values().flat_map(|info| &info.subscription_set);
    subscriptions
        .map(|subscription| subscription.topic.as_str())
        .filter(|topic| !topic.starts_with(name::RETRY_PREFIX))
        .collect()
}

/// Finds queues of subscribed topics that no member consumes.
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
        let mut names = Vec::new();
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
            names.extend(unowned.map(queue_name));
        }
        if !names.is_empty() {
            findings.push(finding(
                Severity::Warning,
                "queues without owner",
                format!("group {}: {}", group.group, names.join(", ")),
                "no member consumes them, so their messages wait",
                "it may be a rebalance under way (look again in half a minute); else see that all members subscribe alike and use one allocation",
            ).with_group(&group.group));
        }
    }
}

fn queue_name(queue: &MessageQueue) -> String {
    format!("{}-{}-{}", queue.topic, queue.broker_name, queue.queue_id)
}

/// The queues of which a member holds unfinished messages: waiting ones (`cached_msg_count`), or those in an ordered
/// consumer's handler (`transaction_msg_count`).
fn queues_with_messages(
    info: &ConsumerRunningInfo,
) -> impl Iterator<Item = (&MessageQueue, &ProcessQueueInfo)> {
    let holds = |queue: &ProcessQueueInfo| {
        !queue.dropped && (queue.cached_msg_count > 0 || queue.transaction_msg_count > 0)
    };
    info.mq_table.iter().filter(move |(_, queue)| holds(queue))
}

/// Whether no message of a queue was finished between two reports of its member.
fn is_stalled(before: &ProcessQueueInfo, after: &ProcessQueueInfo, is_ordered: bool) -> bool {
    // An ordered consumer retries a failing message in place, so its last consume time advances without progress.
    before.commit_offset == after.commit_offset
        && (is_ordered || before.last_consume_timestamp == after.last_consume_timestamp)
}

/// Finds members that have messages and finish none. This takes two reports, because the messages may have just
/// arrived.
async fn check_stuck_members(
    cx: &Context,
    reports: &[(&GroupProgress, MemberReports)],
    stuck_after: Duration,
    findings: &mut Vec<Finding>,
) {
    let now_ms = text::now_ms();
    let stuck_ms = i64::try_from(stuck_after.as_millis()).unwrap_or(i64::MAX);
    let is_ordered = |info: &ConsumerRunningInfo| {
        let ordered = info.properties.get(ConsumerRunningInfo::CONSUME_ORDERLY);
        ordered.is_some_and(|word| word == "true")
    };
    // Suspect the members that hold messages and have consumed none for `stuck_after`. An ordered member with messages
    // is always a suspect, because its retries advance its last consume time.
    let mut suspects = Vec::new();
    for (group, members) in reports {
        suspects.extend(members.iter().filter_map(|(id, info)| {
            let may_be_stuck = |queue: &ProcessQueueInfo| {
                is_ordered(info) || now_ms - queue.last_consume_timestamp >= stuck_ms
            };
            queues_with_messages(info)
                .any(|(_, queue)| may_be_stuck(queue))
                .then_some((*group, id, info))
        }));
    }
    if suspects.is_empty() {
        return;
    }
    // Ask the suspects again after `stuck_after`, and compare the two reports.
    tokio::time::sleep(stuck_after).await;
    let answers = cx
        .map_concurrently(&suspects, |(group, id, _)| {
            cx.admin.running_info(&group.group, id, false)
        })
        .await;
    let mut blocked = Vec::new();
    for ((group, id, before), after) in suspects.iter().zip(answers) {
        // A member that has left meanwhile is not stuck.
        let Ok(after) = after else { continue };
        let stalled: Vec<_> = queues_with_messages(&after)
            .filter(|(queue, current)| {
                let same = queues_with_messages(before).find(|(other, _)| other == queue);
                same.is_some_and(|(_, earlier)| is_stalled(earlier, current, is_ordered(&after)))
            })
            .collect();
        // Only clustering groups get a "blocked queue" finding: its remedy, `group skip`, cannot move a broadcasting
        // member.
        if group.model == Some(MessageModel::Clustering) {
            let first = stalled.iter().map(|(queue, current)| {
                (&group.group, (*queue).clone(), first_unfinished(current))
            });
            blocked.extend(first);
        }
        let group = &group.group;
        let queues: Vec<String> = stalled
            .iter()
            .map(|(queue, current)| {
                let count = current.cached_msg_count.max(current.transaction_msg_count);
                format!("{count} of {}", queue_name(queue))
            })
            .collect();
        if !queues.is_empty() {
            findings.push(finding(
                Severity::Warning,
                "member without progress",
                format!("{id} in group {group} holds messages: {}", queues.join(", ")),
                format!("it finished none of them within {} s, and those behind them wait", stuck_after.as_secs()),
                "see what its handler waits for: `mqadmin consumerStatus -g GROUP -i CLIENT -s` shows the threads of Java clients",
            ).with_group(group));
        }
    }
    let blockers = cx.map_concurrently(&blocked, |(group, queue, offset)| {
        blocked_queue_finding(cx, group, queue, *offset)
    });
    findings.extend(blockers.await);
}

/// Names the message that blocks a queue, and the command that takes the group past it.
async fn blocked_queue_finding(
    cx: &Context,
    group: &str,
    queue: &MessageQueue,
    offset: i64,
) -> Finding {
    // Ignore read errors: the remedy needs only the offset.
    let message = message_at(cx, queue, offset).await.ok().flatten();
    let message = message.as_ref();
    let [quoted_group, topic, broker] = [group, &queue.topic, &queue.broker_name].map(text::quoted);
    let command = format!(
        "mqadmin group skip {quoted_group} -t {topic} -b {broker} --queue {} --offset {offset} --dead-letter",
        queue.queue_id
    );
    let keys = message.into_iter().flat_map(Delivery::keys);
    let blocker = Blocker {
        queue: queue.clone(),
        offset,
        id: message.map(Delivery::id),
        keys: keys.map(str::to_owned).collect(),
    };
    let blocked_finding = finding(
        Severity::Warning,
        "blocked queue",
        format!(
            "group {group}: {} blocks {}",
            describe_message(message, offset),
            queue_name(queue)
        ),
        "its handler fails again and again, or does not return",
        format!("mend the handler, or move the message to the dead letters: `{command}`"),
    );
    Finding {
        blocker: Some(blocker),
        ..blocked_finding.with_group(group)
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
