//! Not for users: what our own crates and tests need of the proxy. It may change in any release.

use minimq_common::config::Config;

pub use crate::grpc::METHODS;
pub use crate::timings::Timings;
use crate::{Proxy, ProxyConfig, Running, StartError};

/// As [`Proxy::start`], with other timings.
///
/// # Errors
/// [`StartError`].
pub fn start(config: &Config<ProxyConfig>, timings: Timings) -> Result<Running, StartError> {
    Proxy::start_with_timings(config, timings)
}
