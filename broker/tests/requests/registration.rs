//! Registration at name servers: when the broker starts, changes and stops. Also the VIP port.

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use minimq_protocol::body::{DataVersion, RegisterBrokerBody, TopicConfig};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    QueryDataVersionRequest, RegisterBrokerRequest, RegisterFilterServerRequest, TAKES_PARTS,
    UnRegisterBrokerRequest,
};
use minimq_protocol::perm::READ_WRITE;
use minimq_protocol::wire::frame;
use minimq_protocol::wire::frame::{Check, MAX_FRAME_LEN};
use minimq_protocol::{Command, perm};
use minimq_remoting::{
    Answers, Connection, Responder, Server, ServerConfig, ServerHandle, Service,
};
use minimq_testkit::wait::until_async;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::support::{Harness, TIMEOUT, new_client, pull_request, send_request};

/// A fake name server that accepts and records all requests.
#[derive(Clone, Default)]
struct NameServer {
    received: Arc<Mutex<Vec<Command>>>,
    forgets: Arc<AtomicBool>,
    hangs: Arc<AtomicBool>,
    /// Whether it accepts a registration with only the changed topics.
    takes_parts: Arc<AtomicBool>,
    holds_registrations: Arc<AtomicBool>,
    held: Arc<Mutex<Vec<(Responder, Command)>>>,
}

impl Service for NameServer {
    type Session = ();

    fn open(&self, _connection: &Connection) {}

    fn request(&self, _session: &mut (), request: Command, answers: &mut Answers<'_>) {
        if self.hangs.load(Ordering::Relaxed) {
            return;
        }
        let changed = self.forgets.load(Ordering::Relaxed);
        let answer = match request.code {
            request::QUERY_DATA_VERSION => {
                Command::response_to(&request, 0).with_ext("changed", &changed.to_string())
            }
            _ if self.takes_parts.load(Ordering::Relaxed) => {
                Command::response_to(&request, 0).with_ext(TAKES_PARTS, "true")
            }
            _ => Command::response_to(&request, 0),
        };
        if request.code == request::REGISTER_BROKER
            && self.holds_registrations.load(Ordering::Relaxed)
        {
            self.held
                .lock()
                .unwrap()
                .push((answers.later(request.id()), answer));
        } else {
            answers.answer(request.id(), answer);
        }
        self.received.lock().unwrap().push(request);
    }
}

impl NameServer {
    fn start(&self) -> ServerHandle {
        let config = ServerConfig::new("127.0.0.1:0".parse().unwrap());
        Server::bind(config, Arc::new(self.clone()))
            .unwrap()
            .spawn()
    }

    /// From now on it reports that it has an old version of the broker's topics.
    fn forget(&self) {
        self.forgets.store(true, Ordering::Relaxed);
    }

    /// From now on it accepts requests without answering.
    fn hang(&self) {
        self.hangs.store(true, Ordering::Relaxed);
    }

    fn codes(&self) -> Vec<i32> {
        self.received
            .lock()
            .unwrap()
            .iter()
            .map(|r| r.code)
            .collect()
    }

    /// Discards all `GET_BROKER_CLUSTER_INFO` requests, and takes the last of the others.
    fn take_last_change(&self) -> Command {
        let mut received = self.received.lock().unwrap();
        received.retain(|request| request.code != request::GET_BROKER_CLUSTER_INFO);
        received.pop().unwrap()
    }

    fn registered(&self) -> RegisterBrokerBody {
        let all = self.received.lock().unwrap();
        let last = all
            .iter()
            .rfind(|request| request.code == request::REGISTER_BROKER)
            .expect("a registration");
        let header: RegisterBrokerRequest<'_> = last.header().unwrap();
        RegisterBrokerBody::from_registration(&last.body, header.compressed, last.version).unwrap()
    }

    fn filter_servers(&self) -> Vec<String> {
        self.registered().filter_server_list.unwrap_or_default()
    }

    fn permission(&self, topic: &str) -> Option<i32> {
        let topics = self.registered().topic_config_serialize_wrapper;
        Some(topics.topic_config_table.get(topic)?.perm)
    }
}

