//! What lies between an SDK and the proxy: lists of endpoints, balancers, compression and health checks.

use std::io::Write;
use std::process::{Command, Stdio};

use minimq::{Cluster, Role};
use minimq_protocol::CompressionType;
use minimq_proxy::code::*;
use minimq_proxy::wire::serving_status::*;
use minimq_proxy::wire::*;
use minimq_testkit::{Keys, Program, Signal, ports};
use prost::Message as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::programs::{MQPROXY, PREFACE, knock};
use super::sdk::*;
use super::{WAIT, cluster, start};
use crate::broker_process::broker_command;
use crate::mqadmin::support::{Lab, finish};

const LISTS: [&str; 3] = [
    "127.0.0.1:8081;127.0.0.1:8082",
    "127.0.0.1:8081,127.0.0.1:8082",
    "[::1]:8081;[::1]:8082",
];

fn mqproxy(cluster: &Cluster, keys: &[&str]) -> Program {
    Program::start(
        Keys::proxy()
            .set("namesrvAddr", cluster.name_server())
            .with(keys)
            .command(MQPROXY),
    )
}

async fn health(sdk: &Sdk, method: &str, service: &str) -> Stream {
    let mut stream = sdk.open_path(&format!("{HEALTH_SERVICE}{method}")).await;
    let service = service.to_owned();
    stream.write(&HealthCheckRequest { service }.encode_to_vec(), true);
    stream
}

async fn next_status(stream: &mut Stream) -> Option<i32> {
    Some(stream.next::<HealthCheckResponse>().await?.status)
}

/// Watches the health, and returns when the proxy serves.
pub(super) async fn serving(sdk: &Sdk) -> Stream {
    let mut watch = health(sdk, "Watch", "").await;
    while next_status(&mut watch).await.unwrap() != SERVING {}
    watch
}

