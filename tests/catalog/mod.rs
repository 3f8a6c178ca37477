//! Several broker sets that keep their settings in the name servers' catalog.

mod absent_sets;
mod broker_keys;
mod commands;
mod embedded;
mod filters;
mod joining;
mod probes;
mod scaling;
mod users;
