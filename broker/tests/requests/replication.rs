//! A mini-MQ slave that copies a mini-MQ master, or the recorded data of a Java master.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::KvTable;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{DeleteTopicRequest, RegisterBrokerRequest, RegisterBrokerResponse};
use minimq_protocol::message::RecordFields;
use minimq_protocol::message::crc::body_crc;
use minimq_protocol::name::TRANS_HALF_TOPIC;
use minimq_remoting::{
    Answers, Connection, Responder, Server, ServerConfig, ServerHandle, Service,
};
use minimq_testkit::wait::until_async;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::slaves::{blocks_in, recorded};
use super::support::{Harness, TIMEOUT, send_request, warnings};

/// A fake name server that knows one master. It also plays the master's port for clients.
#[derive(Clone, Default)]
pub(crate) struct NameServer {
    /// The master's addresses for slaves and for clients.
    pub(crate) master: Arc<Mutex<Option<(String, String)>>>,
    /// The range of the log that it reports.
    pub(crate) figures: Arc<Mutex<KvTable>>,
    /// The tables that it reports, by request code.
    pub(crate) tables: Arc<Mutex<BTreeMap<i32, &'static str>>>,
    /// While this channel is open, requests for the range of the log go to the test, which answers them.
    questions: Option<UnboundedSender<Responder>>,
}

impl Service for NameServer {
    type Session = ();

    fn open(&self, _connection: &Connection) {}

    fn request(&self, _session: &mut (), request: Command, answers: &mut Answers<'_>) {
        if let Some(questions) = &self.questions
            && request.code == request::GET_BROKER_RUNTIME_INFO
            && !questions.is_closed()
        {
            let _ = questions.send(answers.later(request.id()));
            return;
        }
        let mut answer = Command::response_to(&request, 0);
        let mut master = self.master.lock().unwrap();
        if request.code == request::REGISTER_BROKER {
            let header: RegisterBrokerRequest<'_> = request.header().unwrap();
            if header.broker_id == 0 {
                *master = Some((header.ha_server_addr.into(), header.broker_addr.into()));
            } else if let Some((log, clients)) = &*master {
                answer = answer.with_header(&RegisterBrokerResponse {
                    ha_server_addr: Some(log),
                    master_addr: Some(clients),
                });
            }
        } else if request.code == request::HAND_OVER {
            answer.code = response::REQUEST_CODE_NOT_SUPPORTED;
        } else if request.code == request::GET_BROKER_RUNTIME_INFO {
            answer = answer.with_body(self.figures.lock().unwrap().to_wire());
        } else if let Some(table) = self.tables.lock().unwrap().get(&request.code) {
            answer = answer.with_body(*table);
        }
        answers.answer(request.id(), answer);
    }
}

impl NameServer {
    pub(crate) fn start(&self) -> (ServerHandle, String) {
        let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
        let server = Server::bind(config, Arc::new(self.clone()))
            .unwrap()
            .spawn();
        let setting = format!("namesrvAddr={}", server.local_addr());
        (server, setting)
    }

    /// Makes `server` answer as the master of this log too. Returns the port from which slaves copy it.
    async fn become_master(&self, server: &ServerHandle, log: &[u8]) -> TcpListener {
        let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (log_port, client_port) = (port.local_addr().unwrap(), server.local_addr());
        *self.master.lock().unwrap() = Some((log_port.to_string(), client_port.to_string()));
        *self.figures.lock().unwrap() = range(0, log.len() as i64);
        port
    }
}

/// A mini-MQ slave's first offset, which asks for a greeting. It sends its real offset if none comes.
const ASKS_FOR_GREETING: i64 = -1;

pub(crate) const SLAVE: [&str; 2] = ["brokerRole=SLAVE", "brokerId=1"];
/// The length of the greeting with which a mini-MQ master answers the offset -1.
pub(crate) const GREETING_LEN: usize = 42;
/// Small log files, so that a few messages fill several of them.
pub(crate) const FILES: &str = "mappedFileSizeCommitLog=65536";

pub(crate) fn end(broker: &Harness) -> i64 {
    broker.broker.store.log().max_offset().get()
}

/// Waits until the slave has the master's whole log, and asserts that the bytes are equal. Also waits for the records
/// that the master's journal would write at its next tick, so that the log keeps its length afterwards.
pub(crate) async fn has_all(slave: &Harness, master: &Harness) {
    until_async("the slave has all", async || {
        // The slave is read first, because it may ask for a snapshot when it connects.
        let copied = end(slave);
        master.broker.is_journal_idle() && copied == end(master)
    })
    .await;
    assert!(bytes(slave) == bytes(master), "the logs differ");
}

