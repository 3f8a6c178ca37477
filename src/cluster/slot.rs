//! `Slot` holds one server (*role*) of an embedded cluster, and keeps its ports reserved while it is stopped, so that
//! it restarts at the same addresses.

use std::net::SocketAddr;
use std::time::Duration;

use minimq_remoting::address::reserve;
use tokio::net::TcpSocket;

/// Reserving a port is retried, because a child process that is being spawned briefly holds a copy of the listening
/// socket.
const MAX_RESERVE_ATTEMPTS: u32 = 100;
const RESERVE_BACKOFF: Duration = Duration::from_millis(10);

pub(super) struct Slot<R> {
    running: Option<R>,
    address: SocketAddr,
    metrics: Option<SocketAddr>,
    /// Keeps the system from giving the ports of a stopped role to others.
    reserved: Vec<TcpSocket>,
}

impl<R> Slot<R> {
    pub(super) fn new(running: R, (address, metrics): (SocketAddr, Option<SocketAddr>)) -> Self {
        Self {
            running: Some(running),
            address,
            metrics,
            reserved: Vec::new(),
        }
    }

    pub(super) fn running(&self) -> Option<&R> {
        self.running.as_ref()
    }

    pub(super) fn into_running(self) -> Option<R> {
        self.running
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) fn metrics(&self) -> Option<SocketAddr> {
        self.metrics
    }

    /// The main port and that of the metrics, if the role is stopped.
    pub(super) fn ports_if_stopped(&self) -> Option<(u16, u16)> {
        let metrics = self.metrics.map_or(0, |address| address.port());
        self.running
            .is_none()
            .then_some((self.address.port(), metrics))
    }

    /// Ends the role with `stop` if it runs, and keeps its ports.
    pub(super) async fn stop<T>(&mut self, stop: impl AsyncFnOnce(R) -> T) -> Option<T> {
        let stopped = stop(self.running.take()?).await;
        for address in [self.address].into_iter().chain(self.metrics) {
            // If another program has taken the port, the next start of the role says so.
            for _ in 0..MAX_RESERVE_ATTEMPTS {
                if let Ok(socket) = reserve(address) {
                    self.reserved.push(socket);
                    break;
                }
                tokio::time::sleep(RESERVE_BACKOFF).await;
            }
        }
        Some(stopped)
    }

    pub(super) fn set_running(&mut self, running: R) {
        debug_assert!(self.running.is_none(), "a role runs once");
        self.running = Some(running);
        self.reserved.clear();
    }
}
