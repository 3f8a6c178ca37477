//! The totals of the whole cluster.

use maud::{Markup, html};

use super::snapshot::Overview;
use crate::console::page::{count, number, tile, total};
use crate::console::reading::Reading;
use crate::queries::brokers::number as figure;
use crate::queries::topics::is_of_users;

fn timers(reading: &Reading) -> Markup {
    let mut timed = 0i64;
    let mut by_level = 0i64;
    let mut is_complete = reading.has_all_figures();
    for (_, figures) in reading.master_figures() {
        match figures.get("timerWaitingMessages").map(|text| text.parse()) {
            Some(Ok(waiting)) => timed = timed.saturating_add(waiting),
            // RocketMQ's brokers and our older ones do not report it.
            _ => is_complete = false,
        }
        by_level = by_level.saturating_add(figure(figures, "delayWaitingMessages"));
    }
    let note = (by_level > 0).then(|| format!("and {} in delay levels", number(by_level)));
    tile(
        "Timed messages",
        html! { a href="/timers" { (total(timed, is_complete)) } },
        note,
    )
}

pub(super) fn of(overview: &Overview) -> Markup {
    let reading = &overview.reading;
    let topics = overview
        .topics
        .iter()
        .filter(|topic| is_of_users(topic, &reading.places));
    let topics = total(topics.count() as i64, reading.has_all_masters());
    let groups = total(reading.groups.len() as i64, reading.has_all_groups());
    let lag = total(reading.total_lag(), reading.has_all_groups());
    let behind = overview.lagging().len();
    let dead_letters = total(
        overview.dead_letters.iter().map(|(_, count)| count).sum(),
        reading.has_all_masters() && overview.uncounted.is_empty(),
    );
    let in_groups =
        |groups: usize| (groups > 0).then(|| format!("in {}", count(groups as i64, "group")));
    html! {
        dl.figures {
            (tile("Topics", html! { a href="/topics" { (topics) } }, None))
            (tile("Consumer groups", html! { a href="/groups?sort=name" { (groups) } }, None))
            (tile("Lag", html! { a href="/groups" { (lag) } }, in_groups(behind)))
            (tile("Dead letters", html! { a href="/dead-letters" { (dead_letters) } }, in_groups(overview.dead_letters.len())))
            (timers(reading))
        }
    }
}
