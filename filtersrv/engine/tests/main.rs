//! Modules in the sandbox.

mod examples;
mod filters;
mod hostile;
mod support;
