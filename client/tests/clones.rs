//! Each clone of a polling consumer answers for its own messages.

use minimq_client::PullConsumer;

use crate::support::WAIT;
use crate::support::scene::Scene;

async fn next_offset(consumer: &PullConsumer) -> i64 {
    consumer.poll(WAIT.0).await.unwrap()[0].queue_offset()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_does_not_commit_what_another_still_has() {
    for auto_commit in [true, false] {
        let scene = Scene::start(1, 0..3).await;
        let builder = scene.polling().await.auto_commit(auto_commit);
        let slow = builder.start().await.unwrap();
        let quick = slow.clone();
        assert_eq!(next_offset(&slow).await, 0);
        assert_eq!(next_offset(&quick).await, 1);
        assert_eq!(next_offset(&quick).await, 2);
        quick.commit().await.unwrap();
        assert_eq!(scene.committed().await, 0);
        slow.commit().await.unwrap();
        assert_eq!(scene.committed().await, 3);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_messages_of_a_dropped_clone_go_to_another() {
    let scene = Scene::start(1, 0..1).await;
    let consumer = scene.polling().await.start().await.unwrap();
    assert_eq!(next_offset(&consumer.clone()).await, 0);
    assert_eq!(next_offset(&consumer).await, 0);
    consumer.commit().await.unwrap();
    assert_eq!(scene.committed().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_that_has_never_polled_commits_no_message_in_work() {
    let scene = Scene::start(1, 0..1).await;
    let worker = scene.polling().await.start().await.unwrap();
    assert_eq!(next_offset(&worker).await, 0);
    worker.clone().commit().await.unwrap();
    assert_eq!(scene.committed().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_clone_does_not_commit_the_poll_of_a_dropped_one() {
    let scene = Scene::start(1, 0..2).await;
    let consumer = scene.polling().await.start().await.unwrap();
    let _in_work = consumer.clone().poll(WAIT.0).await.unwrap();
    assert_eq!(next_offset(&consumer.clone()).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_replaces_a_failed_one_gets_its_messages() {
    let scene = Scene::start(1, 0..2).await;
    let consumer = scene.polling().await.start().await.unwrap();
    for _ in 0..3 {
        assert_eq!(next_offset(&consumer.clone()).await, 0);
    }
}
