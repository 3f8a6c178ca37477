//! Warnings in the broker's log about mistakes that would otherwise go unnoticed.

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_testkit::wait::until_async;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::support::{Harness, consumer, new_client, warnings};

async fn until_logged(parts: &[&str]) {
    until_async("the line in the log", async || {
        let lines = warnings().lock().unwrap();
        lines
            .iter()
            .any(|line| parts.iter().all(|part| line.contains(part)))
    })
    .await;
}

/// Connects from another address of this machine.
async fn from_elsewhere(broker: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    socket.connect(broker.parse().unwrap()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_id_used_at_two_addresses_is_logged() {
    let lines = warnings();
    let broker = Harness::start(&[]).await;
    let mut beat = consumer("Twins", "T", ("TAG", "*"), 1);
    beat.client_id = "twin-id".into();
    assert_eq!(broker.heartbeat(&beat).await.code, 0);
    // No warning if the client sends another heartbeat, or connects again from the same address.
    assert_eq!(broker.heartbeat(&beat).await.code, 0);
    let (again, _received) = new_client();
    let request = Command::request(request::HEART_BEAT).with_body(beat.to_wire());
    let answer = again.call(&broker.addr, request.clone(), super::support::TIMEOUT);
    assert_eq!(answer.await.unwrap().code, 0);
    let told = |line: &String| line.contains("twin-id") && line.contains("another address");
    assert!(!lines.lock().unwrap().iter().any(told));

    let mut elsewhere = from_elsewhere(&broker.addr).await;
    elsewhere.write_all(&request.to_frame()).await.unwrap();
    elsewhere.read_u32().await.unwrap();
    until_logged(&["twin-id", "Twins", "127.0.0.2", "another address"]).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_subscribe_differently_are_logged() {
    warnings();
    let broker = Harness::start(&[]).await;
    broker
        .register_consumer("Mixed", "T", ("TAG", "A"), 1)
        .await;
    let (second, _received) = new_client();
    let mut other = consumer("Mixed", "T", ("TAG", "B"), 2);
    other.client_id = "second".into();
    let request = Command::request(request::HEART_BEAT).with_body(other.to_wire());
    let answer = second.call(&broker.addr, request, super::support::TIMEOUT);
    assert_eq!(answer.await.unwrap().code, 0);
    until_logged(&["Mixed", "second", "subscribe differently"]).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_group_is_logged_only_when_a_member_subscribes_differently() {
    let lines = warnings();
    let broker = Harness::start(&[]).await;
    let of_topic = |number| consumer("Crowd", &format!("T{number}"), ("TAG", "*"), 1);
    let mut beat = of_topic(0);
    beat.consumer_data_set[0].subscription_data_set = (0..100)
        .flat_map(|number| of_topic(number).consumer_data_set)
        .flat_map(|group| group.subscription_data_set)
        .collect();
    assert_eq!(broker.heartbeat(&beat).await.code, 0);
    let members = Vec::from_iter((0..100).map(|_| new_client()));
    for (member, _) in &members {
        beat.consumer_data_set[0]
            .subscription_data_set
            .rotate_left(1);
        let request = Command::request(request::HEART_BEAT).with_body(beat.to_wire());
        let answer = member.call(&broker.addr, request, super::support::TIMEOUT);
        assert_eq!(answer.await.unwrap().code, 0);
    }
    let told = |line: &String| line.contains("Crowd");
    assert!(!lines.lock().unwrap().iter().any(told));
    beat.consumer_data_set[0].subscription_data_set.pop();
    assert_eq!(broker.heartbeat(&beat).await.code, 0);
    until_logged(&["Crowd", "subscribe differently"]).await;
    broker.stop().await;
}

/// After its start, the broker connects once to the address that it advertises to clients. The address may be a host
/// name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_advertised_address_that_does_not_answer_is_logged() {
    let lines = warnings();
    // The broker checks its address even without a name server.
    let nobody = "namesrvAddr=127.0.0.1:1";
    let good = Harness::start(&[nobody, "brokerIP1=localhost"]).await;
    assert!(good.broker.identity.address.starts_with("localhost:"));
    assert!(good.broker.identity.store_host.ip().is_loopback());
    let bad = Harness::start(&[nobody, "brokerIP1=127.0.0.2"]).await;
    let address = bad.broker.identity.address.clone();
    until_logged(&[&address, "does not answer", "brokerIP1"]).await;
    let good_address = good.broker.identity.address.clone();
    let wrong = |line: &String| line.contains(&good_address) && line.contains("brokerIP1");
    assert!(!lines.lock().unwrap().iter().any(wrong));
    good.stop().await;
    bad.stop().await;
}
