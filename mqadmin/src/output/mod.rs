//! What `mqadmin` commands print: text for people, and JSON for scripts.
//!
//! - `report`: the whole output of a command, in both forms.
//! - `columns` declares the columns of a table, and `table` lays it out for a terminal.
//! - `dry_run`: lists the requests that `--dry-run` did not send.
//! - `terminal`: progress bars, terminal width and key presses.
//! - `text`, `time_zone`: formatting of counts, sizes and times.

pub(crate) mod columns;
pub(crate) mod dry_run;
pub(crate) mod report;
mod table;
pub(crate) mod terminal;
pub(crate) mod text;
pub(crate) mod time_zone;
