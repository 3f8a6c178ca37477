//! The web console's pages of consumer groups: the list, and the details of one group.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Markup, Render, html};
use minimq_client::Error;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::queries::dead_letters::DeadLetters;
use minimq_ops::queries::filter_deploy::attachments_of;
use minimq_ops::queries::lag;
use minimq_ops::queries::lag::{GroupLag, LATE_AFTER, Lag, Scope};
use minimq_ops::queries::members::all_connections;
use minimq_ops::queries::progress::{owners, queue_lag, recipients};
use minimq_ops::queries::ranking::Order;
use minimq_ops::wording;
use minimq_protocol::body::{
    ConsumeStats, ConsumerConnection, MessageQueue, OffsetWrapper, ReceivedQueue,
};
use minimq_protocol::name;
use tokio::time::timeout;

use super::forms::button;
use super::page::{
    Fields, MAX_WAIT, Page, Table, banner, count, empty, group_link, matches_search, number,
    page_url, paginate, paginate_section, sorting, tile, time, topic_link, total,
};
use super::plot::{plot, sparkline};
use super::samples::Series;
use super::search_form::name_search;
use super::site::Site;
use super::{dead_letters, filters, one_queue};

/// The query parameters of a group's page. `name` is the group, and `manage` shows its actions. Each of the others is
/// the page number of one list.
const QUERY_PARAMS: [&str; 8] = [
    "manage",
    "received",
    "recipients",
    "name",
    "topics",
    "members",
    "subscriptions",
    "queues",
];

pub(super) async fn list(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let cx = &site.cx;
    let masters = cx.master_addrs().await?;
    let (mut groups, broker_errors) = lag::read(cx, &masters, Scope::All).await?;
    groups.retain(|group| matches_search(&group.group, fields));
    let kept_params = ["q"];
    let (order, sort_links) = sorting(fields, Order::Lag, "/groups", &kept_params)?;
    // The keys for sorting by size, by rate and by lag.
    order.sort(&mut groups, |group| {
        (
            group.members.len() as i64,
            group.total.out_rate,
            group.total.messages,
        )
    });
    let (rows, pages) = paginate(&groups, fields, "/groups", &["q", "sort"]);
    let samples = site.samples.borrow();
    let table = Table::of(rows)
        .text("Group", |group| group_link(&group.group))
        .right_aligned("Members", super::lag::member_count_cell)
        .number("Topics", |group| group.topics.len() as i64);
    let table = super::lag::add_columns(table, |group| &group.total).text("Lag history", |group| {
        sparkline(&samples.times, samples.groups.series(&group.group), number)
    });
    let body = html! {
        (name_search("/groups", fields, "Group name", html! {}))
        div.actions { span { (count(groups.len() as i64, "group")) } (sort_links) }
        @if rows.is_empty() { (empty("No group found.")) } @else { (table) }
        (pages)
    };
    Ok(Page::new("/groups", "Consumer groups", body).notices(broker_errors))
}

fn paginate_list<'l, T>(id: &'static str, all: &'l [T], fields: &Fields) -> (&'l [T], Markup) {
    paginate_section(Some(id), all, fields, "/group", &QUERY_PARAMS)
}

fn members_table(connections: &ConsumerConnection, fields: &Fields) -> Markup {
    let (members, member_page_links) =
        paginate_list("members", &connections.connection_set, fields);
    let members = Table::of(members)
        .text("Client", |member| &member.client_id)
        .text("Address", |member| &member.client_addr)
        .text("Version", |member| {
            html! {
                (member.language.as_deref().unwrap_or_default()) " " (wording::version(&connections.client_versions.of(member)))
            }
        });
    let subscriptions: Vec<_> = connections.subscription_table.values().collect();
    let (subscriptions, page_links) = paginate_list("subscriptions", &subscriptions, fields);
    let subscriptions = Table::of(subscriptions)
        .text("Topic", |row| topic_link(&row.topic))
        .text("Expression", |row| &row.sub_string);
    html! {
        h2 #members { "Members" }
        @if connections.connection_set.is_empty() { (empty("No member is connected.")) } @else {
            (members)
            (member_page_links)
            h2 #subscriptions { "Subscriptions" }
            (subscriptions)
            (page_links)
        }
    }
}

fn recipients_table(queues: &[ReceivedQueue], fields: &Fields) -> Markup {
    let all = recipients(queues);
    let (shown, page_links) = paginate_list("recipients", &all, fields);
    let table = Table::of(shown)
        .text("Consumer", |row| &row.name)
        .number("Messages", |row| row.in_flight)
        .nowrap("Since", |row| time(row.since_timestamp));
    html! {
        @if !all.is_empty() {
            h2 #recipients { "Consumers that have messages in flight" }
            (table)
            (page_links)
        }
    }
}

