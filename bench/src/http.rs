//! The load of the proxy benchmark over HTTP/1.1, with as many sends in flight as its gRPC load has.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

/// What a client does with its connections after each send.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Connections {
    Kept,
    Renewed,
}

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(addr: SocketAddr) -> anyhow::Result<Self> {
        let socket = TcpStream::connect(addr)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(Duration::from_secs(60)))?;
        Ok(Self(BufReader::new(socket)))
    }

    fn post(&mut self, path: &str, body: &[u8]) -> anyhow::Result<()> {
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: proxy\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        let request = [head.as_bytes(), body].concat();
        Ok(self.0.get_mut().write_all(&request)?)
    }

    /// The body of the next answer, which must be a success.
    fn answer(&mut self) -> anyhow::Result<Vec<u8>> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(self.0.read_line(&mut head)? > 0, "the proxy has closed");
        }
        let len = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; len.context("an answer has no length")?.parse()?];
        self.0.read_exact(&mut body)?;
        ensure!(
            head.starts_with("HTTP/1.1 200"),
            "{}",
            String::from_utf8_lossy(&body)
        );
        Ok(body)
    }
}

/// HTTP/1.1 has one request at a time, so a client has a connection for each send in flight.
pub(crate) struct HttpClient {
    addr: SocketAddr,
    topic_and_group: &'static str,
    reuse: Connections,
    connections: Vec<Connection>,
}

impl HttpClient {
    pub(crate) fn connect(
        addr: SocketAddr,
        topic_and_group: &'static str,
        in_flight: u64,
        reuse: Connections,
    ) -> anyhow::Result<Self> {
        let connections = (0..in_flight).map(|_| Connection::open(addr));
        Ok(Self {
            addr,
            topic_and_group,
            reuse,
            connections: connections.collect::<anyhow::Result<_>>()?,
        })
    }

    pub(crate) fn send(&mut self, body: &[u8], count: u64) -> anyhow::Result<()> {
        let path = format!("/v1/topics/{}/messages", self.topic_and_group);
        let count = count as usize;
        let in_flight = self.connections.len();
        for turn in 0..count + in_flight {
            let connection = &mut self.connections[turn % in_flight];
            if turn >= in_flight {
                connection.answer()?;
                if self.reuse == Connections::Renewed {
                    *connection = Connection::open(self.addr)?;
                }
            }
            if turn < count {
                connection.post(&path, body)?;
            }
        }
        Ok(())
    }

    /// Receives `count` messages, and acknowledges those of each receive in one request.
    pub(crate) fn receive(&mut self, count: u64) -> anyhow::Result<()> {
        let group = format!("/v1/topics/{0}/groups/{0}", self.topic_and_group);
        let batch_size = self.connections.len();
        let connection = &mut self.connections[0];
        let mut missing = count as usize;
        while missing > 0 {
            let max = batch_size.min(missing);
            connection.post(&format!("{group}/receive?max={max}&invisible=1h"), b"")?;
            let answer: Value = serde_json::from_slice(&connection.answer()?)?;
            let messages = answer["messages"].as_array().into_iter().flatten();
            let receipts = Vec::from_iter(messages.map(|message| &message["receipt"]));
            ensure!(!receipts.is_empty(), "{missing} messages have not come");
            missing -= receipts.len();
            let body = json!({ "receipts": receipts }).to_string();
            connection.post(&format!("{group}/ack"), body.as_bytes())?;
            connection.answer()?;
        }
        Ok(())
    }
}
