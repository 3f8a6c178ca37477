//! The name server's internal API, for mini-MQ's other crates and tests. It may change in any release.
//!
//! `start` embeds a name server in another program, and `InMemory` in a simulation.

use std::sync::Arc;

use minimq_common::acl::internal::UserSettings;
use minimq_common::config::Config;
use minimq_protocol::internal::health::Deployment;

pub use crate::catalog::LocalCatalogs;
pub use crate::consensus::disk::{Folder, LogFile};
pub use crate::consensus::machine::Machine;
pub use crate::consensus::peers::MAX_PEERS;
pub use crate::consensus::{Ending, Greeting, GreetingError, greet};
pub use crate::in_memory::InMemory;
pub use crate::server::InNode;
use crate::{NameServer, NamesrvConfig, OnUpdate, Running, StartError, consensus};

/// Options, beyond the configuration keys, for a program that embeds a name server.
pub struct Embedding {
    /// Called when a request has changed settings.
    pub on_update: OnUpdate,
    /// Elections count a broker as lost when it has been silent for this long.
    pub heartbeat_timeout_ms: i64,
    /// The user accounts of a broker on this machine, against which the name server authorizes requests. The name
    /// server's own account counts as an admin.
    pub users: Option<UserSettings>,
    /// Set if the name server runs inside `minimq node`.
    pub node: Option<InNode>,
    /// Describes the enclosing `minimq node` process and its peers, so that tools can tell the operator which peers do
    /// not answer.
    pub deployment: Option<Deployment>,
}

impl Default for Embedding {
    fn default() -> Self {
        Self {
            on_update: Box::new(|_, _| ()),
            heartbeat_timeout_ms: consensus::HEARTBEAT_TIMEOUT_MS,
            users: None,
            node: None,
            deployment: None,
        }
    }
}

/// Like [`NameServer::start`], with the options in `embedding`.
///
/// # Errors
/// Returns a [`StartError`] if the name server cannot start.
pub fn start(
    config: Arc<Config<NamesrvConfig>>,
    embedding: Embedding,
) -> Result<Running, StartError> {
    NameServer::start_embedded(config, embedding)
}
