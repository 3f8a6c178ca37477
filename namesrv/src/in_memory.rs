//! A name server without sockets and threads, for the broker's simulation.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_common::config::Config;
use minimq_protocol::body::BrokerData;
use minimq_remoting::serve_in_memory;
use tokio::io::DuplexStream;
use tokio_util::sync::CancellationToken;

use crate::blocking::RUNS_INLINE;
use crate::consensus::machine::Machine;
use crate::consensus::state::Sets;
use crate::consensus::{Consensus, Ending};
use crate::handler::{Handler, State};
use crate::{Embedding, NamesrvConfig, StartError};

/// A simulated name server in a Raft group. It runs until its tokio runtime is dropped.
#[derive(Clone)]
pub struct InMemory {
    state: Arc<State>,
    consensus: Arc<Consensus>,
}

impl InMemory {
    /// Starts on the current runtime. From now on, all name servers on this thread do their blocking work inline,
    /// without other threads.
    ///
    /// # Errors
    /// [`StartError`].
    ///
    /// # Panics
    /// If `config` lacks `enableControllerInNamesrv`.
    pub fn start(
        config: Arc<Config<NamesrvConfig>>,
        embedding: Embedding,
        machine: Machine,
    ) -> Result<Self, StartError> {
        RUNS_INLINE.set(true);
        let state = State::open(config, embedding, Some(machine))?;
        state.spawn_tasks(&CancellationToken::new());
        let Some(consensus) = state.consensus.clone() else {
            unreachable!("a simulated name server has peers");
        };
        Ok(Self { state, consensus })
    }

    /// Serves one connection, whose `id` must be unique.
    pub fn serve(&self, id: u64, pipe: DuplexStream) -> impl Future<Output = ()> + use<> {
        serve_in_memory(Arc::new(Handler(self.state.clone())), id, pipe)
    }

    /// Why this name server has left the Raft group, if it has.
    #[must_use]
    pub fn ending(&self) -> Option<Ending> {
        self.consensus.ending()
    }

    /// Whether it has a vote, and knows a leader.
    #[must_use]
    pub fn votes(&self) -> bool {
        self.consensus.is_voter() && self.consensus.leader().is_some()
    }

    /// Whether it leads the group.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.consensus.leads()
    }

    /// The index of the last Raft entry that this name server has applied.
    #[must_use]
    pub fn applied_index(&self) -> Option<u64> {
        self.consensus.applied_index()
    }

    /// The state of the elected broker sets, according to the Raft entries that this name server has applied.
    #[must_use]
    pub fn applied_sets(&self) -> Sets {
        self.consensus.applied_sets()
    }

    /// Whether it knows of a catalog for the cluster.
    #[must_use]
    pub fn has_catalog(&self, cluster: &str) -> bool {
        self.consensus.clusters_with_catalog().contains(cluster)
    }

    /// The brokers that have registered, by the name of their set.
    #[must_use]
    pub fn registered_sets(&self) -> BTreeMap<String, BrokerData> {
        self.state.view.cluster_info().broker_addr_table
    }
}

impl std::fmt::Debug for InMemory {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("InMemory").finish_non_exhaustive()
    }
}
