//! The I/O task of one connection, on the server or client side. It splits the received bytes into frames, passes
//! requests to the service, delivers answers to the waiting calls, and then writes all output in one system call.
//!
//! The service is called in this order for each read:
//!
//! 1. `begin_of_read`.
//! 2. For each request, `take_frame` offers the raw bytes. If the service does not take them, `request` follows with
//!    the parsed command. The service may answer at once, or collect the requests.
//! 3. `end_of_read`, in which the service processes the collected requests as a batch.
//! 4. `answers_written`, once the output was offered to the socket, for work that the peer need not wait for. This is
//!    also called after writes without a read.

use std::any::Any;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_util::FutureExt;
use minimq_protocol::code::{request, response};
use minimq_protocol::wire::frame;
use minimq_protocol::{Command, SerializeType};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Sleep, timeout};
use tokio_util::io::poll_read_buf;

use crate::answers::Answers;
use crate::connection::Connection;
use crate::error::{CallError, CloseReason};
use crate::frame_buffer::{FrameBuffer, MAX_SLICES};
use crate::latencies::LatencyRecorder;
use crate::reader::{BudgetExhausted, Reader};
use crate::service::Service;
use crate::stream::{SocketOrPipe, set_reset_on_close, uses_tls};
use crate::{buffer_pool, introduction};

/// After reading this many bytes without waiting, the task lets others on its thread run.
const YIELD_AFTER_BYTES: usize = 512 << 10;
/// When a connection ends, up to this many unread bytes are read and discarded.
const MAX_DISCARDED_BYTES: usize = 1 << 20;
/// After a shutdown, the peer has this long to read its last answers and to close the connection.
const LINGER: Duration = Duration::from_secs(2);
/// The task stops waiting before `LINGER` has passed if the peer sends nothing for this long.
const LINGER_IDLE_TIMEOUT: Duration = Duration::from_millis(250);

pub(crate) struct Task<S: Service> {
    pub(crate) connection: Connection,
    service: Arc<S>,
    io: Io,
}

struct Io {
    stream: SocketOrPipe,
    reader: Reader,
    /// The output that the socket has not accepted yet: immediate answers, and frames taken from the outbox.
    output: FrameBuffer,
    latency_recorder: LatencyRecorder,
    /// Scratch space for the answers of one read, and for the wakers of their calls. Both are empty between reads.
    #[expect(clippy::vec_box, reason = "each box goes on to its caller as it is")]
    received_answers: Vec<Box<Command>>,
    wakers: Vec<Waker>,
    /// Set to the earliest deadline of a call. `None` until the first call.
    timer: Option<Pin<Box<Sleep>>>,
    /// How many bytes of `output` the shared budget currently counts.
    budgeted_bytes: usize,
    /// Whether the stream may hold back written bytes until it is flushed.
    unflushed: bool,
    /// Bytes read since the task last waited or yielded.
    bytes_since_yield: usize,
    /// Whether the last call of `should_yield_for_batching` returned true.
    has_yielded: bool,
}

enum DispatchOutcome {
    Done,
    /// Too much waits to be written. The remaining frames are handled when the peer has read some of it.
    Paused,
    Failed(CloseReason),
}

impl<S: Service> Task<S> {
    pub(crate) fn new(connection: Connection, service: Arc<S>, stream: SocketOrPipe) -> Self {
        let io = Io {
            reader: Reader::new(
                connection.limits().max_frame_len,
                connection.budgets().clone(),
            ),
            stream,
            output: FrameBuffer::new(),
            latency_recorder: LatencyRecorder::new(connection.latencies().cloned()),
            received_answers: Vec::new(),
            wakers: Vec::new(),
            timer: None,
            budgeted_bytes: 0,
            unflushed: false,
            bytes_since_yield: 0,
            has_yielded: false,
        };
        Self {
            connection,
            service,
            io,
        }
    }

