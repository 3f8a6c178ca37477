//! Ports for programs that are told theirs.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::net::TcpSocket;

/// The ports lie below those that Linux gives to outgoing connections and to listeners on port 0. These could take a port before its
/// program starts, or while it starts again.
const LOWEST: u32 = 12_000;
const PORTS: u32 = 20_000;

/// A run of `count` ports that are free now, and that no other test of this process has got.
pub fn free(count: u16) -> u16 {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    // Processes begin at different places.
    let begin = (std::process::id() % PORTS) * 997;
    loop {
        let given = GIVEN.fetch_add(count.into(), Ordering::Relaxed);
        assert!(given < PORTS, "no {count} ports in a row are free");
        let first = u16::try_from(LOWEST + (begin + given) % PORTS).unwrap();
        if (first..first + count).all(is_free) {
            return first;
        }
    }
}

/// A port for a broker, which also listens two ports below its own and one above.
pub fn for_broker() -> u16 {
    free(4) + 2
}

/// An address that refuses connections. The port of a closed listener would not do: another test's server may get it next.
pub fn unused_address() -> SocketAddr {
    ([127, 0, 0, 1], free(1)).into()
}

/// Does not listen: a process that another test is starting has a copy of the socket for a moment, which would block the port.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], port).into()).is_ok()
}
