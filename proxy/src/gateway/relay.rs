//! The gateway's loop for one client, which relays frames between the client and its upstream servers.
//!
//! Closing a client's connection needs care, or its requests in flight hang until they time out. RocketMQ's Java client
//! 4.9 fails those requests early only on a TCP reset, and the Go client does not even then. So the relay waits for a
//! *quiet* moment, with all requests answered and no traffic, and then closes with a reset.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use bytes::Bytes;
use minimq_protocol::code::traits::Trait;
use minimq_protocol::code::{request, response};
use minimq_protocol::gateway::SERVER_FIELD;
use minimq_protocol::wire::frame;
use minimq_protocol::{Command, FrameError};
use minimq_remoting::FrameStream;
use tokio::time::{Instant, sleep, timeout};

use crate::gateway::addresses::Target;
use crate::gateway::dial::ClientDialer;
use crate::gateway::name_servers::NameServerRelay;
use crate::gateway::request::{ClientFrame, Destination, Refusal, Request, classify};
use crate::gateway::shared::{ClientIdentity, Gateway};
use crate::gateway::upstream::{EndReason, Upstream};

/// Serves a connection until it ends. If `refusal_reason` is set, the first request is refused for that reason, and the
/// connection is closed.
pub(crate) async fn serve(
    gateway: Arc<Gateway>,
    client: ClientIdentity,
    stream: FrameStream,
    refusal_reason: Option<String>,
) {
    let _connection_guard = gateway.stats.connections.clone();
    stream.reset_on_drop();
    let mut relay = Relay::new(
        ClientDialer {
            gateway: gateway.clone(),
            client,
        },
        stream,
    );
    match relay.start(refusal_reason).await {
        Ok(Start::Accepted) => relay.run().await,
        Ok(Start::Refused) => {
            let _ = timeout(gateway.timings.short_timeout, relay.client.close()).await;
            return;
        }
        Err(error) => relay.warn_of_client_error(&error),
    }
    drop(relay.client);
    tokio::join!(relay.primary.close(), relay.filter_server.close());
}

enum Start {
    Accepted,
    Refused,
}

/// At a shutdown or a dismissal, the relay moves through these modes, in order, until the connection is quiet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RelayMode {
    Open,
    /// Answers are held back until just before the reset. This silences a client that waits for each answer before it
    /// sends its next request.
    WithholdingAnswers,
    /// No more requests are read from the client.
    NotReading,
}

enum Event {
    /// An upstream connection has ended. The client's next request opens a new one, on which the server has had no
    /// heartbeat from the client yet.
    ServerChanged,
    SelectedServerLost,
    ClientLeft,
}

/// Counters that grow while a connection is in use.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Activity {
    frames_read: u64,
    bytes_written: u64,
}

struct Relay {
    dialer: ClientDialer,
    client: FrameStream,
    /// The connection to the master, or to the server that the client has selected.
    primary: Upstream,
    filter_server: Upstream,
    name_servers: NameServerRelay,
    mode: RelayMode,
    frames_read: u64,
    /// Whether the client has made an administrator's request. Such a client is not dismissed, because it may be
    /// repairing this machine.
    administers: bool,
}

impl Relay {
    fn new(dialer: ClientDialer, client: FrameStream) -> Self {
        Self {
            client,
            primary: Upstream::new(dialer.clone(), Target::Master),
            filter_server: Upstream::new(dialer.clone(), Target::FilterServer),
            name_servers: NameServerRelay::new(dialer.clone()),
            dialer,
            mode: RelayMode::Open,
            frames_read: 0,
            administers: false,
        }
    }

    async fn start(&mut self, refusal_reason: Option<String>) -> io::Result<Start> {
        let gateway = self.dialer.gateway.clone();
        let frame = tokio::select! {
            biased;
            frame = timeout(gateway.timings.request_read_timeout, self.client.next_frame()) => frame??,
            () = gateway.stopping.cancelled() => return Err(io::ErrorKind::ConnectionAborted.into()),
        };
        let first = frame::parse(frame.clone()).map_err(invalid_data_error)?;
        let outcome = match refusal_reason {
            Some(refusal_reason) => Err(Refusal::unavailable(refusal_reason)),
            None if first.code == request::SELECT_SERVER => self.select_server(&first).await,
            None => return self.dispatch(&frame).map(|()| Start::Accepted),
        };
        let Err(refusal) = outcome else {
            return Ok(Start::Accepted);
        };
        gateway.refuse(Request::of(&first), &refusal, &mut self.client.output);
        Ok(Start::Refused)
    }

    async fn select_server(&mut self, request: &Command) -> Result<(), Refusal> {
        let address = request.ext.get(SERVER_FIELD).unwrap_or_default();
        self.primary
            .select(self.dialer.dial_selected(address).await?);
        self.client
            .output
            .push(&Command::response_to(request, response::SUCCESS).to_frame());
        Ok(())
    }

