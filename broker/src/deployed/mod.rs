//! Filters that are deployed by name: codes 31030 to 31035. `table` has their modules and attachments, `requests` changes them, and
//! `judge` asks a filter server which messages a group gets. No module runs in the broker.

mod judge;
mod requests;
mod table;

pub(crate) use judge::{NoVerdict, sift};
pub(crate) use requests::{attach, delete, deploy, detach, list, module};
pub(crate) use table::{Deployed, module_changes};
