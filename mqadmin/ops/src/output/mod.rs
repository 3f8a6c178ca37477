//! What `mqadmin` commands print: text for people, and JSON for scripts.

pub mod columns;
pub mod dry_run;
pub mod pipe;
pub mod report;
mod table;
pub mod terminal;
pub mod text;
pub mod time_zone;