    /// Relays until the client leaves, idles or stalls, an upstream connection ends, or the proxy stops or dismisses
    /// the client. The caller then resets the client's connection.
    async fn run(&mut self) {
        let gateway = self.dialer.gateway.clone();
        let timings = &gateway.timings;
        let mut topology = gateway.topology.subscribe();
        let mut watchdog = Watchdog::new(self.activity());
        let mut tick = pin!(sleep(timings.short_timeout));
        let mut dismissal = pin!(gateway.dismissal.until_due(timings.drain));
        loop {
            tokio::select! {
                event = poll_fn(|cx| self.poll(cx)) => {
                    let Event::ServerChanged = event else { break };
                    // The next upstream connection needs a heartbeat, and a client sends one as soon as its own
                    // connection is reset. So end the client's connection if it becomes quiet soon. If it stays busy,
                    // keep relaying, because a reset could fail a send.
                    if timeout(timings.short_timeout, self.until_quiet()).await.is_ok() {
                        break;
                    }
                }
                _ = topology.changed() => self.follow_topology(),
                () = &mut tick => {
                    if watchdog.check_expired(self) {
                        return;
                    }
                    // Check periodically too: a topology change is missed if it comes while an upstream is still
                    // connecting.
                    self.follow_topology();
                    tick.set(sleep(timings.short_timeout));
                }
                () = &mut dismissal, if !self.administers => {
                    // Check again: `select!` evaluates the branch's guard only before it waits, and the first branch
                    // may have relayed an administrator's request since then. The guard is still needed, so that later
                    // iterations do not poll the finished `dismissal`.
                    if !self.administers {
                        break self.drain().await;
                    }
                }
                () = gateway.stopping.cancelled() => break self.drain().await,
            }
        }
        let _ = timeout(timings.failover_wait, self.flush()).await;
    }

    /// Drains and closes each upstream whose server has been replaced, as after a failover.
    fn follow_topology(&mut self) {
        let gateway = &self.dialer.gateway;
        if let Ok(topology) = gateway.topology.cached() {
            self.primary.follow_topology(&gateway.addresses(&topology));
            self.filter_server
                .follow_topology(&gateway.addresses(&topology));
        }
    }

    /// Makes the client's connection quiet before it is closed, but gives up after `shutdown_time`.
    async fn drain(&mut self) {
        let _ = timeout(self.dialer.gateway.shutdown_time, self.force_quiet()).await;
    }

    /// Ends the long polls and waits for a quiet moment. Moves to the next `RelayMode` whenever none comes in time.
    async fn force_quiet(&mut self) {
        let stage_timeout = self.dialer.gateway.timings.stop_stage;
        for next_mode in [RelayMode::WithholdingAnswers, RelayMode::NotReading] {
            self.primary.end_long_polls();
            self.filter_server.end_long_polls();
            if timeout(stage_timeout, self.until_quiet()).await.is_ok() {
                return;
            }
            self.mode = next_mode;
        }
        self.until_quiet().await;
    }

    /// Relays until no request is in flight and there has been no traffic for a moment, or until the connection has to
    /// end anyway.
    async fn until_quiet(&mut self) {
        loop {
            let before = self.activity();
            match timeout(
                self.dialer.gateway.timings.quiet_period,
                poll_fn(|cx| self.poll(cx)),
            )
            .await
            {
                Ok(Event::ClientLeft | Event::SelectedServerLost) => return,
                Err(_) if self.activity() == before && self.is_idle() => return,
                _ => {}
            }
        }
    }

