//! Lets a simulation replace the network and the disk of a name server.

use std::sync::Arc;

use minimq_remoting::Client;

use super::disk::Folder;

/// The network and disk that a member of the Raft group uses.
#[derive(Debug)]
pub struct Machine {
    /// Reaches the other name servers.
    pub client: Client,
    /// If set, the Raft log is kept here instead of in `controllerStorePath`.
    pub folder: Option<Arc<dyn Folder>>,
}
