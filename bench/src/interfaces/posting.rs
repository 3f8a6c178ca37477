//! Drives an API of the proxy over HTTP/1.1. Each sender and each worker is a thread with a connection that stays open.

use std::io::{BufRead, BufReader, Read, Write};
use std::sync::Arc;

use anyhow::{Context, ensure};

use super::task::{Driver, Task};
use crate::access::Access;
use crate::measure::Report;
use crate::peer::{connect_blocking, tls_handshake};

const WORKERS: usize = 8;

pub(super) trait PostingApi: Sync {
    fn access(&self) -> &Access;

    /// Sends the message with this number, for the sender with this index.
    fn send_one(
        &self,
        connection: &mut Connection,
        task: &Task,
        sender: usize,
        number: u64,
    ) -> anyhow::Result<()>;

    /// Receives once, and settles what has come in one request.
    fn work_once(&self, connection: &mut Connection, task: &Task) -> anyhow::Result<()>;

    fn connect(&self, count: usize) -> anyhow::Result<Vec<Connection>> {
        (0..count)
            .map(|_| Connection::open(self.access()))
            .collect()
    }
}

impl<A: PostingApi> Driver for A {
    fn send(&mut self, task: &Arc<Task>) -> anyhow::Result<Report> {
        let (api, mut connections) = (&*self, self.connect(task.senders)?);
        // The first send also makes the proxy fetch the route, which is not timed.
        if let Some(number) = task.claim(1) {
            api.send_one(&mut connections[0], task, 0, number)?;
        }
        task.measure_sends(std::process::id(), || {
            std::thread::scope(|scope| {
                for (index, connection) in connections.iter_mut().enumerate() {
                    scope.spawn(move || {
                        std::iter::from_fn(|| task.claim(1))
                            .try_for_each(|number| api.send_one(connection, task, index, number))
                            .map_err(|error| task.fail(error))
                    });
                }
            });
            Ok(())
        })
    }

    fn consume(&mut self, task: &Arc<Task>) -> anyhow::Result<Report> {
        let (api, connections) = (&*self, self.connect(WORKERS)?);
        std::thread::scope(|scope| {
            for mut connection in connections {
                scope.spawn(move || {
                    while !task.is_over() {
                        api.work_once(&mut connection, task)
                            .unwrap_or_else(|error| task.fail(error));
                    }
                });
            }
            task.measure_consumer(std::process::id())
        })
    }
}

trait Socket: Read + Write + Send {}

impl<S: Read + Write + Send> Socket for S {}

pub(super) struct Connection {
    socket: BufReader<Box<dyn Socket>>,
    pub(super) host: String,
}

impl Connection {
    fn open(access: &Access) -> anyhow::Result<Self> {
        let socket: Box<dyn Socket> = match &access.login {
            None => Box::new(connect_blocking(access.proxy)?),
            Some(login) => Box::new(tls_handshake(access.proxy, &login.authorities)?),
        };
        Ok(Self {
            socket: BufReader::new(socket),
            host: access.proxy.to_string(),
        })
    }

    /// Returns the body of the answer, which must be a success.
    pub(super) fn post(
        &mut self,
        path: &str,
        header_lines: &str,
        body: &[u8],
    ) -> anyhow::Result<Vec<u8>> {
        let head = format!(
            "POST {path} HTTP/1.1\r\nHost: {}\r\n{header_lines}Content-Length: {}\r\n\r\n",
            self.host,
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
