//! The retries that a group has left in its retry topic while it pulled.

use super::*;

impl Scene {
    /// G pulls these messages of a new topic, and gives them back.
    async fn give_back(&self, topic: &str, bodies: &[&str]) {
        self.broker.create_topic(topic, 1).await;
        for body in bodies {
            self.broker.send(topic, &[], body).await;
        }
        self.broker.broker.settle().await;
        for message in self.broker.messages(topic, 0).await {
            self.done(send_back(message.physical_offset())).await;
        }
        self.done(commit("G", topic, bodies.len() as i64)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_from_pulling_reach_the_requests_for_their_topics_and_count_as_lag() {
    let mut scene = Scene::with(&[], &[]).await;
    scene.give_back("A", &["a", "b"]).await;
    scene.give_back("B", &["c", "d"]).await;
    scene.retries_arrive(4).await;
    scene
        .broker
        .register_consumer("G", "B", ("TAG", "x"), 1)
        .await;
    assert_eq!(scene.lag().await, 4);

    let of_b = scene.of("B", &[("exp", "x"), ("expType", "TAG")]).await;
    assert_eq!(texts(&of_b), ["c1", "d1"]);
    assert_eq!(of_b[0].message.topic(), "B");
    scene.done(of_b[0].ack()).await;
    assert_eq!(scene.lag().await, 3);
    scene.broker = scene.broker.restart().await;
    assert_eq!(texts(&scene.of("T", &[]).await), NONE);
    let of_a = scene.of("A", &[]).await;
    assert_eq!(texts(&of_a), ["a1", "b1"]);
    scene.done(of_a[0].ack()).await;

    // Both come again, each for its own topic.
    scene
        .time
        .manual
        .set_ms(scene.broker.broker.clock.now_ms() + 1001);
    assert_eq!(texts(&scene.of("T", &[]).await), NONE);
    let again = scene.of("B", &[]).await;
    assert_eq!(texts(&again), ["d2"]);
    scene.done(again[0].ack()).await;
    assert_eq!(texts(&scene.of("A", &[]).await), ["b2"]);
    // A group that pulls again begins with what it has not acknowledged.
    assert_eq!(scene.broker.broker.offsets.get("G", RETRY, 0), Some(1));
    scene.done(commit("G", RETRY, 4)).await;
    scene
        .time
        .manual
        .set_ms(scene.broker.broker.clock.now_ms() + 1001);
    assert_eq!(
        (texts(&scene.of("A", &[]).await), scene.lag().await),
        (vec![], 0)
    );
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_order_the_retries_of_one_topic_do_not_hold_up_those_of_another() {
    let scene = Scene::with(&[], &[]).await;
    scene.group(r#""consumeMessageOrderly":true"#).await;
    scene.give_back("A", &["a"]).await;
    scene.give_back("B", &["b", "c"]).await;
    scene.retries_arrive(3).await;
    for (topic, wanted) in [("B", "b1"), ("B", "c1"), ("A", "a1")] {
        let next = scene.of(topic, &[]).await;
        assert_eq!(texts(&next), [wanted]);
        scene.done(next[0].ack()).await;
    }
    assert_eq!(scene.lag().await, 0);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_read_the_retry_topic_themselves_get_a_retry_once() {
    let scene = Scene::with(&[], &[]).await;
    scene.give_back("A", &["a"]).await;
    scene.retries_arrive(1).await;
    assert_eq!(texts(&scene.of("T", &[]).await), NONE);
    assert_eq!(
        scene
            .broker
            .heartbeat(&consumer("G", RETRY, ("TAG", "*"), 1))
            .await
            .code,
        0
    );
    assert_eq!(texts(&scene.of("A", &[]).await), NONE);
    assert_eq!(texts(&scene.of(RETRY, &[]).await), ["a1"]);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_of_a_topic_that_nobody_asks_for_counts_until_it_expires() {
    let scene = Scene::with(&RETENTION, &[]).await;
    scene.give_back("A", &["a"]).await;
    scene.retries_arrive(1).await;
    assert_eq!(
        (texts(&scene.of("T", &[]).await), scene.lag().await),
        (vec![], 1)
    );
    let written = end(&scene.broker);
    fill(&scene.broker).await;
    scene.time.manual.set_ms(scene.time.start + 4 * DAY);
    clean(&scene.broker, written).await;
    assert_eq!(
        (texts(&scene.of("T", &[]).await), scene.lag().await),
        (vec![], 0)
    );
    scene.broker.stop().await;
}
