//! Not for users: what our own crates and tests need. It may change in any release.

use std::sync::Arc;
use std::time::Duration;

use minimq_common::acl::internal::UserSettings;
use minimq_common::config::Config;

pub use crate::catalog::LocalCatalogs;
pub use crate::consensus::peers::MAX_PEERS;
pub use crate::consensus::{Ending, Greeting, GreetingError, greet};
use crate::server::Embedding;
pub use crate::server::InNode;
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
    NameServer::start_embedded(
        config,
        Embedding {
            silence_ms,
            ..Embedding::default()
        },
    )
}

/// As [`NameServer::start`]. With `users`, the name server checks access by the users of a broker on this machine, and
/// its own account counts as an admin.
///
/// # Errors
/// [`StartError`].
pub fn start_with_users(
    config: Arc<Config<NamesrvConfig>>,
    users: Option<UserSettings>,
    node: Option<InNode>,
) -> Result<Running, StartError> {
    NameServer::start_embedded(
        config,
        Embedding {
            users,
            node,
            ..Embedding::default()
        },
    )
}
