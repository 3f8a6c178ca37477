//! The web console's pages of topics: the list, and the details of one topic.

use std::cmp::Reverse;

use maud::{Markup, html};
use minimq_ops::failure::Failure;
use minimq_ops::queries::lag::Scope;
use minimq_ops::queries::ranking::{Order, SIZE_NOTE, TopicSummary, TopicTotal};
use minimq_ops::queries::topics::{is_broker_topic, is_user_topic};
use minimq_ops::queries::{disk, lag, ranking};
use tokio::time::timeout;

use super::forms::button;
use super::page::{
    Fields, MAX_WAIT, Page, ROWS_PER_PAGE, Table, count, empty, group_link, matches_search, number,
    page_url, paginate, paginate_section, sorting, tile, time, topic_link,
};
use super::search::newest;
use super::search_form::name_search;
use super::site::Site;

pub(super) async fn list(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let cx = &site.cx;
    let mut topics = cx.admin.topics().await?;
    let brokers = cx.list_brokers(None).await?;
    let with_system_topics = !fields.get("all").is_empty();
    topics.retain(|topic| {
        matches_search(topic, fields) && (with_system_topics || is_user_topic(topic, &brokers))
    });
    topics.sort();
    let (order, sort_links) = sorting(fields, Order::Name, "/topics", &["q", "all"])?;
    let kept_params = ["q", "all", "sort"];
    let (mut summaries, notices) = ranking::topics(cx, &topics, order, MAX_WAIT).await;
    // Name servers also list topics that the account may not see. Brokers report no `total` for such a topic, so hide
    // the rows without one. After an error, keep all rows, because the error may be why a total is missing.
    summaries.retain(|row| row.total.is_some() || !notices.is_empty());
    let (page_rows, pager) = paginate(&summaries, fields, "/topics", &kept_params);
    let table = Table::of(page_rows)
        .text("Topic", |row| topic_link(row.topic))
        .number("Queues", |row| Some(row.total.as_ref()?.queues as i64))
        .number("Messages", |row| Some(row.total.as_ref()?.messages))
        .right_aligned("Stored", |row| {
            row.total
                .as_ref()
                .map(TopicTotal::size_text)
                .unwrap_or_default()
        })
        .right_aligned("In/s", |row| {
            html! { @if row.total.is_some() { (format!("{:.1}", row.rate())) } }
        })
        .number("Largest lag", |row| row.total.as_ref().map(|_| row.lag))
        // `slowest` is the lag of the group whose oldest message has waited longest.
        .right_aligned("Lag time", |row| row.slowest.oldest_age_text())
        .nowrap("Last message", |row| {
            html! { @if let Some(total) = &row.total { (time(total.last_ms)) } }
        });
    let forecasts = timeout(MAX_WAIT, disk::forecasts(cx))
        .await
        .unwrap_or_default();
    let system_topics_checkbox = html! {
        label { input type="checkbox" name="all" value="1" checked[with_system_topics]; " with system topics" }
    };
    let body = html! {
        @for disk in &forecasts { p { b { (disk.set) ": " } (disk.forecast.summary_text()) } }
        (name_search("/topics", fields, "Topic name", system_topics_checkbox))
        div.actions {
            span { (count(summaries.len() as i64, "topic")) }
            (sort_links)
            a.button href="/create-topic" { "Create a topic" }
        }
        @if page_rows.is_empty() { (empty("No topic found.")) } @else { (table) }
        (pager)
        p.note { (SIZE_NOTE) }
    };
    Ok(Page::new("/topics", "Topics", body).notices(notices))
}

/// `total` is computed from the queues' offsets. The size and the rate are only in `summary`.
fn summary_tiles(total: &TopicTotal, summary: Option<&TopicSummary<'_>>) -> Markup {
    let usage = summary.and_then(|summary| summary.total.as_ref());
    html! {
        dl.figures {
            (tile("Messages", html! { (number(total.messages)) }, None))
            @if let Some(usage) = usage {
                (tile("Stored", html! { (usage.size_text()) }, Some("an estimate".to_owned())))
                (tile("In per second", html! { (format!("{:.1}", usage.rate)) }, None))
            }
            (tile("Queues", html! { (number(total.queues as i64)) }, None))
            (tile("Last message", html! { small { (time(total.last_ms)) } }, None))
        }
    }
}

