//! Several broker sets that keep their settings in the name servers' catalog.

mod broker_keys;
mod commands;
mod embedded;
mod filters;
mod joining;
mod probes;
mod returning;
mod scaling;
mod users;
