//! Table columns and cells for consumer lag, shared by the web console's pages.

use maud::{Markup, html};

use super::page::{Table, badge, number};
use crate::queries::lag::{GroupLag, Lag};

/// Adds the lag as a count and as a time, its trend, and the rates that cause it.
pub(super) fn columns<T>(table: Table<'_, T>, lag: fn(&T) -> &Lag) -> Table<'_, T> {
    table
        .number("Lag", |row| lag(row).messages)
        .right_aligned("Lag time", |row| lag(row).oldest_age_text())
        .nowrap("Trend", |row| lag(row).trend_text())
        .right_aligned("In/s", |row| lag(row).in_rate_text())
        .right_aligned("Out/s", |row| lag(row).out_rate_text())
}

/// The cell with a group's member count. Shows a warning if the group is paused, or has a lag but no members.
pub(super) fn members(group: &GroupLag) -> Markup {
    html! {
        @if group.is_paused { (badge("warn", "paused")) " " }
        @if group.members.is_empty() && group.total.messages > 0 { (badge("warn", "none")) }
        @else { (number(group.members.len() as i64)) }
    }
}
