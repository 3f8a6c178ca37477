//! The pages of consumer groups: the list, and one group with its lag, members and queues.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Markup, Render, html};
use minimq_client::Error;
use minimq_protocol::body::{
    ConsumeStats, FullConsumerConnection, MessageQueue, OffsetWrapper, ReceivedQueue,
};
use minimq_protocol::name;
use tokio::time::{Instant, timeout, timeout_at};

use super::forms::button;
use super::page::{
    Fields, MAX_WAIT, Page, Table, address, badge, count, empty, group_link, is_found, number,
    part, part_below, sorting, tile, time, topic_link, total,
};
use super::plot::{plot, spark};
use super::reading::{self, Progress, members};
use super::samples::Series;
use super::search_form::name_search;
use super::site::Site;
use super::{dead_letters, filters, one_queue};
use crate::context::Context;
use crate::failure::Failure;
use crate::queries::dead_letters::DeadLetters;
use crate::queries::filter_deploy::attachments_of;
use crate::queries::members::all_connections;
use crate::queries::progress::{behind, owners};
use crate::queries::ranking::Order;

/// The query fields of a group's page: the group, and the shown part of each list.
const FIELDS: [&str; 6] = [
    "received",
    "name",
    "topics",
    "members",
    "subscriptions",
    "queues",
];

/// The number of a group's members in a table. It stands out if messages wait for a group that has none.
pub(super) fn members_cell(members: Option<usize>, progress: &Progress) -> Markup {
    match members {
        Some(0) if progress.behind > 0 => badge("warn", "none"),
        Some(members) => html! { (number(members as i64)) },
        None => html! { "unknown" },
    }
}

