//! The pages of consumer groups: the list, and one group with its lag, members and queues.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use maud::{Markup, html};
use minimq_client::Error;
use minimq_protocol::body::{
    ConsumeStats, FullConsumerConnection, MessageQueue, OffsetWrapper, ReceivedQueue,
};
use minimq_protocol::name;
use tokio::time::{Instant, timeout, timeout_at};

use super::page::{
    Column, Fields, Page, address, badge, count, group_link, is_found, number, part, part_below,
    search, sorting, table, time, topic_link,
};
use super::plot::{plot, spark};
use super::samples::Progress;
use super::server::Site;
use super::{dead_letters, one_queue, samples};
use crate::failure::Failure;
use crate::queries::dead_letters::DeadLetters;
use crate::queries::members::all_connections;
use crate::queries::progress::owners;
use crate::queries::ranking::Order;

/// How long a page waits for optional figures.
const MAX_WAIT: Duration = Duration::from_secs(4);
/// The query fields of a group's page: the group, and the shown part of each list.
const FIELDS: [&str; 6] = [
    "received",
    "name",
    "topics",
    "members",
    "subscriptions",
    "queues",
];

/// Number of a group's members. Skips masters that do not answer: the page reports them together with the groups' progress.
async fn members(site: &Site, masters: &[String], group: &str) -> usize {
    let admin = &site.cx.admin;
    let mut ids = BTreeSet::new();
    for master in masters {
        if let Ok(found) = admin.consumer_connections(group, Some(master)).await {
            let members = found.connection_set.into_iter();
            ids.extend(members.map(|member| member.client_id));
        }
    }
    ids.len()
}

pub(super) async fn list(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let cx = &site.cx;
    let masters = samples::masters(cx).await?;
    let (groups, mut missing) = samples::groups(cx, &masters, None).await?;
    let mut groups: Vec<(String, Progress)> = groups
        .into_iter()
        .filter(|(group, _)| is_found(group, fields))
        .collect();
    let (order, orders) = sorting(fields, Order::Lag, "/groups", &["q"])?;
    let end = Instant::now() + MAX_WAIT;
    // Members are counted with a request for each group, so only this order asks for all of them.
    let mut sizes = BTreeMap::new();
    if order == Order::Size {
        let counted = cx.all(&groups, |(group, _)| {
            timeout_at(end, members(site, &masters, group))
        });
        for ((group, _), size) in groups.iter().zip(counted.await) {
            sizes.extend(size.map(|size| (group.clone(), size as i64)));
        }
        if sizes.len() < groups.len() {
            missing.push(
                "the members of some groups were not counted in time: these groups come last"
                    .to_owned(),
            );
        }
    }
    order.sort(&mut groups, |(group, one)| {
        (
            sizes.get(group).copied().unwrap_or(-1),
            one.rate,
            one.behind,
        )
    });
    let (shown, pages) = part(&groups, fields, "/groups", &["q", "sort"]);
    let end = Instant::now() + MAX_WAIT;
    let online = cx
        .all(shown, |(group, _)| {
            timeout_at(end, members(site, &masters, group))
        })
        .await;
    let samples = site.samples.borrow();
    let mut rows = Vec::new();
    for ((group, progress), online) in shown.iter().zip(online) {
        let members = match online {
            Ok(0) if progress.behind > 0 => badge("warn", "none"),
            Ok(members) => html! { (number(members as i64)) },
            Err(_) => html! { "unknown" },
        };
        rows.push(vec![
            group_link(group),
            members,
            html! { (number(progress.topics as i64)) },
            html! { (format!("{:.1}", progress.rate)) },
            html! { (number(progress.behind)) },
            spark(&samples.times, samples.groups.of(group)),
        ]);
    }
    let columns = [
        Column::Text("Group"),
        Column::Number("Members"),
        Column::Number("Topics"),
        Column::Number("Consumed/s"),
        Column::Number("Behind"),
        Column::Text("Last hour"),
    ];
    let body = html! {
        (search("/groups", fields, "Name", html! {}))
        div.actions { span { (count(groups.len() as i64, "group")) } (orders) }
        @if !rows.is_empty() { (table(&columns, rows)) }
        (pages)
    };
    Ok(Page::new("/groups", "Consumer groups", body).notices(missing))
}

