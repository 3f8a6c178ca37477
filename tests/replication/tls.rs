//! An elected cluster in which every role enforces TLS, and checks the certificate of the other side.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command as Process;
use std::sync::Arc;
use std::time::Duration;

use minimq_client::{Client, ClientTls, Filter, Message, StartFrom};
use minimq_common::config::environment_name;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_testkit::{Keys, Program, ports};
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

use super::elections::in_sync;
use super::{LONG, WAIT};

/// The first byte of a TLS record that reports an error.
const ALERT: u8 = 21;

/// Writes an authority, and a certificate that it signs. Returns the settings of a browser that trusts the authority.
fn make_certificates(folder: &Path) -> Arc<rustls::ClientConfig> {
    let mut params = CertificateParams::new([]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let cert = params.signed_by(&key, &authority).unwrap();
    for (name, pem) in [
        ("ca.pem", authority.pem()),
        ("cert.pem", cert.pem()),
        ("key.pem", key.serialize_pem()),
    ] {
        std::fs::write(folder.join(name), pem).unwrap();
    }
    let mut roots = rustls::RootCertStore::empty();
    roots.add(authority.der().clone()).unwrap();
    #[allow(
        deprecated,
        reason = "rustls 0.23.48 deprecates the builder that chooses ring"
    )]
    let browser = rustls::ClientConfig::builder().with_root_certificates(roots);
    Arc::new(browser.with_no_client_auth())
}

pub(super) fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(LONG)).unwrap();
    stream
}

/// What the server sends until it closes the connection.
pub(super) fn exchange(mut stream: impl Read + Write, request: &[u8]) -> Vec<u8> {
    stream.write_all(request).unwrap();
    let mut answer = Vec::new();
    if let Err(error) = stream.read_to_end(&mut answer) {
        assert_ne!(
            error.kind(),
            ErrorKind::WouldBlock,
            "it stays open: {answer:?}"
        );
    }
    answer
}

