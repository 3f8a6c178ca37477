//! Append-echo, the minimal reference server with which the benchmarks compare a broker. One epoll thread accepts the
//! same frames as a broker, appends their bodies to a file, and answers each with a fixed frame. It neither checks nor
//! indexes messages, and cannot return them.

use std::fs::File;
use std::io::{IoSlice, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use minimq_protocol::SerializeType;
use minimq_protocol::code::request;

use crate::frames::{self, FrameSummary, Template, parse_summary};
use crate::options::EchoOptions;
use crate::peer::{Peer, Poller};

/// Poller token of the listener. A connection's token is its index in `peers` plus one.
const LISTENER: usize = 0;

#[derive(Debug)]
pub struct AppendEcho {
    listener: TcpListener,
    file: File,
    fdatasync: bool,
    /// The fixed answers with JSON headers, as `[send, pull]`.
    json_answers: [Template; 2],
    binary_answers: [Template; 2],
}

impl AppendEcho {
    pub fn bind(options: &EchoOptions) -> anyhow::Result<Self> {
        let path = &options.file;
        let file = File::create(path).with_context(|| path.display().to_string())?;
        // Unlink the open file, so that it disappears with the process.
        std::fs::remove_file(path)?;
        let listener = TcpListener::bind(options.listen)
            .with_context(|| format!("cannot listen on {}", options.listen))?;
        listener.set_nonblocking(true)?;
        let answers = |serialize| -> anyhow::Result<[Template; 2]> {
            Ok([
                frames::send_answer(serialize)?,
                frames::pull_answer(serialize, options.record)?,
            ])
        };
        Ok(Self {
            listener,
            file,
            fdatasync: options.fdatasync,
            json_answers: answers(SerializeType::Json)?,
            binary_answers: answers(SerializeType::Rocketmq)?,
        })
    }

    pub fn address(&self) -> SocketAddr {
        self.listener
            .local_addr()
            .unwrap_or_else(|_| SocketAddr::from(([0, 0, 0, 0], 0)))
    }

    fn answer(&self, request: &FrameSummary<'_>, out: &mut Vec<u8>) {
        let [send, pull] = match request.serialize {
            SerializeType::Json => &self.json_answers,
            SerializeType::Rocketmq => &self.binary_answers,
        };
        let template = if request.code == request::PULL_MESSAGE {
            pull
        } else {
            send
        };
        template.put_with_opaque(request.opaque, out);
    }

    pub fn run(self, stop: &AtomicBool) -> anyhow::Result<()> {
        let mut poller = Poller::new()?;
        poller.add(&self.listener, LISTENER)?;
        let mut peers: Vec<Option<Peer>> = Vec::new();
        let mut ready = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            ready.clear();
            ready.extend(poller.wait(Duration::from_millis(100))?);
            let mut appended = false;
            for token in &ready {
                if *token == LISTENER {
                    while let Ok((stream, _)) = self.listener.accept() {
                        let peer = Peer::new(stream)?;
                        peers.push(Some(peer));
                        if let Some(Some(peer)) = peers.last() {
                            poller.add_peer(peer, peers.len())?;
                        }
                    }
                    continue;
                }
                let Some(slot) = peers.get_mut(token - 1) else {
                    continue;
                };
                if let Some(peer) = slot {
                    match self.serve(peer) {
                        Ok(Some(bytes)) => appended |= bytes > 0,
                        Ok(None) | Err(_) => *slot = None,
                    }
                }
            }
            // Group commit: one sync for everything read above. The answers are written only after it.
            if appended && self.fdatasync {
                self.file.sync_data()?;
            }
            for token in ready.iter().filter(|token| **token != LISTENER) {
                if let Some(slot) = peers.get_mut(token - 1)
                    && let Some(peer) = slot
                    && peer.flush().is_err()
                {
                    *slot = None;
                }
            }
        }
        Ok(())
    }

    /// Returns the number of bytes appended, or `None` at the end of the connection.
    fn serve(&self, peer: &mut Peer) -> anyhow::Result<Option<usize>> {
        let mut appended = 0;
        let open = peer.read_batches(|frames, out| {
            let mut bodies = Vec::new();
            for frame in frames {
                let request = parse_summary(frame)?;
                if !request.body.is_empty() {
                    bodies.push(IoSlice::new(request.body));
                    appended += request.body.len();
                }
                self.answer(&request, out);
            }
            append(&self.file, &mut bodies)
        })?;
        Ok(open.then_some(appended))
    }
}

fn append(mut file: &File, mut bodies: &mut [IoSlice<'_>]) -> anyhow::Result<()> {
    /// Maximum number of slices in one `writev`.
    const MAX_SLICES: usize = 1024;
    while !bodies.is_empty() {
        let slice_count = bodies.len().min(MAX_SLICES);
        let written = file.write_vectored(bodies.get(..slice_count).unwrap_or_default())?;
        IoSlice::advance_slices(&mut bodies, written);
    }
    Ok(())
}
