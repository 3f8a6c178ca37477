//! Several broker sets that keep their settings in the name servers' catalog.

mod commands;
pub(crate) mod fixture;
mod joining;
