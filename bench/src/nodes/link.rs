//! A TCP relay that stands for the link between two sites.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

pub(super) const ROUND_TRIP: Duration = Duration::from_millis(100);
const CHUNK_BYTES: usize = 64 << 10;
/// In each direction, at most this many chunks are under way. TCP's window would limit a real link likewise.
const CHUNKS_IN_FLIGHT: usize = 96;

/// Returns the address that leads to `server`. The relay's threads run until the process exits.
pub(super) fn start(server: SocketAddr) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let addr = listener.local_addr()?;
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            std::thread::spawn(move || {
                let server = TcpStream::connect(server)?;
                std::thread::scope(|scope| {
                    scope.spawn(|| copy_delayed(&server, &client));
                    copy_delayed(&client, &server)
                })
            });
        }
    });
    Ok(addr)
}

fn copy_delayed(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, chunks) = sync_channel(CHUNKS_IN_FLIGHT);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let mut buffer = vec![0; CHUNK_BYTES];
            while let Ok(len @ 1..) = from.read(&mut buffer) {
                let due = Instant::now() + ROUND_TRIP / 2;
                if sender.send((due, buffer[..len].to_vec())).is_err() {
                    break;
                }
            }
        });
        let written = chunks.into_iter().try_for_each(|(due, chunk)| {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&chunk)
        });
        // This also ends the reader of the other direction.
        written.and(to.shutdown(Shutdown::Both))
    })
}
