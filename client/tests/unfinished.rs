//! A message that the application has not finished comes again.

use minimq_client::{Delivery, Error, OrderedOutcome, Outcome, Outcomes};

use crate::support::scene::Scene;
use crate::support::{Seen, WAIT, ends};

#[tokio::test(flavor = "multi_thread")]
async fn a_broadcasting_member_retries_a_failed_or_undecodable_message() {
    let (scene, calls) = (Scene::start(1, 0..2).await, Seen::default());
    let log = calls.clone();
    let handler = move |message: Delivery| {
        log.add(&message);
        async move {
            match (message.queue_offset(), message.attempts()) {
                (0, 0) => Err(Error::Closed),
                (1, 0) => message.json::<String>().map(drop),
                _ => Ok(()),
            }
        }
    };
    let consumer = scene.broadcasting("a").await.run(handler).await.unwrap();
    let are_done = async || calls.doubles() == 2 && consumer.unfinished() == 0;
    WAIT.until_async("both have come again", are_done).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broadcasting_member_gives_up_after_the_retries_that_were_set() {
    let scene = Scene::start(1, 0..1).await;
    for is_ordered in [false, true] {
        let calls = Seen::default();
        let log = calls.clone();
        let handler = move |message: Delivery| {
            log.add(&message);
            async { Err::<(), _>("no") }
        };
        let builder = scene
            .broadcasting(&is_ordered.to_string())
            .await
            .max_retries(1);
        let consumer = match is_ordered {
            true => builder.run_ordered(handler).await.unwrap(),
            false => builder.run(handler).await.unwrap(),
        };
        let is_skipped = async || calls.len() == 1 && consumer.unfinished() == 0;
        WAIT.until_async("the message is skipped", is_skipped).await;
        assert_eq!(calls.count("0"), 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_message_of_a_stream_comes_again() {
    let scene = Scene::start(1, 0..1).await;
    let consumer = scene.polling().await.start().await.unwrap();
    let mut messages = consumer.messages();
    drop(messages.next().await);
    let again = ends(messages.next()).await.unwrap();
    assert_eq!(again.attempts(), 1);
    again.ack();
    consumer.stop().await.unwrap();
    assert_eq!(scene.committed().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_message_of_a_receiver_comes_again_soon() {
    for renews in [false, true] {
        let scene = Scene::start(1, 0..1).await;
        let receiver = scene.receiving().await.renew(renews).start().await.unwrap();
        assert_eq!(receiver.receive(1, WAIT.0).await.unwrap().len(), 1);
        let again = receiver.receive(1, WAIT.0).await.unwrap();
        assert_eq!(
            Vec::from_iter(again.iter().map(|message| message.attempts())),
            [1]
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_messages_that_are_dropped_with_a_failing_one_do_not_become_dead_letters() {
    let (scene, done) = (Scene::start(1, 0..4).await, Seen::default());
    let receiver = scene
        .receiving()
        .await
        .max_retries(0)
        .start()
        .await
        .unwrap();
    while done.len() < 3 {
        let messages = receiver.receive(4, WAIT.0).await.unwrap();
        assert!(!messages.is_empty(), "only {:?} are done", done.bodies());
        for message in messages
            .into_iter()
            .take_while(|message| message.queue_offset() > 0)
        {
            message.ack().await.unwrap();
            done.add(&message);
        }
    }
}

#[test]
fn an_outcome_shows_what_it_is() {
    let minute = Outcome::retry_after(std::time::Duration::from_secs(60));
    assert_eq!(format!("{minute:?}"), "RetryAfter(60s)");
    let failure = Err::<(), _>("no");
    assert_eq!(Outcomes::from(failure), Outcomes::Failed("no".to_owned()));
    assert_eq!(
        OrderedOutcome::from(failure),
        OrderedOutcome::Failed("no".to_owned())
    );
}
