//! The gRPC load of `costs`: one call for each sent message, as RocketMQ's gRPC SDKs make it.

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
use crate::measure::cpu_seconds;
use crate::peer::call_once;
use crate::suite::{Server, TempFolder};

const CLIENTS: u64 = 8;
/// Maximum number of a client's sends in flight.
const MAX_IN_FLIGHT: u64 = 32;
const BODY: &[u8] = &[b'x'; 1024];
const TOPIC: &str = "ThroughProxy";

/// A proxy and its only broker, in one process.
pub(crate) struct System {
    pub(crate) proxy: SocketAddr,
    pub(crate) broker: SocketAddr,
    pub(crate) pid: u32,
}

fn ensure_success(response: &Bytes) -> anyhow::Result<()> {
    let status = wire::Outcome::decode(response.clone())?
        .status
        .context("a response has no status")?;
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
                topic: Resource::named(TOPIC),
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

impl System {
    /// Creates the topic, and waits until the proxy knows it.
    pub(crate) fn create_topic(&self) -> anyhow::Result<()> {
        let fields = [
            ("topic", TOPIC),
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
            self.broker,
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
            topic: Resource::named(TOPIC),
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

    /// Sends from all clients in parallel. Returns the server's CPU seconds for a million messages.
    pub(crate) fn cpu_of_sends(&self, messages: u64) -> anyhow::Result<f64> {
        let mut producers = (0..CLIENTS)
            .map(|number| Channel::connect(self.proxy, &format!("producer@{number}")))
            .collect::<anyhow::Result<Vec<_>>>()?;
        let (before, each) = (cpu_seconds(self.pid)?, messages / CLIENTS);
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(
                producers
                    .iter_mut()
                    .map(|channel| scope.spawn(move || send(channel, each))),
            );
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().ok().context("a client has panicked")?)
        })?;
        Ok((cpu_seconds(self.pid)? - before) * 1e6 / (each * CLIENTS) as f64)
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
        proxy,
        broker,
        pid: server.pid(),
    };
    Ok((server, system))
}
