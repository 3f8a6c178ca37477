//! The state shared by the request handlers and background tasks.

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
use crate::registration::{Admission, Registration};

pub(crate) const LACKS_ACCESS_CONTROL: &str = "unlike its broker, this filter server has no access control, so it refuses \
    uploads and pulls: set authenticationEnabled and authConfigPath there, or aclEnable and aclFile";

pub(crate) struct State {
    pub(crate) config: Arc<FiltersrvConfig>,
    pub(crate) access: Option<Arc<AccessControl>>,
    pub(crate) engine: Engine,
    pub(crate) compiler: Compiler,
    pub(crate) registry: Mutex<FilterRegistry>,
    pub(crate) deployed: LoadedFilters,
    /// Wakes the pulls that wait for their group's filter to be uploaded.
    pub(crate) uploaded: Notify,
    /// Limits the bytes of all unfinished uploads.
    pub(crate) upload_permits: Arc<Semaphore>,
    pub(crate) batches: BatchRunner,
    pub(crate) flow: Arc<FlowControl>,
    /// Sends pulls to the broker.
    pub(crate) client: Client,
    pub(crate) registration: Arc<Registration>,
    /// In repository mode: wakes the download task when a consumer registers a new class name.
    pub(crate) class_registered: Notify,
    /// Cancelled when open pulls must end.
    pub(crate) stop: CancellationToken,
}

impl State {
    /// Whether serving a client would give it what the broker keeps for its accounts.
    pub(crate) fn lacks_access_control(&self) -> bool {
        self.access.is_none() && self.registration.admission() == Admission::Accounts
    }

    pub(crate) fn lacks_filter(&self, key: &FilterKey) -> bool {
        self.registry.lock().lacks_filter(key)
    }

    pub(crate) fn statistics(&self) -> FilterServerStats {
        let mut filters = self.registry.lock().list();
        // No consumer has uploaded a deployed filter, so its number of uploaders is 0.
        filters.extend(self.deployed.in_use().into_iter().map(|filter| (filter, 0)));
        let now = Instant::now();
        let saturating_i64 = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        FilterServerStats {
            broker_addr: self.config.connect_which_broker.clone(),
            broker_name: self.registration.broker().map(|broker| broker.name),
            filters: filters
                .iter()
                .map(|(filter, uploaders)| filter.stats(*uploaders, now))
                .collect(),
            instance_memory: saturating_i64(self.engine.instance_memory()),
            instances: saturating_i64(self.engine.instances()),
            pulls: saturating_i64(self.flow.pulls()),
        }
    }
}
