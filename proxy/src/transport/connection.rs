//! One gRPC or HTTP connection to the proxy: counts and limits its calls in flight, and decides when to close it.

use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use minimq_common::byte_count::Charge;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout};

use crate::calls::link::ConnectionContext;
use crate::http::caller::Peer;
use crate::transport::port::ProxyState;
use crate::wire::memory::CALL_BYTES;

pub(super) struct Connection {
    pub(super) proxy: Arc<ProxyState>,
    pub(super) shared: Arc<ConnectionContext>,
    pub(super) peer: Peer,
    /// In HTTP/2, the first `:authority` as the client has sent it.
    pub(super) authority: Arc<OnceLock<String>>,
    /// `None` if the connection is over the limit `grpcMaxConnections`. All its calls are then refused.
    permit: Option<OwnedSemaphorePermit>,
    total_calls: AtomicU64,
    open_calls: AtomicUsize,
    /// Whether a broker has allowed an HTTP request on this connection. HTTP clients have no slot to record that.
    is_http_admitted: AtomicBool,
}

/// Counts a call as open until this guard is dropped.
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
        proxy: Arc<ProxyState>,
        address: SocketAddr,
        is_encrypted: bool,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Arc<Self> {
        Arc::new(Self {
            shared: ConnectionContext::new(proxy.context.clone(), address),
            peer: Peer {
                address,
                is_encrypted,
            },
            authority: Arc::default(),
            proxy,
            permit,
            total_calls: AtomicU64::new(0),
            open_calls: AtomicUsize::new(0),
            is_http_admitted: AtomicBool::new(false),
        })
    }

    /// Runs hyper's `serving` future until the connection ends, is idle, stalls or is evicted, or until the proxy stops
    /// or dismisses its clients. Returns hyper's error, if there is one.
    pub(super) async fn supervise<F: Future<Output = hyper::Result<()>>>(
        &self,
        serving: F,
        shut_down_gracefully: impl FnOnce(Pin<&mut F>),
    ) -> Option<hyper::Error> {
        let context = &self.proxy.context;
        let mut serving = pin!(serving);
        tokio::select! {
            ended = &mut serving => {
                if let Err(error) = &ended && self.total_calls.load(Ordering::Relaxed) == 0 {
                    self.proxy.log_connection_failure(self.peer.address, error);
                }
                return ended.err();
            }
            () = self.until_idle() => {}
            () = self.shared.responses.until_stalled(context.timings.response_read_timeout) => {
                tracing::warn!(
                    peer = %self.peer.address,
                    "a client does not read its responses: its connection is closed"
                );
                return None;
            }
            () = self.until_evictable() => return None,
            () = self.proxy.gateway.dismissal.until_due(context.timings.drain) => {}
            () = context.stopping.cancelled() => {}
        }
        shut_down_gracefully(serving.as_mut());
        let grace_period = if context.stopping.is_cancelled() {
            Duration::from_secs(context.config.grpc.shutdown_s)
        } else {
            context.timings.drain
        };
        timeout(grace_period, serving).await.ok()?.err()
    }

    pub(super) fn admit_http(&self) {
        self.is_http_admitted.store(true, Ordering::Relaxed);
    }

    /// Returns when the connection has had no calls for `timings.idle`. A connection over the limit gets only the short
    /// `timings.drain`.
    async fn until_idle(&self) {
        if self.permit.is_none() {
            return sleep(self.proxy.context.timings.drain).await;
        }
        loop {
            let calls_before = self.total_calls.load(Ordering::Relaxed);
            sleep(self.proxy.context.timings.idle).await;
            self.shared.clients.forget_idle_clients();
            if self.total_calls.load(Ordering::Relaxed) == calls_before
                && self.open_calls.load(Ordering::Relaxed) == 0
            {
                return;
            }
        }
    }

    /// Returns when the proxy is at its connection limit, and this connection has only clients that access control has
    /// refused.
    async fn until_evictable(&self) {
        loop {
            // After a refusal, check periodically until a client of this connection is admitted.
            self.shared.clients.refused.notified().await;
            loop {
                sleep(self.proxy.context.timings.rights_pause).await;
                if self.shared.clients.has_admitted()
                    || self.is_http_admitted.load(Ordering::Relaxed)
                {
                    break;
                }
                if self.proxy.connection_permits.available_permits() == 0 {
                    return;
                }
            }
        }
    }

    /// If a limit forbids the call, the error names that limit.
    pub(super) fn open_call(self: &Arc<Self>) -> Result<OpenCall, String> {
        self.total_calls.fetch_add(1, Ordering::Relaxed);
        let already_open = self.open_calls.fetch_add(1, Ordering::Relaxed);
        let call = OpenCall {
            connection: self.clone(),
            _overhead: self.proxy.context.memory.overhead.charge(CALL_BYTES),
        };
        let limit = self.proxy.context.config.grpc.max_streams;
        match &self.permit {
            None => Err(self.proxy.connection_limit_message()),
            Some(_) if already_open >= limit => Err(format!(
                "the connection has {limit} open calls, no more are allowed (grpcMaxConcurrentCallsPerConnection)"
            )),
            Some(_) => Ok(call),
        }
    }
}
