//! A minimal gRPC client for the benchmark `costs`, written to use little CPU time. It implements just enough HTTP/2
//! (RFC 9113) for requests that fit into one frame, and does not decode response headers.

use std::collections::HashMap;
use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{bail, ensure};
use bytes::{Buf, Bytes};
use minimq_proxy::wire::SERVICE;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
/// The flags END_STREAM and ACK have the same bit.
const END_OR_ACK: u8 = 1;
const END_HEADERS: u8 = 4;
/// The flow-control window granted to the server, in bytes.
const WINDOW: u32 = 1 << 30;

pub(crate) struct Channel {
    socket: BufReader<TcpStream>,
    output: Vec<u8>,
    /// The headers common to all calls, in two HPACK (RFC 7541) encodings: `.0` as literals, for the first call, and
    /// `.1` as table indexes, for later calls.
    common_headers: (Vec<u8>, Vec<u8>),
    next_stream: u32,
    /// Bytes that connection-level flow control still allows this client to send.
    send_window: i64,
    /// Bytes of DATA received since this client last sent a WINDOW_UPDATE.
    received: u32,
    /// The response bytes received so far, by stream id.
    responses: HashMap<u32, Vec<u8>>,
}

/// Encodes an HPACK literal. `kind` is `0x40` if the server should add the header to its dynamic table, otherwise 0.
fn encode_literal_header(out: &mut Vec<u8>, kind: u8, (name, value): (&str, &str)) {
    out.push(kind);
    for text in [name, value] {
        assert!(
            text.len() < 127,
            "a longer text needs more than one byte for its length"
        );
        out.push(text.len() as u8);
        out.extend_from_slice(text.as_bytes());
    }
}

