//! What RocketMQ's classic clients get at the gateways of nodes.
#![cfg(feature = "proxy")]

use std::io::{ErrorKind, Read, Write};
use std::time::Duration;

use minimq_client::ClientTls;
use minimq_protocol::Command as Request;
use minimq_protocol::body::TopicRouteData;
use minimq_protocol::code::{request, response};
use minimq_remoting::{ClientConfig, RequestSigner};
use minimq_testkit::Signal;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn the_route_and_the_companys_certificate_stay_when_the_master_stops() {
    let mut machines = Machines::new(3);
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(
        machines.path("own.pem"),
        own.cert.pem() + &own.signing_key.serialize_pem(),
    )
    .unwrap();
    machines.start_all(
        &[0, 1, 2],
        "--key cluster.key --advertise localhost:1 --proxy-cert own.pem --proxy-key own.pem",
    );
    machines.ok("topic create T --queues 1");
    machines.ok("user create shop --password secret123");
    machines.ok("user grant shop Pub Topic:T");
    let master = machines.master();
    let slave = (master + 1) % 3;
    let gateway = format!("localhost:{}", machines.ports[slave] + PROXY_OFFSET);
    let tls = ClientTls {
        enable: true,
        test_mode: false,
        auth_server: true,
        trust_cert_path: Some(machines.path("own.pem")),
        ..ClientTls::default()
    };
    let client = minimq_remoting::Client::new(ClientConfig {
        tls,
        ..ClientConfig::default()
    })
    .unwrap();
    // Like a stock client, this repeats a request whose connection was reset.
    let call = async |request: &Request| match client.call(&gateway, request.clone(), WAIT.0).await
    {
        Ok(answer) => answer,
        Err(_) => client
            .call(&gateway, request.clone(), WAIT.0)
            .await
            .unwrap(),
    };
    let mut send = crate::proxy::gateway::send();
    assert_eq!(call(&send).await.code, response::NO_PERMISSION);
    Credentials::new("shop", "secret123").sign(&mut send);

    machines.node(master).signal(Signal::TERM);
    WAIT.until_async("the master has stopped", async || {
        let has_stopped = !machines.node(master).is_running();
        let answer = call(&send).await;
        assert_eq!(answer.code, response::SUCCESS, "{answer:?}");
        has_stopped
    })
    .await;
    let answer =
        call(&Request::request(request::GET_ROUTEINFO_BY_TOPIC).with_ext("topic", "T")).await;
    let route = TopicRouteData::from_json(&answer.body).unwrap();
    assert_eq!(
        route.broker_datas[0].broker_addrs,
        [(0, "localhost:1".to_owned())].into()
    );

    machines.ok("broker alter broker-a --set remotingAccessAddr=localhost:2");
    assert_says(&machines.run("cluster health").out, &["remotingAccessAddr"]);
}

/// The HTTP status of the check that a load balancer makes.
pub(super) fn serving_status(address: &str) -> String {
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    stream.write_all(b"GET /servingz HTTP/1.0\r\n\r\n").unwrap();
    let status_at = "HTTP/1.0 ".len();
    std::io::read_to_string(stream).unwrap()[status_at..status_at + 3].to_owned()
}

#[test]
#[ignore = "time is its subject, so it runs alone; .ci/run runs it"]
fn a_node_that_is_cut_off_fails_the_balancers_check_and_ends_its_connections() {
    minimq_testkit::turn::take_alone();
    let mut machines = Machines::new(3);
    let options = "--key cluster.key --set tls.server.mode=permissive";
    machines.start_all(&[0, 1, 2], options);
    let master = machines.master();
    for lonely in [master, (master + 1) % 3] {
        let port = format!("127.0.0.1:{}", machines.ports[lonely] + PROXY_OFFSET);
        WAIT.until("it serves", || serving_status(&port) == "200");
        // A classic request, and the preface and empty settings with which a gRPC client begins.
        let requests = [
            &crate::proxy::gateway::route().to_frame()[..],
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0",
        ]
        .map(<[u8]>::to_vec);
        let clients = requests.map(|request| {
            let mut stream = std::net::TcpStream::connect(&port).unwrap();
            // Well before the proxy would end it for being silent.
            stream
                .set_read_timeout(Some(Duration::from_secs(25)))
                .unwrap();
            stream.write_all(&request).unwrap();
            stream
        });
        let others = [(lonely + 1) % 3, (lonely + 2) % 3];
        for other in others {
            machines.node(other).signal(Signal::STOP);
        }
        WAIT.until("it is cut off", || serving_status(&port) == "503");
        WAIT.until("it is not ready", || !machines.is_ready(lonely));
        // `WouldBlock` is the read timeout, so the node would have left the connection open.
        for mut client in clients {
            let end = client.read_to_end(&mut Vec::new());
            assert_ne!(
                end.map_err(|error| error.kind()),
                Err(ErrorKind::WouldBlock)
            );
        }
        for other in others {
            machines.node(other).signal(Signal::CONT);
        }
        WAIT.until("all are ready", || (0..3).all(|one| machines.is_ready(one)));
    }
}

#[test]
fn a_set_that_would_take_routes_from_classic_clients_is_named_at_its_start_and_gets_no_topic() {
    let mut machines = Machines::new(2);
    machines.start_all(&[0], "--key cluster.key --advertise localhost:1");
    machines.ok("topic create T --queues 1");
    let join = format!(
        "--key cluster.key --join {} --set brokerName=new",
        machines.address(0)
    );
    machines.start_all(&[1], &join);
    let conflict = [
        "reach broker-a at localhost:1",
        "new has no address",
        "--advertise",
    ];
    assert_says(&machines.node(1).log(), &conflict);
    let resize = format!(
        "topic resize T --sets broker-a,new --wait 3s -n {}",
        machines.address(0)
    );
    let alter = format!(
        "broker alter new -n {} --set remotingAccessAddr",
        machines.address(0)
    );
    assert_says(&machines.run(&resize).err, &conflict);
    machines.ok(&format!("{alter}=localhost:1"));
    assert_says(&machines.run(&resize).err, &["new has the same address"]);
    machines.ok(&format!("{alter}=localhost:2"));
    machines.ok(&resize);
}
