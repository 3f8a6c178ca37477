//! [`Connection`]: a handle that queues frames, sends requests to the peer, and closes the connection. In this file,
//! *the task* is the connection's own task, which shares its state with the handles.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use minimq_protocol::gateway::Source;
use minimq_protocol::wire::command::{FLAG_ONEWAY, FLAG_RESPONSE};
use minimq_protocol::{Command, Header, SerializeType};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::budget::Budgets;
use crate::calls::{BeginError, Calls};
use crate::error::{CallError, CloseReason, SendError};
use crate::frame_buffer::FrameBuffer;
use crate::latencies::Latencies;
use crate::limits::Limits;

/// Signs requests before they are sent, for access control. Runs on the caller's task, so it must not block.
pub trait RequestSigner: Send + Sync + 'static {
    /// Adds the ext fields with access key and signature.
    fn sign(&self, request: &mut Command);
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum RequestEncoding {
    /// Each request keeps the encoding that it states.
    AsIs,
    Always(SerializeType),
    /// The encoding of the peer's last request, for clients that understand only one.
    AsPeer,
}

pub(crate) struct ConnectionParams {
    pub(crate) id: u64,
    pub(crate) peer: SocketAddr,
    pub(crate) local: SocketAddr,
    /// The index of the server's listening address that accepted the connection.
    pub(crate) listener: usize,
    pub(crate) limits: Arc<Limits>,
    pub(crate) budgets: Arc<Budgets>,
    pub(crate) request_encoding: RequestEncoding,
    /// `ClientConfig::silence`, or `None` on the server side.
    pub(crate) dead_peer_timeout: Option<Duration>,
    pub(crate) signer: Option<Arc<dyn RequestSigner>>,
    pub(crate) latencies: Option<Arc<Latencies>>,
    /// Whether the server admits only clients with a verified certificate.
    pub(crate) requires_certificate: bool,
}

/// The client behind a gateway, as the gateway has reported it.
pub(crate) struct GatewayClient {
    pub(crate) address: SocketAddr,
    /// Whether this server trusts the gateway that has reported the address.
    pub(crate) is_trusted: bool,
}

/// One connection, on the server or client side. Cloning is cheap. A handle does not keep the socket open.
#[derive(Clone)]
pub struct Connection {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    params: ConnectionParams,
    pub(crate) gateway_client: OnceLock<GatewayClient>,
    /// Lock this before `close_reason`, and never together with `calls`.
    outbox: Mutex<FrameBuffer>,
    /// The number of bytes that wait in the task's own write buffer, in addition to those in the outbox.
    pub(crate) unwritten: AtomicUsize,
    pub(crate) waker: AtomicWaker,
    /// Set when the task has new work, so that it is woken only once for several frames.
    pub(crate) notified: AtomicBool,
    in_flight: AtomicUsize,
    /// Set for a graceful shutdown: the task reads no more requests, and ends when it has written all answers.
    pub(crate) draining: AtomicBool,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
    /// The number of complete frames received.
    pub(crate) frames: AtomicU64,
    pub(crate) has_partial_frame: AtomicBool,
    pub(crate) secure: AtomicBool,
    /// The `SerializeType` of the peer's last request.
    peer_serialize: AtomicU8,
    pub(crate) calls: Calls,
    /// Set once a close was requested or the task is ending. No more frames are accepted.
    closing: AtomicBool,
    close_reason: Mutex<Option<CloseReason>>,
    /// Set once the task has finished and the socket is closed.
    ended: AtomicBool,
    ended_signal: Notify,
}

impl Connection {
    pub(crate) fn new(params: ConnectionParams) -> Self {
        Self {
            shared: Arc::new(Shared {
                params,
                gateway_client: OnceLock::new(),
                outbox: Mutex::default(),
                unwritten: AtomicUsize::new(0),
                waker: AtomicWaker::new(),
                notified: AtomicBool::new(false),
                in_flight: AtomicUsize::new(0),
                draining: AtomicBool::new(false),
                received_bytes: AtomicU64::new(0),
                sent_bytes: AtomicU64::new(0),
                frames: AtomicU64::new(0),
                has_partial_frame: AtomicBool::new(false),
                secure: AtomicBool::new(false),
                peer_serialize: AtomicU8::new(SerializeType::Json.byte()),
                calls: Calls::new(),
                closing: AtomicBool::new(false),
                close_reason: Mutex::new(None),
                ended: AtomicBool::new(false),
                ended_signal: Notify::new(),
            }),
        }
    }

    /// Number of the connection, unique within one server or client.
    pub fn id(&self) -> u64 {
        self.shared.params.id
    }

    pub(crate) fn latencies(&self) -> Option<&Arc<Latencies>> {
        self.shared.params.latencies.as_ref()
    }

