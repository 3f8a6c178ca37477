//! The connection to one broker or filter server on behalf of one client. It connects on demand, and queues requests
//! meanwhile. It tracks the requests in flight, so that they can be answered with an error if the connection ends.
//!
//! An upstream has no task of its own: the relay's loop adds requests with `push`, and does the I/O by calling `poll`.
//! The `Target` may be a role, such as "the master", so successive connections can lead to different servers. A working
//! connection is *retired* (drained and closed) when the target moves. It is also retired when the gateway shuts down,
//! to end its long polls.

use std::collections::HashMap;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use minimq_protocol::wire::frame;
use minimq_remoting::FrameQueue;
use tokio::time::{Sleep, sleep, timeout};

use crate::gateway::addresses::{Addresses, Target};
use crate::gateway::dial::{ClientDialer, ServerConnection};
use crate::gateway::request::{Refusal, Request};

/// With this many unanswered requests, the upstream counts as congested. The number equals a broker's limit for one
/// connection.
const MAX_IN_FLIGHT: usize = 65_536;

enum State {
    Disconnected,
    Connecting(BoxFuture<'static, Result<ServerConnection, Refusal>>),
    Connected(ServerConnection),
    /// The connection takes no more requests, and closes once only long polls are in flight, or when the timer expires.
    /// New requests wait for the next connection, which opens only after this one has closed, so that no send overtakes
    /// an earlier send.
    Retiring(ServerConnection, Pin<Box<Sleep>>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EndReason {
    /// The connection broke, or did not drain in time. The server may have handled the unanswered requests.
    Lost,
    /// The gateway drained and closed the connection. Only long polls were unanswered.
    Retired,
}

pub(super) struct Upstream {
    dialer: ClientDialer,
    target: Target,
    state: State,
    queued: Vec<Request>,
    queued_frames: FrameQueue,
    /// The requests that the server has yet to answer, by request id (`opaque`).
    in_flight: HashMap<i32, Request>,
}

impl Upstream {
    pub(super) fn new(dialer: ClientDialer, target: Target) -> Self {
        Self {
            queued_frames: FrameQueue::new(&dialer.gateway.budget),
            dialer,
            target,
            state: State::Disconnected,
            queued: Vec::new(),
            in_flight: HashMap::new(),
        }
    }

    /// Switches to the server that the client has selected with `SELECT_SERVER`.
    pub(super) fn select(&mut self, connection: ServerConnection) {
        self.target = Target::Selected(connection.address.clone());
        self.state = State::Connected(connection);
    }

    pub(super) fn is_selected(&self) -> bool {
        matches!(self.target, Target::Selected(_))
    }

    pub(super) fn push(&mut self, request: Request, frame: &Bytes) {
        if let State::Connected(connection) = &mut self.state {
            connection.stream.output.push(frame);
            self.expect_answer(request);
        } else {
            self.queued_frames.push(frame);
            self.queued.push(request);
        }
    }

    fn expect_answer(&mut self, request: Request) {
        if !request.id.oneway {
            self.in_flight.insert(request.id.opaque, request);
        }
    }

    /// Forwards the client's response to a request of the server. Drops it if that connection is gone.
    pub(super) fn push_response(&mut self, frame: &Bytes) {
        if let State::Connected(connection) | State::Retiring(connection, _) = &mut self.state {
            connection.stream.output.push(frame);
        }
    }

    fn output(&self) -> Option<&FrameQueue> {
        match &self.state {
            State::Connected(connection) | State::Retiring(connection, _) => {
                Some(&connection.stream.output)
            }
            _ => None,
        }
    }

    pub(super) fn is_congested(&self) -> bool {
        self.in_flight.len() >= MAX_IN_FLIGHT
            || self.queued_frames.is_congested()
            || self.output().is_some_and(FrameQueue::is_congested)
    }

    pub(super) fn has_written_all(&self) -> bool {
        self.queued.is_empty() && self.output().is_none_or(FrameQueue::is_empty)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.has_written_all()
    }

    /// Retires the connection if the target now has another address. While the target has no known address, the
    /// connection is kept, since it may still work.
    pub(super) fn follow_topology(&mut self, addresses: &Addresses<'_>) {
        if let State::Connected(connection) = &self.state
            && addresses
                .resolve(&self.target)
                .is_ok_and(|address| address != connection.address)
        {
            self.retire(self.dialer.gateway.timings.short_timeout);
        }
    }

    /// Called during shutdown. Retires the connection if it has long polls. Closing is the only way to cancel those
    /// polls, which the server would otherwise still answer with messages.
    pub(super) fn end_long_polls(&mut self) {
        if self
            .in_flight
            .values()
            .any(|request| request.is_long_poll())
        {
            self.retire(self.dialer.gateway.shutdown_time);
        }
    }

    fn retire(&mut self, grace: Duration) {
        self.state = match std::mem::replace(&mut self.state, State::Disconnected) {
            State::Connected(connection) => State::Retiring(connection, Box::pin(sleep(grace))),
            other => other,
        };
    }

    /// Connects if requests are queued, writes to the server, and appends the server's frames to `to_client`.
    ///
    /// Returns `Ready` only when a connection has ended. The caller must then call `refuse_in_flight`, after which this
    /// upstream can connect again. If a selected server is lost, the caller resets the client's connection instead.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        to_client: &mut FrameQueue,
    ) -> Poll<EndReason> {
        self.poll_connect(cx, to_client);
        let (State::Connected(connection) | State::Retiring(connection, _)) = &mut self.state
        else {
            return Poll::Pending;
        };
        let _ = connection.stream.poll_flush(cx);
        while !to_client.is_congested()
            && let Poll::Ready(read) = connection.stream.poll_frame(cx)
        {
            let Ok((Ok(command), frame)) = read.map(|frame| (frame::parse(frame.clone()), frame))
            else {
                self.state = State::Disconnected;
                return Poll::Ready(EndReason::Lost);
            };
            if command.is_response() {
                self.in_flight.remove(&command.opaque);
            }
            to_client.push(&frame);
        }
        if let State::Retiring(connection, deadline) = &mut self.state {
            if connection.stream.output.is_empty()
                && self
                    .in_flight
                    .values()
                    .all(|request| request.is_long_poll())
            {
                tokio::spawn(self.close());
                return Poll::Ready(EndReason::Retired);
            }
            if deadline.poll_unpin(cx).is_ready() {
                // The connection has not drained in time. Reset it to discard unsent data: if the server is a hung
                // former master and recovers, it must not get sends that the client has since repeated elsewhere.
                connection.stream.reset_on_drop();
                self.state = State::Disconnected;
                return Poll::Ready(EndReason::Lost);
            }
        }
        Poll::Pending
    }

    fn poll_connect(&mut self, cx: &mut Context<'_>, to_client: &mut FrameQueue) {
        if matches!(self.state, State::Disconnected) && !self.queued.is_empty() {
            self.state =
                State::Connecting(self.dialer.clone().dial_target(self.target.clone()).boxed());
        }
        let State::Connecting(connecting) = &mut self.state else {
            return;
        };
        match connecting.poll_unpin(cx) {
            Poll::Pending => {}
            Poll::Ready(Ok(mut connection)) => {
                connection.stream.output.append(&mut self.queued_frames);
                self.state = State::Connected(connection);
                for request in std::mem::take(&mut self.queued) {
                    self.expect_answer(request);
                }
            }
            Poll::Ready(Err(refusal)) => {
                self.state = State::Disconnected;
                self.queued_frames.clear();
                for request in std::mem::take(&mut self.queued) {
                    self.dialer.gateway.refuse(request, &refusal, to_client);
                }
            }
        }
    }

    pub(super) fn refuse_in_flight(&mut self, ended: EndReason, to_client: &mut FrameQueue) {
        let gateway = &self.dialer.gateway;
        let refusal = match ended {
            EndReason::Lost => Refusal::unavailable(
                "the gateway has lost its connection to the server, which may have handled the request",
            ),
            EndReason::Retired if gateway.stopping.is_cancelled() => Refusal::stopping(),
            EndReason::Retired => Refusal::unavailable("another server has taken over: try again"),
        };
        for request in std::mem::take(&mut self.in_flight).into_values() {
            gateway.refuse(request, &refusal, to_client);
        }
    }

    /// Closes gracefully, so that the server can read the last one-way requests.
    pub(super) fn close(&mut self) -> impl Future<Output = ()> + use<> {
        let state = std::mem::replace(&mut self.state, State::Disconnected);
        let close_timeout = self.dialer.gateway.timings.short_timeout;
        async move {
            if let State::Connected(connection) | State::Retiring(connection, _) = state {
                let _ = timeout(close_timeout, connection.stream.close()).await;
            }
        }
    }
}