#[tokio::test]
async fn a_slave_registers_without_its_topics() {
    let server = NameServer::default();
    let handle = server.start();
    let name_server = format!("namesrvAddr={}", handle.local_addr());
    let slave = Harness::start(&[&name_server, "brokerRole=SLAVE", "brokerId=1"]).await;
    until_async("a registration", async || {
        server
            .codes()
            .contains(&request::REGISTER_BROKER)
            .then_some(())
    })
    .await;
    let table = server.registered().topic_config_serialize_wrapper;
    assert!(table.topic_config_table.is_empty());
    slave.stop().await;
}

#[tokio::test]
async fn a_request_to_create_a_topic_waits_for_the_registration_that_another_one_has_begun() {
    // After this time, the broker no longer waits for a name server.
    const BRIEF_WAIT: Duration = Duration::from_millis(300);
    let server = NameServer::default();
    let handle = server.start();
    let broker = Harness::start(&[&format!("namesrvAddr={}", handle.local_addr())]).await;
    server.holds_registrations.store(true, Ordering::Relaxed);
    let create = Command::request(request::DESCRIBE_FOR_SDK)
        .with_ext("topic", "New")
        .with_ext("create", "true");
    let began = std::time::Instant::now();
    let second = async {
        until_async("a registration", async || {
            !server.held.lock().unwrap().is_empty()
        })
        .await;
        (broker.call(create.clone()).await, began.elapsed())
    };
    let (first, (second, waited)) = tokio::join!(broker.call(create.clone()), second);
    assert_eq!([first.code, second.code], [response::SUCCESS; 2]);
    assert!(waited >= BRIEF_WAIT, "answered after {waited:?}");
    server.holds_registrations.store(false, Ordering::Relaxed);
    for (responder, answer) in server.held.lock().unwrap().drain(..) {
        responder.respond(answer);
    }
    broker.stop().await;
}

