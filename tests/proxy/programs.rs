//! The ways to start a proxy, its TLS and health, and clients at the wrong port.

use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;

use minimq::{Ports, Role};
use minimq_protocol::code::request;
use minimq_proxy::code::*;
use minimq_testkit::{Keys, Program, ports};
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::sdk::*;
use super::{cluster, start};
use crate::broker_process::broker_command;
use crate::metrics::{figures_show, monitored, readiness, values};
use crate::mqadmin::support::finish;

pub(super) const MQPROXY: &str = env!("CARGO_BIN_EXE_mqproxy");

/// Opens a TLS connection that offers the same ALPN protocols as gRPC.
pub(super) async fn secure(
    address: &str,
    trusted: &CertificateDer<'static>,
) -> std::io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(trusted.clone()).unwrap();
    #[allow(
        deprecated,
        reason = "rustls 0.23.48 deprecates the builder that chooses ring"
    )]
    let mut config = rustls::ClientConfig::builder()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"grpc-exp".to_vec(), b"h2".to_vec()];
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    connector
        .connect(
            "localhost".try_into().unwrap(),
            TcpStream::connect(address).await?,
        )
        .await
}

/// Sends these bytes, and waits until the server has closed the connection.
pub(super) async fn knock(address: &str, bytes: &[u8]) {
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(bytes).await.unwrap();
    let _ = socket.read_to_end(&mut Vec::new()).await;
}

/// The first bytes that an HTTP/2 client sends.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

#[tokio::test(flavor = "multi_thread")]
async fn mqproxy_serves_tells_its_health_and_stops_with_open_calls() {
    let cluster = cluster().without_proxy().start().await.unwrap();
    assert_eq!(cluster.proxy(), None);
    let (keys, metrics) = monitored(Keys::proxy());
    let mut command = keys.command(MQPROXY);
    command.args(["-n", cluster.name_server(), "--set", "gatewayEnable=false"]);
    let mut proxy = Program::start(command);
    let sdk = Sdk::connect(&proxy.address, "one").await;
    sdk.send(message("T", "x")).await;
    readiness(&metrics, 200, "").await;
    let sends = [
        ("request_code", "SendMessage"),
        ("response_code", "20000"),
        ("node_type", "proxy"),
    ];
    figures_show(&metrics, |text| {
        values(text, "minimq_proxy_calls_total", &sends) == [1.0]
            && values(text, "minimq_proxy_clients", &[]) == [1.0]
    })
    .await;
    knock(
        &proxy.address,
        &minimq_protocol::Command::request(request::GET_ROUTEINFO_BY_TOPIC).to_frame(),
    )
    .await;
    proxy.wait_for_output("other clients need that of a name server");

    cluster.stop_role(Role::Broker(0)).await.unwrap();
    assert_eq!(readiness(&metrics, 503, "no master").await, 0.0);
    cluster.start_role(Role::Broker(0)).await.unwrap();
    let (mut stream, _) = sdk.telemetry(producer_settings(&["T"])).await;
    cluster.stop_role(Role::NameServer(0)).await.unwrap();
    readiness(&metrics, 503, "no name server").await;
    proxy.stop();
    assert!(
        stream.next::<minimq_proxy::wire::Outcome>().await.is_none()
            && stream.end.0 == grpc_status::UNAVAILABLE
    );
}

