//! Sends and receives through a proxy, as the gRPC SDKs do: one call for each message that is sent, and one for each acknowledgement.

use std::collections::VecDeque;
use std::net::SocketAddr;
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
use crate::measure::{Memory, cpu_seconds};
use crate::options::ProxyOptions;
use crate::output::tell;
use crate::peer::call_once;
use crate::ratios::{systems_in_turn, tell_ratios, tell_systems};
use crate::suite::{Folder, Server};

const CLIENTS: u64 = 8;
/// The open sends of a client, and the messages of one receive.
pub(crate) const AT_ONCE: u64 = 32;
pub(crate) const BODY: &[u8] = &[b'x'; 1024];
/// So many messages of a round are sent one at a time, for the latency of a lone call.
const LONE_SENDS: u64 = 512;
const NAME: &str = "ThroughProxy";

/// A proxy and its only broker, or the bare server.
pub(crate) struct System {
    pub(crate) name: String,
    pub(crate) proxy: SocketAddr,
    /// `None` for the bare server.
    pub(crate) broker: Option<SocketAddr>,
    /// The proxy's process comes first.
    pub(crate) pids: Vec<u32>,
}

/// What a round measures.
const COLUMNS: [&str; 5] = [
    "sends, 1000/s",
    "CPU s a million",
    "receives, 1000/s",
    "CPU s a million",
    "a lone send, µs",
];

fn code_of(response: &Bytes) -> anyhow::Result<wire::Status> {
    wire::Outcome::decode(response.clone())?
        .status
        .context("a response has no status")
}

fn succeeded(response: &Bytes) -> anyhow::Result<()> {
    let status = code_of(response)?;
    ensure!(
        status.code == code::OK,
        "code {}: {}",
        status.code,
        status.message
    );
    Ok(())
}

fn send(channel: &mut Channel, count: u64) -> anyhow::Result<()> {
    let (mut begun, mut ended, body) = (0, 0, Bytes::from(BODY));
    let first = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0);
    while ended < count {
        while begun < count.min(ended + AT_ONCE) && channel.has_room() {
            let system = wire::SystemProperties {
                message_id: format!("01{first:016X}{begun:016X}"),
                message_type: wire::message_type::NORMAL,
                body_encoding: wire::ENCODING_IDENTITY,
                born_timestamp: Some(Time::of_ms(1_767_225_600_000)),
                born_host: "bench".to_owned(),
                ..Default::default()
            };
            let message = wire::Message {
                topic: Resource::named(NAME),
                system_properties: Some(system),
                body: body.clone(),
                ..Default::default()
            };
            channel.call(
                "SendMessage",
                &wire::SendMessageRequest {
                    messages: vec![message.encode_to_vec().into()],
                }
                .encode_to_vec(),
            );
            begun += 1;
        }
        if let Some((_, response)) = channel.read()? {
            succeeded(&response[0])?;
            ended += 1;
        }
    }
    Ok(())
}

/// The median time of a send while no other call is open, µs.
fn lone_send_micros(channel: &mut Channel) -> anyhow::Result<f64> {
    let mut times = Vec::new();
    for _ in 0..LONE_SENDS {
        let begun = Instant::now();
        send(channel, 1)?;
        times.push(begun.elapsed());
    }
    times.sort();
    Ok(times[times.len() / 2].as_secs_f64() * 1e6)
}

fn receive_request(most: u64) -> Vec<u8> {
    let broker = wire::Broker {
        name: "broker-a".to_owned(),
        endpoints: None,
    };
    let request = wire::ReceiveMessageRequest {
        group: Resource::named(NAME),
        message_queue: Some(wire::MessageQueue {
            topic: Resource::named(NAME),
            broker: Some(broker),
            ..Default::default()
        }),
        filter_expression: Some(wire::FilterExpression {
            kind: 1,
            expression: "*".to_owned(),
        }),
        batch_size: most as i32,
        invisible_duration: Some(Time::of_ms(3_600_000)),
        long_polling_timeout: Some(Time::of_ms(1000)),
        ..Default::default()
    };
    request.encode_to_vec()
}