    /// The peer's address or, if the peer is a trusted gateway, the address of the client behind it. Access control
    /// needs both addresses, and must use [`Self::source`] instead.
    pub fn peer(&self) -> SocketAddr {
        match self.shared.gateway_client.get() {
            Some(client) if client.is_trusted => client.address,
            _ => self.shared.params.peer,
        }
    }

    /// Where the requests of this connection come from, for access control.
    pub fn source(&self) -> Source {
        Source {
            peer: self.shared.params.peer.ip(),
            gateway_client: self
                .shared
                .gateway_client
                .get()
                .map(|client| client.address.ip()),
        }
    }

    pub(crate) fn requires_certificate(&self) -> bool {
        self.shared.params.requires_certificate
    }

    /// Address of this side.
    pub fn local(&self) -> SocketAddr {
        self.shared.params.local
    }

    /// The index of the server's listening address to which the peer has connected. Always 0 on the client side.
    pub fn listener(&self) -> usize {
        self.shared.params.listener
    }

    /// Whether the connection uses TLS.
    pub fn is_secure(&self) -> bool {
        self.shared.secure.load(Ordering::Relaxed)
    }

    /// Requests of the peer that are not answered yet.
    pub fn in_flight(&self) -> usize {
        self.shared.in_flight.load(Ordering::Acquire)
    }

    /// Requests of this side that wait for the peer's answer.
    pub fn calls(&self) -> usize {
        self.shared.calls.len()
    }

    /// Bytes that wait to be written.
    pub fn queued_bytes(&self) -> usize {
        self.shared.outbox.lock().len() + self.shared.unwritten.load(Ordering::Relaxed)
    }

    /// Bytes received so far.
    pub fn received_bytes(&self) -> u64 {
        self.shared.received_bytes.load(Ordering::Relaxed)
    }

    /// Bytes sent so far.
    pub fn sent_bytes(&self) -> u64 {
        self.shared.sent_bytes.load(Ordering::Relaxed)
    }

    /// Queues frames and empties `frames`. Repeated sends before the connection's task runs wake it only once, and
    /// leave in one write. If an error is returned, `frames` is unchanged.
    pub fn send(&self, frames: &mut FrameBuffer) -> Result<(), SendError> {
        if frames.is_empty() {
            return Ok(());
        }
        let urgent = false;
        self.queue(frames, self.shared.params.limits.outbox_bytes, urgent)
    }

    /// Moves `frames` to the outbox. Fails if the connection would then have more than `limit` unwritten bytes. Also
    /// fails if the shared budget is used up, unless the frames are `urgent`.
    pub(crate) fn queue(
        &self,
        frames: &mut FrameBuffer,
        limit: usize,
        urgent: bool,
    ) -> Result<(), SendError> {
        {
            let mut outbox = self.shared.outbox.lock();
            self.check_capacity(outbox.len(), frames.len(), limit, urgent)?;
            self.budgets().queued.force_reserve(frames.len());
            outbox.append(frames);
        }
        self.wake_task();
        Ok(())
    }

    /// Must be called with the outbox locked. A closing task sets `closing` before it empties the outbox for the last
    /// time, so the lock ensures that no frame is queued afterwards and left behind.
    fn check_capacity(
        &self,
        outbox_bytes: usize,
        new_bytes: usize,
        limit: usize,
        urgent: bool,
    ) -> Result<(), SendError> {
        if self.is_closed() {
            return Err(self.closed_error());
        }
        let queued = outbox_bytes + self.shared.unwritten.load(Ordering::Relaxed);
        // Neither `limit` nor the budget applies while nothing is queued, so that every connection can make progress.
        if queued > 0 && queued + new_bytes > limit {
            return Err(SendError::OutboxFull {
                peer: self.peer(),
                queued,
                limit,
            });
        }
        let budget = &self.budgets().queued;
        if budget.is_full() && queued > 0 && !urgent {
            return Err(SendError::AllFull {
                peer: self.peer(),
                queued: budget.used(),
                limit: budget.limit(),
            });
        }
        Ok(())
    }

    fn too_long_error(&self, len: usize) -> SendError {
        SendError::TooLong {
            peer: self.peer(),
            len,
            limit: self.limits().max_frame_len,
        }
    }

    /// Sends a one-way request.
    pub fn oneway(&self, mut request: Command) -> Result<(), SendError> {
        request.mark_oneway();
        request.opaque = self.shared.calls.oneway_opaque();
        self.push_request(&mut request)
    }

    /// Sends a request and returns the peer's answer, whatever its code.
    pub async fn call(&self, request: Command, timeout: Duration) -> Result<Command, CallError> {
        Ok(*self.start_call(request, timeout)?.await?)
    }

