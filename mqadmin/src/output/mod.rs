//! What `mqadmin` commands print: text for people, and JSON for scripts.

pub(crate) mod columns;
pub(crate) mod dry_run;
pub(crate) mod pipe;
pub(crate) mod report;
mod table;
pub(crate) mod terminal;
pub(crate) mod text;
pub(crate) mod time_zone;
