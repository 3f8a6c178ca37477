//! Resizes topics without breaking their message order, and drains and retires broker sets (each a master and its
//! slaves). `docs/operate/scale.md` describes the steps.
//!
//! `mqadmin` drives the process. Each step is stored in the catalog, the cluster-wide store of settings, before it
//! takes effect, and can be repeated. Brokers only apply the catalog's entries.

pub(crate) mod drain;
mod fitness;
pub(crate) mod moves;
mod reopen;
pub(crate) mod resize;
pub(crate) mod retire;
mod routes;
pub(crate) mod session;
mod survey;
