//! The network and the disk of a member of the Raft group, which a simulation replaces.

use std::sync::Arc;

use minimq_remoting::Client;

use super::disk::Folder;

/// What a member of the Raft group takes from its machine.
#[derive(Debug)]
pub struct Machine {
    /// Reaches the other name servers.
    pub client: Client,
    /// Stands in for the folder in `controllerStorePath`.
    pub folder: Option<Arc<dyn Folder>>,
}
