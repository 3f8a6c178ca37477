//! The replication (HA) port, from which slaves copy the log: `listenPort` + 1, as in RocketMQ 4.9.8.
//!
//! If brokers A and B on one machine have the `listenPort`s 10911 and 10912, A's HA port is B's client port, which has
//! priority. If A has started first, B asks it over a Unix socket to release the port. Unless a slave has already used
//! the port, A agrees and continues without an HA port.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net as unix;
use std::time::Duration;

use minimq_remoting::Listener;
use minimq_remoting::address::reserve;
use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};

use super::Replication;
use crate::config::{BrokerConfig, BrokerRole};

const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// With `listenPort=0` the result is 0 too, which stands for any free port.
pub(crate) fn ha_port_for(config: &BrokerConfig, client_port: u16) -> u16 {
    if config.server.listen_port == 0 {
        0
    } else {
        client_port.saturating_add(1)
    }
}

/// Binds the HA port. Returns its number, and the listener or the reason why there is none.
pub(crate) fn listen(config: &BrokerConfig, client_port: u16) -> (u16, Result<Listener, String>) {
    let ha_port = ha_port_for(config, client_port);
    if ha_port == client_port {
        let reason = format!("no slave can copy this broker: there is no port above {client_port}");
        return (ha_port, Err(reason));
    }
    let bound = TcpListener::bind((config.bind_address, ha_port)).and_then(|socket| {
        let listener = Listener::try_from(socket)?;
        Ok((listener.local_addr()?.port(), listener))
    });
    match bound {
        Ok((bound_port, listener)) => (bound_port, Ok(listener)),
        Err(error) => (ha_port, Err(unavailable_message(ha_port, &error))),
    }
}

fn unavailable_message(port: u16, why: &dyn std::fmt::Display) -> String {
    format!("no slave can copy this broker: port {port} (listenPort + 1) is not available: {why}")
}

/// Address of the Unix socket on which a broker takes requests to release `port`. Only Linux has one.
fn release_socket(port: u16) -> io::Result<unix::SocketAddr> {
    minimq_common::system::socket_without_file(&format!("minimq/port-for-slaves/{port}"))
}

/// If another broker holds the port of `addr` as its HA port, asks that broker to release it.
pub(crate) async fn request_release(addr: SocketAddr) {
    let is_taken = reserve(addr).is_err_and(|e| e.kind() == io::ErrorKind::AddrInUse);
    let connect = || {
        let stream = unix::UnixStream::connect_addr(&release_socket(addr.port())?)?;
        stream.set_nonblocking(true)?;
        UnixStream::from_std(stream)
    };
    if is_taken && let Ok(mut stream) = connect() {
        // Connecting is the request. The other broker disconnects after it has released the port, or refused to.
        let _ = tokio::time::timeout(RELEASE_TIMEOUT, stream.read(&mut [0])).await;
    }
}

/// Waits for a request to release `port` that can be granted. The caller must close the port and then drop the returned
/// stream, which tells the other broker to go ahead.
pub(super) async fn wait_for_release_request(ha: &Replication, port: u16) -> UnixStream {
    let listen = || {
        let listener = unix::UnixListener::bind_addr(&release_socket(port)?)?;
        listener.set_nonblocking(true)?;
        UnixListener::from_std(listener)
    };
    let root_uid = 0;
    let local_uid = rustix::process::geteuid().as_raw();
    let Ok(listener) = listen() else {
        return std::future::pending().await;
    };
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let is_same_user_or_root = stream
                    .peer_cred()
                    .is_ok_and(|peer| [root_uid, local_uid].contains(&peer.uid()));
                if is_same_user_or_root && !ha.slaves.has_served() {
                    return stream;
                }
            }
            Err(_) => tokio::time::sleep(RELEASE_TIMEOUT).await,
        }
    }
}

pub(super) fn released_message(port: u16) -> String {
    unavailable_message(port, &"another broker on this machine uses it for clients")
}

impl Replication {
    /// Logs the reason, and keeps it for `haStatus`.
    pub(crate) fn report_no_slave_port(&self, reason: String) {
        let effect_on_sends = match self.config.get().store.broker_role {
            BrokerRole::SyncMaster => ", and sends are answered with SLAVE_NOT_AVAILABLE",
            _ => "",
        };
        tracing::error!(
            "{reason}. Its messages are on one disk only{effect_on_sends}. To have slaves, free that port and start \
             the broker again, or choose another listenPort"
        );
        self.slaves.set_listen_error(reason);
    }
}
