//! A body that cannot be unpacked stops its queue or becomes a dead letter.

use minimq_client::{Client, Error};

use crate::support::applications::{reading, writing};
use crate::support::kinds::{Kind, Member, problem};
use crate::support::scene::{Scene, queue};
use crate::support::{Seen, WAIT};

const MAX_BODY: usize = 10_000;

async fn limited_client(scene: &Scene) -> Client {
    let builder = scene.cluster.client_builder().max_plain_body(MAX_BODY);
    builder.build().await.unwrap()
}

/// The message at offset 1 is too large.
async fn send_three(scene: &Scene) {
    scene.send(0..1).await;
    scene.send_to(&queue(0), "x".repeat(MAX_BODY + 1)).await;
    scene.send(1..2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_without_dead_letters_stops_at_it_and_says_so() {
    for kind in [Kind::Pull, Kind::Ordered, Kind::Broadcast] {
        let scene = Scene::start(1, 0..0).await;
        let client = limited_client(&scene).await;
        let member = Member::start(&client, kind).await;
        send_three(&scene).await;
        problem(member.events(), |error| {
            matches!(error, Error::Unreadable { offset: 1, .. })
        })
        .await;
        member.gets(0..1).await;
        client.shutdown().await;
        assert_eq!(member.seen.len(), 1, "{kind:?}");
        let unlimited = Member::start(&scene.client, kind).await;
        let has_it = async || unlimited.seen.count(&"x".repeat(MAX_BODY + 1)) == 1;
        WAIT.until_async(&format!("{kind:?} gets it without the limit"), has_it)
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_with_limited_retries_makes_it_a_dead_letter() {
    for kind in [Kind::Push, Kind::Ordered, Kind::PushReceiving] {
        let (scene, seen) = (Scene::start(1, 0..0).await, Seen::default());
        send_three(&scene).await;
        let builder = reading(&limited_client(&scene).await, "G", "T")
            .max_retries(0)
            .receiving(matches!(kind, Kind::PushReceiving));
        let consumer = match kind {
            Kind::Ordered => builder.run_ordered(writing(&seen)).await.unwrap(),
            _ => builder.run(writing(&seen)).await.unwrap(),
        };
        seen.gets(0..2).await;
        let dead = crate::daily::dead_letters(&scene.client, "G", 1).await;
        assert!(dead.contains_key(&"x".repeat(MAX_BODY + 1)), "{kind:?}");
        let is_counted = async || consumer.figures().await.dead_letters == 1;
        WAIT.until_async(&format!("{kind:?} counts it"), is_counted)
            .await;
    }
}