/// The whole log, except deleted files.
fn bytes(broker: &Harness) -> Vec<u8> {
    let log = broker.broker.store.log();
    let files = log.file_list().into_iter();
    let whole = files.flat_map(|(_, from, to)| {
        let len = to.min(log.max_offset()).get() - from.get();
        match log.read(from, len as usize, true).unwrap() {
            minimq_store::LogRead::Found(bytes) => bytes.to_vec(),
            other => panic!("{other:?}"),
        }
    });
    whole.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_copies_log_and_tables_and_serves_them() {
    let (_server, name_server) = NameServer::default().start();
    // The slave starts before its master, and waits for it.
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], FILES, &name_server]).await;
    let master = Harness::start(&[FILES, &name_server]).await;
    master.create_topic("T", 2).await;
    let body = "x".repeat(9000);
    for _ in 0..20 {
        master.send("T", &[("TAGS", "A")], &body).await;
    }
    master.broker.offsets.commit("G", "T", 0, 7);
    has_all(&slave, &master).await;
    let copied = async || {
        let (broker, original) = (&slave.broker, &master.broker);
        broker.topics.to_body() == original.topics.to_body()
            && broker.groups.to_body() == original.groups.to_body()
            && broker.offsets.get("G", "T", 0) == Some(7)
    };
    until_async("the tables", copied).await;
    until_async("the queue", async || {
        slave.messages("T", 13).await.len() == 7
    })
    .await;

    // The slave refuses messages from producers.
    let refused = slave.call(send_request("T", &[], "x")).await;
    assert_eq!(
        refused.code,
        response::SERVICE_NOT_AVAILABLE,
        "{}",
        refused.remark()
    );
    assert!(refused.remark().contains("slave"), "{}", refused.remark());
    let refused = slave.call(send_request("NEW", &[], "x")).await;
    assert_eq!(refused.code, response::SERVICE_NOT_AVAILABLE);
    assert!(slave.broker.topics.get("NEW").is_none());

    // Both are restarted, and continue.
    let slave = slave.restart().await;
    assert_eq!(slave.messages("T", 13).await.len(), 7);
    let master = master.restart().await;
    slave.broker.registration.changed();
    master.send("T", &[], "after").await;
    has_all(&slave, &master).await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_the_master_deletes_is_deleted_on_its_slave() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    for topic in ["GONE", "ANEW", "STAYS"] {
        master.send(topic, &[], "first").await;
        master.send(topic, &[], "second").await;
    }
    has_all(&slave, &master).await;
    // The slave copies the tables when it starts.
    let slave = slave.restart().await;
    until_async("the topics", async || slave.broker.topics.contains("GONE")).await;
    for topic in ["GONE", "ANEW"] {
        let header = DeleteTopicRequest { topic };
        let delete = Command::request_with(request::DELETE_TOPIC_IN_BROKER, &header);
        assert_eq!(master.call(delete).await.code, 0);
    }
    master.send("ANEW", &[], "third").await;
    has_all(&slave, &master).await;
    let slave = slave.restart().await;
    until_async("the deletion", async || {
        !slave.broker.topics.contains("GONE")
    })
    .await;
    let queues = |topic: &str| slave.broker.store.queues().of_topic(topic).len();
    assert_eq!((queues("GONE"), queues("ANEW"), queues("STAYS")), (0, 1, 1));
    let bodies = async |topic: &str| {
        let messages = slave.messages(topic, 0).await;
        let body = |message: &minimq_protocol::message::MessageView| message.body().to_vec();
        messages.iter().map(body).collect::<Vec<_>>()
    };
    assert_eq!(bodies("ANEW").await, [b"third"]);
    assert_eq!(bodies("STAYS").await, [&b"first"[..], b"second"]);
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_that_becomes_the_master_delivers_delayed_messages_once() {
    let (_server, name_server) = NameServer::default().start();
    let levels = "messageDelayLevel=1s";
    let master = Harness::start(&[levels, &name_server]).await;
    let delayed = [("DELAY", "1")];
    master.send("T", &delayed, "by the first master").await;
    until_async("its delivery", async || {
        !master.messages("T", 0).await.is_empty()
    })
    .await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], levels, &name_server]).await;
    has_all(&slave, &master).await;
    let offsets = master.broker.delay.to_wrapper();
    assert!(offsets.offset_table.values().any(|offset| *offset == 1));
    until_async("the delay offsets", async || {
        slave.broker.delay.to_wrapper() == offsets
    })
    .await;
    master.stop().await;

    let master = slave
        .restart_as(&["brokerRole=ASYNC_MASTER", "brokerId=0"])
        .await;
    master.send("T", &delayed, "by the second").await;
    until_async("the next delivery", async || {
        master.messages("T", 0).await.len() > 1
    })
    .await;
    let messages = master.messages("T", 0).await;
    let bodies: Vec<_> = messages.iter().map(|message| message.body()).collect();
    assert_eq!(bodies, [&b"by the first master"[..], b"by the second"]);
    master.stop().await;
}

