//! What an application can learn about its sends and deliveries: hooks, figures and traces.

pub mod hooks;
pub(crate) mod stats;
#[cfg(feature = "opentelemetry")]
pub mod telemetry;
pub(crate) mod trace;