    #[expect(
        clippy::manual_async_fn,
        reason = "the future of an `async fn` has room for its arguments twice"
    )]
    pub(crate) fn run(mut self) -> impl Future<Output = ()> {
        async move {
            // On a server, make the kernel reset the connection if this process crashes. Without a reset, the Java
            // client of 4.9 would wait for its pulls until they time out after 30 s.
            set_reset_on_close(&self.io.stream, !self.connection.is_client());
            let mut session = self.service.open(&self.connection);
            // If the service panics, only this connection ends, and the service still learns of it.
            let serving = AssertUnwindSafe(self.serve(&mut session)).catch_unwind();
            let reason = serving
                .await
                .unwrap_or_else(|panic| report_panic(&self.connection, &*panic));
            let connection = self.connection;
            // The process has not crashed, so close normally.
            set_reset_on_close(&self.io.stream, false);
            self.io.flush_before_close(&connection).await;
            // After a graceful shutdown, as opposed to a forced `close`, give the client time to read the last answers.
            let is_drained = matches!(reason, CloseReason::Shutdown) && !connection.is_closed();
            if is_drained && !connection.is_client() {
                let _ = timeout(LINGER, self.io.linger()).await;
            }
            connection.end(&reason);
            drop(self.io);
            self.service.closed(session, &connection, &reason);
        }
    }

    /// Returns why the connection must end.
    async fn serve(&mut self, session: &mut S::Session) -> CloseReason {
        loop {
            let mut on_written = || self.service.answers_written(session);
            let polled = poll_fn(|cx| {
                self.io
                    .poll_write_then_read(&self.connection, cx, &mut on_written)
            });
            if let Err(reason) = polled.await {
                return reason;
            }
            loop {
                self.service.begin_of_read(session);
                self.io.latency_recorder.begin();
                let outcome = self.dispatch_frames(session);
                let io = &mut self.io;
                let mut answers =
                    Answers::new(&mut io.output, &self.connection, &mut io.latency_recorder);
                self.service.end_of_read(session, &mut answers).await;
                self.io.latency_recorder.flush();
                match outcome {
                    DispatchOutcome::Done => break,
                    DispatchOutcome::Paused => {
                        let mut on_written = || self.service.answers_written(session);
                        let polled = poll_fn(|cx| {
                            self.io
                                .poll_backpressure(&self.connection, cx, &mut on_written)
                        });
                        if let Err(reason) = polled.await {
                            return reason;
                        }
                    }
                    DispatchOutcome::Failed(reason) => return reason,
                }
            }
            if self.io.bytes_since_yield >= YIELD_AFTER_BYTES {
                self.io.bytes_since_yield = 0;
                // Other tasks may run for long, so write the answers before yielding.
                let offered =
                    poll_fn(|cx| Poll::Ready(self.io.poll_write(&self.connection, cx))).await;
                self.io.update_budget(&self.connection);
                if let Poll::Ready(Err(error)) = offered {
                    return io_close_reason(error);
                }
                self.service.answers_written(session);
                tokio::task::yield_now().await;
            }
        }
    }

    fn dispatch_frames(&mut self, session: &mut S::Session) -> DispatchOutcome {
        let Self {
            connection,
            service,
            io,
        } = self;
        let limits = connection.limits();
        let mut frames = 0;
        let outcome = loop {
            // Only a server applies backpressure. If both sides stopped reading, they could deadlock.
            if io.output.len() >= limits.pause_bytes && !connection.is_client() {
                break DispatchOutcome::Paused;
            }
            let is_busy = connection.in_flight() >= limits.in_flight;
            let command = match io.reader.next_frame() {
                Ok(None) => break DispatchOutcome::Done,
                Ok(Some(bytes)) if !is_busy && service.take_frame(session, &bytes) => {
                    frames += 1;
                    connection.set_peer_serialize(SerializeType::Json);
                    continue;
                }
                Ok(Some(bytes)) => frame::parse(bytes),
                Err(error) => Err(error),
            };
            let command = match command {
                Ok(command) => command,
                Err(error) => break DispatchOutcome::Failed(CloseReason::BadFrame(error)),
            };
            frames += 1;
            if command.is_response() {
                io.received_answers.push(Box::new(command));
                continue;
            }
            connection.set_peer_serialize(command.serialize);
            io.latency_recorder.request = command.code;
            let mut answers = Answers::new(&mut io.output, connection, &mut io.latency_recorder);
            if is_busy {
                refuse_as_busy(&command, limits.in_flight, &mut answers);
            } else if command.code == request::INTRODUCE_CLIENT
                && frames + connection.shared.frames.load(Ordering::Relaxed) == 1
            {
                // A gateway may report its client's address only in the connection's first frame.
                introduction::accept(&**service, &command, &mut answers);
            } else {
                service.request(session, command, &mut answers);
            }
        };
        let shared = &connection.shared;
        if !io.received_answers.is_empty() {
            let on_stray = |answer: &Command| log_stray_answer(connection, answer);
            shared
                .calls
                .deliver_answers(&mut io.received_answers, &mut io.wakers, on_stray);
        }
        shared.frames.fetch_add(frames, Ordering::Relaxed);
        shared
            .has_partial_frame
            .store(io.reader.has_partial_frame(), Ordering::Relaxed);
        outcome
    }
}

