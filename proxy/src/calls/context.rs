//! The proxy-wide state that all handlers share.

use std::sync::Arc;

use minimq_common::config::Config;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::config::ProxyConfig;
use crate::sessions::refused_starts::RefusedStarts;
use crate::sessions::session::Sessions;
use crate::timings::Timings;
use crate::upstream::body_limit::BodyLimit;
use crate::upstream::connector::Connector;
use crate::upstream::queue_settings::QueueSettingsCache;
use crate::upstream::routes::Routes;
use crate::wire::memory::MemoryBudget;

pub(crate) struct Context {
    pub(crate) config: Arc<ProxyConfig>,
    pub(crate) timings: Timings,
    pub(crate) memory: MemoryBudget,
    pub(crate) routes: Arc<Routes>,
    pub(super) connector: Arc<Connector>,
    pub(crate) body_limit: BodyLimit,
    pub(crate) queue_settings: QueueSettingsCache,
    pub(crate) sessions: Arc<Sessions>,
    /// The recent refusals of clients' settings, which `QueryRoute` repeats.
    pub(super) refused_starts: RefusedStarts,
    /// Limits the `ReceiveMessage` calls that wait for messages (`grpcMaxWaitingReceives`).
    pub(crate) receive_permits: Arc<Semaphore>,
    /// Cancelled at shutdown, after any drain period. The port then closes, and waiting calls end.
    pub(crate) stopping: CancellationToken,
}

impl Context {
    pub(crate) fn new(
        config: &Config<ProxyConfig>,
        timings: Timings,
        routes: Arc<Routes>,
        connector: Arc<Connector>,
    ) -> Arc<Self> {
        let settings = config.to_arc();
        let stopping = CancellationToken::new();
        let sessions = Sessions::new(
            connector.clone(),
            settings.grpc.max_connections,
            stopping.clone(),
        );
        Arc::new(Self {
            timings,
            memory: MemoryBudget::new(settings.grpc.max_pending_bytes.0),
            routes,
            connector,
            body_limit: BodyLimit::new(config),
            queue_settings: QueueSettingsCache::new(timings.route_refresh),
            sessions: Arc::new(sessions),
            refused_starts: RefusedStarts::new(timings.start_refusal_lifetime),
            receive_permits: Arc::new(Semaphore::new(settings.grpc.max_waiting)),
            stopping,
            config: settings,
        })
    }
}
