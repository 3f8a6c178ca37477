//! A consumer's limits of bytes, handlers and time hold, at any value.

use std::time::Duration;

use minimq_client::PushConsumerBuilder;

use crate::support::applications::{reading, writing};
use crate::support::jobs::Jobs;
use crate::support::kinds::Kind;
use crate::support::scene::{SHORT, Scene, queue};
use crate::support::{Seen, WAIT, ends};

const BODY: usize = 50_000;
const BUDGET: usize = 4 * BODY;

/// The producer compresses it to almost nothing.
fn large_body(number: i32) -> String {
    format!("{number:05}").repeat(BODY / 5)
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_bodies_of_all_queues_share_one_budget() {
    let scene = Scene::start(8, 0..0).await;
    for number in 0..32 {
        scene.send_to(&queue(number % 8), large_body(number)).await;
    }
    for (group, is_receiving) in [("pulling", false), ("receiving", true)] {
        let jobs = Jobs::default();
        let builder = reading(&scene.client, group, "T")
            .receiving(is_receiving)
            .max_held_bytes(BUDGET)
            .max_retries(0);
        let consumer = builder.run(jobs.holding(|_| true)).await.unwrap();
        ends(consumer.ready()).await.unwrap();
        jobs.until_running(2).await;
        let held = consumer.status().held_bytes;
        assert!((BODY..=BUDGET + BODY).contains(&held), "{group}: {held}");
        jobs.release();
        WAIT.until_async("all are handled and freed", async || {
            jobs.done.len() == 32 && consumer.status().held_bytes == 0
        })
        .await;
        assert!(
            jobs.peak() * BODY <= BUDGET + BODY,
            "{group}: {}",
            jobs.peak()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_unpacks_only_what_fits() {
    let scene = Scene::start(1, 0..0).await;
    for number in 0..12 {
        scene.send_to(&queue(0), large_body(number)).await;
    }
    let builder = scene.receiving().await.max_held_bytes(BUDGET);
    let (receiver, mut count) = (builder.start().await.unwrap(), 0);
    while count < 12 {
        let messages = receiver.receive(32, WAIT.0).await.unwrap();
        assert!((1..=BUDGET / BODY + 1).contains(&messages.len()));
        assert!(messages.iter().all(|message| message.attempts() == 0));
        receiver.ack_all(&messages).await.unwrap();
        count += messages.len();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_queue_leaves_room_for_the_others() {
    let (scene, jobs) = (Scene::start(2, 0..0).await, Jobs::default());
    for number in 0..8 {
        scene.send_to(&queue(0), large_body(number)).await;
    }
    let builder = scene.pushing().await.max_held_bytes(BUDGET);
    let handler = jobs.holding(|message| message.queue().queue_id == 0);
    let _consumer = builder.run(handler).await.unwrap();
    jobs.until_running(1).await;
    for number in 0..8 {
        scene.send_to(&queue(1), large_body(number)).await;
    }
    WAIT.until_async("the other queue is consumed", async || jobs.done.len() == 8)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrency_limits_ordered_handlers() {
    let (scene, jobs) = (Scene::start(8, 0..8).await, Jobs::default());
    let builder = scene.pushing().await.concurrency(2);
    let consumer = builder.run_ordered(jobs.holding(|_| true)).await.unwrap();
    WAIT.until_async("all are pulled", async || consumer.unfinished() == 8)
        .await;
    jobs.until_running(2).await;
    jobs.release();
    jobs.done.gets(0..8).await;
    assert_eq!(jobs.peak(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordered_handler_times_out_and_gets_the_same_message_again() {
    let (scene, jobs) = (Scene::start(1, 0..2).await, Jobs::default());
    let builder = scene
        .pushing()
        .await
        .handler_timeout(SHORT)
        .suspend_for(Duration::ZERO);
    let _consumer = builder.run_ordered(jobs.holding(|_| true)).await.unwrap();
    WAIT.until_async("it comes again", async || jobs.begun.doubles() > 0)
        .await;
    assert_eq!(jobs.begun.bodies(), ["0"]);
    jobs.release();
    jobs.done.gets(0..2).await;
    assert_eq!(jobs.peak(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lowest_and_highest_settings_work() {
    fn with_times(builder: PushConsumerBuilder, time: Duration) -> PushConsumerBuilder {
        builder
            .commit_every(time)
            .rebalance_every(time)
            .pull_hold(time)
            .drain(time)
            .suspend_for(time)
    }
    let lowest = |builder| {
        with_times(builder, Duration::ZERO)
            .max_held_bytes(1)
            .max_held_messages(1)
            .max_span(0)
            .pull_batch(1)
            .concurrency(1)
            .max_retries(i32::MIN)
    };
    let highest = |builder| {
        with_times(builder, Duration::MAX)
            .handler_timeout(Duration::MAX)
            .pull_pause(Duration::MAX)
            .max_held_bytes(usize::MAX)
            .max_span(i64::MAX)
            .concurrency(65_535)
            .max_retries(i32::MAX)
    };
    let scene = Scene::start(2, 0..6).await;
    for (number, settings) in [lowest, highest].into_iter().enumerate() {
        for kind in [Kind::Push, Kind::Ordered, Kind::PushReceiving] {
            let (seen, group) = (Seen::default(), format!("{kind:?}{number}"));
            let builder = settings(reading(&scene.client, &group, "T"))
                .receiving(matches!(kind, Kind::PushReceiving));
            let consumer = match kind {
                Kind::Ordered => builder.run_ordered(writing(&seen)).await.unwrap(),
                _ => builder.run(writing(&seen)).await.unwrap(),
            };
            WAIT.until_async(&group, async || seen.len() == 6).await;
            ends(consumer.stop()).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_and_a_receive_may_wait_for_ever() {
    let scene = Scene::start(1, 0..1).await;
    let consumer = scene
        .polling()
        .await
        .max_polled(usize::MAX)
        .start()
        .await
        .unwrap();
    assert_eq!(ends(consumer.poll(Duration::MAX)).await.unwrap().len(), 1);
    consumer.stop().await.unwrap();
    let receiver = scene.receiving().await.start().await.unwrap();
    let messages = ends(receiver.receive(usize::MAX, Duration::MAX)).await;
    assert_eq!(messages.unwrap().len(), 1);
}