/// One part of a list on a group's page, and links to the others.
fn part_here<'l, T>(id: &'static str, all: &'l [T], fields: &Fields) -> (&'l [T], Markup) {
    part_below(Some(id), all, fields, "/group", &FIELDS)
}

fn members_table(found: &FullConsumerConnection, fields: &Fields) -> Markup {
    let (members, other_members) = part_here("members", &found.connection_set, fields);
    let members = members.iter().map(|member| {
        vec![
            html! { (member.client_id) },
            html! { (member.client_addr) },
            html! { (member.language.as_deref().unwrap_or_default()) " " (found.extras.of(member)) },
        ]
    });
    let subscriptions: Vec<_> = found.subscription_table.values().collect();
    let (subscriptions, others) = part_here("subscriptions", &subscriptions, fields);
    let subscriptions = subscriptions
        .iter()
        .map(|one| vec![topic_link(&one.topic), html! { (one.sub_string) }]);
    let columns = [
        Column::Text("Client"),
        Column::Text("Address"),
        Column::Text("Version"),
    ];
    html! {
        h2 #members { "Members" }
        @if found.connection_set.is_empty() { p { "No member is connected." } } @else {
            (table(&columns, members))
            (other_members)
            h2 #subscriptions { "Subscriptions" }
            (table(&[Column::Text("Topic"), Column::Text("Expression")], subscriptions))
            (others)
        }
    }
}

