//! Table columns and cells for consumer lag.

use maud::{Markup, html};
use minimq_ops::queries::lag::{GroupLag, Lag};

use super::page::{Table, badge, number};

pub(super) fn add_columns<T>(table: Table<'_, T>, lag_of: fn(&T) -> &Lag) -> Table<'_, T> {
    table
        .number("Lag", |row| lag_of(row).messages)
        .right_aligned("Lag time", |row| lag_of(row).oldest_age_text())
        .nowrap("Trend", |row| lag_of(row).trend_text())
        .right_aligned("In/s", |row| lag_of(row).in_rate_text())
        .right_aligned("Out/s", |row| lag_of(row).out_rate_text())
}

pub(super) fn member_count_cell(group: &GroupLag) -> Markup {
    html! {
        @if group.is_paused { (badge("warn", "paused")) " " }
        @if group.members.is_empty() && group.total.messages > 0 { (badge("warn", "none")) }
        @else { (number(group.members.len() as i64)) }
    }
}