pub(super) fn get(path: &str) -> Vec<u8> {
    format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n").into_bytes()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_elected_cluster_works_with_tls_alone_and_survives_a_failover() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let browser = make_certificates(folder.path());
    let page = |port: u16, path: &str| {
        let tls = rustls::ClientConnection::new(browser.clone(), "127.0.0.1".try_into().unwrap());
        let stream = rustls::StreamOwned::new(tls.unwrap(), connect(port));
        String::from_utf8(exchange(stream, &get(path))).unwrap()
    };
    let tls_keys = [
        "tls.server.mode=enforcing".to_owned(),
        format!("tls.server.certPath={}", at("cert.pem").display()),
        format!("tls.server.keyPath={}", at("key.pem").display()),
        format!("tls.server.trustCertPath={}", at("ca.pem").display()),
        "tls.server.need.client.auth=require".to_owned(),
        "tls.server.authClient=true".to_owned(),
    ];
    std::fs::write(at("tls.conf"), tls_keys.join("\n")).unwrap();

    let mut metrics = Vec::new();
    let mut start = |program: &str, keys: Keys| {
        let port = ports::free(1);
        metrics.push(port);
        let keys = keys.with(&tls_keys).set("metricsExporterType", "PROM");
        Program::start(keys.set("metricsPromExporterPort", port).command(program))
    };
    let name_server_ports = [(); 3].map(|()| ports::free(1));
    let addresses = name_server_ports.map(|port| format!("127.0.0.1:{port}"));
    let name_servers = addresses.join(";");
    let _name_servers = [0, 1, 2].map(|id| {
        let keys = Keys::electing_name_server(&at(&format!("n{id}")), id, &addresses);
        start(env!("CARGO_BIN_EXE_mqnamesrv"), keys)
    });
    let broker_ports = [(); 3].map(|()| ports::for_broker());
    let mut brokers = [0, 1, 2].map(|id| {
        let keys = Keys::broker(&at(&format!("b{id}")))
            .with([
                "brokerName=b0",
                "brokerRole=SYNC_MASTER",
                "enableControllerMode=true",
                "minInSyncReplicas=2",
            ])
            .set("brokerId", id)
            .set("listenPort", broker_ports[id])
            .set("namesrvAddr", &name_servers);
        start(env!("CARGO_BIN_EXE_mqbroker"), keys)
    });
    let tls = ClientTls {
        enable: true,
        test_mode: false,
        auth_server: true,
        cert_path: Some(at("cert.pem")),
        key_path: Some(at("key.pem")),
        trust_cert_path: Some(at("ca.pem")),
        ..ClientTls::default()
    };
    let client = Client::builder().name_servers(&name_servers).tls(tls);
    let client = client
        .route_refresh(Duration::from_millis(200))
        .build()
        .await
        .unwrap();
    in_sync(&client, &name_servers, 3).await;

    let mqadmin = |words: &str| {
        let mut command = Process::new(env!("CARGO_BIN_EXE_mqadmin"));
        command.env_clear().current_dir(folder.path());
        command.args(words.split(' ')).args(["-n", &name_servers]);
        command
    };
    let succeeds = |mut command: Process| command.output().unwrap().status.success();
    WAIT.until("a topic", || {
        succeeds(mqadmin(
            "updateTopic -c DefaultCluster -t T -r 1 -w 1 --tls-config tls.conf",
        ))
    });
    let mut with_certificate = mqadmin("clusterList --tls-ca ca.pem");
    with_certificate.env(environment_name("tls.client.certPath"), "cert.pem");
    with_certificate.env(environment_name("tls.client.keyPath"), "key.pem");
    assert!(succeeds(with_certificate));
    assert!(
        !succeeds(mqadmin("clusterList --tls-ca ca.pem")),
        "it has no certificate"
    );
    assert!(!succeeds(mqadmin("clusterList")));
    let mut add = mqadmin("context add secure --tls-ca ca.pem");
    add.env(environment_name("tls.client.certPath"), "cert.pem");
    add.env(environment_name("tls.client.keyPath"), "key.pem");
    add.env("HOME", folder.path());
    assert!(succeeds(add));
    let mut elsewhere = Process::new(env!("CARGO_BIN_EXE_mqadmin"));
    elsewhere.env_clear().env("HOME", folder.path()).args([
        "broker",
        "list",
        "--context",
        "secure",
    ]);
    assert!(succeeds(elsewhere), "a context works in any folder");

    let producer = client.producer("P").build().await.unwrap();
    let send = async |number: u32| {
        let message = Message::new("T", "x").property("SequenceId", number.to_string());
        let is_copied = async || producer.send(message.clone()).await.is_ok();
        WAIT.until_async("a message on two brokers", is_copied)
            .await;
    };
    let consume = async |group: &str, filter: Filter, wanted: &[&str]| {
        let seen = Arc::new(Mutex::new(std::collections::BTreeSet::new()));
        let log = seen.clone();
        let consumer = client
            .push_consumer(group)
            .receiving(group == "receiving")
            .subscribe("T", filter)
            .start_from(StartFrom::Beginning);
        let consumer = consumer.run(move |message| {
            log.lock()
                .insert(message.property("SequenceId").unwrap().to_owned());
            async {}
        });
        let consumer = consumer.await.unwrap();
        WAIT.until_async(group, async || seen.lock().iter().eq(wanted))
            .await;
        _ = consumer.stop().await;
    };
    // The filter `sequence_id.wat` drops 11 and keeps 12.
    send(11).await;
    send(12).await;

    let filter_port = ports::free(1);
    // In debug builds filters are slow.
    let keys = Keys::filter_server(&brokers[0].address)
        .set("listenPort", filter_port)
        .with([
            "filterMessageTimeout=10000",
            "filterStartTimeout=10000",
            "filterBatchTimeout=10000",
        ]);
    let _filter_server = start(env!("CARGO_BIN_EXE_mqfiltersrv"), keys);
    let module = include_str!("../../filtersrv/examples/sequence_id.wat");
    consume("filtered", Filter::wasm(module), &["12"]).await;
    std::fs::write(at("third.wat"), module).unwrap();
    for words in [
        "filter deploy third third.wat",
        "filter attach third -g attached -t T",
    ] {
        assert!(succeeds(mqadmin(&format!("{words} --tls-config tls.conf"))));
    }
    consume("attached", Filter::all(), &["12"]).await;
    consume("receiving", Filter::all(), &["11", "12"]).await;

    let console_port = ports::free(1);
    let mut console = Program::spawn(mqadmin(&format!(
        "console --port {console_port} --tls-config tls.conf"
    )));
    console.wait_for_line("https://");
    WAIT.until("the console shows the master", || {
        page(console_port, "/").contains(&brokers[0].address)
    });
    for port in &metrics {
        WAIT.until("each role is ready", || {
            page(*port, "/readyz").starts_with("HTTP/1.1 200")
        });
        assert!(page(*port, "/metrics").contains("# TYPE"));
    }

    // A broker also listens two ports below its own for VIP clients, and one above for slaves.
    let of_brokers = broker_ports
        .iter()
        .flat_map(|port| [port - 2, *port, port + 1]);
    let others = [
        &name_server_ports[..],
        &metrics,
        &[filter_port, console_port],
    ]
    .concat();
    let frame = Command::request(request::GET_BROKER_RUNTIME_INFO).to_frame();
    for port in of_brokers.chain(others) {
        // No port may answer plain text with more than a TLS alert, whose version begins with 3. The eight zeros are
        // how a slave of RocketMQ asks for the log.
        for request in [&frame[..], &get("/healthz"), &[0; 8]] {
            let answer = exchange(connect(port), request);
            assert!(
                matches!(answer[..], [] | [ALERT, 3, ..]),
                "{port}: {answer:?}"
            );
        }
    }

    in_sync(&client, &name_servers, 3).await;
    brokers[0].kill();
    send(13).await;
    consume("after", Filter::all(), &["11", "12", "13"]).await;
    brokers[0].start_again();
    in_sync(&client, &name_servers, 3).await;
    client.shutdown().await;
}