/// Asks for the next messages as soon as those before have come, and at most `AT_ONCE` acknowledgements are open.
fn receive(channel: &mut Channel, count: u64) -> anyhow::Result<()> {
    let (mut got, mut acknowledged, mut receiving, mut waiting) =
        (0, 0, None, VecDeque::<Vec<u8>>::new());
    let begun = Instant::now();
    while acknowledged < count {
        ensure!(
            begun.elapsed() < Duration::from_secs(600),
            "only {got} of {count} messages have come"
        );
        while let Some(request) = waiting.pop_front_if(|_| channel.has_room()) {
            channel.call("AckMessage", &request);
        }
        if receiving.is_none() && got < count && got - acknowledged <= AT_ONCE && channel.has_room()
        {
            receiving =
                Some(channel.call("ReceiveMessage", &receive_request(AT_ONCE.min(count - got))));
        }
        let Some((stream, response)) = channel.read()? else {
            continue;
        };
        if receiving
            .take_if(|receiving| *receiving == stream)
            .is_none()
        {
            succeeded(&response[0])?;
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
                    group: Resource::named(NAME),
                    topic: Resource::named(NAME),
                    entries: vec![entry],
                };
                waiting.push_back(request.encode_to_vec());
                got += 1;
            }
        }
    }
    Ok(())
}

impl System {
    /// Creates the topic, and waits until the proxy knows it.
    fn create_topic(&self, broker: SocketAddr) -> anyhow::Result<()> {
        let fields = [
            ("topic", NAME),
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
            scheme: 1,
            addresses: vec![address],
        });
        let request = wire::QueryRouteRequest {
            topic: Resource::named(NAME),
            endpoints,
        }
        .encode_to_vec();
        let (mut channel, begun) = (Channel::connect(self.proxy, "bench")?, Instant::now());
        while let Err(error) = succeeded(&channel.ask("QueryRoute", &request)?[0]) {
            ensure!(
                begun.elapsed() < Duration::from_secs(60),
                "the topic has no route: {error}"
            );
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(())
    }

    /// RocketMQ's proxy gives messages only to a client whose settings it has.
    fn consumer(&self, number: u64) -> anyhow::Result<Channel> {
        let mut channel = Channel::connect(self.proxy, &format!("consumer@{number}"))?;
        if self.broker.is_none() {
            return Ok(channel);
        }
        let filter = wire::FilterExpression {
            kind: 1,
            expression: "*".to_owned(),
        };
        let subscription = wire::Subscription {
            group: Resource::named(NAME),
            subscriptions: vec![wire::SubscriptionEntry {
                topic: Resource::named(NAME),
                expression: Some(filter),
            }],
            ..Default::default()
        };
        let settings = wire::Settings {
            client_type: Some(wire::client_type::SIMPLE_CONSUMER),
            subscription: Some(subscription),
            ..Default::default()
        };
        let stream = channel.call(
            "Telemetry",
            &wire::TelemetryCommand {
                settings: Some(settings),
                ..Default::default()
            }
            .encode_to_vec(),
        );
        while !channel.has_answered(stream) {
            channel.read()?;
        }
        Ok(channel)
    }

