//! Several broker sets that keep their settings in the name servers' catalog.

mod commands;
mod embedded;
pub(crate) mod fixture;
mod joining;
