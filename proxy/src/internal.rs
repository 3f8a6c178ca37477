//! The proxy's internal API, for mini-MQ's other crates and tests. It may change in any release.

use minimq_common::config::Config;
use minimq_protocol::internal::health::DismissalCause;

pub use crate::calls::dispatch::METHODS;
pub use crate::command_line::{check, run_with_broker};
use crate::config::ProxyConfig;
pub use crate::json_file::JsonFile;
pub use crate::server::Host;
use crate::server::{Proxy, Running, StartError};
pub use crate::timings::Timings;
pub use crate::transport::executor::{CallExecutor, run_with_calls};

/// Like [`Proxy::start`], but with custom intervals and timeouts, for tests.
///
/// # Errors
/// Returns a [`StartError`] if the proxy cannot start.
pub fn start(config: &Config<ProxyConfig>, timings: Timings) -> Result<Running, StartError> {
    Proxy::start_with(config, timings, &Host::default())
}

/// Like [`Proxy::start`], with the hooks that the embedding program provides in `host`.
///
/// # Errors
/// Returns a [`StartError`] if the proxy cannot start.
pub fn start_in(host: &Host, config: &Config<ProxyConfig>) -> Result<Running, StartError> {
    Proxy::start_with(config, Timings::default(), host)
}

/// While there is a cause, the proxy ends its clients' connections.
pub fn dismiss_clients(proxy: &Running, cause: Option<DismissalCause>) {
    proxy.dismiss_clients(cause);
}
