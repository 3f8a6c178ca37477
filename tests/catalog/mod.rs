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

// The exit statuses of `mqadmin`.
const USAGE: i32 = 1;
const UNREACHED: i32 = 2;
const REFUSED: i32 = 3;
const INCOMPLETE: i32 = 4;
const NOT_FOUND: i32 = 5;
