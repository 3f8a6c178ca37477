//! Table columns for consumer lag.

use minimq_ops::output::columns::{Column, formatted_cell, plain_cell};
use minimq_ops::output::report::Colour;
use minimq_ops::queries::lag::{GroupLag, LATE_AFTER, Lag};
use minimq_ops::queries::progress::GroupProgress;

pub(crate) trait HasLag {
    fn lag(&self) -> &Lag;
}

impl HasLag for GroupLag {
    fn lag(&self) -> &Lag {
        &self.total
    }
}

impl HasLag for GroupProgress {
    fn lag(&self) -> &Lag {
        &self.lag
    }
}

impl HasLag for (&String, &Lag) {
    fn lag(&self) -> &Lag {
        self.1
    }
}

pub(crate) fn lag_details<T: HasLag>() -> [Column<T>; 4] {
    [
        ("Lag Time", "lagMillis", |row| {
            let lag = row.lag();
            formatted_cell(lag.oldest_age_ms(), lag.oldest_age_text())
                .colour_row_if(lag.is_late(LATE_AFTER), Colour::Yellow)
        }),
        ("Trend", "trend", |row| {
            plain_cell(row.lag().trend().map(|_| row.lag().trend_text()))
        }),
        ("In/s", "inRate", |row| {
            formatted_cell(row.lag().in_rate, row.lag().in_rate_text())
        }),
        ("Out/s", "outRate", |row| {
            formatted_cell(row.lag().out_rate, row.lag().out_rate_text())
        }),
    ]
}
