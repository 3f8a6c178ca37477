//! Benchmarks the gRPC proxy with the call pattern of RocketMQ's gRPC SDKs: one call for each sent message, and one for
//! each acknowledgement. Compares a separate proxy, a proxy embedded in the broker, a "bare" server that only returns
//! fixed replies, and optionally an external proxy. The embedded proxy also gets the same load over HTTP.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command as Program;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_proxy::code;
use minimq_proxy::wire::{self, Resource, Time};
use prost::Message;

use crate::grpc::Channel;
use crate::http::{Connections, HttpClient};
use crate::measure::{Memory, total_cpu_seconds};
use crate::options::ProxyOptions;
use crate::output::print_line;
use crate::peer::call_once;
use crate::ratios::{print_ratios, print_systems, systems_in_turn};
use crate::suite::{Server, TempFolder};

const CLIENTS: u64 = 8;
/// Maximum number of a client's sends in flight, and of the messages in one receive.
pub(crate) const MAX_IN_FLIGHT: u64 = 32;
pub(crate) const BODY: &[u8] = &[b'x'; 1024];
/// Number of messages per round that are sent one at a time, to measure the latency without load.
const SEQUENTIAL_SENDS: u64 = 512;
const TOPIC_AND_GROUP: &str = "ThroughProxy";

/// A system under test: a proxy and its only broker, or the bare server.
pub(crate) struct System {
    pub(crate) name: String,
    pub(crate) proxy: SocketAddr,
    /// `None` for the bare server.
    pub(crate) broker: Option<SocketAddr>,
    /// The processes whose CPU time is counted, the proxy first.
    pub(crate) pids: Vec<u32>,
}

/// The headings of the result table, in the order of the values that `System::round` returns.
const COLUMNS: [&str; 5] = [
    "sends, 1000/s",
    "CPU s a million",
    "receives, 1000/s",
    "CPU s a million",
    "a lone send, µs",
];

fn status_of(response: &Bytes) -> anyhow::Result<wire::Status> {
    wire::Outcome::decode(response.clone())?
        .status
        .context("a response has no status")
}

fn ensure_success(response: &Bytes) -> anyhow::Result<()> {
    let status = status_of(response)?;
    ensure!(
        status.code == code::OK,
        "code {}: {}",
        status.code,
        status.message
    );
    Ok(())
}

fn send(channel: &mut Channel, count: u64) -> anyhow::Result<()> {
    let (mut started, mut completed, body) = (0, 0, Bytes::from(BODY));
    // A random prefix keeps the message ids unique.
    let id_prefix = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0);
    while completed < count {
        while started < count.min(completed + MAX_IN_FLIGHT) && channel.can_send_request() {
            let system = wire::SystemProperties {
                message_id: format!("01{id_prefix:016X}{started:016X}"),
                message_type: wire::message_type::NORMAL,
                body_encoding: wire::ENCODING_IDENTITY,
                born_timestamp: Some(Time::of_ms(1_767_225_600_000)),
                born_host: "bench".to_owned(),
                ..Default::default()
            };
            let message = wire::Message {
                topic: Resource::named(TOPIC_AND_GROUP),
                system_properties: Some(system),
                body: body.clone(),
                ..Default::default()
            };
            channel.start_call(
                "SendMessage",
                &wire::SendMessageRequest {
                    messages: vec![message.encode_to_vec().into()],
                }
                .encode_to_vec(),
            );
            started += 1;
        }
        if let Some((_, response)) = channel.read_frame()? {
            ensure_success(&response[0])?;
            completed += 1;
        }
    }
    Ok(())
}

/// The median time of a send while no other call is open, µs.
fn sequential_send_micros(mut send_one: impl FnMut() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let mut times = Vec::new();
    for _ in 0..SEQUENTIAL_SENDS {
        let started = Instant::now();
        send_one()?;
        times.push(started.elapsed());
    }
    times.sort();
    Ok(times[times.len() / 2].as_secs_f64() * 1e6)
}

fn receive_request(max_messages: u64) -> Vec<u8> {
    let broker = wire::Broker {
        name: "broker-a".to_owned(),
        endpoints: None,
    };
    let request = wire::ReceiveMessageRequest {
        group: Resource::named(TOPIC_AND_GROUP),
        message_queue: Some(wire::MessageQueue {
            topic: Resource::named(TOPIC_AND_GROUP),
            broker: Some(broker),
            ..Default::default()
        }),
        filter_expression: Some(wire::FilterExpression {
            // A tag filter.
            kind: 1,
            expression: "*".to_owned(),
        }),
        batch_size: max_messages as i32,
        invisible_duration: Some(Time::of_ms(3_600_000)),
        long_polling_timeout: Some(Time::of_ms(1000)),
        ..Default::default()
    };
    request.encode_to_vec()
}