fn received_queues_table(group: &str, all: &[ReceivedQueue], fields: &Fields) -> Markup {
    let (shown, page_links) = paginate_list("received", all, fields);
    let table = Table::of(shown)
        .text("Topic", |row| topic_link(&row.queue.topic))
        .text("Queue", |row| queue_name(&row.queue))
        .number("Waiting", |row| row.waiting)
        .number("In flight", |row| row.in_flight)
        .number("Oldest offset", |row| row.oldest_offset)
        .nowrap("Oldest stored", |row| time(row.oldest_timestamp))
        .actions_if(is_managing(fields), |row| {
            let is_behind = row.waiting + row.in_flight > 0;
            one_queue::links(group, &row.queue, row.oldest_offset, is_behind)
        });
    html! {
        @if !all.is_empty() {
            h2 #received { "Queues from which the group receives single messages" }
            (table)
            (page_links)
        }
    }
}

/// The queues that the group pulls, the largest lag first.
fn pulled_queues_table(
    group: &str,
    progress: &ConsumeStats,
    received: &[ReceivedQueue],
    queue_owners: &BTreeMap<MessageQueue, String>,
    fields: &Fields,
) -> Markup {
    let mut queues: Vec<(&MessageQueue, &OffsetWrapper)> = progress.offset_table.iter().collect();
    queues.sort_by_key(|(_, offsets)| Reverse(queue_lag(offsets)));
    queues.retain(|(queue, _)| received.iter().all(|row| row.queue != **queue));
    let (queues, queue_page_links) = paginate_list("queues", &queues, fields);
    let queues_table = Table::of(queues)
        .text("Topic", |(queue, _)| topic_link(&queue.topic))
        .text("Queue", |(queue, _)| queue_name(queue))
        .number("Next offset", |(_, offsets)| offsets.consumer_offset)
        .number("Lag", |(_, offsets)| queue_lag(offsets))
        .nowrap("Consumed up to", |(_, offsets)| {
            time(offsets.last_timestamp)
        })
        .text("Member", |(queue, _)| {
            queue_owners.get(*queue).map_or("", String::as_str)
        })
        .actions_if(is_managing(fields), |(queue, offsets)| {
            one_queue::links(
                group,
                queue,
                offsets.consumer_offset,
                queue_lag(offsets) > 0,
            )
        });
    html! {
        @if !queues.is_empty() {
            h2 #queues { "Queues" }
            (queues_table)
            (queue_page_links)
        }
    }
}

fn topics_table(group: &str, lags: &[(String, Lag)], fields: &Fields) -> impl Render {
    let table = Table::of(lags).text("Topic", |(topic, _)| topic_link(topic));
    super::lag::add_columns(table, |(_, lag)| lag).actions_if(is_managing(fields), |(topic, _)| {
        let params = [("group", group), ("topic", topic.as_str())];
        // The retry topic has no actions: it only contains failed messages that will be delivered again.
        html! {
            @if !topic.starts_with(name::RETRY_PREFIX) {
                (button("Reset", &page_url("/reset-group", &params)))
                (button("Skip all", &page_url("/skip-messages", &params)))
            }
        }
    })
}

fn queue_name(queue: &MessageQueue) -> String {
    format!("{} / {}", queue.broker_name, queue.queue_id)
}

/// Whether the error only means that the group has no members.
fn means_no_members(error: &Error) -> bool {
    matches!(error, Error::Refused { .. } | Error::GroupNotFound { .. })
}

/// The client's `brokers_of_group` is not enough here: it finds only the sets with the group's retry topic, but other
/// sets can have offsets of the group too.
async fn broker_of_each_set(cx: &Context) -> Result<Vec<String>, Failure> {
    let mut brokers = cx.list_brokers(None).await?;
    // Keep each set's first broker, which is its master if it has one.
    brokers.dedup_by(|a, b| a.broker_name == b.broker_name);
    Ok(brokers.into_iter().map(|broker| broker.addr).collect())
}

async fn progress_of(
    cx: &Context,
    brokers: &[String],
    group: &str,
) -> Result<(ConsumeStats, Vec<String>), Failure> {
    let (parts, broker_errors) = cx
        .fan_out(brokers, |addr| cx.admin.consume_stats_at(addr, group, None))
        .await?;
    let mut all = ConsumeStats::default();
    for (_, part) in parts {
        all.offset_table.extend(part.offset_table);
    }
    Ok((all, broker_errors))
}

/// The actions that move or delete a group are rare and dangerous, so the page shows them only on request.
fn is_managing(fields: &Fields) -> bool {
    fields.optional("manage").is_some()
}

fn buttons(group: &str, fields: &Fields) -> Markup {
    let page = |manage: &str| page_url("/group", &[("name", group), ("manage", manage)]);
    html! {
        div.actions {
            @if is_managing(fields) {
                (super::settings::buttons("group", group))
                a.button href=(page("")) { "Hide the actions" }
            } @else {
                (button("Edit", &page_url("/edit-group", &[("group", group)])))
                a.button href=(page("on")) { "Reset, skip or delete…" }
            }
        }
    }
}

