//! The state shared by all connections of the gateway.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use minimq_protocol::gateway::Topology;
use minimq_remoting::{Client, ClientConfig, Dialer, FrameBudget, FrameQueue, TlsError, is_due};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::ProxyConfig;
use crate::dismissal::Dismissal;
use crate::gateway::addresses::{Addresses, GatewayConfig};
use crate::gateway::request::{Refusal, Request};
use crate::gateway::topology::TopologyWatch;
use crate::timings::Timings;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientIdentity {
    pub(crate) address: SocketAddr,
    pub(crate) has_verified_certificate: bool,
}

#[derive(Default)]
pub(crate) struct Stats {
    /// Each connection holds a clone, so the reference count counts connections.
    pub(super) connections: Arc<()>,
    pub(crate) requests: AtomicU64,
    pub(crate) refusals: AtomicU64,
}

impl Stats {
    pub(crate) fn connection_count(&self) -> usize {
        Arc::strong_count(&self.connections) - 1
    }
}

pub(crate) struct Gateway {
    config: GatewayConfig,
    pub(super) topology: TopologyWatch,
    /// Provides the TLS settings for connections to servers.
    pub(super) client: Client,
    /// Connects to brokers that run in the proxy's process, if there are any.
    pub(super) local_brokers: Option<Dialer>,
    pub(super) timings: Timings,
    pub(super) stopping: CancellationToken,
    pub(crate) dismissal: Dismissal,
    /// The grace period for open connections at shutdown (`grpcShutdownTimeSeconds`).
    pub(super) shutdown_time: Duration,
    /// Limits the memory of the frames that all connections buffer.
    pub(crate) budget: FrameBudget,
    pub(crate) stats: Stats,
    last_warning: Mutex<Option<Instant>>,
}

impl Gateway {
    pub(crate) fn new(
        settings: &ProxyConfig,
        port: u16,
        name_servers: Vec<String>,
        local_brokers: Option<Dialer>,
        timings: Timings,
        stopping: CancellationToken,
    ) -> Result<Self, TlsError> {
        let client = Client::new(ClientConfig {
            tls: settings.client_tls(),
            ..ClientConfig::default()
        })?;
        Ok(Self {
            config: GatewayConfig {
                set: settings.gateway_set.clone(),
                cluster: settings.cluster_name.clone(),
                advertised: settings.advertised_address(port),
            },
            topology: TopologyWatch::new(client.clone(), name_servers, timings),
            client,
            local_brokers,
            timings,
            stopping,
            dismissal: Dismissal::default(),
            shutdown_time: Duration::from_secs(settings.grpc.shutdown_s),
            budget: FrameBudget::new(
                usize::try_from(settings.grpc.max_pending_bytes.0).unwrap_or(usize::MAX),
            ),
            stats: Stats::default(),
            last_warning: Mutex::default(),
        })
    }

    /// Keeps the topology up to date until the proxy stops.
    pub(crate) async fn follow_topology(self: Arc<Self>) {
        let polling = self.topology.poll_forever();
        self.stopping.run_until_cancelled(polling).await;
    }

    pub(super) fn addresses<'a>(&'a self, topology: &'a Topology) -> Addresses<'a> {
        Addresses {
            topology,
            config: &self.config,
        }
    }

    /// For the health check: why the gateway cannot rewrite routes. `None` if nothing is wrong.
    pub(crate) fn problem(&self) -> Option<String> {
        let topology = self.topology.cached().ok()?;
        self.addresses(&topology).problem()
    }

    pub(super) fn refuse(&self, request: Request, refusal: &Refusal, to_client: &mut FrameQueue) {
        self.stats.refusals.fetch_add(1, Ordering::Relaxed);
        if request.should_send_refusal() {
            to_client.push(&refusal.to_answer(request.id).to_frame());
        }
    }

    /// Logs a refusal, rate-limited. RocketMQ's clients hide most error texts, so the operator needs them in the log.
    pub(super) fn log_refusal(&self, client: ClientIdentity, cause: &str) {
        if is_due(&self.last_warning, self.timings.report_interval) {
            tracing::warn!(peer = %client.address, "the gateway cannot serve a client: {cause}");
        }
    }
}
