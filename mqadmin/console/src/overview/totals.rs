//! The tiles with cluster-wide totals on the web console's home page.

use maud::{Markup, html};
use minimq_ops::queries::brokers::number as integer_stat;
use minimq_ops::queries::topics::is_user_topic;

use super::snapshot::Overview;
use crate::page::{count, number, tile, total};
use crate::reading::StatsSnapshot;

/// The main number counts the timed messages that are not due yet. A note adds those that wait in delay levels.
fn timers_tile(snapshot: &StatsSnapshot) -> Markup {
    let mut timed = 0i64;
    let mut in_delay_levels = 0i64;
    let mut is_complete = snapshot.has_all_stats();
    for (_, stats) in snapshot.master_stats() {
        match stats.get("timerWaitingMessages").map(|text| text.parse()) {
            Some(Ok(waiting)) => timed = timed.saturating_add(waiting),
            // RocketMQ brokers and older mini-MQ brokers do not report this statistic.
            _ => is_complete = false,
        }
        in_delay_levels =
            in_delay_levels.saturating_add(integer_stat(stats, "delayWaitingMessages"));
    }
    let note =
        (in_delay_levels > 0).then(|| format!("and {} in delay levels", number(in_delay_levels)));
    tile(
        "Timed messages",
        html! { a href="/timers" { (total(timed, is_complete)) } },
        note,
    )
}

pub(super) fn render(overview: &Overview) -> Markup {
    let snapshot = &overview.stats;
    let topics = overview
        .topics
        .iter()
        .filter(|topic| is_user_topic(topic, &snapshot.addresses));
    let topics = total(topics.count() as i64, snapshot.has_all_masters());
    let groups = total(snapshot.groups.len() as i64, snapshot.has_all_groups());
    let lag = total(snapshot.total_lag(), snapshot.has_all_groups());
    let lagging_groups = overview.lagging().len();
    let dead_letters = total(
        overview.dead_letters.iter().map(|(_, count)| count).sum(),
        snapshot.has_all_masters() && overview.dead_letter_errors.is_empty(),
    );
    let group_count_note =
        |groups: usize| (groups > 0).then(|| format!("in {}", count(groups as i64, "group")));
    html! {
        dl.figures {
            (tile("Topics", html! { a href="/topics" { (topics) } }, None))
            (tile("Consumer groups", html! { a href="/groups?sort=name" { (groups) } }, None))
            (tile("Lag", html! { a href="/groups" { (lag) } }, group_count_note(lagging_groups)))
            (tile(
                "Dead letters",
                html! { a href="/dead-letters" { (dead_letters) } },
                group_count_note(overview.dead_letters.len()),
            ))
            (timers_tile(snapshot))
        }
    }
}
