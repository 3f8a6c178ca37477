//! Table columns and cells for consumer lag, shared by the web console's pages.

use maud::{Markup, html};

use super::page::{Table, badge, number};
use crate::queries::lag::{GroupLag, Lag};

/// Appends the lag columns to `table`: the number of unconsumed messages, the age of the oldest, the trend, and the
/// messages produced (in) and consumed (out) per second. `lag_of` extracts the lag from a row.
pub(super) fn add_columns<T>(table: Table<'_, T>, lag_of: fn(&T) -> &Lag) -> Table<'_, T> {
    table
        .number("Lag", |row| lag_of(row).messages)
        .right_aligned("Lag time", |row| lag_of(row).oldest_age_text())
        .nowrap("Trend", |row| lag_of(row).trend_text())
        .right_aligned("In/s", |row| lag_of(row).in_rate_text())
        .right_aligned("Out/s", |row| lag_of(row).out_rate_text())
}

/// The cell with a group's member count. Shows a warning if the group is paused, or has a lag but no members.
pub(super) fn member_count_cell(group: &GroupLag) -> Markup {
    html! {
        @if group.is_paused { (badge("warn", "paused")) " " }
        @if group.members.is_empty() && group.total.messages > 0 { (badge("warn", "none")) }
        @else { (number(group.members.len() as i64)) }
    }
}
