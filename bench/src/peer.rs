//! The connections of the load generator, and the poller with which one thread waits for many of them.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::code::response;
use minimq_protocol::wire::frame;
use minimq_protocol::wire::frame::{Check, MAX_FRAME_LEN};
use rustix::event::epoll;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

/// Minimum free space in the input buffer before each read.
const MIN_READ_SPACE: usize = 256 * 1024;
/// The same with TLS, which yields about one record for each read. Thousands of connections thus need little memory.
const MIN_TLS_READ_SPACE: usize = 16 * 1024;

type TlsStream = rustls::StreamOwned<rustls::ClientConnection, TcpStream>;

#[derive(Debug)]
pub struct Peer {
    stream: TcpStream,
    tls: Option<rustls::ClientConnection>,
    input: Vec<u8>,
    /// Number of received bytes in `input` that were not processed.
    filled: usize,
    /// Encoded frames for `flush` to write.
    pub output: Vec<u8>,
    /// Number of bytes of `output` that are already written.
    written: usize,
}

impl Peer {
    pub fn new(stream: TcpStream) -> anyhow::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream,
            tls: None,
            input: vec![0; MIN_READ_SPACE],
            filled: 0,
            output: Vec::new(),
            written: 0,
        })
    }

    pub fn connect(addr: SocketAddr) -> anyhow::Result<Self> {
        Self::new(connect_blocking(addr)?)
    }

    pub(crate) fn connect_with_tls(addr: SocketAddr, ca: &Path) -> anyhow::Result<Self> {
        let (tls, stream) = tls_handshake(addr, ca)?.into_parts();
        Ok(Self {
            tls: Some(tls),
            input: vec![0; MIN_TLS_READ_SPACE],
            ..Self::new(stream)?
        })
    }

    /// Reads the available data, and calls `on_frame` with each complete frame and the output buffer, to which it may
    /// append a reply. Returns false if the other side has closed the connection.
    pub fn read_frames(
        &mut self,
        mut on_frame: impl FnMut(&[u8], &mut Vec<u8>) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        self.read_batches(|mut frames, output| frames.try_for_each(|frame| on_frame(frame, output)))
    }

    /// As [`read_frames`](Self::read_frames), with all whole frames of a read at once.
    pub fn read_batches(
        &mut self,
        mut on_frames: impl FnMut(Frames<'_>, &mut Vec<u8>) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        loop {
            let Some(room) = self.input.get_mut(self.filled..) else {
                bail!("more was read than there is room for");
            };
            let read = match &mut self.tls {
                Some(tls) => rustls::Stream::new(tls, &mut self.stream).read(room),
                None => self.stream.read(room),
            };
            let (capacity, read) = match read {
                Ok(0) => return Ok(false),
                Ok(read) => (room.len(), read),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(true),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error).context("cannot read"),
            };
            self.filled += read;
            let (whole_frames_len, next_frame_len) = self.frame_lengths()?;
            let frames = Frames(self.input.get(..whole_frames_len).unwrap_or_default());
            on_frames(frames, &mut self.output)?;
            self.input.copy_within(whole_frames_len..self.filled, 0);
            self.filled -= whole_frames_len;
            let read_space = match self.tls {
                Some(_) => MIN_TLS_READ_SPACE,
                None => MIN_READ_SPACE,
            };
            if self.input.len() < next_frame_len + read_space {
                self.input.resize(next_frame_len + read_space, 0);
            }
            // A short read has drained the socket, and new data causes another event. TLS may have more buffered, so it
            // reads on until `WouldBlock`.
            if read < capacity && self.tls.is_none() {
                return Ok(true);
            }
        }
    }

    /// Length of the whole frames at the start of the input, and of the frame after them.
    fn frame_lengths(&self) -> anyhow::Result<(usize, usize)> {
        let mut at = 0;
        loop {
            let rest = self.input.get(at..self.filled).unwrap_or_default();
            match frame::check(rest, MAX_FRAME_LEN)? {
                Check::Whole { len } => at += len,
                Check::Incomplete { need } => return Ok((at, need)),
            }
        }
    }

    /// Writes as much as the socket accepts. The rest is written when the socket is writable again.
    pub fn flush(&mut self) -> anyhow::Result<()> {
        while let Some(rest) = self
            .output
            .get(self.written..)
            .filter(|rest| !rest.is_empty())
        {
            let written = match &mut self.tls {
                Some(tls) => rustls::Stream::new(tls, &mut self.stream).write(rest),
                None => self.stream.write(rest),
            };
            match written {
                Ok(written) => self.written += written,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error).context("cannot write"),
            }
        }
        self.output.clear();
        self.written = 0;
        let Some(tls) = &mut self.tls else {
            return Ok(());
        };
        match rustls::Stream::new(tls, &mut self.stream).flush() {
            Err(error) if error.kind() != ErrorKind::WouldBlock => {
                Err(error).context("cannot write")
            }
            _ => Ok(()),
        }
    }
}

#[derive(Debug, Clone)]
pub struct Frames<'f>(&'f [u8]);

impl<'f> Iterator for Frames<'f> {
    type Item = &'f [u8];

    fn next(&mut self) -> Option<&'f [u8]> {
        let length_prefix = self.0.first_chunk::<4>()?;
        let (frame, rest) = self
            .0
            .split_at_checked(u32::from_be_bytes(*length_prefix) as usize + 4)?;
        self.0 = rest;
        Some(frame)
    }
}

pub(crate) struct BlockingClient<S = TcpStream>(std::io::BufReader<S>);

