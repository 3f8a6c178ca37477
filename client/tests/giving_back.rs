//! A receiver gives back the messages that no call waits for.

use std::time::Duration;

use tokio::time::timeout;

use crate::support::proxy::Fault;
use crate::support::scene::{LONG, SHORT, Scene};
use crate::support::{Cluster, WAIT, ends};

async fn until_none_is_in_flight(scene: &Scene) {
    WAIT.until_async("the rest is given back", async || {
        let queues = scene.client.admin().received_queues("G").await.unwrap();
        queues.iter().all(|queue| queue.in_flight == 0)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_answer_to_a_cancelled_call_goes_to_another_member_without_an_attempt() {
    let scene = Scene::start(1, 0..0).await;
    let start = async || {
        scene
            .receiving()
            .await
            .max_retries(0)
            .start()
            .await
            .unwrap()
    };
    let first = start().await;
    ends(first.ready()).await.unwrap();
    timeout(SHORT, first.receive(1, LONG)).await.unwrap_err();
    scene.send(0..1).await;
    WAIT.until_async("the first member gets it", async || {
        first.figures().await.received == 1
    })
    .await;
    let messages = start().await.receive(1, WAIT.0).await.unwrap();
    assert_eq!(messages[0].attempts(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_receiver_serves_both_brokers_and_loses_no_attempt() {
    const EACH: usize = 8;
    let (mut cluster, proxy) = Cluster::start_behind_proxy().await;
    let _second = cluster.start_second_broker_behind_proxy().await;
    let scene = Scene::on(cluster, 1).await;
    scene.send(0..2 * EACH).await;
    let receiver = scene
        .receiving()
        .await
        .max_retries(0)
        .start()
        .await
        .unwrap();
    proxy.set(Fault::Delay(Duration::from_millis(20)));
    let mut brokers = Vec::new();
    for _ in 0..2 * EACH {
        let message = receiver.receive(1, WAIT.0).await.unwrap().remove(0);
        assert_eq!(message.attempts(), 0);
        brokers.push(message.queue().broker_name.clone());
        message.ack().await.unwrap();
        until_none_is_in_flight(&scene).await;
    }
    assert!(
        brokers[..EACH].iter().any(|broker| *broker != brokers[0]),
        "{brokers:?}"
    );
}