    /// Thousands of messages a second, and the CPU seconds of proxy and broker for a million.
    fn measure(
        &self,
        channels: &mut [Channel],
        each: u64,
        load: fn(&mut Channel, u64) -> anyhow::Result<()>,
    ) -> anyhow::Result<[f64; 2]> {
        let cpu = || {
            self.pids
                .iter()
                .copied()
                .map(cpu_seconds)
                .sum::<anyhow::Result<f64>>()
        };
        let (before, begun, count) = (cpu()?, Instant::now(), (each * CLIENTS) as f64);
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(
                channels
                    .iter_mut()
                    .map(|channel| scope.spawn(move || load(channel, each))),
            );
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().ok().context("a client has panicked")?)
        })?;
        Ok([
            count / begun.elapsed().as_secs_f64() / 1e3,
            (cpu()? - before) * 1e6 / count,
        ])
    }

    /// Sends so many messages and receives them. Returns the figures of [`COLUMNS`].
    pub(crate) fn round(&self, messages: u64) -> anyhow::Result<[f64; 5]> {
        // The others connect afterwards, because a proxy closes a connection that stays silent from its start.
        let lone = lone_send_micros(&mut Channel::connect(self.proxy, "producer@lone")?)?;
        let mut producers = (0..CLIENTS)
            .map(|number| Channel::connect(self.proxy, &format!("producer@{number}")))
            .collect::<anyhow::Result<Vec<_>>>()?;
        let [sends, send_cpu] = self.measure(&mut producers, messages / CLIENTS, send)?;
        let mut consumers = (0..CLIENTS)
            .map(|number| self.consumer(number))
            .collect::<anyhow::Result<Vec<_>>>()?;
        let [receives, receive_cpu] =
            self.measure(&mut consumers, (messages + LONE_SENDS) / CLIENTS, receive)?;
        Ok([sends, send_cpu, receives, receive_cpu, lone])
    }

    /// Makes the group begin while the topic is empty.
    pub(crate) fn prepare(&self) -> anyhow::Result<()> {
        let Some(broker) = self.broker else {
            return Ok(());
        };
        self.create_topic(broker)?;
        let status = code_of(
            &self
                .consumer(0)?
                .ask("ReceiveMessage", &receive_request(1))?[0],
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

/// Starts a broker with a proxy inside. The name server must know no other broker.
fn start_inner_proxy(
    options: &ProxyOptions,
    name_server: SocketAddr,
) -> anyhow::Result<(Server, System)> {
    let folder = Folder(options.folder.join("inner-proxy"));
    let named = format!("namesrvAddr={name_server}");
    let settings = ["brokerName=broker-a", "grpcServerPort=0", &named];
    let mut program = Server::broker_command(&options.broker, &folder, &settings)?;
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

/// Runs everything, and prints a table.
pub fn run(options: &ProxyOptions) -> anyhow::Result<()> {
    let start = |name: &str, folder: &str, arguments: &[&str]| {
        let (mut program, folder) = (
            Program::new(options.broker.with_file_name(name)),
            Folder(options.folder.join(folder)),
        );
        folder.create()?;
        program
            .args(["--listen", "127.0.0.1:0"])
            .args(arguments)
            .env("HOME", &folder.0);
        Server::start(program, folder)
    };
    let name_server = start("mqnamesrv", "name-server", &[])?;
    let named = format!("namesrvAddr={}", name_server.addr);
    let broker = Server::broker(
        &options.broker,
        Folder(options.folder.join("broker")),
        &["brokerName=broker-a", &named],
    )?;
    let proxy = start("mqproxy", "proxy", &["--set", &named])?;
    let inner_name_server = start("mqnamesrv", "inner-name-server", &[])?;
    let (_inner_server, inner) = start_inner_proxy(options, inner_name_server.addr)?;
    let mut program = Program::new(std::env::current_exe()?);
    program.arg("bare-grpc");
    let bare = Server::start(program, Folder(options.folder.join("bare-grpc")))?;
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
        inner,
    ];
    let (bare_row, inner_row) = (1, 2);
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
        tell(format_args!(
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
    let names: Vec<&str> = systems.iter().map(|system| &*system.name).collect();
    let figures = systems_in_turn(systems.len(), options.rounds, &pids, |which, _| {
        systems[which].round(options.messages)
    })?;
    tell_systems(
        &format!("1 KiB, {CLIENTS} clients"),
        COLUMNS,
        &names,
        &figures,
    )?;
    tell_ratios(&names, &figures, inner_row, bare_row)
}