impl BlockingClient {
    pub(crate) fn connect(addr: SocketAddr) -> anyhow::Result<Self> {
        Ok(Self(std::io::BufReader::new(connect_blocking(addr)?)))
    }
}

impl BlockingClient<TlsStream> {
    pub(crate) fn connect_with_tls(addr: SocketAddr, ca: &Path) -> anyhow::Result<Self> {
        Ok(Self(std::io::BufReader::new(tls_handshake(addr, ca)?)))
    }
}

impl<S: Read + Write> BlockingClient<S> {
    pub(crate) fn call_expecting_success(&mut self, command: &Command) -> anyhow::Result<Command> {
        let answer = self.call(command)?;
        if answer.code != response::SUCCESS {
            bail!("code {}: {}", answer.code, answer.remark());
        }
        Ok(answer)
    }

    pub(crate) fn call(&mut self, command: &Command) -> anyhow::Result<Command> {
        self.send(&command.to_frame())?;
        self.read()
    }

    pub(crate) fn send(&mut self, frames: &[u8]) -> anyhow::Result<()> {
        Ok(self.0.get_mut().write_all(frames)?)
    }

    pub(crate) fn read(&mut self) -> anyhow::Result<Command> {
        let mut input = vec![0; frame::PREFIX_LEN];
        self.0.read_exact(&mut input)?;
        let need = match frame::check(&input, MAX_FRAME_LEN)? {
            Check::Incomplete { need } => need,
            Check::Whole { len } => len,
        };
        input.resize(need, 0);
        let rest = input
            .get_mut(frame::PREFIX_LEN..)
            .context("a short frame")?;
        self.0.read_exact(rest)?;
        Ok(frame::parse(Bytes::from(input))?)
    }
}

/// Sends one request on a new connection and returns the answer. Fails unless the answer's code is 0 (success).
pub fn call_once(addr: SocketAddr, command: &Command) -> anyhow::Result<Command> {
    BlockingClient::connect(addr)?.call_expecting_success(command)
}

pub(crate) fn connect_blocking(addr: SocketAddr) -> anyhow::Result<TcpStream> {
    let stream = TcpStream::connect(addr).with_context(|| format!("cannot connect to {addr}"))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    Ok(stream)
}

pub(crate) fn tls_handshake(addr: SocketAddr, ca: &Path) -> anyhow::Result<TlsStream> {
    let mut stream = connect_blocking(addr)?;
    let settings = minimq_remoting::ClientTls {
        trust_cert_path: Some(ca.to_owned()),
        ..Default::default()
    };
    let config = settings.to_rustls()?;
    let mut tls = rustls::ClientConnection::new(config, addr.ip().into())?;
    tls.complete_io(&mut stream).context("no TLS handshake")?;
    Ok(rustls::StreamOwned::new(tls, stream))
}

/// Waits until sockets become readable or writable, with edge-triggered epoll.
pub struct Poller {
    epoll: OwnedFd,
    /// A timerfd, for timeouts finer than epoll's milliseconds.
    timer: OwnedFd,
    events: Vec<epoll::Event>,
}

const TIMER: u64 = u64::MAX;

impl Poller {
    pub fn new() -> anyhow::Result<Self> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let timer = timerfd_create(
            TimerfdClockId::Monotonic,
            TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK,
        )?;
        let data = epoll::EventData::new_u64(TIMER);
        let flags = epoll::EventFlags::IN | epoll::EventFlags::ET;
        epoll::add(&epoll, &timer, data, flags)?;
        Ok(Self {
            epoll,
            timer,
            events: Vec::with_capacity(1024),
        })
    }

    /// `wait` reports the socket's events as `token`.
    pub fn add(&self, source: impl AsFd, token: usize) -> anyhow::Result<()> {
        let flags = epoll::EventFlags::IN | epoll::EventFlags::OUT | epoll::EventFlags::ET;
        let data = epoll::EventData::new_u64(token as u64);
        Ok(epoll::add(&self.epoll, source, data, flags)?)
    }

    pub fn add_peer(&self, peer: &Peer, token: usize) -> anyhow::Result<()> {
        self.add(&peer.stream, token)
    }

    /// Returns the tokens of the sockets with events.
    pub fn wait(&mut self, limit: Duration) -> anyhow::Result<impl Iterator<Item = usize>> {
        // Epoll rounds up to whole milliseconds, so a timer is used for the rest. Whole milliseconds need no timer.
        if !limit.subsec_nanos().is_multiple_of(1_000_000) {
            let once = Itimerspec {
                it_interval: Timespec::default(),
                it_value: Timespec::try_from(limit)?,
            };
            timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)?;
        }
        let limit = Timespec::try_from(limit)?;
        self.events.clear();
        let room = rustix::buffer::spare_capacity(&mut self.events);
        match epoll::wait(&self.epoll, room, Some(&limit)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error).context("cannot wait for sockets"),
        }
        Ok(self
            .events
            .iter()
            .map(|event| event.data.u64())
            .filter(|token| *token != TIMER)
            .map(|token| token as usize))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn a_wait_of_a_part_of_a_millisecond_is_not_rounded_up_to_one() {
        let mut poller = Poller::new().unwrap();
        let limit = Duration::from_micros(100);
        let waits = (0..50).map(|_| {
            let begun = Instant::now();
            assert_eq!(poller.wait(limit).unwrap().count(), 0);
            begun.elapsed()
        });
        let shortest = waits.min().unwrap();
        assert!(shortest < Duration::from_micros(900), "{shortest:?}");
    }
}