/// Receives and acknowledges `count` messages. The next receive starts once the previous one has returned and at most
/// `MAX_IN_FLIGHT` acknowledgements are outstanding.
fn receive(channel: &mut Channel, count: u64) -> anyhow::Result<()> {
    let (mut received, mut acknowledged, mut receive_stream, mut unsent_acks) =
        (0, 0, None, VecDeque::<Vec<u8>>::new());
    let started = Instant::now();
    while acknowledged < count {
        ensure!(
            started.elapsed() < Duration::from_secs(600),
            "only {received} of {count} messages have come"
        );
        while let Some(request) = unsent_acks.pop_front_if(|_| channel.can_send_request()) {
            channel.start_call("AckMessage", &request);
        }
        if receive_stream.is_none()
            && received < count
            && received - acknowledged <= MAX_IN_FLIGHT
            && channel.can_send_request()
        {
            receive_stream = Some(channel.start_call(
                "ReceiveMessage",
                &receive_request(MAX_IN_FLIGHT.min(count - received)),
            ));
        }
        let Some((stream, response)) = channel.read_frame()? else {
            continue;
        };
        // The finished call is not the pending receive, so it is an acknowledgement.
        if receive_stream
            .take_if(|receiving| *receiving == stream)
            .is_none()
        {
            ensure_success(&response[0])?;
            acknowledged += 1;
            continue;
        }
        for frame in response {
            let frame = wire::ReceiveMessageResponse::decode(frame)?;
            if let Some(status) = frame.status {
                ensure!(
                    [code::OK, code::MESSAGE_NOT_FOUND].contains(&status.code),
                    "code {}: {}",
                    status.code,
                    status.message
                );
            }
            if let Some(system) = frame.message.and_then(|message| message.system_properties) {
                let entry = wire::AckEntry {
                    message_id: system.message_id,
                    receipt_handle: system.receipt_handle.unwrap_or_default(),
                };
                let request = wire::AckMessageRequest {
                    group: Resource::named(TOPIC_AND_GROUP),
                    topic: Resource::named(TOPIC_AND_GROUP),
                    entries: vec![entry],
                };
                unsent_acks.push_back(request.encode_to_vec());
                received += 1;
            }
        }
    }
    Ok(())
}

