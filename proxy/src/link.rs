//! One HTTP/2 connection, from its first byte to its end.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::convert::Infallible;
use std::error::Error;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use futures_util::FutureExt;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use minimq_common::internal::Charge;
use minimq_remoting::{Stream, is_due};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout};

use crate::grpc;
use crate::memory::{CALL_BYTES, CONNECTION_BYTES};
use crate::responses::Responses;
use crate::server::State;
use crate::session::{Identity, Session};
use crate::status::Result;

/// HTTP/2 allows so many streams beyond the limit. At its own limit clients wait in silence, and do not learn why.
const SURPLUS_STREAMS: usize = 100;

pub(crate) struct Link {
    pub(crate) state: Arc<State>,
    pub(crate) peer_text: Arc<str>,
    pub(crate) responses: Arc<Responses>,
    /// `None` beyond `grpcMaxConnections`.
    permit: Option<OwnedSemaphorePermit>,
    calls: AtomicU64,
    open_calls: AtomicUsize,
    bindings: Mutex<HashMap<Identity, ClientBinding>>,
}

/// One client on one connection.
#[derive(Clone)]
pub(crate) struct ClientBinding {
    pub(crate) session: Arc<Session>,
    /// Whether messages that brokers renew have gone out on this connection.
    pub(crate) has_renewed: Arc<AtomicBool>,
    /// Whether it has made a call since the last look.
    is_used: bool,
}

/// Counts a call until it is dropped.
pub(crate) struct OpenCall {
    link: Arc<Link>,
    _overhead: Charge,
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.link.open_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

pub(crate) async fn serve(
    state: Arc<State>,
    stream: TcpStream,
    peer: SocketAddr,
    permit: Option<OwnedSemaphorePermit>,
) {
    let _overhead = state.memory.overhead.charge(CONNECTION_BYTES);
    let link = Arc::new(Link {
        responses: Arc::new(Responses::new(&state.memory)),
        state,
        peer_text: peer.to_string().into(),
        permit,
        calls: AtomicU64::new(0),
        open_calls: AtomicUsize::new(0),
        bindings: Mutex::default(),
    });
    if link.permit.is_none()
        && is_due(
            &link.state.limit_logged,
            link.state.timings.warning_interval,
        )
    {
        tracing::warn!(%peer, "{}", link.too_many());
    }
    if let Err(error) = link.run(stream).await
        && link.calls.load(Ordering::Relaxed) == 0
        && is_due(
            &link.state.failure_logged,
            link.state.timings.warning_interval,
        )
    {
        tracing::warn!(
            %peer,
            "a connection to the proxy has failed before its first call: {error}. This port serves the gRPC SDKs; other clients need that of a name server"
        );
    }
    for binding in std::mem::take(&mut *link.bindings.lock()).into_values() {
        // A response may have been lost with the connection, and the brokers would renew its messages for hours.
        if binding.has_renewed.load(Ordering::Relaxed) {
            binding.session.brokers.close_all();
        }
    }
}

impl Link {
    async fn run(
        self: &Arc<Self>,
        stream: TcpStream,
    ) -> std::result::Result<(), Box<dyn Error + Send + Sync>> {
        let state = &self.state;
        let stopping = &self.state.stopping;
        stream.set_nodelay(true)?;
        let secure = async {
            // A probe of the port says nothing, and is not worth a line in the log.
            if stream.peek(&mut [0]).await.unwrap_or(0) == 0 {
                return Ok(None);
            }
            match &state.acceptor {
                Some(acceptor) => acceptor
                    .accept(stream, state.timings.handshake)
                    .await
                    .map(Some),
                None => Ok(Some(Stream::Plain(stream))),
            }
        };
        let secured = stopping
            .run_until_cancelled(timeout(state.timings.handshake, secure))
            .await;
        let Some(stream) = secured
            .and_then(|in_time| in_time.ok())
            .transpose()?
            .flatten()
        else {
            return Ok(());
        };
        // Boxed, because the future is large and would be copied several times on its way into a task.
        let service = service_fn(|request| {
            grpc::serve(self.clone(), request)
                .map(Ok::<_, Infallible>)
                .boxed()
        });
        let mut connection = pin!(
            http2::Builder::new(TokioExecutor::new())
                .timer(TokioTimer::new())
                .keep_alive_interval(state.timings.ping)
                .keep_alive_timeout(state.timings.ping)
                .auto_date_header(false)
                .max_concurrent_streams((state.config.grpc.max_streams + SURPLUS_STREAMS) as u32)
                // A consumer that closes cancels all its calls at once.
                .max_pending_accept_reset_streams(state.config.grpc.max_streams)
                .serve_connection(TokioIo::new(stream), service)
        );
        tokio::select! {
            ended = &mut connection => return Ok(ended?),
            () = self.until_unused() => {}
            () = self.responses.until_stalled(state.timings.response_read) => {
                tracing::warn!(peer = %self.peer_text, "a client does not read its responses: its connection is closed");
                return Ok(());
            }
            () = stopping.cancelled() => {}
        }
        connection.as_mut().graceful_shutdown();
        let _ = timeout(self.state.timings.drain, connection).await;
        Ok(())
    }

    async fn until_unused(&self) {
        if self.permit.is_none() {
            return sleep(self.state.timings.drain).await;
        }
        loop {
            let before = self.calls.load(Ordering::Relaxed);
            sleep(self.state.timings.idle).await;
            self.bindings
                .lock()
                .retain(|_, binding| std::mem::take(&mut binding.is_used));
            if self.calls.load(Ordering::Relaxed) == before
                && self.open_calls.load(Ordering::Relaxed) == 0
            {
                return;
            }
        }
    }

    fn too_many(&self) -> String {
        let most = self.state.config.grpc.max_connections;
        format!("the proxy has {most} connections, no more are allowed (grpcMaxConnections)")
    }

    /// Begins a call. The error names the limit that forbids it.
    pub(crate) fn open_call(self: &Arc<Self>) -> std::result::Result<OpenCall, String> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let others = self.open_calls.fetch_add(1, Ordering::Relaxed);
        let call = OpenCall {
            link: self.clone(),
            _overhead: self.state.memory.overhead.charge(CALL_BYTES),
        };
        let most = self.state.config.grpc.max_streams;
        match &self.permit {
            None => Err(self.too_many()),
            Some(_) if others >= most => Err(format!(
                "the connection has {most} open calls, no more are allowed (grpcMaxConcurrentCallsPerConnection)"
            )),
            Some(_) => Ok(call),
        }
    }

    pub(crate) fn bind(
        &self,
        identity: Identity,
        headers: &http::HeaderMap,
    ) -> Result<ClientBinding> {
        let mut bindings = self.bindings.lock();
        let binding = match bindings.entry(identity) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let session = self
                    .state
                    .sessions
                    .open(&self.state, place.key(), headers)?;
                place.insert(ClientBinding {
                    session,
                    has_renewed: Arc::default(),
                    is_used: true,
                })
            }
        };
        binding.is_used = true;
        Ok(binding.clone())
    }
}
