//! A consumer stops once, every caller waits for that, and no handler outlives it.

use futures_util::FutureExt;
use futures_util::future::join_all;
use minimq_client::{ConsumerState, Error, StreamExt};
use tokio::time::timeout;

use crate::support::applications::reading;
use crate::support::jobs::Jobs;
use crate::support::kinds::{Kind, Member};
use crate::support::scene::{LONG, SHORT, Scene};
use crate::support::{WAIT, ends};

#[tokio::test(flavor = "multi_thread")]
async fn stop_leaves_the_last_poll() {
    let scene = Scene::start(1, 0..3).await;
    let poll_twice = async || {
        let consumer = scene.polling().await.start().await.unwrap();
        for _ in 0..2 {
            assert_eq!(consumer.poll(WAIT.0).await.unwrap().len(), 1);
        }
        consumer
    };
    poll_twice().await.stop().await.unwrap();
    assert_eq!(scene.committed().await, 1);
    poll_twice().await.stop().await.unwrap();
    assert_eq!(scene.committed().await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_waits_for_a_poll_in_work() {
    let scene = Scene::start(1, 0..2).await;
    let consumer = scene.polling().await.drain(LONG).start().await.unwrap();
    let in_work = consumer.poll(WAIT.0).await.unwrap();
    let mut stop = consumer.stop().boxed();
    timeout(5 * SHORT, &mut stop).await.unwrap_err();
    assert!(matches!(consumer.poll(WAIT.0).await, Err(Error::Closed)));
    ends(stop).await.unwrap();
    assert_eq!((in_work.len(), scene.committed().await), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_waits_for_a_streamed_message_in_work() {
    let scene = Scene::start(1, 0..2).await;
    let consumer = scene.polling().await.drain(LONG).start().await.unwrap();
    let mut messages = consumer.messages();
    let in_work = messages.next().await.unwrap();
    let dropped = messages.next().await.unwrap();
    let mut stop = consumer.stop().boxed();
    timeout(5 * SHORT, &mut stop).await.unwrap_err();
    in_work.ack();
    drop(dropped);
    ends(stop).await.unwrap();
    assert_eq!(scene.committed().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_waits_for_a_received_message_in_work() {
    let scene = Scene::start(1, 0..1).await;
    let builder = scene.receiving().await.renew(true).drain(LONG);
    let receiver = builder.start().await.unwrap();
    let in_work = receiver.receive(1, WAIT.0).await.unwrap();
    let mut stop = receiver.stop().boxed();
    timeout(5 * SHORT, &mut stop).await.unwrap_err();
    receiver.ack_all(&in_work).await.unwrap();
    ends(stop).await.unwrap();
    assert_eq!(scene.committed().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_caller_waits_for_the_handlers() {
    let (scene, jobs) = (Scene::start(1, 0..2).await, Jobs::default());
    let client = scene.cluster.client().await;
    let builder = reading(&client, "G", "T").drain(LONG);
    let consumer = builder.run(jobs.holding(|_| true)).await.unwrap();
    jobs.until_running(2).await;
    let mut callers = [
        consumer.stop().map(Result::unwrap).boxed(),
        consumer.stop().map(Result::unwrap).boxed(),
        client.shutdown().boxed(),
    ];
    for caller in &mut callers {
        timeout(SHORT, caller).await.unwrap_err();
    }
    assert_eq!(consumer.status().state, ConsumerState::Stopping);
    jobs.release();
    ends(join_all(callers)).await;
    assert_eq!(scene.committed().await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_stop_goes_on() {
    let (scene, jobs) = (Scene::start(1, 0..2).await, Jobs::default());
    let builder = scene.pushing().await.commit_every(LONG);
    let consumer = builder.run(jobs.holding(|_| true)).await.unwrap();
    jobs.until_running(2).await;
    assert!(consumer.stop().now_or_never().is_none());
    jobs.release();
    ends(consumer.events().count()).await;
    assert_eq!(scene.committed().await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_are_cancelled_after_the_drain_and_their_messages_come_again() {
    let check = async |kind| {
        let (scene, jobs) = (Scene::start(1, 0..1).await, Jobs::default());
        let start = async || {
            let builder = scene
                .pushing()
                .await
                .drain(SHORT)
                .receiving(matches!(kind, Kind::PushReceiving));
            match kind {
                Kind::Ordered => builder.run_ordered(jobs.holding(|_| true)).await.unwrap(),
                _ => builder.run(jobs.holding(|_| true)).await.unwrap(),
            }
        };
        let first = start().await;
        jobs.until_running(1).await;
        ends(first.stop()).await.unwrap();
        assert_eq!(jobs.running(), 0, "{kind:?}");
        jobs.release();
        let _second = start().await;
        jobs.done.gets(0..1).await;
    };
    join_all([Kind::Push, Kind::Ordered, Kind::PushReceiving].map(check)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn run_until_ends_with_its_signal_or_with_another_stop() {
    let scene = Scene::start(1, 0..0).await;
    for member in Member::of_each_kind(&scene.client).await {
        let mut without_signal = Box::pin(member.run_until(std::future::pending::<()>()));
        assert!((&mut without_signal).now_or_never().is_none());
        member.ready().await.unwrap();
        ends(member.run_until(async {})).await.unwrap();
        assert_eq!(member.status().state, ConsumerState::Stopped);
        ends(without_signal).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_consumer_stops_without_its_broker_and_loses_no_commit() {
    let (mut scene, jobs) = (Scene::start(2, 0..1).await, Jobs::default());
    let builder = scene.pushing().await.commit_every(SHORT);
    let consumer = builder.run(jobs.holding(|_| false)).await.unwrap();
    // The commits of another group show that the consumer has been idle for several periods.
    scene.cluster.topic("Ticks", 1).await;
    let ticks = minimq_client::MessageQueue::new("Ticks", "broker-a", 0);
    let builder = reading(&scene.client, "Ticking", "Ticks").commit_every(5 * SHORT);
    let _ticking = builder.run(async |_| ()).await.unwrap();
    WAIT.until_async("the commit", async || scene.committed().await == 1)
        .await;
    for tick in 1..=5 {
        scene.send_to(&ticks, "tick".to_owned()).await;
        let admin = scene.client.admin();
        WAIT.until_async("a period", async || {
            admin.consumer_offset("Ticking", &ticks).await.unwrap() == Some(tick)
        })
        .await;
    }
    scene.cluster.stop_broker().await;
    consumer.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_has_consumed_nothing_loses_no_commit() {
    let mut scene = Scene::start(2, 0..0).await;
    let builder = scene.pushing().await.commit_every(LONG);
    let consumer = builder.run(async |_| ()).await.unwrap();
    consumer.ready().await.unwrap();
    scene.cluster.stop_broker().await;
    consumer.stop().await.unwrap();
}
