//! A TCP relay that delays each request, so that the archive benchmark can give a local S3 server the latency of a
//! remote one.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Passes connections on to an HTTP/1.1 server, and delays each request. Returns its own address, and ends with the process.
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
    // A request begins with the first bytes of the client after an answer.
    let is_answered = AtomicBool::new(true);
    std::thread::scope(|scope| {
        scope.spawn(|| copy(server, client, || is_answered.store(true, Ordering::SeqCst)));
        copy(client, server, || {
            if is_answered.swap(false, Ordering::SeqCst) {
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
