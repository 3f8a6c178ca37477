//! The state shared by all connections on the proxy's port.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

use minimq_common::monitoring::tls_warning;
use minimq_protocol::report::health::{Impact, Problem, ProblemKind};
use minimq_remoting::tls::Acceptor;
use minimq_remoting::{TlsError, is_due};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::calls::context::Context;
use crate::gateway::shared::Gateway;
use crate::upstream::reachability::Reachability;

pub(crate) struct ProxyState {
    pub(crate) context: Arc<Context>,
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) reachability: Arc<Reachability>,
    pub(super) acceptor: Option<Arc<Acceptor>>,
    /// The permits of `grpcMaxConnections`.
    pub(super) connection_permits: Arc<Semaphore>,
    pub(crate) counts: CallCounts,
    /// For rate limiting: when the proxy last warned of a failed connection, of the connection limit, and of a PROXY
    /// protocol header.
    last_failure_warning: Mutex<Option<Instant>>,
    pub(super) last_limit_warning: Mutex<Option<Instant>>,
    last_header_warning: Mutex<Option<Instant>>,
    /// When the proxy last refused a connection for its PROXY protocol header, and why.
    last_header_refusal: Mutex<Option<(Instant, String)>>,
    /// Cancelled when shutdown begins: health checks then fail, but calls are still served.
    pub(crate) draining: CancellationToken,
}

impl ProxyState {
    pub(crate) fn new(context: Arc<Context>, gateway: Gateway) -> Result<Self, TlsError> {
        Ok(Self {
            gateway: Arc::new(gateway),
            reachability: Arc::new(Reachability::new()),
            acceptor: Acceptor::for_grpc(context.config.tls())?,
            connection_permits: Arc::new(Semaphore::new(context.config.grpc.max_connections)),
            counts: CallCounts::default(),
            last_failure_warning: Mutex::default(),
            last_limit_warning: Mutex::default(),
            last_header_warning: Mutex::default(),
            last_header_refusal: Mutex::default(),
            draining: CancellationToken::new(),
            context,
        })
    }

    pub(crate) fn connection_count(&self) -> usize {
        self.context.config.grpc.max_connections - self.connection_permits.available_permits()
    }

    /// Why load balancers should send no clients here. `None` if the proxy is ready.
    pub(crate) fn unready_reason(&self) -> Option<String> {
        self.unready_reasons().next()
    }

    pub(crate) fn unready_reasons(&self) -> impl Iterator<Item = String> {
        let reasons = [
            self.draining
                .is_cancelled()
                .then(|| "the proxy is stopping".to_owned()),
            minimq_common::tls::trouble(&*self.context.config),
            self.reachability.outage().map(|outage| outage.to_string()),
        ];
        reasons.into_iter().flatten()
    }

    /// A problem that only this proxy can detect: its certificate has expired, or it reaches no broker.
    pub(crate) fn local_problem(&self) -> Option<String> {
        minimq_common::tls::trouble(&*self.context.config)
            .or_else(|| self.reachability.local_problem())
    }

    pub(super) fn record_header_refusal(&self, peer: SocketAddr, cause: &dyn Display) {
        if is_due(
            &self.last_header_warning,
            self.context.timings.warning_interval,
        ) {
            tracing::warn!(%peer, "PROXY protocol: a connection is refused: {cause}");
        }
        let reason = format!(
            "a connection from {} is refused for the PROXY protocol: {cause}",
            peer.ip()
        );
        *self.last_header_refusal.lock() = Some((Instant::now(), reason));
    }

    pub(crate) fn warnings(&self) -> Vec<Problem> {
        let of_tls = tls_warning(&self.context.config.client_tls());
        of_tls
            .into_iter()
            .chain(self.refused_balancer_warning())
            .collect()
    }

    /// A balancer whose checks are refused lets no client through. Anybody can send such a header, so this only warns.
    pub(crate) fn refused_balancer_warning(&self) -> Option<Problem> {
        let (at, reason) = self.last_header_refusal.lock().clone()?;
        (at.elapsed() < self.context.timings.header_refusal_memory)
            .then(|| Problem::new(Impact::Warning, ProblemKind::Proxy, reason))
    }

    pub(super) fn log_connection_failure(&self, peer: SocketAddr, cause: &dyn Display) {
        if is_due(
            &self.last_failure_warning,
            self.context.timings.warning_interval,
        ) {
            tracing::warn!(%peer, "a connection to the proxy has failed before its first call: {cause}");
        }
    }

    pub(super) fn connection_limit_message(&self) -> String {
        let limit = self.context.config.grpc.max_connections;
        format!("the proxy has {limit} connections, no more are allowed (grpcMaxConnections)")
    }
}

/// The number of calls, by method and status code.
#[derive(Default)]
pub(crate) struct CallCounts(Mutex<BTreeMap<(&'static str, i32), u64>>);

impl CallCounts {
    pub(crate) fn add(&self, method: &'static str, code: i32) {
        *self.0.lock().entry((method, code)).or_default() += 1;
    }

    pub(crate) fn snapshot(&self) -> BTreeMap<(&'static str, i32), u64> {
        self.0.lock().clone()
    }
}
