//! The classic protocol at the proxy's port, frame by frame.

mod failover;
mod limits;
mod routes;
mod security;

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};

use minimq_protocol::Command;
use minimq_protocol::code::request::*;
use minimq_protocol::code::response::*;
use minimq_protocol::gateway::SERVER_FIELD;
use minimq_protocol::header::{PullMessageRequest, SendMessageRequest, SendMessageRequestV2};
use minimq_protocol::message::sys_flag;
use minimq_protocol::wire::frame;
use minimq_testkit::{Keys, Program};

use super::WAIT;
use super::programs::MQPROXY;
use crate::mqadmin::support::{Lab, register_ghost};

/// A client's or a broker's end of a connection.
struct Peer(TcpStream);

impl Peer {
    fn new(stream: TcpStream) -> Self {
        stream.set_nonblocking(false).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(WAIT.0)).unwrap();
        Self(stream)
    }

    fn connect(address: &str) -> Self {
        Self::new(TcpStream::connect(address).unwrap())
    }

    fn of(lab: &Lab) -> Self {
        Self::connect(lab.cluster.proxy().unwrap())
    }

    /// A client of the gateway whose requests all go to this server.
    fn selecting(lab: &Lab, server: &str) -> Self {
        let mut peer = Self::of(lab);
        peer.expect(select(server), SUCCESS, "");
        peer
    }

    fn write(&mut self, opaque: i32, command: Command) {
        self.0
            .write_all(&Command { opaque, ..command }.to_frame())
            .unwrap();
    }

    fn read(&mut self) -> Result<Command, ErrorKind> {
        let mut length = [0; 4];
        self.0
            .read_exact(&mut length)
            .map_err(|error| error.kind())?;
        let mut bytes = length.to_vec();
        bytes.resize(4 + u32::from_be_bytes(length) as usize, 0);
        self.0
            .read_exact(&mut bytes[4..])
            .map_err(|error| error.kind())?;
        Ok(frame::parse(bytes.into()).unwrap())
    }

    fn call(&mut self, request: Command) -> Command {
        self.write(0, request);
        self.read().unwrap()
    }

    /// Sends a request, and asserts the code of the answer and that its remark has these words.
    #[track_caller]
    fn expect(&mut self, request: Command, code: i32, words: &str) -> Command {
        let asked = request.code;
        let answer = self.call(request);
        assert!(
            answer.code == code && answer.remark().contains(words),
            "{asked}: {answer:?}"
        );
        answer
    }

    fn answer(&mut self, request: &Command, code: i32) {
        self.write(request.opaque, Command::response_to(request, code));
    }

    /// Opaque and code of each answer before the reset, sorted.
    fn answers_until_reset(&mut self) -> Vec<(i32, i32)> {
        let mut answers = Vec::new();
        let end = loop {
            match self.read() {
                Ok(answer) => answers.push((answer.opaque, answer.code)),
                Err(end) => break end,
            }
        };
        assert_eq!(end, ErrorKind::ConnectionReset);
        answers.sort_unstable();
        answers
    }
}

/// The master of the set `fake`, played by the test.
struct FakeMaster(TcpListener);

impl FakeMaster {
    fn register(lab: &Lab) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        register_ghost(lab, "fake", &listener.local_addr().unwrap().to_string());
        Self(listener)
    }

    /// A cluster with a fake master, and an `mqproxy` that leads there.
    fn behind_proxy(keys: Keys) -> (Lab, Self, Program) {
        let lab = Lab::start(&[], 1);
        let master = Self::register(&lab);
        let proxy = mqproxy(&lab, keys.set("gatewayBrokerName", "fake"));
        (lab, master, proxy)
    }

    /// Waits until the gateway connects for a client, and answers its `INTRODUCE_CLIENT` with this code. Skips other
    /// connections, which are the probes of proxies.
    fn accept(&self, code: i32) -> Peer {
        WAIT.until("an introduction", || {
            let mut peer = Peer::new(self.0.accept().ok()?.0);
            let first = peer
                .read()
                .ok()
                .filter(|first| first.code == INTRODUCE_CLIENT)?;
            peer.answer(&first, code);
            Some(peer)
        })
    }
}

fn mqproxy(lab: &Lab, keys: Keys) -> Program {
    Program::start(keys.set("namesrvAddr", lab.name_server()).command(MQPROXY))
}

fn select(server: &str) -> Command {
    Command::request(SELECT_SERVER).with_ext(SERVER_FIELD, server)
}

pub(crate) fn route() -> Command {
    Command::request(GET_ROUTEINFO_BY_TOPIC).with_ext("topic", "T")
}

pub(crate) fn send() -> Command {
    let header = SendMessageRequest {
        producer_group: "P",
        topic: "T",
        default_topic: "TBW102",
        default_topic_queue_nums: 1,
        ..SendMessageRequest::default()
    };
    Command::request_with(SEND_MESSAGE_V2, &SendMessageRequestV2(header)).with_body("x")
}

fn pull(flags: i32) -> Command {
    let header = PullMessageRequest {
        consumer_group: "G",
        topic: "T",
        max_msg_nums: 1,
        sys_flag: sys_flag::pull::SUBSCRIPTION | flags,
        subscription: Some("*"),
        ..PullMessageRequest::default()
    };
    Command::request_with(PULL_MESSAGE, &header)
}
