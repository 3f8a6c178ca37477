//! What the tests of the engine share.

use std::time::Duration;

use minimq_filter_engine::{Engine, EngineConfig};

/// An engine for tests that are not about the time limit of a message. On a virtual machine, new pages and pauses of
/// the host count as processor time, and can use up the default of 10 ms.
pub(crate) fn engine() -> Engine {
    Engine::new(EngineConfig {
        message_timeout: Duration::from_secs(10),
        ..EngineConfig::default()
    })
    .unwrap()
}