/// Errors in reading lags, sizes or messages become notices, so that the rest of the page is still shown.
pub(super) async fn detail_page(site: &Site, fields: &Fields) -> Result<Page, Failure> {
    let cx = &site.cx;
    let topic = fields.required("name")?;
    let stats = cx.admin.topic_stats(topic).await?;
    let masters = cx.master_addrs().await?;
    let groups = lag::read(cx, &masters, Scope::Topic(topic)).await;
    let (mut groups, mut notices) =
        groups.unwrap_or_else(|failure| (Vec::new(), vec![failure.describe()]));
    groups.sort_by_key(|group| Reverse(group.total.messages));
    // Brokers do not know the lag of a broadcasting group, so such groups are listed separately.
    let mut groups_without_lag = cx.admin.groups_of_topic(topic).await.unwrap_or_default();
    groups_without_lag.retain(|other| {
        lag::is_user_group(other) && groups.iter().all(|group| group.group != *other)
    });
    let kept_params = ["name", "groups", "queues"];
    let (groups, groups_pager) =
        paginate_section(Some("groups"), &groups, fields, "/topic", &kept_params);
    let (retention, archive_notices) = super::retention::section(cx, topic).await?;
    notices.extend(archive_notices);
    let names = [topic.to_owned()];
    let (summaries, summary_notices) = ranking::topics(cx, &names, Order::Name, MAX_WAIT).await;
    notices.extend(summary_notices);
    let queue_count = stats.offset_table.len();
    let (newest_table, message_notices) = newest(site, topic, queue_count).await;
    notices.extend(message_notices);
    let brokers = cx.list_brokers(None).await?;
    let queues: Vec<_> = stats.offset_table.iter().collect();
    let (queues, queues_pager) =
        paginate_section(Some("queues"), &queues, fields, "/topic", &kept_params);
    let queues_table = Table::of(queues)
        .text("Queue", |(queue, _)| {
            let id = queue.queue_id.to_string();
            let params = [
                ("topic", topic),
                ("broker", &*queue.broker_name),
                ("queue", &*id),
            ];
            html! { a href=(page_url("/messages", &params)) { (queue.broker_name) " / " (id) } }
        })
        .number("First offset", |(_, offsets)| offsets.min_offset)
        .number("Next offset", |(_, offsets)| offsets.max_offset)
        .nowrap("Last message", |(_, offsets)| {
            time(offsets.last_update_timestamp)
        });
    let lags = Table::of(groups)
        .text("Group", |group| group_link(&group.group))
        .right_aligned("Members", super::lag::member_count_cell);
    let lags = super::lag::add_columns(lags, |group| &group.total);
    let body = html! {
        (summary_tiles(&TopicTotal::of(&stats), summaries.first()))
        div.actions {
            a.button.main href=(page_url("/messages", &[("topic", topic)])) { "Show messages" }
            a.button href=(page_url("/tail", &[("topic", topic)])) { "Live tail" }
            a.button href=(page_url("/timers", &[("topic", topic)])) { "Timed messages" }
            (button("Send a test message", &page_url("/send-message", &[("topic", topic)])))
            @if !is_broker_topic(topic, &brokers) {
                (button("Change the retention", &page_url("/edit-retention", &[("topic", topic)])))
                (super::settings::buttons("topic", topic))
            }
        }
        h2 #newest { "Newest messages" }
        (newest_table)
        h2 #groups { "Consumer groups" }
        @if !groups.is_empty() {
            (lags)
        } @else if groups_without_lag.is_empty() {
            (empty("No group is known to consume this topic."))
        }
        (groups_pager)
        @if !groups_without_lag.is_empty() {
            p {
                (count(groups_without_lag.len() as i64, "group")) " without a known lag:"
                @for group in groups_without_lag.iter().take(ROWS_PER_PAGE) { " " (group_link(group)) }
            }
        }
        (retention)
        h2 #queues { "Queues" }
        (queues_table)
        (queues_pager)
    };
    Ok(Page::new("/topics", format!("Topic {topic}"), body).notices(notices))
}