#[test]
fn mqproxy_checks_and_prints_its_keys_and_names_what_is_wrong() {
    let run = |line: &str| {
        finish(
            Command::new(MQPROXY)
                .env_remove("NAMESRV_ADDR")
                .args(line.split(' ')),
        )
    };
    let shipped = concat!(env!("CARGO_MANIFEST_DIR"), "/conf/proxy.conf");
    let checked = run(&format!("-t -c {shipped} --listen 127.0.0.1"));
    assert_eq!(
        (&*checked.out, &*checked.err),
        ("the configuration is good\n", "")
    );
    let all = run("-p --listen 127.0.0.1:18081").out;
    assert!(
        all.contains("grpcServerPort=18081") && all.contains("bindAddress=127.0.0.1"),
        "{all}"
    );
    // Each key that the shipped file has as a comment must show its default, except `logDir`.
    let defaults = run("-p").out;
    for line in std::fs::read_to_string(shipped).unwrap().lines() {
        let shown = line.strip_prefix('#').filter(|rest| {
            !rest.starts_with(' ') && !rest.starts_with("logDir") && !rest.is_empty()
        });
        assert!(
            shown.is_none_or(|shown| defaults.lines().any(|default| default == shown)),
            "{line}"
        );
    }
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    for (line, words) in [
        ("-t".to_owned(), "namesrvAddr"),
        (
            "-t -n 127.0.0.1:1 --set grpcServerPort=x".to_owned(),
            "grpcServerPort",
        ),
        (
            "-t -n 127.0.0.1:1 --set tls.server.mode=enforce".to_owned(),
            "enforcing",
        ),
        (
            "-t -n 127.0.0.1:1 --set aclEnable=true".to_owned(),
            "brokers check",
        ),
        (
            format!("-n 127.0.0.1:1 --listen {}", taken.local_addr().unwrap()),
            "grpcServerPort",
        ),
    ] {
        let failed = run(&line);
        assert!(
            failed.status == 1 && failed.err.contains(words),
            "{line}: {failed:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_runs_a_proxy_and_a_grpc_client_at_another_port_is_told_where_to_go() {
    let folder = tempfile::tempdir().unwrap();
    let name_server =
        Program::start(Keys::name_server(folder.path()).command(env!("CARGO_BIN_EXE_mqnamesrv")));
    let port = ports::free(1);
    let metrics = ports::free(1);
    let keys = [
        &format!("grpcServerPort={port}"),
        &format!("metricsPromExporterPort={metrics}"),
        "metricsExporterType=PROM",
    ];
    let mut command = broker_command(&folder.path().join("store"), &keys);
    command.args(["--enable-proxy", "-n", &name_server.address]);
    let mut broker = Program::start(command);
    broker.wait_for_output("rocketmq-proxy startup successfully");
    let sdk = Sdk::connect(&format!("127.0.0.1:{port}"), "one").await;
    sdk.send(message("T", "x")).await;
    sdk.receive(&receive_request("G", "T"), 1).await;
    figures_show(&format!("127.0.0.1:{metrics}"), |text| {
        values(text, "minimq_proxy_connections", &[]) == [1.0]
    })
    .await;

    let certificate = rcgen::generate_simple_self_signed(["localhost".to_owned()])
        .unwrap()
        .cert;
    for _ in 0..3 {
        knock(&broker.address, PREFACE).await;
        secure(&name_server.address, certificate.der())
            .await
            .unwrap_err();
    }
    broker.wait_for_output(&format!("it needs that of the proxy, {port}"));
    name_server.wait_for_output("it needs that of `mqproxy`");
    broker.stop();
    assert_eq!(
        (broker.log() + &broker.output())
            .matches("wrong port")
            .count(),
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn one_port_takes_tls_and_plain_text_unless_tls_is_enforced() {
    let folder = tempfile::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = folder.path().join("cert.pem");
    let key = folder.path().join("key.pem");
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    for mode in ["permissive", "enforcing"] {
        let builder = cluster().set("tls.server.certPath", certificate.to_str().unwrap());
        let cluster = builder
            .set("tls.server.keyPath", key.to_str().unwrap())
            .set("tls.server.mode", mode)
            .start()
            .await
            .unwrap();
        let address = cluster.proxy().unwrap();
        let socket = secure(address, made.cert.der()).await.unwrap();
        assert_eq!(socket.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
        let sdk = Sdk::over(socket, "secure").await;
        sdk.send(message("T", "x")).await;
        sdk.receive(&receive_request("G", "T"), 1).await;
        let mut plain = TcpStream::connect(address).await.unwrap();
        plain.write_all(PREFACE).await.unwrap();
        assert_eq!(plain.read_u8().await.is_ok(), mode == "permissive");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_moves_its_proxy_to_a_free_port_if_its_own_is_in_use() {
    let base = ports::free(16);
    // `Ports::From` gives the proxy the fourth port above the base.
    let own = format!("127.0.0.1:{}", base + 4);
    let builder = || {
        crate::cluster_builder()
            .filter_servers(0)
            .ports(Ports::From(base))
    };
    let cluster = builder().start().await.unwrap();
    assert_eq!(cluster.proxy(), Some(&*own));
    let (lab, sdk) = start(super::cluster().set("grpcServerPort", &(base + 4).to_string())).await;
    assert_ne!(lab.cluster.proxy(), Some(&*own));
    is(&sdk.route("T").await.status, OK, "");
}
