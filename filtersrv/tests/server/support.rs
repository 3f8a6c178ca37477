//! Brokers, filter servers and members of consumer groups for the tests.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_filtersrv::{FilterServer, FiltersrvConfig, Running};
use minimq_protocol::Command;
use minimq_protocol::body::FilterServerStats;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    PullMessageRequest, PullMessageResponse, RegisterFilterServerResponse,
    RegisterMessageFilterClassRequest, SendMessageRequest,
};
use minimq_protocol::message::crc::body_crc;
use minimq_protocol::message::properties::PropertiesBuf;
use minimq_protocol::message::sys_flag::pull as pull_flag;
use minimq_protocol::message::{MessageView, split_records};
use minimq_protocol::refusal::RefusalKind;
use minimq_remoting::{
    Answers, Client, ClientConfig, Connection, Server, ServerConfig, ServerHandle, Service,
};
use minimq_test_servers::LocalBroker;
use minimq_testkit::wait::Within;
use minimq_testkit::{Keys, ports};

pub(crate) use crate::shared::*;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) const WAIT: Within = Within(TIMEOUT);

pub(crate) fn client() -> Client {
    Client::new(ClientConfig::default()).unwrap()
}

/// Port 0 takes a free one.
pub(crate) async fn broker(folder: &Path, port: u16, sets: &[String]) -> LocalBroker {
    let keys = Keys::broker(folder).set("mappedFileSizeCommitLog", 4 << 20);
    LocalBroker::start(keys.set("listenPort", port).with(sets)).await
}

pub(crate) fn config(broker: &str, sets: &[&str]) -> Config<FiltersrvConfig> {
    // With the default time, a busy machine answers a pull with only a part of its batch.
    let keys = Keys::filter_server(broker).set("filterBatchTimeout", 10_000);
    let sources = keys.with(sets).sources();
    Config::load_with(&sources, FiltersrvConfig::finish, Clock::system()).unwrap()
}

/// A filter server that has registered.
pub(crate) async fn filter_server(broker: &str, sets: &[&str]) -> Running {
    let running = FilterServer::start(&config(broker, sets)).unwrap();
    tokio::time::timeout(TIMEOUT, running.registered())
        .await
        .unwrap();
    running
}

pub(crate) struct Setting {
    pub(crate) folder: minimq_common::temporary::TemporaryFolder,
    pub(crate) broker: Option<LocalBroker>,
    pub(crate) broker_addr: SocketAddr,
    pub(crate) server: Running,
}

impl Setting {
    pub(crate) async fn start(sets: &[&str]) -> Self {
        let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
        let broker = broker(folder.path(), ports::for_broker(), &[]).await;
        let broker_addr = broker.addr();
        let server = filter_server(&broker_addr.to_string(), sets).await;
        Self {
            folder,
            broker: Some(broker),
            broker_addr,
            server,
        }
    }

    pub(crate) fn member(&self, group: &str, topic: &str) -> Member {
        Member::new(self.server.local_addr(), group, topic)
    }

    pub(crate) async fn send(&self, topic: &str, properties: &[(&str, &str)], body: &[u8]) {
        send(&client(), self.broker_addr, topic, properties, body).await;
        self.until_readable().await;
    }

    /// Waits until all messages can be pulled. The broker answers a send before that.
    async fn until_readable(&self) {
        self.broker.as_ref().unwrap().settle().await;
    }

    /// Sends messages whose `SequenceId` is 0 … `count` − 1, and waits until they can be pulled.
    pub(crate) async fn send_sequence(&self, topic: &str, count: u32) {
        let client = client();
        for n in 0..count {
            send(
                &client,
                self.broker_addr,
                topic,
                &[("SequenceId", &n.to_string())],
                b"body",
            )
            .await;
        }
        self.until_readable().await;
    }
}

pub(crate) async fn send(
    client: &Client,
    broker: SocketAddr,
    topic: &str,
    properties: &[(&str, &str)],
    body: &[u8],
) {
    let mut text = PropertiesBuf::new();
    for (name, value) in properties {
        text.push(name, value);
    }
    let header = SendMessageRequest {
        producer_group: "PG",
        topic,
        default_topic: "TBW102",
        default_topic_queue_nums: 1,
        queue_id: 0,
        born_timestamp: 1_700_000_000_000,
        properties: Some(text.as_str()),
        ..SendMessageRequest::default()
    };
    let command = Command::request_with(request::SEND_MESSAGE, &header).with_body(body.to_vec());
    let answer = client
        .call(&broker.to_string(), command, TIMEOUT)
        .await
        .unwrap();
    assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark());
}

