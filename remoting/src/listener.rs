//! [`Listener`]: a listening socket whose port is free as soon as it is dropped.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::task::{Context, Poll};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};

/// A TCP listener that shuts its socket down when dropped.
///
/// While any thread spawns a child process, the child holds a copy of every file descriptor. A socket that is merely
/// closed during that time would keep listening, so its server could not bind the port again.
#[derive(Debug)]
pub struct Listener(TcpListener);

impl Listener {
    /// Waits for the next connection.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        self.0.accept().await
    }

    /// As [`Listener::accept`], for a caller that must not keep the listener borrowed while it waits.
    pub fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        self.0.poll_accept(cx)
    }

    /// The address it listens on.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self(listener)
    }
}

impl TryFrom<std::net::TcpListener> for Listener {
    type Error = io::Error;

    /// Must be called inside a tokio runtime.
    fn try_from(listener: std::net::TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener).map(Self)
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // Systems other than Linux may refuse to shut down a listening socket. There, the socket is only closed.
        let _ = SockRef::from(&self.0).shutdown(Shutdown::Read);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_copy_of_the_descriptor_keeps_no_port_in_use() {
        let addr = SocketAddr::from(([127, 0, 0, 1], minimq_testkit::ports::free(1)));
        let socket = std::net::TcpListener::bind(addr).unwrap();
        let _in_child_process = socket.try_clone().unwrap();
        drop(Listener::try_from(socket).unwrap());
        let refusal = TcpStream::connect(addr).await.unwrap_err();
        assert_eq!(refusal.kind(), io::ErrorKind::ConnectionRefused);
        crate::listen(addr).unwrap();
    }
}
