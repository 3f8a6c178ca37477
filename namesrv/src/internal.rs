//! Not for users: what our own tests need. It may change in any release.

use std::sync::Arc;
use std::time::Duration;

use minimq_common::config::Config;

pub use crate::catalog::LocalCatalogs;
use crate::{NameServer, NamesrvConfig, Running, StartError};

/// As [`NameServer::start`], but elections count a broker as lost when it has been silent for this long.
///
/// # Errors
/// [`StartError`].
pub fn start_with_silence(
    config: Arc<Config<NamesrvConfig>>,
    silence: Duration,
) -> Result<Running, StartError> {
    let silence_ms = i64::try_from(silence.as_millis()).unwrap_or(i64::MAX);
    NameServer::start_with_silence(config, Box::new(|_, _| ()), silence_ms)
}