pub(super) async fn list(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let cx = &site.cx;
    let masters = cx.master_addrs().await?;
    let (groups, mut missing) = reading::groups(cx, &masters, None).await?;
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
            timeout_at(end, members(cx, &masters, group))
        });
        for ((group, _), size) in groups.iter().zip(counted.await) {
            sizes.extend(size.ok().flatten().map(|size| (group.clone(), size as i64)));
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
    let rows = cx
        .all(shown, async |(group, progress)| {
            let online = timeout_at(end, members(cx, &masters, group)).await;
            (group, progress, online.ok().flatten())
        })
        .await;
    let samples = site.samples.borrow();
    let table = Table::of(&rows)
        .text("Group", |(group, ..)| group_link(group))
        .right("Members", |(_, progress, online)| {
            members_cell(*online, progress)
        })
        .number("Topics", |(_, progress, _)| progress.topics as i64)
        .right("Consumed/s", |(_, progress, _)| {
            format!("{:.1}", progress.rate)
        })
        .number("Lag", |(_, progress, _)| progress.behind)
        .text("Lag over time", |(group, ..)| {
            spark(&samples.times, samples.groups.of(group), number)
        });
    let body = html! {
        (name_search("/groups", fields, "Group name", html! {}))
        div.actions { span { (count(groups.len() as i64, "group")) } (orders) }
        @if rows.is_empty() { (empty("No group found.")) } @else { (table) }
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
    let members = Table::of(members)
        .text("Client", |member| &member.client_id)
        .text("Address", |member| &member.client_addr)
        .text("Version", |member| {
            html! { (member.language.as_deref().unwrap_or_default()) " " (found.extras.of(member)) }
        });
    let subscriptions: Vec<_> = found.subscription_table.values().collect();
    let (subscriptions, others) = part_here("subscriptions", &subscriptions, fields);
    let subscriptions = Table::of(subscriptions)
        .text("Topic", |one| topic_link(&one.topic))
        .text("Expression", |one| &one.sub_string);
    html! {
        h2 #members { "Members" }
        @if found.connection_set.is_empty() { (empty("No member is connected.")) } @else {
            (members)
            (other_members)
            h2 #subscriptions { "Subscriptions" }
            (subscriptions)
            (others)
        }
    }
}

/// The queues from which a group receives single messages.
fn received_table(group: &str, all: &[ReceivedQueue], fields: &Fields) -> Markup {
    let (shown, others) = part_here("received", all, fields);
    let table = Table::of(shown)
        .text("Topic", |one| topic_link(&one.queue.topic))
        .text("Queue", |one| queue_name(&one.queue))
        .number("Waiting", |one| one.waiting)
        .number("In flight", |one| one.in_flight)
        .number("Oldest offset", |one| one.oldest_offset)
        .whole("Oldest stored", |one| time(one.oldest_timestamp))
        .whole("Actions", |one| {
            let is_behind = one.waiting + one.in_flight > 0;
            one_queue::links(group, &one.queue, one.oldest_offset, is_behind)
        });
    html! { @if !all.is_empty() { h2 #received { "Queues from which the group receives single messages" } (table) (others) } }
}

/// The topics of a group, with links to the actions.
fn topics_table(group: &str, lags: &[(&str, i64)]) -> impl Render {
    Table::of(lags)
        .text("Topic", |(topic, _)| topic_link(topic))
        .number("Lag", |(_, lag)| *lag)
        .whole("Actions", |(topic, _)| {
            let both = [("group", group), ("topic", *topic)];
            // The retry topic has no actions: it only contains failed messages that will be delivered again.
            html! {
                @if !topic.starts_with(name::RETRY_PREFIX) {
                    (button("Reset", &address("/reset-group", &both)))
                    (button("Skip all", &address("/skip-messages", &both)))
                }
            }
        })
}

fn queue_name(queue: &MessageQueue) -> String {
    format!("{} / {}", queue.broker_name, queue.queue_id)
}

/// Whether the error only means that the group has no members.
fn has_nothing(error: &Error) -> bool {
    matches!(error, Error::Refused { .. } | Error::GroupNotFound { .. })
}

/// A group's progress, and the errors of brokers that did not report it. Every broker set is asked: a group can have offsets and a lag
/// where it has no retry topic.
async fn progress_of(cx: &Context, group: &str) -> Result<(ConsumeStats, Vec<String>), Failure> {
    let mut places = cx.places(None).await?;
    // A master comes before its slaves.
    places.dedup_by(|a, b| a.broker == b.broker);
    let addrs: Vec<String> = places.into_iter().map(|place| place.addr).collect();
    let (parts, missing) = cx
        .each(&addrs, |addr| cx.admin.consume_stats_at(addr, group, None))
        .await?;
    let mut all = ConsumeStats::default();
    for (_, part) in parts {
        all.consume_tps += part.consume_tps;
        all.offset_table.extend(part.offset_table);
    }
    Ok((all, missing))
}

pub(super) async fn one(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let cx = &site.cx;
    let group = fields.must("name")?;
    let members = match all_connections(cx, group, None).await {
        Ok(found) => found,
        Err(Failure::Client(error)) if has_nothing(&error) => FullConsumerConnection::default(),
        Err(failure) => return Err(failure),
    };
    let (progress, missing) = progress_of(cx, group).await?;
    let is_complete = missing.is_empty() && site.absent_masters().await.is_empty();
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
    let attached = attachments_of(cx, group).await;
    let received = cx.admin.received_queues(group).await.unwrap_or_default();
    // Members, offsets and filters can exist without the group's settings.
    let is_unused = is_complete
        && members.connection_set.is_empty()
        && progress.offset_table.is_empty()
        && received.is_empty()
        && attached.as_deref().unwrap_or_default().is_empty();
    let (dead, uncounted) = match DeadLetters::of(cx, group).await {
        Ok(letters) => (letters.count(), letters.missing),
        Err(failure @ Failure::Client(Error::GroupNotFound { .. })) if is_unused => {
            return Err(failure);
        }
        Err(Failure::Client(Error::GroupNotFound { .. })) => (0, Vec::new()),
        Err(failure) => (0, vec![failure.describe()]),
    };

    let mut queues: Vec<(&MessageQueue, &OffsetWrapper)> = progress.offset_table.iter().collect();
    queues.sort_by_key(|(_, offsets)| Reverse(behind(offsets)));
    let mut topics = BTreeMap::<&str, i64>::new();
    for (queue, offsets) in &queues {
        let sum = topics.entry(&queue.topic).or_default();
        *sum = sum.saturating_add(behind(offsets));
    }
    let lag = topics.values().copied().fold(0, i64::saturating_add);
    let mut topics: Vec<(&str, i64)> = topics.into_iter().collect();
    topics.sort_by_key(|(_, lag)| Reverse(*lag));
    let (topics, other_topics) = part_here("topics", &topics, fields);
    queues.retain(|(queue, _)| received.iter().all(|one| one.queue != **queue));
    let (queues, other_queues) = part_here("queues", &queues, fields);
    let queues_table = Table::of(queues)
        .text("Topic", |(queue, _)| topic_link(&queue.topic))
        .text("Queue", |(queue, _)| queue_name(queue))
        .number("Next offset", |(_, offsets)| offsets.consumer_offset)
        .number("Lag", |(_, offsets)| behind(offsets))
        .whole("Consumed up to", |(_, offsets)| {
            time(offsets.last_timestamp)
        })
        .text("Member", |(queue, _)| {
            clients.get(*queue).map_or("", String::as_str)
        })
        .whole("Actions", |(queue, offsets)| {
            one_queue::links(group, queue, offsets.consumer_offset, behind(offsets) > 0)
        });
    let samples = site.samples.borrow();
    let unread = Series::new();
    let line = [("lag", "", samples.groups.of(group).unwrap_or(&unread))];
    let dead_total = total(dead, is_complete && uncounted.is_empty());
    let body = html! {
        dl.figures {
            (tile("Lag", total(lag, is_complete), None))
            (tile("Members", html! { (members.connection_set.len()) }, None))
            (tile("Consumed per second", html! { (format!("{:.1}", progress.consume_tps)) }, None))
            (tile("Dead letters", html! { @if dead > 0 { a href=(dead_letters::address_of(group)) { (dead_total) } } @else { (dead_total) } }, None))
        }
        div.actions { (super::settings::buttons("group", group)) }
        (plot("Lag", &samples.times, &line))
        h2 #topics { "Topics" }
        @if topics.is_empty() { (empty("No broker has reported an offset or a subscription of this group.")) } @else {
            (topics_table(group, topics))
            (other_topics)
        }
        (filters::of_group(attached.as_deref().unwrap_or_default()))
        (members_table(&members, fields))
        (received_table(group, &received, fields))
        @if !queues.is_empty() {
            h2 #queues { "Queues" }
            (queues_table)
            (other_queues)
        }
    };
    Ok(Page::new("/groups", format!("Group {group}"), body)
        .notices(missing)
        .notices(unknown)
        .notices(
            attached
                .err()
                .map(|failure| format!("the group's filters are unknown: {}", failure.describe())),
        )
        .notices(uncounted))
}
