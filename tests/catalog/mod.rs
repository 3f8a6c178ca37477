//! Several broker sets that keep their settings in the name servers' catalog.

mod filters;
pub(crate) mod fixture;
mod probes;
mod users;
