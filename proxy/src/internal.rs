//! Not for users: what our own crates and tests need of the proxy. It may change in any release.

use minimq_common::config::Config;

pub use crate::command_line::{check, run_with_broker};
pub use crate::executor::{CallExecutor, run_with_calls};
pub use crate::grpc::METHODS;
pub use crate::json_file::JsonFile;
pub use crate::timings::Timings;
use crate::{Proxy, ProxyConfig, Running, StartError};

/// As [`Proxy::start`], with other timings.
///
/// # Errors
/// [`StartError`].
pub fn start(config: &Config<ProxyConfig>, timings: Timings) -> Result<Running, StartError> {
    Proxy::start_with_timings(config, timings)
}
