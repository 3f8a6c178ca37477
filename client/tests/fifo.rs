//! In pull mode, a handler that has not asked for order still gets a FIFO topic in order.

use std::sync::Arc;

use minimq_client::{Delivery, Outcome};
use minimq_protocol::body::TopicConfig;
use parking_lot::Mutex;

use crate::support::WAIT;
use crate::support::scene::{SHORT, Scene, queue};

const MESSAGES: i64 = 4;

async fn fifo_topic() -> Scene {
    let scene = Scene::start(1, 0..MESSAGES as usize).await;
    let config = TopicConfig {
        read_queue_nums: 1,
        write_queue_nums: 1,
        attributes: Some([("message.type".into(), "FIFO".into())].into()),
        ..TopicConfig::new(&queue(0).topic)
    };
    let (admin, broker) = (scene.client.admin(), scene.cluster.broker_addr());
    admin.create_topic(&broker, &config).await.unwrap();
    scene
}

/// Returns the offsets in each call of a handler that fails once, at offset 1.
async fn calls_with_batches_of(size: usize) -> Vec<Vec<i64>> {
    let scene = fifo_topic().await;
    let calls = Arc::new(Mutex::new(Vec::<Vec<i64>>::new()));
    let noted = calls.clone();
    let builder = scene.pushing().await.suspend_for(SHORT).commit_every(SHORT);
    let consumer = builder.run_batched(size, move |batch: Vec<Delivery>| {
        let offsets = Vec::from_iter(batch.iter().map(Delivery::queue_offset));
        let mut calls = noted.lock();
        let has_failed = calls.iter().any(|call| call.contains(&1));
        let outcomes = Vec::from_iter(offsets.iter().map(|offset| match offset {
            1 if !has_failed => Outcome::Retry,
            _ => Outcome::Done,
        }));
        calls.push(offsets);
        async { outcomes }
    });
    let _consumer = consumer.await.unwrap();
    WAIT.until_async("all are consumed", async || {
        scene.committed().await == MESSAGES
    })
    .await;
    calls.lock().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_message_overtakes_one_that_has_failed() {
    assert_eq!(calls_with_batches_of(1).await, [[0], [1], [1], [2], [3]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_comes_again_from_its_first_failure_on() {
    assert_eq!(calls_with_batches_of(3).await, [[0, 1, 2], [1, 2, 3]]);
}
