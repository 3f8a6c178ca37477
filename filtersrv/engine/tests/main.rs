//! Modules in the sandbox.

mod error_texts;
mod examples;
mod filters;
mod hostile;
mod support;
mod wasi;