#[derive(Debug)]
pub(crate) struct Pulled {
    pub(crate) code: i32,
    pub(crate) remark: String,
    pub(crate) kind: Option<RefusalKind>,
    pub(crate) header: Option<PullMessageResponse>,
    pub(crate) records: Vec<MessageView>,
}

impl Pulled {
    pub(crate) fn next(&self) -> i64 {
        self.header.as_ref().unwrap().next_begin_offset
    }

    pub(crate) fn sequence(&self) -> Vec<u32> {
        self.records.iter().map(sequence_id).collect()
    }
}

pub(crate) fn sequence_id(record: &MessageView) -> u32 {
    record
        .properties()
        .get("SequenceId")
        .unwrap()
        .parse()
        .unwrap()
}

/// One member of a group with a connection of its own.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) client: Client,
    pub(crate) server: String,
    pub(crate) group: String,
    pub(crate) topic: String,
}

impl Member {
    pub(crate) fn new(server: SocketAddr, group: &str, topic: &str) -> Self {
        Self {
            client: client(),
            server: server.to_string(),
            group: group.to_owned(),
            topic: topic.to_owned(),
        }
    }

    pub(crate) async fn call(&self, command: Command) -> Command {
        self.client
            .call(&self.server, command, TIMEOUT)
            .await
            .unwrap()
    }

    pub(crate) fn upload_request(&self, class_name: &str, crc: i32, body: &[u8]) -> Command {
        let header = RegisterMessageFilterClassRequest {
            consumer_group: &self.group,
            topic: &self.topic,
            class_name,
            class_crc: crc,
        };
        Command::request_with(request::REGISTER_MESSAGE_FILTER_CLASS, &header)
            .with_body(body.to_vec())
    }

    /// Uploads a filter, asserts that it is to be uploaded again, and returns the remark.
    pub(crate) async fn upload_is_pending(&self, body: impl AsRef<[u8]>) -> String {
        let answer = self
            .call(self.upload_request("org.example.Filter", 0, body.as_ref()))
            .await;
        assert_eq!(
            (answer.code, RefusalKind::of(&answer)),
            (response::SYSTEM_ERROR, Some(RefusalKind::FilterPending))
        );
        answer.remark().to_owned()
    }

    pub(crate) async fn upload_as(&self, class_name: &str, crc: i32, body: &[u8]) -> (i32, String) {
        let answer = self.call(self.upload_request(class_name, crc, body)).await;
        (answer.code, answer.remark().to_owned())
    }

    /// Uploads a filter like a stock client.
    pub(crate) async fn upload(&self, body: impl AsRef<[u8]>) -> (i32, String) {
        let body = body.as_ref();
        self.upload_as("org.example.Filter", body_crc(body), body)
            .await
    }

    /// Uploads a filter, and asserts that it is accepted.
    pub(crate) async fn uploaded(&self, body: impl AsRef<[u8]>) {
        let (code, remark) = self.upload(body).await;
        assert_eq!(code, response::SUCCESS, "{remark}");
    }

    pub(crate) fn pull_header(&self, offset: i64, suspend: Duration) -> PullMessageRequest<'_> {
        PullMessageRequest {
            consumer_group: &self.group,
            topic: &self.topic,
            queue_id: 0,
            queue_offset: offset,
            max_msg_nums: 32,
            sys_flag: pull_flag::build(false, !suspend.is_zero(), false, true, false),
            commit_offset: 0,
            suspend_timeout_millis: suspend.as_millis() as i64,
            sub_version: 7,
            ..PullMessageRequest::default()
        }
    }

    pub(crate) async fn pull_with(&self, header: &PullMessageRequest<'_>) -> Pulled {
        pulled(
            self.call(Command::request_with(request::PULL_MESSAGE, header))
                .await,
        )
    }

    pub(crate) async fn pull(&self, offset: i64) -> Pulled {
        self.pull_with(&self.pull_header(offset, Duration::ZERO))
            .await
    }

    /// Pulls like a consumer up to the offset `end`, and returns the records.
    pub(crate) async fn consume(&self, mut offset: i64, end: i64) -> Vec<MessageView> {
        let mut all = Vec::new();
        while offset < end {
            let mut pulled = self.pull(offset).await;
            assert!(
                [response::SUCCESS, response::PULL_RETRY_IMMEDIATELY].contains(&pulled.code),
                "{pulled:?}"
            );
            assert!(pulled.next() > offset, "{pulled:?}");
            offset = pulled.next();
            all.append(&mut pulled.records);
        }
        all
    }

    pub(crate) async fn figures(&self) -> FilterServerStats {
        let answer = self.call(Command::request(request::GET_FILTER_STATS)).await;
        assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark());
        FilterServerStats::from_json(&answer.body).unwrap()
    }
}

