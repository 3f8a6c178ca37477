//! A paused group gets no further message, not even of those that its consumer has already pulled.

use std::time::Duration;

use minimq_client::{ConsumerState, ConsumerStatus, PushConsumer};
use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::code::{request, response};

use crate::support::applications::reading;
use crate::support::fake::{Fake, Reply};
use crate::support::jobs::Jobs;
use crate::support::scene::Scene;
use crate::support::{WAIT, time_until};

const ASK: i32 = request::GET_SUBSCRIPTIONGROUP_CONFIG;
const MESSAGES: usize = 20;
/// A buffer of this size is full after the first pull, so that no refused pull reveals the pause.
const HELD: usize = 4;

async fn allow_consuming(scene: &Scene, consume_enable: bool) {
    let group = SubscriptionGroupConfig {
        consume_enable,
        ..SubscriptionGroupConfig::new("G")
    };
    let (admin, broker) = (scene.client.admin(), scene.cluster.broker_addr());
    admin.create_group(&broker, &group).await.unwrap();
}

fn reports_pause(status: &ConsumerStatus) -> bool {
    status.problems.iter().any(|problem| {
        let text = problem.to_string();
        text.contains("topic T ") && text.contains("paused")
    })
}

async fn pause_and_resume(scene: &Scene, consumer: PushConsumer, jobs: Jobs) {
    jobs.until_running(1).await;
    allow_consuming(scene, false).await;
    WAIT.until_async("it knows", async || reports_pause(&consumer.status()))
        .await;
    jobs.release();
    WAIT.until_async("the running call is committed", async || {
        consumer.commit().await.unwrap();
        scene.committed().await > 0
    })
    .await;
    assert_eq!(jobs.begun.bodies(), ["0"]);

    allow_consuming(scene, true).await;
    jobs.done.gets(0..MESSAGES).await;
    assert_eq!(jobs.begun.doubles(), 0);
}

#[tokio::test]
async fn a_concurrent_handler_is_not_called_during_a_pause() {
    let (scene, jobs) = (Scene::start(1, 0..MESSAGES).await, Jobs::default());
    let builder = scene.pushing().await.max_held_messages(HELD).concurrency(1);
    let consumer = builder.run(jobs.holding(|_| true)).await.unwrap();
    pause_and_resume(&scene, consumer, jobs).await;
}

#[tokio::test]
async fn an_ordered_handler_is_not_called_during_a_pause() {
    let (scene, jobs) = (Scene::start(1, 0..MESSAGES).await, Jobs::default());
    let builder = scene.pushing().await.max_held_messages(HELD);
    let consumer = builder.run_ordered(jobs.holding(|_| true)).await.unwrap();
    pause_and_resume(&scene, consumer, jobs).await;
}

#[tokio::test]
async fn a_poll_waits_for_the_end_of_a_pause() {
    let scene = Scene::start(1, 0..MESSAGES).await;
    let builder = scene.polling().await.max_held_messages(HELD);
    let consumer = builder.start().await.unwrap();
    assert_eq!(consumer.poll(WAIT.0).await.unwrap()[0].body(), "0");
    allow_consuming(&scene, false).await;
    WAIT.until_async("it knows", async || reports_pause(&consumer.status()))
        .await;
    assert!(consumer.poll(Duration::ZERO).await.unwrap().is_empty());

    let (polled, ()) = tokio::join!(consumer.poll(WAIT.0), allow_consuming(&scene, true));
    assert_eq!(polled.unwrap()[0].body(), "1");
    WAIT.until_async("it is ready", async || {
        consumer.status().state == ConsumerState::Ready
    })
    .await;
}

#[tokio::test]
async fn a_broker_is_asked_each_second_while_its_messages_are_held_unless_it_cannot_tell() {
    let (fake, jobs) = (Fake::start("broker-a").await, Jobs::default());
    let builder = reading(&fake.client().await, "G", "T");
    let _consumer = builder.run(jobs.holding(|_| true)).await.unwrap();
    let questions_in = async |seconds| {
        let before = fake.requests(ASK).len();
        let end = tokio::time::Instant::now() + Duration::from_secs(seconds);
        time_until(|| tokio::time::Instant::now() >= end).await;
        fake.requests(ASK).len() - before
    };
    assert_eq!(questions_in(3).await, 0);
    fake.deliver("T", &["held"]).await;
    assert!((4..=6).contains(&questions_in(5).await));
    fake.script(ASK, |_| {
        Reply::Refusal(response::REQUEST_CODE_NOT_SUPPORTED, "")
    });
    assert!(questions_in(5).await <= 1);
}

#[tokio::test]
async fn a_pause_outlasts_errors_of_the_broker_but_not_its_group() {
    let (fake, jobs) = (Fake::start("broker-a").await, Jobs::default());
    fake.script(ASK, |_| {
        let group = SubscriptionGroupConfig {
            consume_enable: false,
            ..SubscriptionGroupConfig::new("G")
        };
        Reply::With(Box::new(move |answer| answer.with_body(group.to_wire())))
    });
    let builder = reading(&fake.client().await, "G", "T").concurrency(1);
    let consumer = builder.run(jobs.holding(|_| true)).await.unwrap();
    fake.deliver("T", &["0", "1"]).await;
    let time = time_until(|| reports_pause(&consumer.status())).await;
    assert!(time < Duration::from_secs(2), "{time:?}");

    fake.script(ASK, |_| Reply::Refusal(response::SYSTEM_BUSY, ""));
    jobs.release();
    let asked = fake.requests(ASK).len();
    time_until(|| fake.requests(ASK).len() > asked + 2).await;
    assert_eq!(jobs.begun.bodies(), ["0"]);

    fake.script(ASK, |_| {
        Reply::Refusal(response::SUBSCRIPTION_GROUP_NOT_EXIST, "")
    });
    time_until(|| jobs.done.len() == 2).await;
    assert_eq!(jobs.done.len(), 2);
}