#[tokio::test(flavor = "multi_thread")]
async fn the_authority_may_be_a_list_of_endpoints() {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    const SETTINGS: u8 = 4;
    const END_STREAM: u8 = 1;
    const END_HEADERS: u8 = 4;
    // The header of an HTTP/2 frame has three bytes of length, the kind, the flags, and four bytes of stream id.
    let frame = |kind, flags, stream, payload: &[u8]| {
        [
            &[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream],
            payload,
        ]
        .concat()
    };
    let cluster = cluster().start().await.unwrap();
    let path = format!("{HEALTH_SERVICE}Check");
    // In HPACK: `:method: POST`, `:scheme: http`, and `:path` with a literal value.
    let others = [&[0x83, 0x86, 0x04, path.len() as u8], path.as_bytes()].concat();
    for list in LISTS {
        let mut socket = TcpStream::connect(cluster.proxy().unwrap()).await.unwrap();
        socket
            .write_all(&[PREFACE, &frame(SETTINGS, 0, 0, b"")].concat())
            .await
            .unwrap();
        // The first call puts the list into HPACK's table as `:authority` (0x41), and the second refers to it (0xBE).
        let literal = [&[0x41, list.len() as u8], list.as_bytes()].concat();
        for (stream, authority) in [(1, literal), (3, vec![0xBE])] {
            let block = [authority, others.clone()].concat();
            let call = [
                frame(HEADERS, END_HEADERS, stream, &block),
                frame(DATA, END_STREAM, stream, &[0; 5]),
            ];
            socket.write_all(&call.concat()).await.unwrap();
            loop {
                let mut head = [0; 9];
                socket.read_exact(&mut head).await.unwrap();
                socket
                    .read_exact(&mut vec![0; head[2].into()])
                    .await
                    .unwrap();
                assert_ne!(head[3], RESET, "{list}");
                if head[3] == DATA {
                    break;
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_name_of_tls_may_be_a_list_of_endpoints() {
    if Command::new("openssl").arg("version").output().is_err() {
        return minimq_testkit::skip("openssl is not installed");
    }
    let cluster = cluster().start().await.unwrap();
    for list in LISTS {
        for version in ["-tls1_2", "-tls1_3"] {
            let mut client = Command::new("openssl");
            client.args([
                "s_client",
                "-connect",
                cluster.proxy().unwrap(),
                "-alpn",
                "h2",
                "-brief",
            ]);
            let run = finish(
                client
                    .args([version, "-servername", list])
                    .stdin(Stdio::null()),
            );
            assert!(
                run.status == 0 && run.err.contains("CONNECTION ESTABLISHED"),
                "{list} {version}: {run:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listed_balancer_names_the_client_and_nobody_else_may() {
    let text = &b"PROXY TCP4 192.0.2.7 192.0.2.1 4000 8081\r\n"[..];
    // Version 2 of the PROXY protocol, from 192.0.2.8:4000 to 192.0.2.1:8081.
    let binary =
        &b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0C\xC0\0\x02\x08\xC0\0\x02\x01\x0F\xA0\x1F\x91"[..];
    let cluster = cluster().without_proxy().start().await.unwrap();
    let lab = Lab { cluster };
    let proxy = mqproxy(&lab.cluster, &["grpcProxyProtocolFrom=::1, 127.0.0.0/8"]);
    for (header, group, client) in [
        (text, "G1", "192.0.2.7:4000"),
        (binary, "G2", "192.0.2.8:4000"),
    ] {
        let mut socket = TcpStream::connect(&proxy.address).await.unwrap();
        socket.write_all(header).await.unwrap();
        let sdk = Sdk::over(socket, group).await;
        sdk.send(message(group, "x")).await;
        sdk.receive(&receive_request(group, group), 1).await;
        WAIT.until(client, || {
            lab.line(&format!("consumerConnection -g {group}"))
                .out
                .contains(client)
        });
    }
    knock(&proxy.address, PREFACE).await;
    proxy.wait_for_output("it has no header");

    for (header, keys) in [
        (text, &["grpcProxyProtocolFrom=192.0.2.1"][..]),
        (binary, &[]),
    ] {
        let proxy = mqproxy(&lab.cluster, keys);
        knock(&proxy.address, header).await;
        proxy.wait_for_output("not in grpcProxyProtocolFrom");
        Sdk::connect(&proxy.address, "direct")
            .await
            .send(message("G1", "x"))
            .await;
    }
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packer.write_all(plain).unwrap();
    packer.finish().unwrap()
}

/// Sends these bytes as a gRPC message whose compression flag is set.
async fn call_packed(sdk: &Sdk, method: &str, packed: &[u8]) -> Option<Status> {
    let mut stream = sdk.open(method).await;
    let framed = [&[1][..], &(packed.len() as u32).to_be_bytes(), packed].concat();
    stream
        .requests
        .send_data(framed.into(), method != "Telemetry")
        .unwrap();
    stream.next::<Outcome>().await.unwrap().status
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_requests_are_served_within_the_limits_of_plain_ones() {
    let (_lab, plain) = start(cluster().set("grpcMaxPendingBytes", "1048576")).await;
    let sdk = plain.with("grpc-encoding", "gzip");
    let messages = vec![message("T", vec![7; 100_000]).encode_to_vec().into()];
    let send = SendMessageRequest { messages }.encode_to_vec();
    is(
        &call_packed(&sdk, "SendMessage", &gzip(&send)[..40]).await,
        BAD_REQUEST,
        "cannot be unpacked",
    );
    let large = gzip(&vec![0; 2 << 20]);
    is(
        &call_packed(&sdk, "QueryRoute", &large).await,
        PAYLOAD_TOO_LARGE,
        "262144",
    );
    is(
        &call_packed(&sdk, "SendMessage", &large).await,
        TOO_MANY_REQUESTS,
        "grpcMaxPendingBytes",
    );

    is_ok(&call_packed(&sdk, "SendMessage", &gzip(&send)).await);
    let deflated = CompressionType::Zlib.compress(&send, 1).unwrap();
    is_ok(
        &call_packed(
            &sdk.with("grpc-encoding", "deflate"),
            "SendMessage",
            &deflated,
        )
        .await,
    );
    // A call that names a compression need not use it.
    for got in sdk.receive(&receive_request("G", "T"), 2).await {
        assert_eq!(got.body, vec![7; 100_000]);
    }
    let settings = TelemetryCommand {
        settings: Some(producer_settings(&["T"])),
        ..Default::default()
    };
    is_ok(&call_packed(&sdk, "Telemetry", &gzip(&settings.encode_to_vec())).await);

    let mut unknown = sdk.with("grpc-encoding", "snappy").open("QueryRoute").await;
    unknown.answered().await;
    assert!(
        unknown.end.0 == grpc_status::UNIMPLEMENTED && unknown.end.1.contains("gzip"),
        "{:?}",
        unknown.end
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_health_service_follows_the_cluster() {
    let (lab, sdk) = start(cluster()).await;
    let probe = sdk.with("x-mq-client-id", "");
    let mut watch = serving(&probe).await;
    for (method, service, status, end) in [
        ("Check", "", Some(SERVING), ""),
        (
            "Check",
            "apache.rocketmq.v2.MessagingService",
            Some(SERVING),
            "",
        ),
        ("Check", "other", None, grpc_status::NOT_FOUND),
        ("Watch", "other", Some(SERVICE_UNKNOWN), ""),
        ("Other", "", None, grpc_status::UNIMPLEMENTED),
    ] {
        let mut call = health(&probe, method, service).await;
        assert_eq!((next_status(&mut call).await, &*call.end.0), (status, end));
    }
    lab.cluster.stop_role(Role::Broker(0)).await.unwrap();
    assert_eq!(next_status(&mut watch).await, Some(NOT_SERVING));
    lab.cluster.start_role(Role::Broker(0)).await.unwrap();
    assert_eq!(next_status(&mut watch).await, Some(SERVING));
}

#[tokio::test(flavor = "multi_thread")]
async fn after_sigterm_the_health_fails_while_new_connections_are_still_served() {
    let cluster = cluster().without_proxy().start().await.unwrap();
    let lab = Lab { cluster };
    let mut proxy = mqproxy(&lab.cluster, &["grpcDrainMillis=600000"]);
    let mut watch = serving(&Sdk::connect(&proxy.address, "probe").await).await;
    proxy.signal(Signal::TERM);
    assert_eq!(next_status(&mut watch).await, Some(NOT_SERVING));
    WAIT.until("its report", || {
        lab.ok("cluster describe").contains("STOPPING")
    });
    let late = Sdk::connect(&proxy.address, "late").await;
    late.send(message("T", "x")).await;
    late.receive(&receive_request("G", "T"), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_stops_only_when_its_proxy_has_answered_the_open_calls() {
    let folder = tempfile::tempdir().unwrap();
    let name_server =
        Program::start(Keys::name_server(folder.path()).command(env!("CARGO_BIN_EXE_mqnamesrv")));
    let port = ports::free(1);
    let keys = [
        &format!("grpcServerPort={port}"),
        "grpcDrainMillis=0",
        "grpcShutdownTimeSeconds=600",
    ];
    let mut command = broker_command(&folder.path().join("store"), &keys);
    command.args(["--enable-proxy", "-n", &name_server.address]);
    let mut broker = Program::start(command);
    let address = format!("127.0.0.1:{port}");
    let sdk = Sdk::connect(&address, "one").await;
    let mut watch = serving(&sdk).await;
    let mut open = sdk.open("SendMessage").await;
    sdk.send(message("T", "first")).await;

    broker.signal(Signal::TERM);
    assert_eq!(next_status(&mut watch).await, Some(NOT_SERVING));
    assert_eq!(
        (next_status(&mut watch).await, &*watch.end.0),
        (None, grpc_status::UNAVAILABLE)
    );
    WAIT.until("the port closes", || {
        std::net::TcpStream::connect(&address).is_err()
    });
    let messages = vec![message("T", "last").encode_to_vec().into()];
    open.write(&SendMessageRequest { messages }.encode_to_vec(), true);
    is_ok(&open.next::<Outcome>().await.unwrap().status);
    assert!(broker.wait().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tools_know_which_proxies_serve_are_full_or_have_died() {
    let cluster = cluster().without_proxy().start().await.unwrap();
    let lab = Lab { cluster };
    let wait_for_health = |proxy: &Program, health: Option<&str>| {
        WAIT.until(&format!("{health:?}"), || {
            let status = lab.json("cluster describe");
            let mut rows = status["proxies"].as_array().unwrap().iter();
            let row = rows.find(|row| row["addr"] == proxy.address);
            row.and_then(|row| row["health"].as_str()) == health
        });
    };
    let assert_finding = |words: &str| {
        let run = lab.line("cluster health");
        assert!(run.out.contains(words), "{words}: {run:?}");
    };
    let mut killed = mqproxy(
        &lab.cluster,
        &[&format!("grpcServerPort={}", ports::free(1))],
    );
    let mut full = mqproxy(&lab.cluster, &["grpcMaxConnections=1", "grpcDrainMillis=0"]);
    let sdk = Sdk::connect(&full.address, "one").await;
    sdk.send(message("T", "x")).await;
    wait_for_health(&killed, Some("OK"));
    wait_for_health(&full, Some("TROUBLE"));
    assert_finding("grpcMaxConnections");

    killed.kill();
    wait_for_health(&killed, Some("AWAY"));
    assert_finding(&format!("WARN proxy away: proxy {}", killed.address));
    full.stop();
    wait_for_health(&full, None);
    assert_finding("ERROR proxy away");
    killed.start_again();
    wait_for_health(&killed, Some("OK"));
    lab.cluster.stop_role(Role::NameServer(0)).await.unwrap();
    lab.cluster.start_role(Role::NameServer(0)).await.unwrap();
    WAIT.until("a new report", || {
        lab.line("cluster describe").out.contains(&killed.address)
    });
}
