//! `mqadmin console` over HTTP, against clusters of ours: what the pages show, what they change, and whom they refuse.

mod actions;
mod browser;
mod filters;
mod finding;
mod guards;
mod overview;
mod pages;
mod questions;
mod quotas;
mod remedies;
mod retention;
pub(crate) mod scene;
mod settings;
mod users;
