//! A proxy in the process of its brokers, and the health of one that reaches no broker.

use std::net::SocketAddr;
use std::time::Duration;

use minimq::{ClusterBuilder, Ports, Role};
use minimq_proxy::code::*;
use minimq_proxy::{Host, Proxy, Timings};
use minimq_remoting::address::reserve;
use minimq_test_servers::{LocalBroker, LocalCluster};
use minimq_testkit::{Keys, Program, ports};
use rustix::process::Signal;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};

use super::programs::MQPROXY;
use super::sdk::*;
use super::{WAIT, cluster, start};
use crate::metrics::{monitored, readiness};
use crate::mqadmin::support::{Lab, finish, tool};

/// Brokers advertise this address, and listen only on 127.0.0.1.
const OUTSIDE: &str = "127.0.0.2";

/// Connections to this port of the outside address are refused while the socket lives.
fn block_outside_port(port: u16) -> TcpSocket {
    reserve(SocketAddr::new(OUTSIDE.parse().unwrap(), port)).unwrap()
}

/// A cluster whose broker cannot be reached at the address that it advertises.
fn in_container() -> (ClusterBuilder, TcpSocket) {
    let base = ports::free(16);
    let broker_port = base + 10;
    (
        cluster().ports(Ports::From(base)).set("brokerIP1", OUTSIDE),
        block_outside_port(broker_port),
    )
}

/// `mqbroker --enable-proxy` with an address that cannot be reached.
struct Container {
    program: Program,
    broker: String,
    proxy: String,
    metrics: String,
    _outside: TcpSocket,
}

impl Container {
    fn start(local: &LocalCluster, store: &str, keys: &[&str]) -> Self {
        let proxy = ports::free(5);
        let port = proxy + 3;
        let outside = block_outside_port(port);
        let (own, metrics) = monitored(Keys::broker(&local.folder().join(store)));
        let own = own
            .set("namesrvAddr", &local.name_servers()[0])
            .set("brokerIP1", OUTSIDE)
            .set("listenPort", port)
            .set("grpcServerPort", proxy)
            .set("grpcDrainMillis", 0);
        let mut command = own.with(keys).command(env!("CARGO_BIN_EXE_mqbroker"));
        command.arg("--enable-proxy");
        Self {
            program: Program::start(command),
            broker: format!("127.0.0.1:{port}"),
            proxy: format!("127.0.0.1:{proxy}"),
            metrics,
            _outside: outside,
        }
    }

    fn admin(&self, line: &str) {
        let run = finish(
            tool()
                .args(line.split(' '))
                .args(["-b", &self.broker])
                .env("MINIMQ_ACCESS_KEY", "operator")
                .env("MINIMQ_SECRET_KEY", "the-secret"),
        );
        assert_eq!(run.status, 0, "{line}: {run:?}");
    }

