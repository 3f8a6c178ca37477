//! A minimal NATS client, for comparing mini-MQ with JetStream. It implements only the part of the text protocol that a
//! producer and a pull consumer need.

use std::io::{BufRead, BufReader, BufWriter, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use crate::measure::Meter;

pub(crate) struct Nats {
    input: BufReader<TcpStream>,
    output: BufWriter<TcpStream>,
    inbox: String,
    /// The subject on which to request the consumer's next messages. Empty for a producer.
    pull_subject: String,
    payload: Vec<u8>,
}

impl Nats {
    pub(crate) fn connect(addr: SocketAddr) -> anyhow::Result<Self> {
        let stream =
            TcpStream::connect(addr).with_context(|| format!("cannot connect to {addr}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        let (inbox, mut output) = (
            format!("_INBOX.{}", stream.local_addr()?.port()),
            BufWriter::with_capacity(1 << 16, stream.try_clone()?),
        );
        write!(
            output,
            "CONNECT {}\r\nSUB {inbox} 1\r\n",
            json!({ "verbose": false, "headers": true })
        )?;
        let input = BufReader::with_capacity(1 << 16, stream);
        Ok(Self {
            input,
            output,
            inbox,
            pull_subject: String::new(),
            payload: Vec::new(),
        })
    }

    fn send_request(&mut self, subject: &str, payload: &[u8]) -> anyhow::Result<()> {
        write!(
            self.output,
            "PUB {subject} {} {}\r\n",
            self.inbox,
            payload.len()
        )?;
        self.output.write_all(payload)?;
        Ok(self.output.write_all(b"\r\n")?)
    }

    pub(crate) fn flush(&mut self) -> anyhow::Result<()> {
        Ok(self.output.flush()?)
    }

    /// Sends a message of 1 KiB whose first eight bytes are the timestamp `stamp`.
    pub(crate) fn publish(&mut self, stream: &str, stamp: u64) -> anyhow::Result<()> {
        let mut body = [b'x'; 1024];
        body[..size_of::<u64>()].copy_from_slice(&stamp.to_be_bytes());
        self.send_request(stream, &body)
    }

    /// Waits for the answer to the oldest unconfirmed message.
    pub(crate) fn read_confirmation(&mut self) -> anyhow::Result<()> {
        self.read()?;
        let answer = String::from_utf8_lossy(&self.payload);
        ensure!(
            answer.contains("\"seq\"") && !answer.contains("\"error\""),
            "NATS has refused a message: {answer}"
        );
        Ok(())
    }

    pub(crate) fn request_messages(
        &mut self,
        max_messages: i32,
        wait: Duration,
    ) -> anyhow::Result<()> {
        let request = json!({ "batch": max_messages, "expires": wait.as_nanos() as u64, "no_wait": wait.is_zero() });
        self.send_request(&self.pull_subject.clone(), request.to_string().as_bytes())
    }

    /// Waits for the next requested message, and returns the timestamp in its first eight bytes.
    pub(crate) fn read_stamp(&mut self) -> anyhow::Result<u64> {
        self.read_delivery()?;
        Ok(u64::from_be_bytes(
            *self
                .payload
                .first_chunk()
                .context("a message has no timestamp")?,
        ))
    }

    /// Reads the next message into `payload`. Returns the reply subject of a delivered message, or `None` for an API
    /// answer or a status message.
    fn read(&mut self) -> anyhow::Result<Option<String>> {
        loop {
            // Flush only before a read that may block, so that requests are batched.
            if self.input.buffer().is_empty() {
                self.flush()?;
            }
            let mut line = String::new();
            ensure!(
                self.input.read_line(&mut line)? > 0 && !line.starts_with("-ERR"),
                "NATS has ended the connection: {line}"
            );
            // The line is `MSG subject sid [reply] length`. `HMSG` has headers, and carries a status such as the end of
            // a pull.
            let (reply, len) = match Vec::from_iter(line.split_whitespace())[..] {
                ["MSG", _, _, reply, len] => (Some(reply.to_owned()), len),
                ["MSG" | "HMSG", .., len] => (None, len),
                ["PING"] => {
                    self.output.write_all(b"PONG\r\n")?;
                    continue;
                }
                _ => continue,
            };
            // The payload is followed by CRLF.
            self.payload.resize(len.parse::<usize>()? + 2, 0);
            self.input.read_exact(&mut self.payload)?;
            return Ok(reply);
        }
    }

    pub(crate) fn call(&mut self, subject: &str, request: &Value) -> anyhow::Result<Value> {
        self.send_request(
            &format!("$JS.API.{subject}"),
            request.to_string().as_bytes(),
        )?;
        self.read()?;
        let answer: Value = serde_json::from_slice(&self.payload)?;
        ensure!(answer["error"].is_null(), "{subject}: {}", answer["error"]);
        Ok(answer)
    }

    /// Waits for the next requested message, and acknowledges it without waiting for an answer, as NATS's clients do.
    pub(crate) fn acknowledge_next(&mut self) -> anyhow::Result<()> {
        let reply = self.read_delivery()?;
        Ok(write!(self.output, "PUB {reply} 0\r\n\r\n")?)
    }

    /// Reads the next requested message into `payload`, and returns its reply subject.
    fn read_delivery(&mut self) -> anyhow::Result<String> {
        let reply = self.read()?;
        reply.with_context(|| {
            format!(
                "NATS has ended the pull: {}",
                String::from_utf8_lossy(&self.payload)
            )
        })
    }

    /// Consumes `count` messages in pulls of 256, without acknowledgements.
    pub(crate) fn drain(&mut self, count: u64, meter: &mut Meter) -> anyhow::Result<()> {
        while meter.messages < count {
            let max_messages = (count - meter.messages).min(256) as i32;
            self.request_messages(max_messages, Duration::from_secs(10))?;
            (0..max_messages).try_for_each(|_| self.read_delivery().map(drop))?;
            meter.messages += max_messages as u64;
        }
        Ok(())
    }

    /// Creates a durable consumer unless it exists, and connects to it.
    pub(crate) fn consumer(
        addr: SocketAddr,
        stream: &str,
        group: &str,
        mut config: Value,
    ) -> anyhow::Result<Self> {
        let mut nats = Self::connect(addr)?;
        config["durable_name"] = group.into();
        nats.call(
            &format!("CONSUMER.DURABLE.CREATE.{stream}.{group}"),
            &json!({ "stream_name": stream, "config": config }),
        )?;
        nats.pull_subject = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{group}");
        Ok(nats)
    }
}
