//! A TCP relay that delays each request, so that the archive benchmark can give a local S3 server the latency of a
//! remote one.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Starts a relay to the HTTP/1.1 `server`, and returns its address. Its threads run until the process exits.
pub(super) fn start(server: SocketAddr, delay: Duration) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let addr = listener.local_addr()?;
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            std::thread::spawn(move || relay(&client, &TcpStream::connect(server)?, delay));
        }
    });
    Ok(addr)
}

fn relay(client: &TcpStream, server: &TcpStream, delay: Duration) -> io::Result<()> {
    // HTTP is not parsed. Requests and responses alternate, so the first bytes from the client after a response start a
    // new request. Only those bytes are delayed.
    let expects_new_request = AtomicBool::new(true);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            copy(server, client, || {
                expects_new_request.store(true, Ordering::SeqCst)
            })
        });
        copy(client, server, || {
            if expects_new_request.swap(false, Ordering::SeqCst) {
                std::thread::sleep(delay);
            }
        })
    })
}

fn copy(mut from: &TcpStream, mut to: &TcpStream, before_write: impl Fn()) -> io::Result<()> {
    to.set_nodelay(true)?;
    let mut buffer = vec![0; 256 << 10];
    while let Ok(len @ 1..) = from.read(&mut buffer) {
        before_write();
        to.write_all(&buffer[..len])?;
    }
    to.shutdown(Shutdown::Both)
}