    /// A client whose address a balancer names.
    async fn client_at(&self, ip: &str) -> Sdk {
        let mut socket = TcpStream::connect(&self.proxy).await.unwrap();
        let header = format!("PROXY TCP4 {ip} 127.0.0.1 4000 8081\r\n");
        socket.write_all(header.as_bytes()).await.unwrap();
        Sdk::over(socket, ip).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_serves_without_its_outside_address_while_its_broker_runs() {
    let (builder, _outside) = in_container();
    let (lab, sdk) = start(builder).await;
    sdk.send(message("T", vec![7; 1 << 20])).await;
    lab.cluster.stop_role(Role::Broker(0)).await.unwrap();
    let refused = sdk
        .with("grpc-timeout", "300m")
        .try_send(&[message("T", "refused")])
        .await;
    assert_ne!(refused.status.unwrap().code, OK);
    lab.cluster.start_role(Role::Broker(0)).await.unwrap();
    sdk.send(message("T", vec![7; 1 << 20])).await;
    for got in sdk.receive(&receive_request("G", "T"), 2).await {
        assert!(got.body == vec![7; 1 << 20]);
        is_ok(&sdk.ack("G", &got).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proxy_follows_a_port_that_is_mapped_after_the_start() {
    let local = LocalCluster::start(1);
    let container = Container::start(&local, "store", &[]);
    let mapped = ports::free(1);
    let _outside = block_outside_port(mapped);
    container.admin(&format!("updateBrokerConfig -k listenPort -v {mapped}"));
    let sdk = Sdk::connect(&container.proxy, "one").await;
    sdk.send(message("T", "x")).await;
    sdk.receive(&receive_request("G", "T"), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_and_the_audit_log_see_the_address_of_the_client() {
    let local = LocalCluster::start(1);
    let keys = [
        "authenticationEnabled=true",
        "authorizationEnabled=true",
        r#"initAuthenticationUser={"username":"operator","password":"the-secret"}"#,
        "grpcProxyProtocolFrom=127.0.0.1",
    ];
    let mut container = Container::start(&local, "store", &keys);
    super::network::serving(&container.client_at("192.0.2.1").await).await;
    container.admin("createUser -u seller -p the-secret");
    container.admin(
        "createAcl -s User:seller -r Topic:T -a Pub -d Allow --sourceIp 127.0.0.1,192.0.2.7",
    );
    for (ip, code) in [("192.0.2.7", OK), ("192.0.2.8", UNAUTHORIZED)] {
        let seller = container.client_at(ip).await.signed("seller", "the-secret");
        is(
            &seller.try_send(&[message("T", "x")]).await.status,
            code,
            "",
        );
    }
    container.program.stop();
    let log = container.program.log() + &container.program.output();
    // The proxy's own probes of the broker are not audited as refusals.
    let refusals: Vec<_> = log
        .lines()
        .filter(|line| line.contains("audit: refused"))
        .collect();
    assert!(
        matches!(refusals[..], [line] if line.contains("192.0.2.8")),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_count_towards_the_connections_of_the_broker() {
    let (builder, _outside) = in_container();
    let (_lab, first) = start(builder.set("maxConnections", "2")).await;
    super::network::serving(&first).await;
    first.send(message("T", "x")).await;
    let second = first
        .with("x-mq-client-id", "second")
        .with("grpc-timeout", "300m");
    WAIT.until_async("the broker's limit", async || {
        let status = second.try_send(&[message("T", "x")]).await.status.unwrap();
        assert_ne!(status.code, OK);
        status.message.contains("(maxConnections)")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_follow_the_master_to_another_process_and_back() {
    let local = LocalCluster::start(1);
    let members = [
        ("a", "brokerId=0", "brokerRole=ASYNC_MASTER"),
        ("b", "brokerId=1", "brokerRole=SLAVE"),
    ]
    .map(|(store, id, role)| Container::start(&local, store, &["brokerIP1=127.0.0.1", id, role]));
    let sdk = Sdk::connect(&members[0].proxy, "one").await;
    sdk.send(message("T", "first")).await;
    for master in members.iter().rev() {
        let line = format!(
            "electMaster -n {} -b {}",
            local.name_servers()[0],
            master.broker
        );
        WAIT.until("the handover", || {
            finish(tool().args(line.split(' '))).status == 0
        });
        sdk.send(message("T", master.broker.clone())).await;
    }
    for got in sdk.receive(&receive_request("G", "T"), 3).await {
        assert!(
            got.body == "first" || got.body == system(&got).store_host,
            "{got:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_reaches_no_broker_says_so_until_it_reaches_one() {
    let (builder, _outside) = in_container();
    let lab = Lab {
        cluster: builder.without_proxy().start().await.unwrap(),
    };
    let named = |keys: Keys| keys.set("namesrvAddr", lab.cluster.name_server());
    let (keys, metrics) = monitored(named(Keys::proxy()));
    let proxy = Program::start(keys.command(MQPROXY));
    assert_eq!(readiness(&metrics, 503, OUTSIDE).await, 0.0);
    proxy.wait_for_output("the proxy reaches no broker");
    WAIT.until("the finding", || {
        lab.line("cluster health")
            .out
            .contains("the proxy reaches no broker")
    });
    let folder = tempfile::tempdir().unwrap();
    let _other =
        LocalBroker::start(named(Keys::broker(folder.path())).set("brokerName", "other")).await;
    assert_eq!(readiness(&metrics, 200, "").await, 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_demands_tls_is_not_reached_without_it() {
    let local = LocalCluster::start(1);
    let named = |keys: Keys| keys.set("namesrvAddr", &local.name_servers()[0]);
    let _broker = LocalBroker::start(
        named(Keys::broker(&local.folder().join("store")))
            .with(["tls.server.mode=enforcing", "tls.client.authServer=false"]),
    )
    .await;
    let (keys, metrics) = monitored(named(Keys::proxy()));
    let _proxy = Program::start(keys.command(MQPROXY));
    readiness(&metrics, 503, "the proxy reaches no broker").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slave_says_that_its_proxy_reaches_no_master() {
    let local = LocalCluster::start(1);
    let start = |store, keys| Container::start(&local, store, keys);
    let master = start("master", &["brokerIP2=127.0.0.1"][..]);
    let slave = start("slave", &["brokerId=1", "brokerRole=SLAVE"]);
    assert_eq!(
        readiness(&slave.metrics, 200, "the proxy reaches no broker").await,
        0.0
    );
    assert_eq!(readiness(&master.metrics, 200, "ok").await, 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_is_unready_while_its_proxy_drains() {
    let local = LocalCluster::start(1);
    let mut container = Container::start(&local, "store", &["grpcDrainMillis=600000"]);
    readiness(&container.metrics, 200, "ok").await;
    container.program.signal(Signal::TERM);
    readiness(&container.metrics, 503, "the proxy is stopping").await;
    let sdk = Sdk::connect(&container.proxy, "one").await;
    sdk.send(message("T", "still served")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_reaches_only_some_masters_serves_and_says_so() {
    let local = LocalCluster::start(1);
    let name_server = &local.name_servers()[0];
    let mut container = Container::start(&local, "store", &[]);
    let named = |keys: Keys| keys.set("namesrvAddr", name_server);
    let folder = tempfile::tempdir().unwrap();
    let _other =
        LocalBroker::start(named(Keys::broker(folder.path())).set("brokerName", "other")).await;
    let often = Duration::from_millis(100);
    let timings = Timings {
        route_refresh: often,
        report_interval: often,
        ..Timings::default()
    };
    let proxy =
        Proxy::start_embedded(&named(Keys::proxy()).config(), timings, &Host::default()).unwrap();
    let finding = format!("does not reach the master at {OUTSIDE}");
    let is_found = || {
        finish(tool().args(["cluster", "health", "-n", name_server]))
            .out
            .contains(&finding)
    };
    WAIT.until("the finding", is_found);
    super::network::serving(&Sdk::connect(&proxy.local_addr().to_string(), "one").await).await;
    container.program.stop();
    WAIT.until("the end of the finding", || !is_found());
}