fn log_stray_answer(connection: &Connection, answer: &Command) {
    tracing::debug!(
        peer = %connection.peer(),
        opaque = answer.opaque,
        "an answer that no request waits for; dropped"
    );
}

fn report_panic(connection: &Connection, panic: &(dyn Any + Send)) -> CloseReason {
    let text = panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    let text = text.unwrap_or("no text");
    tracing::error!(peer = %connection.peer(), panic = text, "the service panicked; its connection is closed");
    CloseReason::Panic(text.into())
}

fn refuse_as_busy(request: &Command, limit: usize, answers: &mut Answers<'_>) {
    let remark = format!(
        "[OVERLOAD]system busy: {limit} requests of this connection wait for their answers, no more are allowed"
    );
    answers.refuse(request.id(), response::SYSTEM_BUSY, &remark);
}

impl Io {
    /// Writes the pending output, and then reads. Ready when bytes have arrived, or when the connection must end.
    fn poll_write_then_read(
        &mut self,
        connection: &Connection,
        cx: &mut Context<'_>,
        on_written: &mut impl FnMut(),
    ) -> Poll<Result<(), CloseReason>> {
        let shared = &connection.shared;
        shared.waker.register(cx.waker());
        loop {
            if self.should_yield_for_batching(connection) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            // Other tasks set `notified` when they have queued frames or closed the connection.
            let notified = shared.notified.swap(false, Ordering::AcqRel);
            if notified {
                if connection.is_closed() {
                    return Poll::Ready(Err(close_reason_of(connection)));
                }
                self.take_outbox(connection);
            }
            let exceeded_dead_peer_timeout = self.poll_deadlines(connection, cx);
            if let Poll::Ready(Err(error)) = self.poll_write(connection, cx) {
                return Poll::Ready(Err(io_close_reason(error)));
            }
            on_written();
            self.update_budget(connection);
            if shared.draining.load(Ordering::Acquire) && self.has_nothing_pending(connection) {
                return Poll::Ready(Err(CloseReason::Shutdown));
            }
            if self.may_read(connection) {
                match self.poll_read(connection, cx) {
                    Poll::Ready(result) => return Poll::Ready(result),
                    // Nothing has arrived. Only now may the peer be declared dead: if this process was suspended, its
                    // deadlines may have passed although answers were waiting in the socket.
                    Poll::Pending => match exceeded_dead_peer_timeout {
                        Some(after) => return Poll::Ready(Err(CloseReason::Silent { after })),
                        None => self
                            .reader
                            .shrink_when_idle()
                            .map_err(|exhausted| budget_close_reason(connection, &exhausted))?,
                    },
                }
            }
            // Sleep, unless more frames were queued meanwhile, for example by the `on_written` callback.
            if !shared.notified.load(Ordering::Acquire) {
                self.bytes_since_yield = 0;
                return Poll::Pending;
            }
        }
    }

    /// Whether to let other tasks run before writing. If several calls are in flight, their callers will probably queue
    /// more requests, which can then share one write. A single caller is never delayed.
    fn should_yield_for_batching(&mut self, connection: &Connection) -> bool {
        let shared = &connection.shared;
        let may_batch = shared.calls.len() > 1 && shared.notified.load(Ordering::Acquire);
        // Never yield twice in a row, or the write could be postponed forever.
        self.has_yielded = may_batch && !self.has_yielded;
        self.has_yielded
    }