#[tokio::test]
async fn the_unregistration_waits_for_the_answer_to_the_last_registration() {
    let server = NameServer::default();
    let handle = server.start();
    let addr = handle.local_addr().to_string();
    let broker = Harness::start(&[&format!("namesrvAddr={addr}")]).await;
    server.holds_registrations.store(true, Ordering::Relaxed);
    let update = Command::request(request::UPDATE_BROKER_CONFIG).with_body("brokerPermission=4");
    assert_eq!(broker.call(update).await.code, 0);
    let (responder, answer) =
        until_async("a registration", async || server.held.lock().unwrap().pop()).await;

    // The broker's wait for the answer cannot time out, because the clock stands still while this task keeps yielding.
    tokio::time::pause();
    let slow_name_server = async {
        for _ in 0..1000 {
            tokio::task::yield_now().await;
        }
        assert!(!server.codes().contains(&request::UNREGISTER_BROKER));
        tokio::time::resume();
        responder.respond(answer);
    };
    tokio::join!(broker.stop(), slow_name_server);
    assert_eq!(server.take_last_change().code, request::UNREGISTER_BROKER);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn name_servers_are_notified_of_start_changes_and_stop() {
    let servers = [NameServer::default(), NameServer::default()];
    let handles: Vec<ServerHandle> = servers.iter().map(NameServer::start).collect();
    // One name server never answers, and another one does not run. The broker still registers at the others.
    let hangs = TcpListener::bind("127.0.0.1:0").unwrap();
    let gone = minimq_testkit::ports::unused_address();
    let list = format!(
        "namesrvAddr={};{};{};{}",
        handles[0].local_addr(),
        hangs.local_addr().unwrap(),
        gone,
        handles[1].local_addr()
    );
    let broker = Harness::start(&[&list]).await;
    for server in &servers {
        let mut codes = server.codes();
        // The broker also asks for the other sets, to compare its filters with theirs: before it registers, and again
        // later.
        let mut later = codes.split_off(4);
        later.retain(|code| *code != request::GET_BROKER_CLUSTER_INFO);
        codes.extend(later);
        assert_eq!(
            codes,
            [
                request::GET_BROKER_CLUSTER_INFO,
                request::GET_BROKER_CLUSTER_INFO,
                request::GET_BROKER_CLUSTER_INFO,
                request::REGISTER_BROKER
            ],
            "once, before it is ready, after a look for a catalog and for another master"
        );
        let first = server.received.lock().unwrap()[3].clone();
        let header: RegisterBrokerRequest<'_> = first.header().unwrap();
        assert_eq!(
            (header.broker_name, header.cluster_name, header.broker_id),
            ("b0", "C1", 0)
        );
        assert_eq!(header.broker_addr, broker.addr);
        // The registration contains the address from which slaves copy the log.
        TcpStream::connect(header.ha_server_addr).await.unwrap();
        assert_eq!(
            header.body_crc32,
            minimq_protocol::message::crc::body_crc(&first.body)
        );
        assert_eq!(
            server.permission("TBW102"),
            Some(READ_WRITE | perm::INHERIT)
        );
        assert!(server.filter_servers().is_empty());
    }

    // A new topic is registered before the request that creates it is answered. The request may come from a tool, a
    // producer, or a new group that needs a retry topic.
    broker.create_topic("NEW", 1).await;
    broker.send("BY_SEND", &[], "x").await;
    let heartbeat =
        r#"{"clientID":"c","consumerDataSet":[{"groupName":"G"}],"producerDataSet":[]}"#;
    let heartbeat = Command::request(request::HEART_BEAT).with_body(heartbeat);
    assert_eq!(broker.call(heartbeat).await.code, 0);
    for server in &servers {
        for topic in ["NEW", "BY_SEND", "%RETRY%G"] {
            assert_eq!(server.permission(topic), Some(READ_WRITE), "{topic}");
        }
    }
    // The broker registers again soon after a filter server has started or stopped.
    let (filter_server, _) = new_client();
    let header = RegisterFilterServerRequest {
        filter_server_addr: "127.0.0.1:7777",
    };
    let register = Command::request_with(request::REGISTER_FILTER_SERVER, &header);
    let answer = filter_server.call(&broker.addr, register, TIMEOUT).await;
    assert_eq!(answer.unwrap().code, 0);
    until_async("the news of it", async || {
        servers
            .iter()
            .all(|server| server.filter_servers() == ["127.0.0.1:7777"])
    })
    .await;
    filter_server.close_all();
    until_async("the filter server's end to be told", async || {
        servers
            .iter()
            .all(|server| server.filter_servers().is_empty())
    })
    .await;

    // If the broker itself has no write permission, its topics are registered without it.
    let update = Command::request(request::UPDATE_BROKER_CONFIG).with_body("brokerPermission=4");
    assert_eq!(broker.call(update).await.code, 0);
    until_async("the permission", async || {
        servers
            .iter()
            .all(|server| server.permission("NEW") == Some(perm::READ))
    })
    .await;
    assert_eq!(broker.broker.topics.get("NEW").unwrap().perm, READ_WRITE);

    let addr = broker.addr.clone();
    broker.stop().await;
    for server in &servers {
        let last = server.take_last_change();
        assert_eq!(last.code, request::UNREGISTER_BROKER);
        let header: UnRegisterBrokerRequest<'_> = last.header().unwrap();
        assert_eq!((header.broker_name, header.broker_addr), ("b0", &*addr));
        assert!(
            !server.codes().contains(&request::UNREGISTER_BROKER),
            "once"
        );
    }
    for handle in handles {
        handle.shutdown(Duration::ZERO).await;
    }
}

/// A name server that does not answer delays the start less than the time limit of a registration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_server_that_hangs_does_not_delay_the_start_of_the_broker() {
    let hangs = TcpListener::bind("127.0.0.1:0").unwrap();
    let list = format!("namesrvAddr={}", hangs.local_addr().unwrap());
    let settings = [list.as_str(), "registerBrokerTimeoutMills=600000"];
    let started = tokio::time::timeout(TIMEOUT, Harness::start(&settings)).await;
    let broker = started.expect("it starts all the same");
    broker.create_topic("NEW", 1).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_registration_without_an_answer_is_repeated_before_the_period_ends() {
    let name_server = NameServer::default();
    name_server.hang();
    let server = name_server.start();
    let list = format!("namesrvAddr={}", server.local_addr());
    let settings = [
        list.as_str(),
        "registerBrokerTimeoutMills=100",
        "registerNameServerPeriod=60000",
    ];
    let broker = Harness::start(&settings).await;
    name_server.hangs.store(false, Ordering::Relaxed);
    until_async("a registration", async || {
        name_server.codes().contains(&request::REGISTER_BROKER)
    })
    .await;
    broker.stop().await;
}

/// A stock client gives up after 3 s and sends the message again, so it would be stored twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_server_that_hangs_delays_no_first_message_and_no_first_heartbeat() {
    let servers = [NameServer::default(), NameServer::default()];
    let handles: Vec<ServerHandle> = servers.iter().map(NameServer::start).collect();
    let addresses = handles.iter().map(|handle| handle.local_addr().to_string());
    let list = format!("namesrvAddr={}", addresses.collect::<Vec<_>>().join(";"));
    let broker = Harness::start(&[&list, "registerBrokerTimeoutMills=600000"]).await;
    broker.send("OLD", &[], "x").await;
    let [up, hangs] = &servers;
    hangs.hang();

    // On the same connection, a message to a known topic does not wait for the one that creates a topic.
    let mut first = send_request("FIRST", &[], "x");
    let mut old = send_request("OLD", &[], "x");
    (first.opaque, old.opaque) = (1, 2);
    let mut stream = TcpStream::connect(&broker.addr).await.unwrap();
    let both = [first.to_frame(), old.to_frame()].concat();
    stream.write_all(&both).await.unwrap();
    let mut answers = Vec::new();
    let mut buffer = BytesMut::new();
    while answers.len() < 2 {
        assert_ne!(stream.read_buf(&mut buffer).await.unwrap(), 0);
        while let Check::Whole { len } = frame::check(&buffer, MAX_FRAME_LEN).unwrap() {
            let answer = frame::parse(buffer.split_to(len).freeze()).unwrap();
            answers.push((answer.opaque, answer.code));
        }
    }
    assert_eq!(answers, [(2, 0), (1, 0)]);
    assert_eq!(
        up.permission("FIRST"),
        Some(READ_WRITE),
        "told before the answer"
    );

    let heartbeat = r#"{"clientID":"c","consumerDataSet":[{"groupName":"G"}]}"#;
    let heartbeat = Command::request(request::HEART_BEAT).with_body(heartbeat);
    for (request, topic) in [
        (send_request("SECOND", &[], "x"), "SECOND"),
        (heartbeat, "%RETRY%G"),
    ] {
        // The registration at the name server that hangs would take ten minutes.
        assert_eq!(broker.call(request).await.code, 0);
        assert_eq!(up.permission(topic), Some(READ_WRITE));
    }
    broker.stop().await;
    for handle in handles {
        handle.shutdown(Duration::ZERO).await;
    }
}