impl System {
    /// Creates the topic, and waits until the proxy knows it.
    fn create_topic(&self, broker: SocketAddr) -> anyhow::Result<()> {
        let fields = [
            ("topic", TOPIC_AND_GROUP),
            ("defaultTopic", "TBW102"),
            ("readQueueNums", "8"),
            ("writeQueueNums", "8"),
            ("perm", "6"),
            ("topicFilterType", "SINGLE_TAG"),
            ("order", "false"),
            ("attributes", "+message.type=NORMAL"),
        ];
        let create = Command::request(request::UPDATE_AND_CREATE_TOPIC);
        call_once(
            broker,
            &fields
                .into_iter()
                .fold(create, |create, (key, value)| create.with_ext(key, value)),
        )?;
        let address = wire::Address {
            host: self.proxy.ip().to_string(),
            port: self.proxy.port().into(),
        };
        let endpoints = Some(wire::Endpoints {
            // IPv4.
            scheme: 1,
            addresses: vec![address],
        });
        let request = wire::QueryRouteRequest {
            topic: Resource::named(TOPIC_AND_GROUP),
            endpoints,
        }
        .encode_to_vec();
        let (mut channel, started) = (Channel::connect(self.proxy, "bench")?, Instant::now());
        while let Err(error) = ensure_success(&channel.call_and_wait("QueryRoute", &request)?[0]) {
            ensure!(
                started.elapsed() < Duration::from_secs(60),
                "the topic has no route: {error}"
            );
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(())
    }

    /// Connects a consumer and sends its settings, without which RocketMQ's proxy delivers no messages.
    fn connect_consumer(&self, number: u64) -> anyhow::Result<Channel> {
        let mut channel = Channel::connect(self.proxy, &format!("consumer@{number}"))?;
        if self.broker.is_none() {
            return Ok(channel);
        }
        let filter = wire::FilterExpression {
            // A tag filter.
            kind: 1,
            expression: "*".to_owned(),
        };
        let subscription = wire::Subscription {
            group: Resource::named(TOPIC_AND_GROUP),
            subscriptions: vec![wire::SubscriptionEntry {
                topic: Resource::named(TOPIC_AND_GROUP),
                expression: Some(filter),
            }],
            ..Default::default()
        };
        let settings = wire::Settings {
            client_type: Some(wire::client_type::SIMPLE_CONSUMER),
            subscription: Some(subscription),
            ..Default::default()
        };
        let stream = channel.start_call(
            "Telemetry",
            &wire::TelemetryCommand {
                settings: Some(settings),
                ..Default::default()
            }
            .encode_to_vec(),
        );
        while !channel.has_answered(stream) {
            channel.read_frame()?;
        }
        Ok(channel)
    }

    /// Runs `load` on all channels in parallel. Returns thousands of messages a second, and the servers' CPU seconds
    /// per million messages.
    fn measure<C: Send>(
        &self,
        channels: &mut [C],
        messages_per_client: u64,
        load: fn(&mut C, u64) -> anyhow::Result<()>,
    ) -> anyhow::Result<[f64; 2]> {
        let cpu = || total_cpu_seconds(&self.pids);
        let (before, started, count) = (
            cpu()?,
            Instant::now(),
            (messages_per_client * CLIENTS) as f64,
        );
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(
                channels
                    .iter_mut()
                    .map(|channel| scope.spawn(move || load(channel, messages_per_client))),
            );
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().ok().context("a client has panicked")?)
        })?;
        Ok([
            count / started.elapsed().as_secs_f64() / 1e3,
            (cpu()? - before) * 1e6 / count,
        ])
    }

    /// The rate of sends, and their CPU time.
    pub(crate) fn sends(&self, messages: u64) -> anyhow::Result<[f64; 2]> {
        let mut producers = (0..CLIENTS)
            .map(|number| Channel::connect(self.proxy, &format!("producer@{number}")))
            .collect::<anyhow::Result<Vec<_>>>()?;
        self.measure(&mut producers, messages / CLIENTS, send)
    }

    /// Sends `messages` messages and receives them. Returns one value for each of [`COLUMNS`].
    pub(crate) fn round(&self, messages: u64) -> anyhow::Result<[f64; 5]> {
        // Measure the latency before the other producers connect, because a proxy closes a new connection that stays
        // idle.
        let mut lone = Channel::connect(self.proxy, "producer@lone")?;
        let sequential_latency = sequential_send_micros(move || send(&mut lone, 1))?;
        let [sends, send_cpu] = self.sends(messages)?;
        let mut consumers = (0..CLIENTS)
            .map(|number| self.connect_consumer(number))
            .collect::<anyhow::Result<Vec<_>>>()?;
        let [receives, receive_cpu] = self.measure(
            &mut consumers,
            (messages + SEQUENTIAL_SENDS) / CLIENTS,
            receive,
        )?;
        Ok([sends, send_cpu, receives, receive_cpu, sequential_latency])
    }

    /// As [`System::round`], over HTTP/1.1.
    pub(crate) fn http_round(&self, messages: u64, reuse: Connections) -> anyhow::Result<[f64; 5]> {
        let connect =
            |in_flight| HttpClient::connect(self.proxy, TOPIC_AND_GROUP, in_flight, reuse);
        let mut lone = connect(1)?;
        let sequential_latency = sequential_send_micros(move || lone.send(BODY, 1))?;
        let mut clients = (0..CLIENTS)
            .map(|_| connect(MAX_IN_FLIGHT))
            .collect::<anyhow::Result<Vec<_>>>()?;
        let [sends, send_cpu] =
            self.measure(&mut clients, messages / CLIENTS, |client, count| {
                client.send(BODY, count)
            })?;
        let [receives, receive_cpu] = self.measure(
            &mut clients,
            (messages + SEQUENTIAL_SENDS) / CLIENTS,
            HttpClient::receive,
        )?;
        Ok([sends, send_cpu, receives, receive_cpu, sequential_latency])
    }

    /// Creates the topic and receives once, so that the consumer group starts while the topic is empty.
    pub(crate) fn prepare(&self) -> anyhow::Result<()> {
        let Some(broker) = self.broker else {
            return Ok(());
        };
        self.create_topic(broker)?;
        let status = status_of(
            &self
                .connect_consumer(0)?
                .call_and_wait("ReceiveMessage", &receive_request(1))?[0],
        )?;
        ensure!(
            status.code == code::MESSAGE_NOT_FOUND,
            "{} needs an empty store: code {}, {}",
            self.name,
            status.code,
            status.message
        );
        Ok(())
    }
}