pub(crate) fn pulled(answer: Command) -> Pulled {
    Pulled {
        code: answer.code,
        remark: answer.remark().to_owned(),
        kind: RefusalKind::of(&answer),
        header: answer.header().ok(),
        records: split_records(answer.body).map(Result::unwrap).collect(),
    }
}

/// A filter whose body is `code`, with one page of memory.
pub(crate) fn module(code: &str) -> String {
    format!(
        "(module (memory (export \"memory\") 1) (func (export \"minimq_filter_abi_1\"))
           (func (export \"filter\") (result i32) {code}))"
    )
}

/// A filter that runs the instructions `how` at the message whose `SequenceId` is `at`, and keeps the others.
pub(crate) fn fails_at(at: u32, how: &str) -> String {
    format!(
        r#"(module (import "minimq" "property_i64" (func $i64 (param i32 i32 i32) (result i32)))
          (import "minimq" "log" (func $log (param i32 i32 i32)))
          (memory (export "memory") 1) (data (i32.const 0) "SequenceId")
          (func (export "minimq_filter_abi_1"))
          (func (export "filter") (result i32)
            (drop (call $i64 (i32.const 0) (i32.const 10) (i32.const 16)))
            (if (i64.eq (i64.load (i32.const 16)) (i64.const {at})) (then {how}))
            i32.const 1))"#
    )
}

/// A broker whose answers to pulls are scripted by the test.
pub(crate) struct FakeBroker {
    pub(crate) server: ServerHandle,
}

type Script = Box<dyn Fn(&PullMessageRequest<'_>) -> Option<Command> + Send + Sync>;

struct Scripted {
    script: Script,
    look: Box<dyn Fn(&Command) + Send + Sync>,
    /// The number of registrations to refuse at first.
    refusals: AtomicUsize,
}

impl Service for Scripted {
    type Session = Vec<minimq_remoting::Responder>;

    fn open(&self, _connection: &Connection) -> Self::Session {
        Vec::new()
    }

    fn request(&self, held: &mut Self::Session, command: Command, answers: &mut Answers<'_>) {
        let id = command.id();
        (self.look)(&command);
        match command.code {
            request::REGISTER_FILTER_SERVER if self.refuses() => {
                answers.refuse(id, response::SYSTEM_ERROR, "not now");
            }
            request::REGISTER_FILTER_SERVER => {
                let header = RegisterFilterServerResponse {
                    broker_name: "fake",
                    broker_id: 0,
                };
                answers.answer(
                    id,
                    Command::response_to(&command, response::SUCCESS).with_header(&header),
                );
            }
            request::GET_CONSUMER_CONNECTION_LIST => {
                answers.refuse(id, response::CONSUMER_NOT_ONLINE, "not online");
            }
            _ => match (self.script)(&command.header().unwrap()) {
                Some(answer) => answers.answer(id, answer),
                None => held.push(answers.later(id)),
            },
        }
    }
}

impl Scripted {
    fn refuses(&self) -> bool {
        let one_less = |left: usize| left.checked_sub(1);
        self.refusals
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_less)
            .is_ok()
    }
}

impl FakeBroker {
    /// `script` makes the answer of each pull; `None` holds it for ever.
    pub(crate) fn start(
        script: impl Fn(&PullMessageRequest<'_>) -> Option<Command> + Send + Sync + 'static,
    ) -> Self {
        Self::serve(Scripted {
            script: Box::new(script),
            look: Box::new(|_| ()),
            refusals: AtomicUsize::new(0),
        })
    }

    /// Starts a broker without new messages that passes each request to the test.
    pub(crate) fn start_raw(look: impl Fn(&Command) + Send + Sync + 'static) -> Self {
        Self::start_refusing(0, look)
    }

    /// As [`Self::start_raw`], but refuses the first registrations.
    pub(crate) fn start_refusing(
        refusals: usize,
        look: impl Fn(&Command) + Send + Sync + 'static,
    ) -> Self {
        let script =
            |_: &PullMessageRequest<'_>| Some(answer(response::PULL_NOT_FOUND, 0, Bytes::new()));
        Self::serve(Scripted {
            script: Box::new(script),
            look: Box::new(look),
            refusals: AtomicUsize::new(refusals),
        })
    }

    fn serve(service: Scripted) -> Self {
        let service = Arc::new(service);
        let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
        Self {
            server: Server::bind(config, service).unwrap().spawn(),
        }
    }

    pub(crate) fn addr(&self) -> String {
        self.server.local_addr().to_string()
    }
}

/// A broker's answer to a pull.
pub(crate) fn answer(code: i32, next: i64, body: impl Into<Bytes>) -> Command {
    let header = PullMessageResponse {
        suggest_which_broker_id: 1,
        next_begin_offset: next,
        min_offset: 3,
        max_offset: 1000,
    };
    Command::request(code).with_header(&header).with_body(body)
}
