//! One HTTP/2 connection, from its first byte to its end.

use std::collections::HashMap;
use std::convert::Infallible;
use std::error::Error;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use minimq_common::internal::Charge;
use minimq_remoting::{Stream, is_due};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::{sleep, timeout};

use crate::authority::AnyAuthority;
use crate::executor::{CallExecutor, run_with_calls};
use crate::grpc;
use crate::memory::{CALL_BYTES, CONNECTION_BYTES};
use crate::place::Place;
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
    bindings: Mutex<HashMap<Identity, Bound>>,
    /// Notified when access control has refused one of its clients.
    pub(crate) refused: Notify,
}

/// One client on one connection.
pub(crate) struct ClientBinding {
    pub(crate) session: Arc<Session>,
    pub(crate) place: Arc<Place>,
}

/// What a connection knows of a client. It goes with the client's place.
struct Bound {
    session: Arc<Session>,
    place: Weak<Place>,
    /// Keeps the place between calls. A place that ends takes the lock of the bindings, so this is never dropped under it.
    kept: Option<Arc<Place>>,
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
        refused: Notify::new(),
    });
    if link.permit.is_none()
        && is_due(
            &link.state.limit_logged,
            link.state.timings.warning_interval,
        )
    {
        tracing::warn!(%peer, "{}", link.too_many());
    }
    if let Err(error) = run_with_calls(|executor| link.run(stream, executor)).await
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
    let bindings = std::mem::take(&mut *link.bindings.lock());
    for binding in bindings.into_values() {
        if binding.kept.is_some() {
            link.state.sessions.linger(&link.state, binding.session);
        }
    }
}

impl Link {
    async fn run(
        self: &Arc<Self>,
        stream: TcpStream,
        executor: CallExecutor,
    ) -> std::result::Result<(), Box<dyn Error + Send + Sync>> {
        let state = &self.state;
        let stopping = &self.state.stopping;
        stream.set_nodelay(true)?;
        let secure = async {
            // A balancer's probe ends after its header, and is not worth a line in the log.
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
        // Boxed, because the future is large and would be copied several times on its way to the executor.
        let service = service_fn(|request| {
            grpc::serve(self.clone(), request)
                .map(Ok::<_, Infallible>)
                .boxed()
        });
        let mut connection = pin!(
            http2::Builder::new(executor)
                .timer(TokioTimer::new())
                .keep_alive_interval(state.timings.ping)
                .keep_alive_timeout(state.timings.ping)
                .auto_date_header(false)
                .max_concurrent_streams((state.config.grpc.max_streams + SURPLUS_STREAMS) as u32)
                // A consumer that closes cancels all its calls at once.
                .max_pending_accept_reset_streams(state.config.grpc.max_streams)
                .serve_connection(TokioIo::new(AnyAuthority::new(stream)), service)
        );
        tokio::select! {
            ended = &mut connection => return Ok(ended?),
            () = self.until_unused() => {}
            () = self.responses.until_stalled(state.timings.response_read) => {
                tracing::warn!(peer = %self.peer_text, "a client does not read its responses: its connection is closed");
                return Ok(());
            }
            () = self.until_in_the_way() => return Ok(()),
            () = stopping.cancelled() => {}
        }
        connection.as_mut().graceful_shutdown();
        let time = if stopping.is_cancelled() {
            Duration::from_secs(state.config.grpc.shutdown_s)
        } else {
            state.timings.drain
        };
        let _ = timeout(time, connection).await;
        Ok(())
    }

    async fn until_unused(&self) {
        if self.permit.is_none() {
            return sleep(self.state.timings.drain).await;
        }
        loop {
            let before = self.calls.load(Ordering::Relaxed);
            sleep(self.state.timings.idle).await;
            let unused: Vec<_> = self
                .bindings
                .lock()
                .extract_if(|_, binding| !std::mem::take(&mut binding.is_used))
                .collect();
            drop(unused);
            if self.calls.load(Ordering::Relaxed) == before
                && self.open_calls.load(Ordering::Relaxed) == 0
            {
                return;
            }
        }
    }

    /// Returns when the proxy is full, and this connection has only clients that were refused.
    async fn until_in_the_way(&self) {
        loop {
            self.refused.notified().await;
            loop {
                sleep(self.state.timings.rights_pause).await;
                if self
                    .bindings
                    .lock()
                    .values()
                    .any(|bound| bound.kept.is_some())
                {
                    break;
                }
                if self.state.connections.available_permits() == 0 {
                    return;
                }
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
        self: &Arc<Self>,
        identity: Identity,
        headers: &http::HeaderMap,
    ) -> Result<ClientBinding> {
        let mut bindings = self.bindings.lock();
        if let Some(bound) = bindings.get_mut(&identity)
            && let Some(place) = bound.place.upgrade()
        {
            bound.is_used = true;
            return Ok(ClientBinding {
                session: bound.session.clone(),
                place,
            });
        }
        let binding = ClientBinding {
            session: self.state.sessions.open(&self.state, &identity, headers)?,
            place: Place::new(self, identity.clone()),
        };
        let bound = Bound {
            session: binding.session.clone(),
            place: Arc::downgrade(&binding.place),
            kept: None,
            is_used: true,
        };
        bindings.insert(identity, bound);
        Ok(binding)
    }

    /// Keeps a place until it is idle or the connection ends.
    pub(crate) fn keep(&self, place: &Arc<Place>) {
        if let Some(bound) = self.bindings.lock().get_mut(&place.identity)
            && std::ptr::eq(bound.place.as_ptr(), &**place)
        {
            bound.kept = Some(place.clone());
        }
    }

    /// Forgets the client of a place, unless it has a newer one.
    pub(crate) fn unbind(&self, place: &Place) {
        let mut bindings = self.bindings.lock();
        let bound = bindings.get(&place.identity);
        if bound.is_some_and(|bound| std::ptr::eq(bound.place.as_ptr(), place)) {
            let removed = bindings.remove(&place.identity);
            drop(bindings);
            drop(removed);
        }
    }
}
