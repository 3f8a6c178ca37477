//! A name server process, and plain connections to it.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::body::{
    DataVersion, Flavour, RegisterBrokerBody, TopicConfig, TopicConfigWrapper, TopicRouteData,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{GetRouteInfoRequest, RegisterBrokerRequest};
use minimq_protocol::message::crc::body_crc;
use minimq_protocol::wire::frame;
use minimq_testkit::Program;
use minimq_testkit::wait::Within;
use tempfile::TempDir;

/// Nothing in these tests should take longer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
pub(crate) const WAIT: Within = Within(PATIENCE);

// Requests of RocketMQ 3.x. In 5.x their codes have another meaning.
pub(crate) const GET_KV_CONFIG_BY_VALUE: i32 = 217;
pub(crate) const DELETE_KV_CONFIG_BY_VALUE: i32 = 218;

pub(crate) fn golden(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(path)
}

/// The program with these arguments, without the test's environment variables. Its home folder is `folder`.
pub(crate) fn program(folder: &Path, arguments: &[&str]) -> Process {
    let mut process = Process::new(env!("CARGO_BIN_EXE_mqnamesrv"));
    process.args(arguments).env_clear().env("HOME", folder);
    process
}

/// A running `mqnamesrv`. It is killed when this is dropped.
pub(crate) struct NameServer {
    pub(crate) program: Program,
    pub(crate) addr: SocketAddr,
    pub(crate) folder: TempDir,
}

impl NameServer {
    /// Starts it on a free port, with these settings.
    pub(crate) fn start(sets: &[&str]) -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), sets, &[])
    }

    pub(crate) fn start_in(folder: TempDir, sets: &[&str], more: &[&str]) -> Self {
        let mut arguments = Vec::new();
        if !more.contains(&"--listen") {
            arguments.extend(["--listen", "127.0.0.1:0"]);
        }
        sets.iter().for_each(|set| arguments.extend(["--set", set]));
        arguments.extend(more);
        let mut program = Program::spawn_in(program(folder.path(), &arguments), folder.path());
        let addr = program.wait_until_ready().parse().unwrap();
        Self {
            program,
            addr,
            folder,
        }
    }

    pub(crate) fn peer(&self) -> Peer {
        Peer::connect(self.addr)
    }

    /// Stops it, and returns its folder for the next start.
    pub(crate) fn stop(mut self) -> TempDir {
        self.program.stop();
        self.folder
    }
}

pub(crate) struct Peer {
    stream: TcpStream,
    opaque: i32,
}

impl Peer {
    pub(crate) fn connect(addr: SocketAddr) -> Self {
        let stream = TcpStream::connect_timeout(&addr, PATIENCE).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.set_write_timeout(Some(PATIENCE)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self { stream, opaque: 0 }
    }

    pub(crate) fn call(&mut self, mut request: Command) -> Command {
        self.opaque += 1;
        request.opaque = self.opaque;
        self.send(&request.to_frame());
        let answer = self.answer();
        assert_eq!(answer.opaque, request.opaque);
        assert_eq!(answer.serialize, request.serialize);
        answer
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
    }

    pub(crate) fn answer(&mut self) -> Command {
        let answer = self
            .try_answer()
            .expect("an answer, not the end of the connection");
        assert!(answer.is_response());
        answer
    }

    /// The next answer. `None` if the connection has ended.
    pub(crate) fn try_answer(&mut self) -> Option<Command> {
        let mut frame = vec![0; 4];
        self.stream.read_exact(&mut frame).ok()?;
        let len = u32::from_be_bytes([frame[0], frame[1], frame[2], frame[3]]) as usize;
        assert!(len < 1 << 25, "an answer of {len} bytes");
        frame.resize(4 + len, 0);
        self.stream.read_exact(&mut frame[4..]).ok()?;
        Some(frame::parse(Bytes::from(frame)).unwrap())
    }

    pub(crate) fn register(&mut self, broker: &Broker) -> Command {
        self.call(broker.request())
    }

    pub(crate) fn route_answer(&mut self, topic: &str) -> Command {
        let header = GetRouteInfoRequest {
            topic,
            accept_standard_json_only: None,
        };
        self.call(Command::request_with(
            request::GET_ROUTEINFO_BY_TOPIC,
            &header,
        ))
    }

    /// The route of a topic. `None` if the topic is unknown.
    pub(crate) fn route(&mut self, topic: &str) -> Option<TopicRouteData> {
        let answer = self.route_answer(topic);
        match answer.code {
            response::SUCCESS => Some(TopicRouteData::from_json(&answer.body).unwrap()),
            response::TOPIC_NOT_EXIST => None,
            code => panic!("code {code}: {}", answer.remark()),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Broker {
    pub(crate) cluster: String,
    pub(crate) name: String,
    pub(crate) addr: String,
    /// The address for replication. By default it is `addr` with a 9 appended.
    pub(crate) ha: String,
    pub(crate) id: i64,
    pub(crate) version: DataVersion,
    pub(crate) topics: BTreeMap<String, TopicConfig>,
    pub(crate) filter_servers: Vec<String>,
    pub(crate) compressed: bool,
}

impl Broker {
    pub(crate) fn new(name: &str, addr: &str, id: i64) -> Self {
        Self {
            cluster: "DefaultCluster".into(),
            name: name.into(),
            addr: addr.into(),
            ha: format!("{addr}9"),
            id,
            version: DataVersion {
                counter: 1,
                timestamp: 1,
            },
            topics: BTreeMap::new(),
            filter_servers: Vec::new(),
            compressed: false,
        }
        // Every broker has system topics. A registration with a single topic would count as a change of known topics.
        .topic("SELF_TEST_TOPIC", 1, 1)
        .topic("BenchmarkTest", 1, 1)
    }

    pub(crate) fn topic(self, name: &str, read: i32, write: i32) -> Self {
        self.config(TopicConfig {
            read_queue_nums: read,
            write_queue_nums: write,
            ..TopicConfig::new(name)
        })
    }

    pub(crate) fn config(mut self, topic: TopicConfig) -> Self {
        self.topics.insert(topic.topic_name.clone(), topic);
        self
    }

    pub(crate) fn version(mut self, timestamp: i64, counter: i64) -> Self {
        self.version = DataVersion { counter, timestamp };
        self
    }

    pub(crate) fn request(&self) -> Command {
        let body = RegisterBrokerBody {
            filter_server_list: Some(self.filter_servers.clone()),
            topic_config_serialize_wrapper: TopicConfigWrapper {
                data_version: self.version,
                topic_config_table: self.topics.clone(),
            },
        };
        let body = if self.compressed {
            body.to_compressed()
        } else {
            body.to_json(Flavour::Fastjson)
        };
        let header = RegisterBrokerRequest {
            broker_name: &self.name,
            broker_addr: &self.addr,
            cluster_name: &self.cluster,
            ha_server_addr: &self.ha,
            broker_id: self.id,
            compressed: self.compressed,
            body_crc32: body_crc(&body),
        };
        Command::request_with(request::REGISTER_BROKER, &header).with_body(body)
    }
}

pub(crate) fn with_fields(code: i32, fields: &[(&str, &str)]) -> Command {
    let request = Command::request(code);
    fields.iter().fold(request, |request, (key, value)| {
        request.with_ext(key, value)
    })
}
