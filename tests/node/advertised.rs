//! What RocketMQ's classic clients get at the gateways of nodes.
#![cfg(feature = "proxy")]

use minimq_client::ClientTls;
use minimq_protocol::Command as Request;
use minimq_protocol::body::TopicRouteData;
use minimq_protocol::code::{request, response};
use minimq_remoting::{ClientConfig, RequestSigner};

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
    let gateway = format!("localhost:{}", machines.ports[slave] + 4);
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
    // As a stock client, it repeats a request that has crossed a reset.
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

    machines.node(master).signal(minimq_testkit::Signal::TERM);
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
