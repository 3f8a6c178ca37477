//! A proxy that causes faults: it delays or holds back data, and cuts connections.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// How the proxy disturbs connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// It does not.
    None,
    /// It delays answers by this time.
    Delay(Duration),
    /// It passes no data, but keeps connections open. The data goes on when the fault ends.
    BlackHole,
    /// As `BlackHole`, for the connections that are open now. New connections work.
    Stale,
    /// It closes every connection after this many bytes of answers.
    CutAfter(usize),
    /// It closes all connections, and new ones at once.
    Down,
}

pub struct Proxy {
    addr: SocketAddr,
    fault: watch::Sender<Fault>,
    /// Changes whenever a connection ends.
    ended: watch::Sender<()>,
    task: tokio::task::JoinHandle<()>,
}

impl Proxy {
    /// Starts a proxy at `addr`. Port 0 takes a free one.
    pub async fn start(addr: SocketAddr, target: SocketAddr) -> Self {
        let listener = TcpListener::bind(addr).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (fault, watched) = watch::channel(Fault::None);
        let ended = watch::Sender::new(());
        let report = ended.clone();
        let task = tokio::spawn(async move {
            while let Ok((inbound, _)) = listener.accept().await {
                let (watched, report) = (watched.clone(), report.clone());
                tokio::spawn(async move {
                    if *watched.borrow() != Fault::Down
                        && let Ok(outbound) = TcpStream::connect(target).await
                    {
                        both_ways(inbound, outbound, watched).await;
                    }
                    report.send_replace(());
                });
            }
        });
        Self {
            addr,
            fault,
            ended,
            task,
        }
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    pub fn set(&self, fault: Fault) {
        self.fault.send_replace(fault);
    }

    /// Keeps a fault up until so many connections have ended.
    pub async fn end_connections(&self, count: usize, fault: Fault) {
        let mut ended = self.ended.subscribe();
        self.set(fault);
        for _ in 0..count {
            let next = tokio::time::timeout(super::WAIT.0, ended.changed());
            next.await.expect("no connection has ended").unwrap();
        }
        self.set(Fault::None);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
        self.fault.send_replace(Fault::Down);
    }
}

async fn both_ways(inbound: TcpStream, outbound: TcpStream, watched: watch::Receiver<Fault>) {
    let opened_while_stale = *watched.borrow() == Fault::Stale;
    let (from_client, to_client) = inbound.into_split();
    let (from_server, to_server) = outbound.into_split();
    // If one direction ends, both are closed.
    tokio::select! {
        () = pass(from_client, to_server, watched.clone(), (false, opened_while_stale)) => {}
        () = pass(from_server, to_client, watched, (true, opened_while_stale)) => {}
    }
}

async fn pass(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut watched: watch::Receiver<Fault>,
    (carries_answers, opened_while_stale): (bool, bool),
) {
    let mut buffer = vec![0; 16 * 1024];
    let mut left = None;
    loop {
        let fault = match *watched.borrow_and_update() {
            Fault::Stale if opened_while_stale => Fault::None,
            Fault::Stale => Fault::BlackHole,
            fault => fault,
        };
        let read = tokio::select! {
            changed = watched.changed() => {
                if changed.is_err() {
                    return;
                }
                left = None;
                continue;
            }
            read = from.read(&mut buffer), if !matches!(fault, Fault::BlackHole | Fault::Down) => read,
            () = std::future::ready(()), if fault == Fault::Down => return,
        };
        let Ok(read @ 1..) = read else { return };
        let mut passed = read;
        match fault {
            Fault::Delay(time) if carries_answers => tokio::time::sleep(time).await,
            Fault::CutAfter(bytes) if carries_answers => {
                let rest = left.unwrap_or(bytes);
                passed = read.min(rest);
                left = Some(rest - passed);
            }
            _ => {}
        }
        if to.write_all(&buffer[..passed]).await.is_err() || left == Some(0) {
            return;
        }
    }
}
