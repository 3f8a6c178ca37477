//! `mqadmin console` over HTTP, against clusters of ours: what the pages show, what they change, and whom they refuse.

mod actions;
mod browser;
mod dead_letters_and_offsets;
mod filters;
mod lookups_and_figures;
mod message_search;
mod overview;
mod pages;
mod quotas;
mod refused_requests;
mod retention;
pub(crate) mod scene;
mod settings;
mod users;