/// What a master reports of its log.
fn range(first: i64, end: i64) -> KvTable {
    let table = [("commitLogMinOffset", first), ("commitLogMaxOffset", end)];
    KvTable {
        table: table
            .map(|(key, value)| (key.to_owned(), value.to_string()))
            .into(),
    }
}

/// A log without a journal, in which each topic has one message.
fn log_with(topics: &[&str]) -> Vec<u8> {
    let (host, body) = ("127.0.0.1:10911".parse().unwrap(), b"body");
    let mut log = Vec::new();
    for topic in topics {
        let record = RecordFields {
            topic,
            queue_id: 0,
            flag: 0,
            queue_offset: 0,
            physical_offset: log.len() as i64,
            sys_flag: 0,
            born_timestamp: 1,
            born_host: host,
            store_timestamp: 1,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body_crc: body_crc(body),
            body,
            properties: b"",
            appended_properties: b"",
        };
        log.extend(record.encode().unwrap());
    }
    log
}

/// The table of a Java master lacks the topic of half messages, which a slave of ours lists from its start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_of_a_java_master_deletes_a_deleted_topic_and_keeps_open_transactions() {
    let log = log_with(&[TRANS_HALF_TOPIC, "Gone"]);
    let java = NameServer::default();
    let (server, name_server) = java.start();
    let port = java.become_master(&server, &log).await;
    let slave = Harness::start_timed(&[SLAVE[0], SLAVE[1], &name_server], |timings| {
        timings.table_copy = Duration::ZERO;
    })
    .await;
    let (mut stream, _) = port.accept().await.unwrap();
    assert_eq!(
        stream.read_i64().await.unwrap(),
        ASKS_FOR_GREETING,
        "not decided yet"
    );
    let from = stream.read_i64().await.unwrap();
    let block = &log[from as usize..];
    stream.write_i64(from).await.unwrap();
    stream.write_u32(block.len() as u32).await.unwrap();
    stream.write_all(block).await.unwrap();
    let has_queue = |topic| !slave.broker.store.queues().of_topic(topic).is_empty();
    until_async("the messages", async || has_queue("Gone")).await;

    let list_topics = |table| {
        let mut tables = java.tables.lock().unwrap();
        tables.insert(request::GET_ALL_TOPIC_CONFIG, table);
    };
    let is_listed = |topic| slave.broker.topics.contains(topic);
    list_topics(r#"{"dataVersion":{"counter":8},"topicConfigTable":{"Gone":{},"Stays":{}}}"#);
    until_async("the topics", async || is_listed("Stays")).await;
    list_topics(r#"{"dataVersion":{"counter":9},"topicConfigTable":{"Stays":{}}}"#);
    until_async("the deletion", async || !is_listed("Gone")).await;
    assert!(!has_queue("Gone"));
    assert!(has_queue(TRANS_HALF_TOPIC), "the transaction is lost");
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_copies_log_and_tables_of_a_java_master_and_begins_a_journal_as_master() {
    let sent = recorded("conn1.master-to-slave.bin");
    let log: Vec<u8> = blocks_in(&sent)
        .into_iter()
        .flat_map(|(_, bytes)| bytes)
        .collect();
    let warnings = warnings();
    let (questions, mut asked) = unbounded_channel();
    let java = NameServer {
        questions: Some(questions),
        ..NameServer::default()
    };
    let (server, name_server) = java.start();
    let port = java.become_master(&server, &log).await;
    let answer_that_log_is_empty = |question: Responder| {
        let answer = Command::response(question.request(), 0);
        question.respond(answer.with_body(range(-1, 0).to_wire()));
    };
    *java.tables.lock().unwrap() = BTreeMap::from([
        (
            request::GET_ALL_TOPIC_CONFIG,
            r#"{"dataVersion":{"counter":9},"topicConfigTable":{"Polled":{}}}"#,
        ),
        (
            request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG,
            r#"{"dataVersion":{"counter":9},"subscriptionGroupTable":{"G":{}}}"#,
        ),
        (
            request::GET_ALL_CONSUMER_OFFSET,
            r#"{"offsetTable":{"Polled@G":{0:50}}}"#,
        ),
        (request::GET_ALL_DELAY_OFFSET, r#"{"offsetTable":{}}"#),
    ]);
    let settings = [
        SLAVE[0],
        SLAVE[1],
        "mappedFileSizeCommitLog=8192",
        &name_server,
    ];
    let slave = Harness::start(&settings).await;
    let (mut stream, _) = port.accept().await.unwrap();
    assert_eq!(
        stream.read_i64().await.unwrap(),
        ASKS_FOR_GREETING,
        "not decided yet"
    );
    answer_that_log_is_empty(asked.recv().await.unwrap());
    assert_eq!(stream.read_i64().await.unwrap(), 0, "it has nothing");
    // The slave asks again before it copies the tables. The answer is held back until the slave has the messages, and
    // is outdated then. The slave must not conclude that the master has lost its log.
    let overtaken = asked.recv().await.unwrap();
    drop(asked);
    // Sent in pieces of various lengths, as a network may deliver it.
    for piece in sent.chunks(777) {
        stream.write_all(piece).await.unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let mut reported = 0;
    while reported < log.len() as i64 {
        let now = stream.read_i64().await.unwrap();
        // A slave repeats its offset as a heartbeat.
        assert!(now >= reported, "{now} after {reported}");
        reported = now;
    }
    assert!(bytes(&slave) == log, "the copy differs");
    answer_that_log_is_empty(overtaken);
    let offset = |broker: &Harness| broker.broker.offsets.get("G", "Polled", 0);
    until_async("the tables", async || offset(&slave) == Some(50)).await;
    let alarm = format!("{}: its log ends at 0", server.local_addr());
    assert!(
        !warnings
            .lock()
            .unwrap()
            .iter()
            .any(|line| line.contains(&alarm))
    );
    let with_messages = slave.broker.store.log_store().queue_counts();

    assert_eq!(super::promotion::elect(&slave, true).await.code, 0);
    let without_files = |config: &std::path::Path| {
        let files = std::fs::read_dir(config)
            .unwrap()
            .map(|file| file.unwrap().path());
        files
            .filter(|file| file.to_string_lossy().contains(".json"))
            .for_each(|file| std::fs::remove_file(file).unwrap());
    };
    let master = slave.restart_after(without_files).await;
    assert!(master.broker.topics.contains("Polled") && master.broker.groups.contains("G"));
    assert!(
        with_messages
            .keys()
            .all(|topic| master.broker.topics.contains(topic))
    );
    assert_eq!(
        offset(&master),
        Some(0),
        "the copied offset lay beyond its queue"
    );
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_saves_messages_that_its_master_lost_and_follows_it() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    master.send("T", &[], "both have it").await;
    let common = end(&master);
    master.send("T", &[], "only the slave will have it").await;
    has_all(&slave, &master).await;
    // The master loses its last message, and stores others at its offset.
    let master = master
        .cut_at(common, &["skipDamagedRecords=true", &name_server])
        .await;
    let before = bytes(&slave);
    for _ in 0..3 {
        master.send("T", &[], "only the master has it").await;
    }
    slave.broker.registration.changed();
    let differs = slave.broker.start_again.cancelled();
    tokio::time::timeout(TIMEOUT, differs).await.unwrap();
    assert!(bytes(&slave) == before, "the log changed under its readers");
    let kept = slave
        .folder
        .path()
        .join(format!("store/cut/{common:020}.stranded"));
    assert!(before.ends_with(&std::fs::read(kept).unwrap()));
    let slave = slave.restart().await;
    has_all(&slave, &master).await;
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_slave_copies_a_master_whose_first_messages_are_deleted() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[FILES, &name_server]).await;
    master.create_topic("T", 1).await;
    let body = "x".repeat(9000);
    for _ in 0..20 {
        master.send("T", &[], &body).await;
    }
    let deleted = master.broker.store.log().delete_oldest_file().unwrap();
    assert!(deleted.is_some());
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], FILES, &name_server]).await;
    has_all(&slave, &master).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_that_lost_its_disk_does_not_empty_the_tables_of_its_slave() {
    warnings();
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    master.create_topic("T", 1).await;
    master.send("T", &[], "x").await;
    master.broker.offsets.commit("G", "T", 0, 1);
    has_all(&slave, &master).await;
    // The slave copies the tables when it starts.
    let slave = slave.restart().await;
    let copied = async || slave.broker.offsets.get("G", "T", 0) == Some(1);
    until_async("the offset", copied).await;
    master.stop().await;
    let _emptied = Harness::start(&[&name_server]).await;
    let slave = slave.restart().await;
    until_async("the slave sees it", async || {
        let warnings = warnings().lock().unwrap();
        let what = "it may have lost its disk";
        warnings.iter().any(|warning| warning.contains(what))
    })
    .await;
    assert_eq!(slave.broker.offsets.get("G", "T", 0), Some(1));
}
