//! One connection at the port: its open calls, and when it has to go.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use minimq_common::internal::Charge;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;

use crate::calls::link::ConnectionContext;
use crate::transport::port::Port;
use crate::wire::memory::CALL_BYTES;

pub(super) struct Connection {
    pub(super) port: Arc<Port>,
    pub(super) link: Arc<ConnectionContext>,
    /// `None` beyond `grpcMaxConnections`.
    permit: Option<OwnedSemaphorePermit>,
    calls: AtomicU64,
    open_calls: AtomicUsize,
}

/// Counts a call until it is dropped.
pub(super) struct OpenCall {
    connection: Arc<Connection>,
    _overhead: Charge,
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.connection.open_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Connection {
    pub(super) fn new(
        port: Arc<Port>,
        peer: SocketAddr,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Arc<Self> {
        Arc::new(Self {
            link: ConnectionContext::new(port.context.clone(), peer),
            port,
            permit,
            calls: AtomicU64::new(0),
            open_calls: AtomicUsize::new(0),
        })
    }

    pub(super) fn has_had_calls(&self) -> bool {
        self.calls.load(Ordering::Relaxed) > 0
    }

    pub(super) async fn until_unused(&self) {
        if self.permit.is_none() {
            return sleep(self.port.context.timings.drain).await;
        }
        loop {
            let before = self.calls.load(Ordering::Relaxed);
            sleep(self.port.context.timings.idle).await;
            self.link.slots.forget_unused();
            if self.calls.load(Ordering::Relaxed) == before
                && self.open_calls.load(Ordering::Relaxed) == 0
            {
                return;
            }
        }
    }

    /// Returns when the proxy is full, and this connection has only clients that were refused.
    pub(super) async fn until_in_the_way(&self) {
        loop {
            self.link.slots.refused.notified().await;
            loop {
                sleep(self.port.context.timings.rights_pause).await;
                if self.link.slots.has_admitted() {
                    break;
                }
                if self.port.connections.available_permits() == 0 {
                    return;
                }
            }
        }
    }

    /// Begins a call. The error names the limit that forbids it.
    pub(super) fn open_call(self: &Arc<Self>) -> Result<OpenCall, String> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let others = self.open_calls.fetch_add(1, Ordering::Relaxed);
        let call = OpenCall {
            connection: self.clone(),
            _overhead: self.port.context.memory.overhead.charge(CALL_BYTES),
        };
        let most = self.port.context.config.grpc.max_streams;
        match &self.permit {
            None => Err(self.port.too_many()),
            Some(_) if others >= most => Err(format!(
                "the connection has {most} open calls, no more are allowed (grpcMaxConcurrentCallsPerConnection)"
            )),
            Some(_) => Ok(call),
        }
    }
}
