//! A queue changes its owner without doubles, and a commit that is lost on the way is an error.

use std::time::Duration;

use minimq_client::{ConsumerEvent, ConsumerState, Error, PullConsumer, PushConsumer};
use minimq_protocol::code::{request, response};
use minimq_testkit::wait::Within;

use crate::support::applications::{reading, writing};
use crate::support::fake::{Fake, Reply};
use crate::support::jobs::Jobs;
use crate::support::kinds::{event, problem};
use crate::support::scene::{LONG, SHORT, Scene};
use crate::support::{Seen, WAIT};

fn is_locked(error: &Error) -> bool {
    matches!(error, Error::QueueLocked { .. })
}

#[track_caller]
fn assert_lost(result: Result<(), Error>) {
    assert!(
        matches!(result, Err(Error::CommitLost { .. })),
        "{result:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_member_keeps_its_lock_until_its_slow_job_ends() {
    let (scene, jobs) = (Scene::start(2, 0..10).await, Jobs::default());
    let handler = || jobs.holding(|message| message.queue_offset() == 0);
    let first = scene.pushing().await.run(handler()).await.unwrap();
    jobs.begun.gets(0..10).await;
    // Only the owner's drain time counts, so this one must not hasten the handover.
    let builder = scene.pushing().await.drain(Duration::ZERO);
    let second = builder.run(handler()).await.unwrap();
    // The lock is reported after 3 s. From then on, the second member would take it if its owner had crashed.
    problem(second.events(), is_locked).await;
    let is_taken = async || jobs.begun.doubles() > 0;
    assert!(Within::seconds(2).attempt_async(is_taken).await.is_none());
    assert_eq!(jobs.running(), 2);
    jobs.release();
    scene.send(10..12).await;
    jobs.done.gets(0..12).await;
    first.stop().await.unwrap();
    assert_eq!(jobs.begun.doubles(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_is_cancelled_before_the_next_owner_begins() {
    let (scene, jobs) = (Scene::start(2, 0..2).await, Jobs::default());
    let start = async || {
        let builder = scene.pushing().await.drain(SHORT);
        builder.run_ordered(jobs.holding(|_| true)).await.unwrap()
    };
    let _first = start().await;
    jobs.until_running(2).await;
    let _second = start().await;
    WAIT.until_async("a job begins again", async || jobs.begun.doubles() > 0)
        .await;
    assert_eq!(jobs.peak(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_concurrent_consumer_takes_the_lock_of_a_crashed_member() {
    let (scene, jobs, seen) = (
        Scene::start(1, 0..1).await,
        Jobs::default(),
        Seen::default(),
    );
    let (builder, handler) = (scene.cluster.client_builder(), jobs.holding(|_| true));
    // Ending this runtime stands for a crash: the member cannot unlock its queues.
    let process = tokio::runtime::Runtime::new().unwrap();
    process.spawn(async move {
        let client = builder.build().await.unwrap();
        let _consumer = reading(&client, "G", "T").run(handler).await.unwrap();
        std::future::pending::<()>().await;
    });
    jobs.until_running(1).await;
    process.shutdown_background();

    let ordered = scene
        .pushing()
        .await
        .run_ordered(writing(&seen))
        .await
        .unwrap();
    problem(ordered.events(), is_locked).await;
    assert_ne!(ordered.figures().await.lag, Some(0));
    _ = ordered.stop().await;
    assert_eq!(seen.len(), 0);
    // The lock lasts for 60 s, which is longer than this waits.
    let _concurrent = scene.pushing().await.run(writing(&seen)).await.unwrap();
    seen.gets(0..1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspended_member_hands_over_and_does_not_rewind_the_group() {
    let (scene, seen) = (Scene::start(2, 0..4).await, Seen::default());
    let first = scene.pushing().await.run(writing(&seen)).await.unwrap();
    seen.gets(0..4).await;
    first.suspend();
    let second = scene.pushing().await.run(writing(&seen)).await.unwrap();
    let find = async || {
        second
            .assignment()
            .into_iter()
            .find(|queue| queue.topic == "T")
    };
    let moved = WAIT.until_async("a queue moves", find).await;
    assert!(!first.assignment().contains(&moved));
    scene.send_to(&moved, "4".into()).await;
    seen.gets(4..5).await;
    second.stop().await.unwrap();
    first.commit().await.unwrap();
    let stored = scene.client.admin().consumer_offset("G", &moved).await;
    assert_eq!(stored.unwrap(), Some(3));
    first.resume();
    scene.send(5..7).await;
    seen.gets(5..7).await;
    assert_eq!(seen.doubles(), 0);
}

async fn with_two_uncommitted_polls(scene: &Scene, drain: Duration) -> PullConsumer {
    let builder = scene.polling().await.auto_commit(false).drain(drain);
    let consumer = builder.start().await.unwrap();
    for _ in 0..2 {
        assert_eq!(consumer.poll(WAIT.0).await.unwrap().len(), 1);
    }
    consumer
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_within_the_drain_holds() {
    let scene = Scene::start(2, 0..2).await;
    let first = with_two_uncommitted_polls(&scene, LONG).await;
    let second = scene.polling().await.start().await.unwrap();
    problem(second.events(), is_locked).await;
    first.commit().await.unwrap();
    scene.send(2..4).await;
    assert_eq!(second.poll(WAIT.0).await.unwrap()[0].queue_offset(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_after_the_drain_is_lost() {
    let scene = Scene::start(2, 0..2).await;
    let first = with_two_uncommitted_polls(&scene, Duration::ZERO).await;
    let second = scene.polling().await.start().await.unwrap();
    assert_eq!(second.poll(WAIT.0).await.unwrap()[0].queue_offset(), 0);
    assert_lost(first.commit().await);
    first.commit().await.unwrap();
}

/// A consumer that has consumed a message of queue 0, and cannot commit that queue.
async fn with_refused_commits(fake: &Fake) -> PushConsumer {
    // Only the commit of the start offset succeeds.
    fake.script(request::UPDATE_CONSUMER_OFFSET, |commit| {
        match commit.ext.get("commitOffset") {
            Some("0") => Reply::Usual,
            _ => Reply::Refusal(response::SYSTEM_ERROR, "disk full"),
        }
    });
    let seen = Seen::default();
    let builder = reading(&fake.client().await, "G", "T");
    let consumer = builder.run(writing(&seen)).await.unwrap();
    fake.deliver("T", &["0"]).await;
    seen.gets(0..1).await;
    consumer
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_commit_is_an_event_and_fails_the_next_commit() {
    let fake = Fake::start("broker-a").await;
    let consumer = with_refused_commits(&fake).await;
    let events = consumer.events();
    consumer.unsubscribe("T").await;
    event(events, |event| {
        matches!(event, ConsumerEvent::CommitLost(_))
    })
    .await;
    assert_lost(consumer.commit().await);
    consumer.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_stops_waiting_for_a_hung_master_when_the_route_names_another() {
    let fake = Fake::start("broker-a").await;
    let client = fake.client().await;
    let builder = client
        .pull_consumer("G")
        .subscribe("T", "*")
        .auto_commit(false);
    let consumer = builder.start().await.unwrap();
    fake.deliver("T", &["0"]).await;
    assert_eq!(consumer.poll(WAIT.0).await.unwrap().len(), 1);
    let old_master = fake.clone();
    fake.script(request::UPDATE_CONSUMER_OFFSET, move |commit| {
        if commit.ext.get("commitOffset") == Some("0") {
            return Reply::Usual;
        }
        old_master.move_away();
        Reply::Wait
    });
    let error = consumer.commit().await.unwrap_err();
    assert!(
        error.is_retryable() && error.to_string().contains("became master"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn every_caller_of_stop_learns_of_a_lost_commit() {
    let fake = Fake::start("broker-a").await;
    let consumer = with_refused_commits(&fake).await;
    assert_lost(consumer.stop().await);
    assert_lost(consumer.run_until(async {}).await);
    assert_eq!(consumer.status().state, ConsumerState::Stopped);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_restarts_under_its_name_frees_the_locks_of_its_crashed_run() {
    let (scene, jobs, seen) = (
        Scene::start(2, 0..2).await,
        Jobs::default(),
        Seen::default(),
    );
    let named = scene.cluster.client_builder().instance("named");
    let (builder, handler) = (named.clone(), jobs.holding(|_| true));
    // Ending this runtime stands for a crash: the member cannot unlock its queues.
    let process = tokio::runtime::Runtime::new().unwrap();
    process.spawn(async move {
        let client = builder.build().await.unwrap();
        let _consumer = reading(&client, "G", "T").run(handler).await.unwrap();
        std::future::pending::<()>().await;
    });
    jobs.until_running(2).await;
    process.shutdown_background();

    let _other = scene
        .pushing()
        .await
        .run_ordered(writing(&seen))
        .await
        .unwrap();
    let client = named.build().await.unwrap();
    let _restarted = reading(&client, "G", "T")
        .run_ordered(writing(&seen))
        .await
        .unwrap();
    // The locks last for 60 s, which is longer than this waits.
    seen.gets(0..2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits out the default drain time twice; .ci/run full runs it"]
async fn without_a_drain_time_only_a_stop_cancels_handlers() {
    let (scene, jobs) = (Scene::start(2, 0..2).await, Jobs::default());
    let start = async || {
        let builder = reading(&scene.cluster.client().await, "G", "T");
        builder.run(jobs.holding(|_| true)).await.unwrap()
    };
    let first = start().await;
    jobs.until_running(2).await;
    let second = start().await;
    // This takes 3 s, so the next wait ends after the 10 s that a stop allows.
    problem(second.events(), is_locked).await;
    let is_taken = async || jobs.begun.doubles() > 0;
    assert!(Within::seconds(9).attempt_async(is_taken).await.is_none());
    assert_eq!(jobs.running(), 2);
    crate::support::ends(first.stop()).await.unwrap();
    WAIT.until_async("the jobs begin again", is_taken).await;
}