    /// Queues a request at once and returns a future of its answer.
    pub fn start_call(
        &self,
        mut request: Command,
        timeout: Duration,
    ) -> Result<PendingCall, CallError> {
        let waker = None;
        let pending = self.register_call(request.code, timeout, waker, Instant::now())?;
        request.opaque = pending.opaque;
        request.flag &= !(FLAG_RESPONSE | FLAG_ONEWAY);
        self.push_request(&mut request)?;
        Ok(pending)
    }

    /// As [`start_call`](Self::start_call), but encodes the header and body directly into the outbox. The timeout
    /// starts at `now`. The waker of `cx` is woken when the call ends, even if the future has not been polled.
    pub fn start_call_with<'h>(
        &self,
        code: i32,
        header: &impl Header<'h>,
        body: &Bytes,
        timeout: Duration,
        now: Instant,
        cx: &Context<'_>,
    ) -> Result<PendingCall, CallError> {
        let params = &self.shared.params;
        let pending = self.register_call(code, timeout, Some(cx.waker().clone()), now)?;
        if params.signer.is_some() {
            // The signature covers the fields as they are sent, so the request must be built first.
            let mut request = Command::request_with(code, header).with_body(body.clone());
            request.opaque = pending.opaque;
            self.push_request(&mut request)?;
            return Ok(pending);
        }
        let serialize = self.request_encoding(code).unwrap_or_default();
        let limits = &params.limits;
        {
            // The frame's length is known only after encoding, so encode first and roll back if it is refused.
            let mut outbox = self.shared.outbox.lock();
            let before = outbox.len();
            let len = outbox.push_request(serialize, code, pending.opaque, header, body);
            let allowed = if len > limits.max_frame_len {
                Err(self.too_long_error(len))
            } else {
                let urgent = false;
                self.check_capacity(before, len, limits.outbox_bytes, urgent)
            };
            if let Err(error) = allowed {
                outbox.truncate(before);
                return Err(error.into());
            }
            self.budgets().queued.force_reserve(len);
        }
        self.wake_task();
        Ok(pending)
    }

    fn register_call(
        &self,
        code: i32,
        timeout: Duration,
        waker: Option<Waker>,
        now: Instant,
    ) -> Result<PendingCall, CallError> {
        let shared = &self.shared;
        let limit = shared.params.limits.calls;
        let started = shared.calls.begin(code, timeout, limit, waker, now);
        let opaque = started.map_err(|refused| match refused {
            BeginError::TooMany => CallError::TooMany {
                peer: self.peer(),
                limit,
            },
            BeginError::Closed(reason) => SendError::Closed {
                peer: self.peer(),
                reason,
            }
            .into(),
        })?;
        // From here on, an early return drops this value, which removes the call from the table.
        Ok(PendingCall {
            connection: self.clone(),
            opaque,
            done: false,
        })
    }

    /// `None` if each request states its own encoding.
    fn request_encoding(&self, code: i32) -> Option<SerializeType> {
        match self.shared.params.request_encoding {
            // A binary header has only 16 bits for the code.
            _ if i16::try_from(code).is_err() => Some(SerializeType::Json),
            RequestEncoding::AsIs => None,
            RequestEncoding::Always(serialize) => Some(serialize),
            RequestEncoding::AsPeer => Some(self.peer_serialize()),
        }
    }

    fn push_request(&self, request: &mut Command) -> Result<(), SendError> {
        let params = &self.shared.params;
        if let Some(serialize) = self.request_encoding(request.code) {
            request.serialize = serialize;
        }
        if let Some(signer) = &params.signer {
            signer.sign(request);
        }
        let mut frames = FrameBuffer::new();
        let len = frames.push(request);
        let sent = if len > params.limits.max_frame_len {
            Err(self.too_long_error(len))
        } else {
            self.send(&mut frames)
        };
        frames.clear();
        sent
    }

    /// Encoding of the peer's last request. A server's requests to this peer use the same encoding.
    pub fn peer_serialize(&self) -> SerializeType {
        SerializeType::from_byte(self.shared.peer_serialize.load(Ordering::Relaxed))
            .unwrap_or_default()
    }

    pub(crate) fn set_peer_serialize(&self, serialize: SerializeType) {
        let last = &self.shared.peer_serialize;
        if last.load(Ordering::Relaxed) != serialize.byte() {
            last.store(serialize.byte(), Ordering::Relaxed);
        }
    }

    /// Asks the connection's task to close the connection, after one attempt to write what is queued. If called several
    /// times, the first reason is kept.
    pub fn close(&self, reason: CloseReason) {
        self.shared.close_reason.lock().get_or_insert(reason);
        self.shared.closing.store(true, Ordering::Release);
        self.shared.notified.store(true, Ordering::Release);
        self.shared.waker.wake();
    }

    /// Whether the connection is closed or closing.
    pub fn is_closed(&self) -> bool {
        self.shared.closing.load(Ordering::Acquire)
    }

    /// Why the connection was closed, if it was.
    pub fn close_reason(&self) -> Option<CloseReason> {
        self.shared.close_reason.lock().clone()
    }

    /// Waits until the connection's task has ended and the socket is closed.
    pub async fn closed(&self) {
        loop {
            let end = self.shared.ended_signal.notified();
            if self.shared.ended.load(Ordering::Acquire) {
                return;
            }
            end.await;
        }
    }

    pub(crate) fn budgets(&self) -> &Arc<Budgets> {
        &self.shared.params.budgets
    }

    /// Whether this side has opened the connection. Only that side has a dead-peer timeout.
    pub(crate) fn is_client(&self) -> bool {
        self.shared.params.dead_peer_timeout.is_some()
    }

    pub(crate) fn dead_peer_timeout(&self) -> Option<Duration> {
        self.shared.params.dead_peer_timeout
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.shared.params.limits
    }

    /// Waits until the connection is asked to close or to drain. The server uses this during the TLS handshake, before
    /// the connection's task has started.
    pub(crate) async fn close_requested(&self) -> CloseReason {
        poll_fn(|cx| {
            self.shared.waker.register(cx.waker());
            let draining = self.shared.draining.load(Ordering::Acquire);
            if self.is_closed() || draining {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        self.close_reason().unwrap_or(CloseReason::Shutdown)
    }

    pub(crate) fn drain(&self) {
        self.shared.draining.store(true, Ordering::Release);
        self.shared.notified.store(true, Ordering::Release);
        self.shared.waker.wake();
    }

    pub(crate) fn begin_in_flight(&self, requests: usize) {
        self.shared.in_flight.fetch_add(requests, Ordering::Relaxed);
    }

    pub(crate) fn end_in_flight(&self, requests: usize) {
        let before = self.shared.in_flight.fetch_sub(requests, Ordering::AcqRel);
        let is_none_left = before == requests;
        if is_none_left && self.shared.draining.load(Ordering::Acquire) {
            self.wake_task();
        }
    }

    /// Moves the outbox to the task's write buffer, and returns the number of bytes moved.
    pub(crate) fn take_outbox(&self, writing: &mut FrameBuffer) -> usize {
        let mut outbox = self.shared.outbox.lock();
        let bytes = outbox.len();
        writing.append(&mut outbox);
        self.shared
            .unwritten
            .store(writing.len(), Ordering::Relaxed);
        bytes
    }

    /// Called at the end of the connection's task. Refuses all later frames and calls.
    pub(crate) fn end(&self, reason: &CloseReason) {
        self.shared
            .close_reason
            .lock()
            .get_or_insert_with(|| reason.clone());
        self.shared.closing.store(true, Ordering::Release);
        {
            let mut outbox = self.shared.outbox.lock();
            self.budgets().queued.release(outbox.len());
            outbox.clear();
        }
        self.shared.unwritten.store(0, Ordering::Relaxed);
        self.shared
            .calls
            .end_all(reason, || self.closed_error().into());
    }

    /// Called after [`end`](Self::end), once the service has been notified of the close.
    pub(crate) fn set_ended(&self) {
        self.shared.ended.store(true, Ordering::Release);
        self.shared.ended_signal.notify_waiters();
    }

    pub(crate) fn wake_task(&self) {
        if !self.shared.notified.swap(true, Ordering::AcqRel) {
            self.shared.waker.wake();
        }
    }

    fn closed_error(&self) -> SendError {
        let reason = self.close_reason().unwrap_or(CloseReason::Shutdown);
        SendError::Closed {
            peer: self.peer(),
            reason,
        }
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "connection {} with {}", self.id(), self.peer())
    }
}

/// A queued request, which resolves to its answer. If the future is dropped before that, the answer is ignored.
#[must_use = "the answer is lost unless this is awaited"]
pub struct PendingCall {
    connection: Connection,
    opaque: i32,
    done: bool,
}

impl PendingCall {
    pub fn connection(&self) -> &Connection {
        &self.connection
    }
}

impl Future for PendingCall {
    type Output = Result<Box<Command>, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = std::task::ready!(self.connection.shared.calls.poll(self.opaque, cx));
        self.done = true;
        Poll::Ready(outcome.unwrap_or_else(|| Err(self.connection.closed_error().into())))
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        if !self.done {
            self.connection.shared.calls.forget(self.opaque);
        }
    }
}