    /// Writes without reading, until less than half of `pause_bytes` is left.
    fn poll_backpressure(
        &mut self,
        connection: &Connection,
        cx: &mut Context<'_>,
        on_written: &mut impl FnMut(),
    ) -> Poll<Result<(), CloseReason>> {
        let shared = &connection.shared;
        shared.waker.register(cx.waker());
        if connection.is_closed() {
            return Poll::Ready(Err(close_reason_of(connection)));
        }
        // The dead-peer timeout is ignored here, because nothing is being read. If the peer accepts no bytes, the
        // write-stall timeout closes the connection.
        self.poll_deadlines(connection, cx);
        let wrote = self.poll_write(connection, cx);
        on_written();
        self.update_budget(connection);
        match wrote {
            Poll::Ready(Err(error)) => Poll::Ready(Err(io_close_reason(error))),
            Poll::Ready(Ok(())) => Poll::Ready(Ok(())),
            Poll::Pending if self.output.len() < connection.limits().pause_bytes / 2 => {
                Poll::Ready(Ok(()))
            }
            // This function leaves `notified` set, so further frames wait in the outbox without waking this task. A
            // request to close still wakes it.
            Poll::Pending => Poll::Pending,
        }
    }

    fn has_nothing_pending(&self, connection: &Connection) -> bool {
        self.output.is_empty()
            && connection.in_flight() == 0
            && connection.calls() == 0
            && connection.queued_bytes() == 0
    }

    /// A server with unwritten output stops reading once that output reaches `pause_bytes`, or while the shared budget
    /// is full. During a shutdown, a connection reads only while its own calls await answers.
    fn may_read(&self, connection: &Connection) -> bool {
        if connection.shared.draining.load(Ordering::Acquire) && connection.calls() == 0 {
            return false;
        }
        self.output.is_empty()
            || connection.is_client()
            || self.output.len() < connection.limits().pause_bytes
                && !connection.budgets().queued.is_full()
    }

    fn update_budget(&mut self, connection: &Connection) {
        let unwritten = self.output.len();
        // Store this even if the budget is up to date, because `Connection::take_outbox` may have left a stale value in
        // `shared.unwritten`.
        connection
            .shared
            .unwritten
            .store(unwritten, Ordering::Relaxed);
        if unwritten == self.budgeted_bytes {
            return;
        }
        let queued = &connection.budgets().queued;
        if unwritten > self.budgeted_bytes {
            queued.force_reserve(unwritten - self.budgeted_bytes);
        } else {
            queued.release(self.budgeted_bytes - unwritten);
        }
        self.budgeted_bytes = unwritten;
    }

    fn poll_read(
        &mut self,
        connection: &Connection,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), CloseReason>> {
        let buffer = self
            .reader
            .prepare_read()
            .map_err(|exhausted| budget_close_reason(connection, &exhausted))?;
        let room = buffer.capacity() - buffer.len();
        match ready!(poll_read_buf(Pin::new(&mut self.stream), cx, buffer)) {
            Ok(0) => Poll::Ready(Err(CloseReason::Peer)),
            Ok(read) => {
                self.reader.record_read(read, room);
                self.bytes_since_yield += read;
                let shared = &connection.shared;
                shared
                    .received_bytes
                    .fetch_add(read as u64, Ordering::Relaxed);
                shared.calls.record_received();
                Poll::Ready(Ok(()))
            }
            Err(error) => Poll::Ready(Err(io_close_reason(error))),
        }
    }

    /// Writes the pending output, or discards it if the peer has closed the connection. A closed connection is no error
    /// here, because the socket may still hold the peer's last frames, such as one-way sends and offset commits. The
    /// task ends when it has read them.
    fn poll_write(
        &mut self,
        connection: &Connection,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        match ready!(self.poll_write_all(connection, cx)) {
            Err(error) if is_closed_by_peer(&error) => {
                self.output.clear();
                self.unflushed = false;
                Poll::Ready(Ok(()))
            }
            written => Poll::Ready(written),
        }
    }