impl Channel {
    pub(crate) fn connect(addr: SocketAddr, client_id: &str) -> anyhow::Result<Self> {
        let socket = TcpStream::connect(addr)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(Duration::from_secs(60)))?;
        let common_headers = [
            (":method", "POST"),
            (":scheme", "http"),
            (":authority", "proxy"),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
            ("grpc-timeout", "30M"),
            ("x-mq-client-id", client_id),
            ("x-mq-language", "JAVA"),
            ("x-mq-client-version", "5.2.2"),
            ("x-mq-protocol", "v2"),
            ("x-mq-date-time", "20260101T000000Z"),
        ];
        let mut literals = Vec::new();
        common_headers
            .into_iter()
            .for_each(|header| encode_literal_header(&mut literals, 0x40, header));
        let mut channel = Self {
            socket: BufReader::with_capacity(1 << 18, socket),
            output: b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
            // 0x80 marks an indexed header. HPACK's dynamic table starts at index 62 with its newest entry, so the
            // indexes descend.
            common_headers: (
                literals,
                (0..common_headers.len() as u8)
                    .rev()
                    .map(|at| 0x80 | (62 + at))
                    .collect(),
            ),
            next_stream: 1,
            send_window: 65_535,
            received: 0,
            responses: HashMap::new(),
        };
        // Enlarge the receive windows: each stream's (setting 4, INITIAL_WINDOW_SIZE), then the connection's.
        channel.enqueue_frame(SETTINGS, 0, 0, &[&[0, 4], &WINDOW.to_be_bytes()]);
        channel.enqueue_frame(WINDOW_UPDATE, 0, 0, &[&WINDOW.to_be_bytes()]);
        Ok(channel)
    }

    fn enqueue_frame(&mut self, kind: u8, flags: u8, stream: u32, parts: &[&[u8]]) {
        let len = parts.iter().map(|part| part.len() as u32).sum::<u32>();
        self.output.extend_from_slice(&len.to_be_bytes()[1..]);
        self.output.extend_from_slice(&[kind, flags]);
        self.output.extend_from_slice(&stream.to_be_bytes());
        parts
            .iter()
            .for_each(|part| self.output.extend_from_slice(part));
    }

    /// Whether the server's window has room for another request, which is at most one frame of 16 KiB.
    pub(crate) fn can_send_request(&self) -> bool {
        self.send_window >= 1 << 14
    }

    /// Queues a call, and returns its stream id. The request side is closed at once, except for the streaming method
    /// Telemetry.
    pub(crate) fn start_call(&mut self, method: &str, request: &[u8]) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        let mut headers = Vec::with_capacity(256);
        encode_literal_header(&mut headers, 0, (":path", &format!("{SERVICE}{method}")));
        headers.extend_from_slice(if stream == 1 {
            &self.common_headers.0
        } else {
            &self.common_headers.1
        });
        encode_literal_header(
            &mut headers,
            0,
            ("x-mq-request-id", &format!("{stream:036}")),
        );
        self.enqueue_frame(HEADERS, END_HEADERS, stream, &[&headers]);
        let flags = if method == "Telemetry" { 0 } else { END_OR_ACK };
        // A gRPC message has a prefix of 5 bytes: a compression flag and the length.
        self.enqueue_frame(
            DATA,
            flags,
            stream,
            &[&[0], &(request.len() as u32).to_be_bytes(), request],
        );
        self.send_window -= 5 + request.len() as i64;
        stream
    }

    /// Reads one frame, first writing the queued output if the read buffer is empty. If the frame ends a call, returns
    /// the stream id and the response messages.
    pub(crate) fn read_frame(&mut self) -> anyhow::Result<Option<(u32, Vec<Bytes>)>> {
        if self.socket.buffer().is_empty() && !self.output.is_empty() {
            self.socket.get_mut().write_all(&self.output)?;
            self.output.clear();
        }
        let mut head = [0; 9];
        self.socket.read_exact(&mut head)?;
        let [a, b, c, kind, flags, stream @ ..] = head;
        let (len, stream) = (u32::from_be_bytes([0, a, b, c]), u32::from_be_bytes(stream));
        let mut control_payload = Vec::new();
        let payload = if kind == DATA {
            self.responses.entry(stream).or_default()
        } else {
            &mut control_payload
        };
        let start = payload.len();
        payload.resize(start + len as usize, 0);
        self.socket.read_exact(&mut payload[start..])?;
        match kind {
            DATA => self.received += len,
            SETTINGS if flags & END_OR_ACK == 0 => self.enqueue_frame(SETTINGS, END_OR_ACK, 0, &[]),
            PING if flags & END_OR_ACK == 0 => {
                self.enqueue_frame(PING, END_OR_ACK, 0, &[&control_payload])
            }
            WINDOW_UPDATE if stream == 0 => {
                self.send_window += i64::from((&control_payload[..]).try_get_u32()?)
            }
            RST_STREAM | GOAWAY => bail!(
                "the server has ended a call or the connection: {}",
                control_payload.escape_ascii()
            ),
            // The trailers, which end the call.
            HEADERS if flags & END_OR_ACK != 0 => {
                return split_messages(self.responses.remove(&stream).unwrap_or_default().into())
                    .map(|messages| Some((stream, messages)));
            }
            _ => {}
        }
        if self.received > WINDOW / 2 {
            let received = std::mem::take(&mut self.received);
            self.enqueue_frame(WINDOW_UPDATE, 0, 0, &[&received.to_be_bytes()]);
        }
        Ok(None)
    }

    /// Makes a call and waits for its response messages. No other call may be in flight.
    pub(crate) fn call_and_wait(
        &mut self,
        method: &str,
        request: &[u8],
    ) -> anyhow::Result<Vec<Bytes>> {
        self.start_call(method, request);
        loop {
            if let Some((_, messages)) = self.read_frame()? {
                return Ok(messages);
            }
        }
    }
}

fn split_messages(mut response: Bytes) -> anyhow::Result<Vec<Bytes>> {
    ensure!(!response.is_empty(), "a call has ended without a response");
    let mut messages = Vec::new();
    while response.try_get_u8().is_ok() {
        let len = response.try_get_u32()? as usize;
        ensure!(len <= response.len(), "a response is cut");
        messages.push(response.split_to(len));
    }
    Ok(messages)
}
