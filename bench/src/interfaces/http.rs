//! Drives the proxy over HTTP/1.1. Each sender and each worker is a thread with a connection that stays open.

use std::io::{BufRead, BufReader, Read, Write};
use std::sync::Arc;

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::task::{Driver, TIMER_DELAY, Task};
use crate::access::Access;
use crate::measure::Report;
use crate::options::Feature;
use crate::peer::{connect_blocking, tls_handshake};

/// Each worker receives up to 256 messages, and settles them in one request.
const WORKERS: usize = 8;

pub(crate) struct Http(pub(crate) Access);

impl Http {
    fn connect(&self, count: usize) -> anyhow::Result<Vec<Connection>> {
        (0..count).map(|_| Connection::open(&self.0)).collect()
    }
}

impl Driver for Http {
    fn send(&mut self, task: &Arc<Task>) -> anyhow::Result<Report> {
        let mut connections = self.connect(task.senders)?;
        // The first send also makes the proxy fetch the route, which is not timed.
        send(&mut connections[0], task, 0, task.claim(1))?;
        task.measure_sends(std::process::id(), || {
            std::thread::scope(|scope| {
                for (index, connection) in connections.iter_mut().enumerate() {
                    let numbers = std::iter::from_fn(|| task.claim(1));
                    scope.spawn(move || {
                        send(connection, task, index, numbers).map_err(|error| task.fail(error))
                    });
                }
            });
            Ok(())
        })
    }

    fn consume(&mut self, task: &Arc<Task>) -> anyhow::Result<Report> {
        let connections = self.connect(WORKERS)?;
        std::thread::scope(|scope| {
            for connection in connections {
                scope.spawn(move || work(connection, task).map_err(|error| task.fail(error)));
            }
            task.measure_consumer(std::process::id())
        })
    }
}

fn send(
    connection: &mut Connection,
    task: &Task,
    index: usize,
    numbers: impl IntoIterator<Item = u64>,
) -> anyhow::Result<()> {
    let query = match task.feature {
        Feature::OrderedSend => format!("?messageGroup=customer-{index}"),
        Feature::Timer => format!("?after={}ms", TIMER_DELAY.as_millis()),
        _ => String::new(),
    };
    let path = format!("/v1/topics/{}/messages{query}", task.topic);
    for number in numbers {
        connection.post(&path, &task.bodies.get(number))?;
    }
    Ok(())
}

fn work(mut connection: Connection, task: &Task) -> anyhow::Result<()> {
    let group = format!("/v1/topics/{}/groups/{}", task.topic, task.group);
    let is_ordered = task.feature == Feature::OrderedConsume;
    let receive = format!("{group}/receive?max=256&wait=200ms&ordered={is_ordered}");
    let settle = match task.feature {
        Feature::DeadLetter => format!("{group}/reject"),
        _ => format!("{group}/ack"),
    };
    while !task.is_over() {
        let answer: Value = serde_json::from_slice(&connection.post(&receive, b"")?)?;
        let messages = answer["messages"]
            .as_array()
            .context("an answer has no messages")?;
        if messages.is_empty() {
            continue;
        }
        let receipts = Vec::from_iter(messages.iter().map(|message| &message["receipt"]));
        connection.post(
            &settle,
            json!({ "receipts": receipts }).to_string().as_bytes(),
        )?;
        for message in messages {
            match message["bodyBase64"].as_str() {
                Some(encoded) => task.record(&BASE64_STANDARD.decode(encoded)?),
                None => task.record(message["body"].as_str().unwrap_or_default().as_bytes()),
            }
        }
    }
    Ok(())
}

trait Socket: Read + Write + Send {}

impl<S: Read + Write + Send> Socket for S {}

struct Connection {
    socket: BufReader<Box<dyn Socket>>,
    /// The header lines of every request.
    headers: String,
}

impl Connection {
    fn open(access: &Access) -> anyhow::Result<Self> {
        let mut headers = format!("Host: {}\r\n", access.proxy);
        let socket: Box<dyn Socket> = match &access.login {
            None => Box::new(connect_blocking(access.proxy)?),
            Some(login) => {
                let secret = BASE64_STANDARD.encode(format!("{}:{}", login.user, login.password));
                headers += &format!("Authorization: Basic {secret}\r\n");
                Box::new(tls_handshake(access.proxy, &login.authorities)?)
            }
        };
        Ok(Self {
            socket: BufReader::new(socket),
            headers,
        })
    }

    /// Returns the body of the answer, which must be a success.
    fn post(&mut self, path: &str, body: &[u8]) -> anyhow::Result<Vec<u8>> {
        let head = format!(
            "POST {path} HTTP/1.1\r\n{}Content-Length: {}\r\n\r\n",
            self.headers,
            body.len()
        );
        self.socket
            .get_mut()
            .write_all(&[head.as_bytes(), body].concat())?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(
                self.socket.read_line(&mut head)? > 0,
                "the proxy has closed"
            );
        }
        let len = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut answer = vec![0; len.context("an answer has no length")?.parse()?];
        self.socket.read_exact(&mut answer)?;
        ensure!(
            head.starts_with("HTTP/1.1 200"),
            "{}",
            String::from_utf8_lossy(&answer)
        );
        Ok(answer)
    }
}