fn lag_warning(lag: &GroupLag) -> Markup {
    let details = html! { p { (lag.total.sentence()) } };
    html! {
        @if lag.is_paused { (banner("warn", "The group is paused.", details)) }
        @else if lag.is_late(LATE_AFTER) { (banner("warn", "The group stays behind.", details)) }
    }
}

fn lag_tiles(lag: &Lag, all_sets_answered: bool) -> Markup {
    let trend = lag.trend().map(|_| lag.trend_text().to_owned());
    html! {
        (tile("Lag", total(lag.messages, all_sets_answered), trend))
        (tile("Lag time", html! { (lag.oldest_age_text()) }, Some("of the oldest message".to_owned())))
        (tile("In per second", html! { (lag.in_rate_text()) }, None))
        (tile("Out per second", html! { (lag.out_rate_text()) }, None))
    }
}

/// Most failed queries become notices, so that the rest of the page is still shown.
pub(super) async fn detail_page(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let cx = &site.cx;
    let group = fields.required("name")?;
    let members = match all_connections(cx, group, None).await {
        Ok(found) => found,
        Err(Failure::Client(error)) if means_no_members(&error) => ConsumerConnection::default(),
        Err(failure) => return Err(failure),
    };
    let brokers = broker_of_each_set(cx).await?;
    let (progress, mut broker_errors) = progress_of(cx, &brokers, group).await?;
    let (mut lags, lag_errors) = lag::read(cx, &brokers, Scope::Group(group)).await?;
    broker_errors.extend(lag_errors);
    let lag = lags.pop().unwrap_or_default();
    let all_sets_answered =
        broker_errors.is_empty() && site.missing_master_notices().await.is_empty();
    // A member that does not answer must not delay the page.
    let queue_owners = match members.connection_set.is_empty() {
        true => Ok(BTreeMap::new()),
        false => timeout(MAX_WAIT, owners(cx, group)).await,
    };
    let timeout_notice = queue_owners.is_err().then(|| {
        let max_wait = MAX_WAIT.as_secs();
        format!("some members did not answer within {max_wait} s: their queues are unknown")
    });
    let queue_owners = queue_owners.unwrap_or_default();
    let attached_filters = attachments_of(cx, group).await;
    let received = cx.admin.received_queues(group).await.unwrap_or_default();
    // `GroupNotFound` below only means that the brokers have no configuration for the group. The page reports "not
    // found" only if the group has no members, offsets or filters either.
    let is_unused = all_sets_answered
        && members.connection_set.is_empty()
        && progress.offset_table.is_empty()
        && received.is_empty()
        && attached_filters.as_deref().unwrap_or_default().is_empty();
    let (dead_letter_count, dead_letter_errors) = match DeadLetters::fetch(cx, group).await {
        Ok(letters) => (letters.count(), letters.failures),
        Err(failure @ Failure::Client(Error::GroupNotFound { .. })) if is_unused => {
            return Err(failure);
        }
        Err(Failure::Client(Error::GroupNotFound { .. })) => (0, Vec::new()),
        Err(failure) => (0, vec![failure.describe()]),
    };

    let mut topics = Vec::from_iter(lag.topics.clone());
    topics.sort_by_key(|(_, lag)| Reverse(lag.messages));
    let (topics, topic_page_links) = paginate_list("topics", &topics, fields);
    let samples = site.samples.borrow();
    let empty_series = Series::new();
    let css_class = "";
    let plot_lines = [(
        "lag",
        css_class,
        samples.groups.series(group).unwrap_or(&empty_series),
    )];
    let dead_letter_total = total(
        dead_letter_count,
        all_sets_answered && dead_letter_errors.is_empty(),
    );
    let body = html! {
        (lag_warning(&lag))
        dl.figures {
            (lag_tiles(&lag.total, all_sets_answered))
            (tile("Members", html! { (members.connection_set.len()) }, None))
            (tile("Dead letters", html! {
                @if dead_letter_count > 0 {
                    a href=(dead_letters::url_of(group)) { (dead_letter_total) }
                } @else {
                    (dead_letter_total)
                }
            }, None))
        }
        (buttons(group, fields))
        (plot("Lag", &samples.times, &plot_lines))
        h2 #topics { "Topics" }
        @if topics.is_empty() { (empty("No broker has reported an offset or a subscription of this group.")) } @else {
            (topics_table(group, topics, fields))
            (topic_page_links)
        }
        (filters::group_section(attached_filters.as_deref().unwrap_or_default()))
        (members_table(&members, fields))
        (recipients_table(&received, fields))
        (received_queues_table(group, &received, fields))
        (pulled_queues_table(group, &progress, &received, &queue_owners, fields))
    };
    Ok(Page::new("/groups", format!("Group {group}"), body)
        .notices(broker_errors)
        .notices(timeout_notice)
        .notices(
            attached_filters
                .err()
                .map(|failure| format!("the group's filters are unknown: {}", failure.describe())),
        )
        .notices(dead_letter_errors))
}
