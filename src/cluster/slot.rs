//! A `Slot` holds one role of a cluster. While the role is stopped, the slot keeps its ports bound, so that the role
//! can restart at the same addresses.

use std::net::SocketAddr;
use std::time::Duration;

use minimq_remoting::address::reserve;
use tokio::net::TcpSocket;

/// A port can stay in use briefly after its server has stopped, because a child process that is being spawned holds a
/// copy of the listening socket.
const MAX_RESERVE_ATTEMPTS: u32 = 100;
const RESERVE_BACKOFF: Duration = Duration::from_millis(10);

pub(super) struct Slot<R> {
    running: Option<R>,
    address: SocketAddr,
    metrics_address: Option<SocketAddr>,
    reserved: Vec<TcpSocket>,
}

impl<R> Slot<R> {
    pub(super) fn new(
        running: R,
        (address, metrics_address): (SocketAddr, Option<SocketAddr>),
    ) -> Self {
        Self {
            running: Some(running),
            address,
            metrics_address,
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

    pub(super) fn metrics_address(&self) -> Option<SocketAddr> {
        self.metrics_address
    }

    /// Returns (main port, metrics port) if the server is stopped. The metrics port is 0 if there is none.
    pub(super) fn ports_if_stopped(&self) -> Option<(u16, u16)> {
        let metrics_port = self.metrics_address.map_or(0, |address| address.port());
        self.running
            .is_none()
            .then_some((self.address.port(), metrics_port))
    }

    /// Returns the result of `stop_server`, or `None` if the server was not running.
    pub(super) async fn stop<T>(&mut self, stop_server: impl AsyncFnOnce(R) -> T) -> Option<T> {
        let stopped = stop_server(self.running.take()?).await;
        for address in [self.address].into_iter().chain(self.metrics_address) {
            // If all attempts fail, another program has taken the port. Restarting the server will report that.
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
