//! The state shared by the request handlers and background tasks of a filter server. In *repository mode*, the server
//! fetches filter modules over HTTP by class name, instead of accepting uploads.

use std::sync::Arc;
use std::time::Instant;

use minimq_common::acl::AccessControl;
use minimq_filter_engine::Engine;
use minimq_protocol::body::FilterServerStats;
use minimq_remoting::Client;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::active_filter::FilterKey;
use crate::batch::BatchRunner;
use crate::compiler::Compiler;
use crate::config::FiltersrvConfig;
use crate::filter_registry::FilterRegistry;
use crate::flow::FlowControl;
use crate::loaded::LoadedFilters;
use crate::registration::Registration;

/// The state of a filter server.
pub(crate) struct State {
    pub(crate) config: Arc<FiltersrvConfig>,
    pub(crate) access: Option<Arc<AccessControl>>,
    pub(crate) engine: Engine,
    pub(crate) compiler: Compiler,
    /// The filters that consumers have uploaded, or whose names they have given for a download from the repository.
    pub(crate) registry: Mutex<FilterRegistry>,
    /// The filters that an operator has deployed at the broker, which has sent them to this server.
    pub(crate) deployed: LoadedFilters,
    /// Wakes pulls that wait for an upload.
    pub(crate) uploaded: Notify,
    /// Limits the bytes of all unfinished uploads.
    pub(crate) upload_permits: Arc<Semaphore>,
    pub(crate) batches: BatchRunner,
    pub(crate) flow: Arc<FlowControl>,
    /// Sends pulls to the broker.
    pub(crate) client: Client,
    /// This server's registration with its broker.
    pub(crate) registration: Arc<Registration>,
    /// In repository mode: wakes the fetching task when a new name was registered.
    pub(crate) class_registered: Notify,
    /// Cancelled when open pulls must end.
    pub(crate) stop: CancellationToken,
}

impl State {
    /// In repository mode: whether a group waits for its filter.
    pub(crate) fn lacks_filter(&self, key: &FilterKey) -> bool {
        self.registry.lock().lacks_filter(key)
    }

    /// The statistics of all filters.
    pub(crate) fn statistics(&self) -> FilterServerStats {
        let mut list = self.registry.lock().list();
        // Each filter comes with the number of consumers that have uploaded it. A deployed filter has none.
        list.extend(self.deployed.in_use().into_iter().map(|filter| (filter, 0)));
        let now = Instant::now();
        let number = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        FilterServerStats {
            broker_addr: self.config.connect_which_broker.clone(),
            broker_name: self.registration.broker().map(|broker| broker.name),
            filters: list
                .iter()
                .map(|(filter, uploaders)| filter.stats(*uploaders, now))
                .collect(),
            instance_memory: number(self.engine.instance_memory()),
            instances: number(self.engine.instances()),
            pulls: number(self.flow.pulls()),
        }
    }
}