    fn poll_write_all(
        &mut self,
        connection: &Connection,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            let mut slices = [IoSlice::new(&[]); MAX_SLICES];
            let slice_count = self.output.slices(&mut slices);
            let written = match slices.get(..slice_count) {
                Some([slice]) => Pin::new(&mut self.stream).poll_write(cx, slice),
                Some(many) => Pin::new(&mut self.stream).poll_write_vectored(cx, many),
                None => return Poll::Ready(Ok(())),
            };
            let written = ready!(written)?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.output.advance(written);
            self.unflushed = true;
            connection
                .shared
                .sent_bytes
                .fetch_add(written as u64, Ordering::Relaxed);
        }
        if self.unflushed {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    fn take_outbox(&mut self, connection: &Connection) {
        // The bytes were added to the budget when they were queued.
        self.budgeted_bytes += connection.take_outbox(&mut self.output);
    }

    /// Offers the pending output to the socket once, without waiting. Then reads and discards what has arrived, because
    /// unread bytes would make the kernel reset the connection, and the peer might lose the last answers.
    async fn flush_before_close(&mut self, connection: &Connection) {
        self.take_outbox(connection);
        poll_fn(|cx| {
            let written = self.poll_write_all(connection, cx);
            if matches!(written, Poll::Ready(Ok(()))) && uses_tls(&self.stream) {
                let _ = Pin::new(&mut self.stream).poll_shutdown(cx);
            }
            let mut unread = buffer_pool::take(buffer_pool::SMALLEST_CLASS);
            for _ in 0..MAX_DISCARDED_BYTES / unread.capacity().max(1) {
                unread.clear();
                match poll_read_buf(Pin::new(&mut self.stream), cx, &mut unread) {
                    Poll::Ready(Ok(1..)) => {}
                    _ => break,
                }
            }
            buffer_pool::recycle(unread);
            Poll::Ready(())
        })
        .await;
        self.output.clear();
        self.update_budget(connection);
    }

    /// Shuts down the write half, and discards requests until the peer closes or falls silent. If a request arrived at
    /// the closed socket, the kernel would reset the connection and drop the answers that it has not sent yet.
    async fn linger(&mut self) {
        let _ = self.stream.shutdown().await;
        let mut unread = vec![0; buffer_pool::size_of_class(buffer_pool::SMALLEST_CLASS)];
        while let Ok(Ok(1..)) = timeout(LINGER_IDLE_TIMEOUT, self.stream.read(&mut unread)).await {}
    }

    /// Fails the calls that have timed out. Returns the dead-peer timeout if the peer has been silent for longer than
    /// that.
    fn poll_deadlines(
        &mut self,
        connection: &Connection,
        cx: &mut Context<'_>,
    ) -> Option<Duration> {
        let dead_peer_timeout = connection.dead_peer_timeout();
        let mut is_peer_dead = false;
        while let Some(deadline) = connection.shared.calls.next_deadline() {
            let timer = match &mut self.timer {
                Some(timer) => {
                    if timer.deadline() != deadline {
                        timer.as_mut().reset(deadline);
                    }
                    timer
                }
                empty => empty.insert(Box::pin(tokio::time::sleep_until(deadline))),
            };
            if timer.as_mut().poll(cx).is_pending() {
                break;
            }
            is_peer_dead |= connection
                .shared
                .calls
                .expire_calls(dead_peer_timeout, |due| CallError::Timeout {
                    peer: connection.peer().to_string().into(),
                    code: due.code,
                    timeout: due.timeout,
                });
        }
        dead_peer_timeout.filter(|_| is_peer_dead)
    }
}

fn budget_close_reason(connection: &Connection, exhausted: &BudgetExhausted) -> CloseReason {
    CloseReason::NoRoom {
        frame_len: exhausted.frame_len,
        limit: connection.budgets().partial_frames.limit(),
    }
}

fn close_reason_of(connection: &Connection) -> CloseReason {
    connection.close_reason().unwrap_or(CloseReason::Shutdown)
}

fn is_closed_by_peer(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

fn io_close_reason(error: io::Error) -> CloseReason {
    match is_closed_by_peer(&error) {
        true => CloseReason::Peer,
        false => CloseReason::Io(Arc::new(error)),
    }
}