    /// Writes the last answers, and the last one-way requests of a client that has left.
    async fn flush(&mut self) {
        self.mode = RelayMode::NotReading;
        poll_fn(|cx| {
            while self.poll(cx).is_ready() {}
            if self.primary.has_written_all() {
                self.client.poll_flush(cx)
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    fn is_idle(&self) -> bool {
        self.primary.is_idle() && self.filter_server.is_idle() && self.name_servers.is_idle()
    }

    fn activity(&self) -> Activity {
        Activity {
            frames_read: self.frames_read,
            bytes_written: self.client.written_bytes(),
        }
    }

    fn may_read(&self) -> bool {
        self.mode != RelayMode::NotReading
            && !self.client.output.is_congested()
            && !self.primary.is_congested()
            && !self.filter_server.is_congested()
            && !self.name_servers.is_congested()
    }

    /// Moves frames in both directions until there are none left or their destination's buffer is full. Frames that
    /// were read together are written together.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        loop {
            let requests = self.poll_requests(cx);
            if let Poll::Ready(Err(error)) = &requests {
                self.warn_of_client_error(error);
                return Poll::Ready(Event::ClientLeft);
            }
            let to_client = &mut self.client.output;
            self.name_servers.poll(cx, to_client);
            for upstream in [&mut self.primary, &mut self.filter_server] {
                match upstream.poll(cx, to_client) {
                    Poll::Pending => {}
                    Poll::Ready(EndReason::Lost) if upstream.is_selected() => {
                        return Poll::Ready(Event::SelectedServerLost);
                    }
                    Poll::Ready(ended) => {
                        upstream.refuse_in_flight(ended, to_client);
                        return Poll::Ready(Event::ServerChanged);
                    }
                }
            }
            let has_answers = !to_client.is_empty();
            // Even answers that are being withheld are written once their buffer is full.
            let may_write = self.mode != RelayMode::WithholdingAnswers || to_client.is_congested();
            let is_flushed = may_write && self.client.poll_flush(cx).is_ready();
            let was_reading_paused = requests.is_ready();
            // Loop again if a full buffer may have room now. A connection that was paused for lack of room has
            // registered no waker, so nothing else would poll it.
            let has_new_room =
                (has_answers && is_flushed) || (was_reading_paused && self.may_read());
            if !has_new_room {
                return Poll::Pending;
            }
        }
    }

    /// Reads and dispatches the client's frames. Returns `Ready(Ok)` when backpressure or a shutdown pauses reading.
    fn poll_requests(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.may_read() {
            let frame = std::task::ready!(self.client.poll_frame(cx))?;
            self.dispatch(&frame)?;
        }
        Poll::Ready(Ok(()))
    }

    fn dispatch(&mut self, frame: &Bytes) -> io::Result<()> {
        self.frames_read += 1;
        let (request, outcome) = match classify(frame).map_err(invalid_data_error)? {
            ClientFrame::Request(request, destination) => {
                (request, self.forward(request, destination, frame))
            }
            ClientFrame::Forbidden(request, refusal) => (request, Err(refusal)),
            ClientFrame::Response => {
                self.primary.push_response(frame);
                return Ok(());
            }
        };
        let gateway = &self.dialer.gateway;
        gateway.stats.requests.fetch_add(1, Ordering::Relaxed);
        if let Err(refusal) = outcome {
            gateway.refuse(request, &refusal, &mut self.client.output);
        }
        Ok(())
    }

    fn forward(
        &mut self,
        request: Request,
        destination: Destination,
        frame: &Bytes,
    ) -> Result<(), Refusal> {
        if request.is_long_poll() && self.dialer.gateway.stopping.is_cancelled() {
            return Err(Refusal::stopping());
        }
        self.administers |= Trait::Admin.applies_to(request.code);
        match destination {
            _ if self.primary.is_selected() => self.primary.push(request, frame),
            Destination::Master => self.primary.push(request, frame),
            Destination::FilterServer => self.filter_server.push(request, frame),
            Destination::NameServers => self.name_servers.push(request, frame)?,
            Destination::Ambiguous => return Err(Refusal::needs_internal_address(request.name())),
        }
        Ok(())
    }

    fn warn_of_client_error(&self, error: &io::Error) {
        let cause = match error.kind() {
            io::ErrorKind::InvalidData => error.to_string(),
            io::ErrorKind::OutOfMemory => format!("{error} (grpcMaxPendingBytes)"),
            _ => return,
        };
        self.dialer.gateway.log_refusal(self.dialer.client, &cause);
    }
}

fn invalid_data_error(error: FrameError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Notices a connection that is unused, or whose client does not read.
struct Watchdog {
    activity: Activity,
    last_activity: Instant,
    stalled_since: Option<Instant>,
}

impl Watchdog {
    fn new(activity: Activity) -> Self {
        Self {
            activity,
            last_activity: Instant::now(),
            stalled_since: None,
        }
    }

    /// Returns whether the connection has been idle or stalled for too long, and must be closed.
    fn check_expired(&mut self, relay: &Relay) -> bool {
        let gateway = &relay.dialer.gateway;
        let before = std::mem::replace(&mut self.activity, relay.activity());
        if self.activity != before {
            self.last_activity = Instant::now();
        }
        if relay.client.output.is_empty() || self.activity.bytes_written != before.bytes_written {
            self.stalled_since = None;
            return self.last_activity.elapsed() >= gateway.timings.idle;
        }
        // Answers are waiting, and the client has read none since the last check. The client gets less time if the
        // buffer memory that all connections share is used up.
        let limit = if gateway.budget.is_full() {
            gateway.timings.short_timeout
        } else {
            gateway.timings.response_read_timeout
        };
        let has_expired = self
            .stalled_since
            .get_or_insert_with(Instant::now)
            .elapsed()
            >= limit;
        if has_expired {
            gateway.log_refusal(
                relay.dialer.client,
                "it does not read its answers, so its connection is closed",
            );
        }
        has_expired
    }
}