/// Starts the program `name`, which lies beside `broker`, on a free port.
pub(crate) fn start_beside(
    broker: &Path,
    name: &str,
    folder: TempFolder,
    arguments: &[&str],
) -> anyhow::Result<Server> {
    folder.create()?;
    let mut program = Program::new(broker.with_file_name(name));
    program
        .args(["--listen", "127.0.0.1:0"])
        .args(arguments)
        .env("HOME", &folder.0);
    Server::start(program, folder)
}

/// Starts a broker with a proxy inside. The name server must know no other broker.
pub(crate) fn start_embedded_proxy(
    broker: &Path,
    folder: &Path,
    name_server: SocketAddr,
) -> anyhow::Result<(Server, System)> {
    let folder = TempFolder(folder.join("inner-proxy"));
    let namesrv_setting = format!("namesrvAddr={name_server}");
    let settings = ["brokerName=broker-a", "grpcServerPort=0", &namesrv_setting];
    let mut program = Server::broker_command(broker, &folder, &settings)?;
    program.arg("--enable-proxy");
    let (server, [proxy, broker]) = Server::start_roles(program, folder)?;
    let system = System {
        name: "mini-MQ, inner proxy".to_owned(),
        proxy,
        broker: Some(broker),
        pids: vec![server.pid()],
    };
    Ok((server, system))
}

pub fn run(options: &ProxyOptions) -> anyhow::Result<()> {
    let start = |name: &str, folder: &str, arguments: &[&str]| {
        start_beside(
            &options.broker,
            name,
            TempFolder(options.folder.join(folder)),
            arguments,
        )
    };
    let name_server = start("mqnamesrv", "name-server", &[])?;
    let namesrv_setting = format!("namesrvAddr={}", name_server.addr);
    let broker = Server::broker(
        &options.broker,
        TempFolder(options.folder.join("broker")),
        &["brokerName=broker-a", &namesrv_setting],
    )?;
    let proxy = start("mqproxy", "proxy", &["--set", &namesrv_setting])?;
    let embedded_name_server = start("mqnamesrv", "inner-name-server", &[])?;
    let (_embedded_server, embedded) =
        start_embedded_proxy(&options.broker, &options.folder, embedded_name_server.addr)?;
    let mut program = Program::new(std::env::current_exe()?);
    program.arg("bare-grpc");
    let bare = Server::start(program, TempFolder(options.folder.join("bare-grpc")))?;
    let mut systems = vec![
        System {
            name: "mini-MQ".to_owned(),
            proxy: proxy.addr,
            broker: Some(broker.addr),
            pids: vec![proxy.pid(), broker.pid()],
        },
        System {
            name: "bare server".to_owned(),
            proxy: bare.addr,
            broker: None,
            pids: vec![bare.pid()],
        },
        embedded,
    ];
    let (bare_row, embedded_row) = (1, 2);
    if let (Some(proxy), Some(broker)) = (&options.also_proxy, &options.also_broker) {
        systems.push(System {
            name: proxy.name.clone(),
            proxy: proxy.addr,
            broker: Some(broker.addr),
            pids: vec![proxy.pid, broker.pid],
        });
    }
    for system in &systems {
        system.prepare()?;
        let idle = Memory::of(system.pids[0])?;
        print_line(format_args!(
            "{}, idle: {:.1} MiB resident, {:.1} MiB RssAnon",
            system.name,
            (idle.rss_anon + idle.rss_file) as f64 / 1024.0,
            idle.rss_anon as f64 / 1024.0
        ))?;
    }
    let pids: Vec<u32> = systems
        .iter()
        .flat_map(|system| system.pids.clone())
        .collect();
    let http_loads = [
        ("HTTP, open connections", Connections::Kept),
        ("HTTP, a connection for each send", Connections::Renewed),
    ];
    let names = systems.iter().map(|system| &*system.name);
    let names = Vec::from_iter(names.chain(http_loads.map(|(name, _)| name)));
    let results = systems_in_turn(names.len(), options.rounds, &pids, |row, _| {
        match row.checked_sub(systems.len()) {
            None => systems[row].round(options.messages),
            Some(load) => systems[embedded_row].http_round(options.messages, http_loads[load].1),
        }
    })?;
    print_systems(
        &format!("1 KiB, {CLIENTS} clients"),
        COLUMNS,
        &names,
        &results,
    )?;
    print_ratios(&names, &results, embedded_row, bare_row)?;
    (systems.len()..names.len())
        .try_for_each(|row| print_ratios(&names, &results, row, embedded_row))
}
