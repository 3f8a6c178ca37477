//! What all connections of a proxy share.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

use minimq_remoting::tls::Acceptor;
use minimq_remoting::{TlsError, is_due};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::calls::context::Context;
use crate::gateway::shared::Gateway;
use crate::upstream::reachability::Reachability;

pub(crate) struct Port {
    pub(crate) context: Arc<Context>,
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) reachability: Arc<Reachability>,
    pub(super) acceptor: Option<Arc<Acceptor>>,
    /// The permits of `grpcMaxConnections`.
    pub(super) connections: Arc<Semaphore>,
    pub(crate) counts: Counts,
    /// When a connection without a call, and one beyond the limit, was last logged.
    failure_logged: Mutex<Option<Instant>>,
    pub(super) limit_logged: Mutex<Option<Instant>>,
    /// The same for one that was refused for the PROXY protocol.
    pub(super) header_logged: Mutex<Option<Instant>>,
    /// The first stage of a stop: health checks fail, and all calls are still served.
    pub(crate) draining: CancellationToken,
}

impl Port {
    pub(crate) fn new(context: Arc<Context>, gateway: Gateway) -> Result<Self, TlsError> {
        Ok(Self {
            gateway: Arc::new(gateway),
            reachability: Arc::new(Reachability::new()),
            acceptor: Acceptor::for_grpc(context.config.tls())?,
            connections: Arc::new(Semaphore::new(context.config.grpc.max_connections)),
            counts: Counts::default(),
            failure_logged: Mutex::default(),
            limit_logged: Mutex::default(),
            header_logged: Mutex::default(),
            draining: CancellationToken::new(),
            context,
        })
    }

    pub(crate) fn connection_count(&self) -> usize {
        self.context.config.grpc.max_connections - self.connections.available_permits()
    }

    /// Why balancers should send no clients here.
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

    /// Why it serves nobody, if no other server can notice that.
    pub(crate) fn own_trouble(&self) -> Option<String> {
        minimq_common::tls::trouble(&*self.context.config)
            .or_else(|| self.reachability.own_trouble())
    }

    pub(super) fn log_failure(&self, peer: SocketAddr, cause: &dyn Display) {
        if is_due(&self.failure_logged, self.context.timings.warning_interval) {
            tracing::warn!(%peer, "a connection to the proxy has failed before its first call: {cause}");
        }
    }

    pub(super) fn too_many(&self) -> String {
        let most = self.context.config.grpc.max_connections;
        format!("the proxy has {most} connections, no more are allowed (grpcMaxConnections)")
    }
}

/// The calls so far, by method and result code.
#[derive(Default)]
pub(crate) struct Counts(Mutex<BTreeMap<(&'static str, i32), u64>>);

impl Counts {
    pub(crate) fn add(&self, method: &'static str, code: i32) {
        *self.0.lock().entry((method, code)).or_default() += 1;
    }

    pub(crate) fn snapshot(&self) -> BTreeMap<(&'static str, i32), u64> {
        self.0.lock().clone()
    }
}