/// The queues from which a group receives single messages.
fn received_table(group: &str, all: &[ReceivedQueue], fields: &Fields) -> Markup {
    let (shown, others) = part_here("received", all, fields);
    let rows = shown.iter().map(|one| {
        vec![
            topic_link(&one.queue.topic),
            html! { (one.queue.broker_name) " " (one.queue.queue_id) },
            html! { (number(one.waiting)) },
            html! { (number(one.in_flight)) },
            html! { (number(one.oldest_offset)) },
            time(one.oldest_timestamp),
            one_queue::links(
                group,
                &one.queue,
                one.oldest_offset,
                one.waiting + one.in_flight > 0,
            ),
        ]
    });
    let columns = [
        Column::Text("Topic"),
        Column::Text("Queue"),
        Column::Number("Waiting"),
        Column::Number("In flight"),
        Column::Number("Oldest offset"),
        Column::Whole("Oldest stored"),
        Column::Whole("Change"),
    ];
    html! { @if !all.is_empty() { h2 #received { "Queues from which it receives single messages" } (table(&columns, rows)) (others) } }
}

/// One topic of a group, with links to the actions.
fn topic_row(group: &str, topic: &str, behind: i64) -> Vec<Markup> {
    let both = [("group", group), ("topic", topic)];
    vec![
        topic_link(topic),
        html! { (number(behind)) },
        html! {
            // The retry topic has no actions: it only contains failed messages that will be delivered again.
            @if !topic.starts_with(name::RETRY_PREFIX) {
                a href=(address("/reset-group", &both)) { "Reset" } " · "
                a href=(address("/skip-messages", &both)) { "Skip" }
            }
        },
    ]
}

/// Whether the error only means that the group has no members, or has consumed nothing yet.
fn has_nothing(error: &Error) -> bool {
    matches!(error, Error::Refused { .. } | Error::GroupNotFound { .. })
}

pub(super) async fn one(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let cx = &site.cx;
    let group = fields.must("name")?;
    let members = match all_connections(cx, group).await {
        Ok(found) => found,
        Err(Failure::Client(error)) if has_nothing(&error) => FullConsumerConnection::default(),
        Err(failure) => return Err(failure),
    };
    let (progress, notice) = match cx.admin.consume_stats(group, None).await {
        Ok(stats) => (stats, None),
        Err(error) if has_nothing(&error) => (ConsumeStats::default(), Some(error.to_string())),
        Err(error) => return Err(error.into()),
    };
    // A member that does not answer must not delay the page.
    let clients = match members.connection_set.is_empty() {
        true => Ok(BTreeMap::new()),
        false => timeout(MAX_WAIT, owners(cx, group)).await,
    };
    let unknown = clients.is_err().then(|| {
        let max_wait = MAX_WAIT.as_secs();
        format!("some members did not answer within {max_wait} s: their queues are unknown")
    });
    let clients = clients.unwrap_or_default();
    let (dead, uncounted) = match DeadLetters::of(cx, group).await {
        Ok(letters) => (Some(letters.count()), letters.missing),
        Err(Failure::Client(Error::GroupNotFound { .. })) => (Some(0), Vec::new()),
        Err(failure) => (None, vec![failure.describe()]),
    };

    let received = cx.admin.received_queues(group).await.unwrap_or_default();

    let behind = |offsets: &OffsetWrapper| {
        offsets
            .broker_offset
            .saturating_sub(offsets.consumer_offset)
    };
    let mut queues: Vec<(&MessageQueue, &OffsetWrapper)> = progress.offset_table.iter().collect();
    queues.sort_by_key(|(_, offsets)| Reverse(behind(offsets)));
    let mut topics = BTreeMap::<&str, i64>::new();
    for (queue, offsets) in &queues {
        let sum = topics.entry(&queue.topic).or_default();
        *sum = sum.saturating_add(behind(offsets));
    }
    let total = topics.values().copied().fold(0, i64::saturating_add);
    let mut topics: Vec<(&str, i64)> = topics.into_iter().collect();
    topics.sort_by_key(|(_, behind)| Reverse(*behind));
    let (topics, other_topics) = part_here("topics", &topics, fields);
    queues.retain(|(queue, _)| received.iter().all(|one| one.queue != **queue));
    let (queues, other_queues) = part_here("queues", &queues, fields);
    let rows = queues.iter().map(|(queue, offsets)| {
        vec![
            topic_link(&queue.topic),
            html! { (queue.broker_name) " " (queue.queue_id) },
            html! { (number(offsets.consumer_offset)) },
            html! { (number(behind(offsets))) },
            time(offsets.last_timestamp),
            html! { (clients.get(queue).map_or("", String::as_str)) },
            one_queue::links(group, queue, offsets.consumer_offset, behind(offsets) > 0),
        ]
    });
    let columns = [
        Column::Text("Topic"),
        Column::Text("Queue"),
        Column::Number("Next offset"),
        Column::Number("Behind"),
        Column::Whole("Consumed up to"),
        Column::Text("Member"),
        Column::Whole("Change"),
    ];
    let samples = site.samples.borrow();
    let zero = samples.times.iter().map(|_| 0.0).collect();
    let line = [("last", "", samples.groups.of(group).unwrap_or(&zero))];
    let body = html! {
        dl.figures {
            div { dt { "messages behind" } dd { (number(total)) } }
            div { dt { "members" } dd { (members.connection_set.len()) } }
            div { dt { "consumed per second" } dd { (format!("{:.1}", progress.consume_tps)) } }
            div { dt { "dead letters" } dd {
                @match dead {
                    Some(0) => "0",
                    Some(dead) => a href=(dead_letters::address_of(group)) { (number(dead)) },
                    None => "unknown",
                }
            } }
        }
        div.actions { (super::settings::buttons("group", group)) }
        (plot("Messages behind", &samples.times, &line))
        @if !topics.is_empty() {
            h2 #topics { "Topics" }
            (table(&[Column::Text("Topic"), Column::Number("Behind"), Column::Text("Change")],
                topics.iter().map(|(topic, behind)| topic_row(group, topic, *behind))))
            (other_topics)
        }
        (members_table(&members, fields))
        (received_table(group, &received, fields))
        @if !queues.is_empty() {
            h2 #queues { "Queues" }
            (table(&columns, rows))
            (other_queues)
        }
    };
    Ok(Page::new("/groups", group, body)
        .notices(notice)
        .notices(unknown)
        .notices(uncounted)
        .notices(samples.outdated_notice()))
}
