//! How all pages show a lag.

use maud::{Markup, html};

use super::page::{Table, badge, number};
use crate::queries::lag::{GroupLag, Lag};

/// Adds the lag as a count and as a time, its trend, and the rates that cause it.
pub(super) fn columns<T>(table: Table<'_, T>, lag: fn(&T) -> &Lag) -> Table<'_, T> {
    table
        .number("Lag", |row| lag(row).messages)
        .right("Lag time", |row| lag(row).time_text())
        .whole("Trend", |row| lag(row).trend_text())
        .right("In/s", |row| lag(row).in_text())
        .right("Out/s", |row| lag(row).out_text())
}

/// The number of a group's members. It stands out if messages wait for a group that has none.
pub(super) fn members(group: &GroupLag) -> Markup {
    html! {
        @if group.is_paused { (badge("warn", "paused")) " " }
        @if group.members.is_empty() && group.total.messages > 0 { (badge("warn", "none")) }
        @else { (number(group.members.len() as i64)) }
    }
}