/// With thousands of topics it would take too long to register all of them for each new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_new_topic_is_sent_to_a_name_server_that_accepts_it() {
    let servers = [NameServer::default(), NameServer::default()];
    servers[0].takes_parts.store(true, Ordering::Relaxed);
    let handles: Vec<ServerHandle> = servers.iter().map(NameServer::start).collect();
    let addresses = handles.iter().map(|handle| handle.local_addr().to_string());
    let list = format!("namesrvAddr={}", addresses.collect::<Vec<_>>().join(";"));
    let broker = Harness::start(&[&list]).await;
    let count = |server: &NameServer| {
        let topics = server.registered().topic_config_serialize_wrapper;
        topics.topic_config_table.len()
    };
    let all = broker.broker.topics.len();
    assert_eq!(servers.each_ref().map(count), [all, all]);
    broker.create_topic("MADE", 4).await;
    assert_eq!(servers.each_ref().map(count), [1, all + 1]);
    broker.send("BY_SEND", &[], "x").await;
    assert_eq!(servers.each_ref().map(count), [1, all + 2]);
    for server in &servers {
        assert_eq!(server.permission("BY_SEND"), Some(READ_WRITE));
        let version = server
            .registered()
            .topic_config_serialize_wrapper
            .data_version;
        assert_eq!(version, broker.broker.topics.version());
    }
    broker.stop().await;
    for handle in handles {
        handle.shutdown(Duration::ZERO).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes long without optimisation; .ci/run runs it"]
async fn topics_that_do_not_fit_a_frame_are_registered_compressed() {
    let server = NameServer::default();
    let handle = server.start();
    let broker = Harness::start(&[&format!("namesrvAddr={}", handle.local_addr())]).await;
    let mut table = broker.broker.topics.to_body();
    let topics = (0..50_000).map(|number| format!("{number:0127}"));
    let topics = topics.map(|name| (name.clone(), TopicConfig::new(name)));
    table.topic_config_table.extend(topics);
    let file = table.to_wire();
    assert!(file.len() > 16 << 20);
    let broker = broker
        .restart_after(|config| std::fs::write(config.join("topics.json"), file).unwrap())
        .await;
    until_async("the registration", async || {
        server.permission(&"0".repeat(127)).is_some()
    })
    .await;
    broker.stop().await;
    handle.shutdown(Duration::ZERO).await;
}

/// With `forceRegister=false` the broker first asks the name servers for their version of the topics, and registers
/// only if one has an old version.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn name_servers_with_the_current_version_get_no_new_registration_unless_forced() {
    let servers = [NameServer::default(), NameServer::default()];
    let handles: Vec<ServerHandle> = servers.iter().map(NameServer::start).collect();
    let list = format!(
        "namesrvAddr={};{}",
        handles[0].local_addr(),
        handles[1].local_addr()
    );
    let keys = [&list, "registerNameServerPeriod=1", "forceRegister=false"];
    let broker = Harness::start_timed(&keys, |timings| {
        timings.shortest_registration = Duration::from_secs(3);
    });
    let broker = broker.await;
    let counts = |code: i32| {
        servers
            .each_ref()
            .map(|server| server.codes().iter().filter(|c| **c == code).count())
    };
    until_async("they are asked", async || {
        counts(request::QUERY_DATA_VERSION) == [1, 1]
    })
    .await;
    let query = servers[0].received.lock().unwrap().last().unwrap().clone();
    let header: QueryDataVersionRequest<'_> = query.header().unwrap();
    assert_eq!(
        (header.broker_name, header.broker_addr, header.broker_id),
        ("b0", &*broker.addr, 0)
    );
    let version = DataVersion::from_json(&query.body).unwrap();
    assert_eq!(version, broker.broker.topics.version());
    assert_eq!(counts(request::REGISTER_BROKER), [1, 1], "at the start");

    servers[1].forget();
    until_async("they are told", async || {
        counts(request::REGISTER_BROKER) == [2, 2]
    })
    .await;
    assert_eq!(counts(request::QUERY_DATA_VERSION), [2, 2]);
    // After a change the broker registers without asking.
    broker.create_topic("NEW", 1).await;
    assert_eq!(counts(request::REGISTER_BROKER), [3, 3]);
    assert_eq!(counts(request::QUERY_DATA_VERSION), [2, 2]);
    broker.stop().await;
    for handle in handles {
        handle.shutdown(Duration::ZERO).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_vip_port_serves_everything_but_pulls() {
    let port = minimq_testkit::ports::for_broker();
    let broker = Harness::start(&[&format!("listenPort={port}")]).await;
    let vip = format!("127.0.0.1:{}", port - 2);
    let call = async |command| broker.client.call(&vip, command, TIMEOUT).await.unwrap();
    assert_eq!(
        call(send_request("T", &[], "by the VIP port")).await.code,
        0
    );
    until_async("the message", async || {
        broker.messages("T", 0).await.len() == 1
    })
    .await;
    assert_eq!(
        call(Command::request(request::GET_ALL_TOPIC_CONFIG))
            .await
            .code,
        0
    );
    let answer = call(pull_request("G", "T", 0, ("TAG", "*"))).await;
    assert_eq!(
        (answer.code, answer.remark()),
        (
            response::REQUEST_CODE_NOT_SUPPORTED,
            " request type 11 not supported"
        )
    );
    broker.stop().await;
}
