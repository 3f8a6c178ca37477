//! Runs a broker as a process, and sends plain requests to it.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command as Process;
use std::sync::mpsc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    PullMessageRequest, PullMessageResponse, SendMessageRequest, SendMessageRequestV2,
    SendMessageResponse,
};
use minimq_protocol::message::{split_records, sys_flag};
use minimq_protocol::wire::frame;
use minimq_protocol::wire::frame::{Check, MAX_FRAME_LEN};
use minimq_testkit::{Keys, Program};

const QUEUES: i32 = 3;

pub(crate) fn broker_command(store: &Path, settings: &[&str]) -> Process {
    let keys = Keys::broker(store).set("brokerName", "b0").with(settings);
    keys.command(env!("CARGO_BIN_EXE_mqbroker"))
}

/// Starts a broker, and returns when it serves.
pub(crate) fn start_broker(store: &Path, settings: &[&str]) -> Program {
    Program::start(broker_command(store, settings))
}

/// A connection that ends when the broker does.
pub(crate) struct Wire {
    stream: TcpStream,
    buffer: BytesMut,
}

impl Wire {
    pub(crate) fn connect(address: &str) -> std::io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(20)))?;
        Ok(Self {
            stream,
            buffer: BytesMut::new(),
        })
    }

    pub(crate) fn next(&mut self) -> std::io::Result<Command> {
        loop {
            if let Check::Whole { len } = frame::check(&self.buffer, MAX_FRAME_LEN).unwrap() {
                return Ok(frame::parse(self.buffer.split_to(len).freeze()).unwrap());
            }
            let mut part = [0; 16 * 1024];
            match self.stream.read(&mut part)? {
                0 => return Err(std::io::ErrorKind::UnexpectedEof.into()),
                read => self.buffer.extend_from_slice(&part[..read]),
            }
        }
    }

    pub(crate) fn send(&mut self, opaque: i32, queue_id: i32, body: String) -> std::io::Result<()> {
        let header = SendMessageRequest {
            producer_group: "P",
            topic: "T",
            default_topic: "TBW102",
            default_topic_queue_nums: QUEUES,
            queue_id,
            ..SendMessageRequest::default()
        };
        let mut command =
            Command::request_with(request::SEND_MESSAGE_V2, &SendMessageRequestV2(header))
                .with_body(body);
        command.opaque = opaque;
        self.stream.write_all(&command.to_frame())
    }

    pub(crate) fn pull(&mut self, queue_id: i32, offset: i64) -> Command {
        let header = PullMessageRequest {
            consumer_group: "G",
            topic: "T",
            queue_id,
            queue_offset: offset,
            max_msg_nums: 32,
            sys_flag: sys_flag::pull::SUBSCRIPTION,
            subscription: Some("*"),
            ..PullMessageRequest::default()
        };
        self.call(&Command::request_with(request::PULL_MESSAGE, &header))
    }

    pub(crate) fn call(&mut self, command: &Command) -> Command {
        self.stream.write_all(&command.to_frame()).unwrap();
        self.next().unwrap()
    }
}

/// Bodies by queue and offset.
pub(crate) type Messages = BTreeMap<(i32, i64), String>;

/// Sends messages until the broker ends. Returns the acknowledged ones. An answer with one of the `weak_codes` means
/// that the message is stored, but may be lost. Reports to `answers` whether each answer acknowledges its message.
pub(crate) fn produce(
    address: &str,
    name: &str,
    weak_codes: &[i32],
    answers: &mpsc::Sender<bool>,
) -> Messages {
    let mut acknowledged = Messages::new();
    let mut under_way = BTreeMap::new();
    let mut number = 0;
    let mut wire = Wire::connect(address).unwrap();
    loop {
        while under_way.len() < 8 {
            let queue_id = number % QUEUES;
            let body = format!(
                "{name}-{number}-{}",
                "x".repeat((number * 37 % 900) as usize)
            );
            if wire.send(number, queue_id, body.clone()).is_err() {
                return acknowledged;
            }
            under_way.insert(number, (queue_id, body));
            number += 1;
        }
        let Ok(answer) = wire.next() else {
            return acknowledged;
        };
        let (queue_id, body) = under_way.remove(&answer.opaque).unwrap();
        let promised = !weak_codes.contains(&answer.code);
        if promised {
            assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark());
            let header: SendMessageResponse<'_> = answer.header().unwrap();
            assert_eq!(header.queue_id, queue_id);
            let known = acknowledged.insert((queue_id, header.queue_offset), body);
            assert_eq!(known, None, "one offset, two messages");
        } else {
            // Without a pause, a slave that is no faster than its master would never catch up.
            std::thread::sleep(Duration::from_millis(5));
        }
        // The receiver is gone when the test has decided to kill the broker.
        let _ = answers.send(promised);
    }
}

pub(crate) fn pull_all(broker: &Program) -> Messages {
    let mut wire = Wire::connect(&broker.address).unwrap();
    let mut found = Messages::new();
    for queue_id in 0..QUEUES {
        let mut offset = 0;
        loop {
            let answer = wire.pull(queue_id, offset);
            if answer.code == response::PULL_NOT_FOUND {
                break;
            }
            assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark());
            let header: PullMessageResponse = answer.header().unwrap();
            for record in split_records(Bytes::clone(&answer.body)) {
                let record = record.unwrap();
                assert!(record.body_crc_holds());
                assert_eq!(record.queue_offset(), offset, "offsets without a gap");
                offset += 1;
                let body = String::from_utf8(record.body().to_vec()).unwrap();
                found.insert((queue_id, record.queue_offset()), body);
            }
            assert_eq!(header.next_begin_offset, offset);
        }
    }
    found
}
