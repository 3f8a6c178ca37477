//! A broker loses its store, and new messages get the offsets of old ones.

use std::time::Instant;

use futures_util::future::join_all;
use minimq_client::MessageQueue;
use minimq_protocol::code::request;

use crate::support::applications::writing;
use crate::support::fake::{Fake, STORED_MS};
use crate::support::kinds::Member;
use crate::support::scene::Scene;
use crate::support::{Seen, WAIT};

const OLD: std::ops::Range<usize> = 0..3;
const NEW: std::ops::Range<usize> = 10..15;

/// The broker returns with more messages than it had, so the old offsets look valid.
async fn wipe(scene: &mut Scene) {
    let other = Scene::start(1, NEW).await;
    scene.cluster.replace_store(other.cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_consumers_get_all_new_messages() {
    let mut scene = Scene::start(1, 0..0).await;
    let members = Member::of_each_kind(&scene.client).await;
    scene.send(OLD).await;
    for member in &members {
        member.gets(OLD).await;
    }
    wipe(&mut scene).await;
    for member in &members {
        member.gets(NEW).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_that_never_got_a_message_get_all_new_ones() {
    let mut scene = Scene::start(1, OLD).await;
    let members = Member::of_each_kind(&scene.client).await;
    for member in &members {
        member.ready().await.unwrap();
    }
    wipe(&mut scene).await;
    for member in &members {
        member.gets(NEW).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broadcast_member_that_was_stopped_gets_all_new_messages() {
    let (mut scene, seen) = (Scene::start(1, OLD).await, Seen::default());
    let before = scene.broadcasting("one").await.run(writing(&seen)).await;
    seen.gets(OLD).await;
    before.unwrap().stop().await.unwrap();
    // The member knows when it stopped only from its file's modification time, to which it adds 20 ms. No real broker
    // is wiped and refilled within that time, but one in this process can be.
    let stopped = Instant::now();
    WAIT.until_async("the file's time has passed", async || {
        stopped.elapsed().as_millis() > 40
    })
    .await;
    wipe(&mut scene).await;
    let _after = scene
        .broadcasting("one")
        .await
        .run(writing(&seen))
        .await
        .unwrap();
    seen.gets(NEW).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_restart_repeats_nothing() {
    let check = async |consumed: std::ops::Range<usize>| {
        let mut scene = Scene::start(1, OLD).await;
        let members = Member::of_each_kind(&scene.client).await;
        scene.send(consumed.clone()).await;
        for member in &members {
            WAIT.until_async("no lag", async || member.lag().await == Some(0))
                .await;
        }
        scene.cluster.stop_broker().await;
        scene.cluster.start_broker().await;
        scene.send(NEW).await;
        for member in &members {
            member.gets(NEW).await;
            let deliveries = member.seen.len() + member.seen.doubles();
            assert_eq!(deliveries, consumed.len() + NEW.len(), "{:?}", member.kind);
        }
    };
    join_all([3..3, 3..5].map(check)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restore_consumers_get_what_has_replaced_messages_that_they_never_saw() {
    let backup = Scene::start(1, 0..1).await;
    let mut scene = Scene::start(1, OLD).await;
    let members = Member::of_each_kind(&scene.client).await;
    for member in &members {
        member.ready().await.unwrap();
    }
    backup.send(NEW).await;
    scene.cluster.replace_store(backup.cluster).await;
    for member in &members {
        member.gets(NEW).await;
    }
}

/// A restored broker may answer a pull from the point at which it lost messages. The client has not checked the queue
/// beforehand if that broker is a slave, or if the pull has opened a new connection.
#[tokio::test(flavor = "multi_thread")]
async fn an_answer_with_new_messages_at_old_offsets_rewinds_the_consumer() {
    let fake = Fake::start("broker-a").await;
    let client = fake.client().await;
    let queue = MessageQueue::new("t", "broker-a", 0);
    let consumer = client.pull_consumer("readers").assign([queue]);
    let consumer = consumer.start().await.unwrap();
    let poll = async || {
        let polled = consumer.poll(WAIT.0).await.unwrap();
        Vec::from_iter(polled.iter().map(|message| message.body().to_vec()))
    };
    fake.deliver("t", &["a", "b"]).await;
    assert_eq!(poll().await, [b"a", b"b"]);

    // A message that is only repeated is left out.
    fake.deliver_from("t", Some(1), STORED_MS, &["b", "c"])
        .await;
    assert_eq!(poll().await, [b"c"]);

    let (restored_ms, new) = (STORED_MS + 1, ["x", "y", "z"]);
    fake.deliver_from("t", Some(1), restored_ms, &new).await;
    let rewound = fake.first("a pull from offset 1", request::PULL_MESSAGE, |pull| {
        pull.ext.get("queueOffset") == Some("1")
    });
    let answer_again = async {
        rewound.await;
        fake.deliver_from("t", Some(1), restored_ms, &new).await;
    };
    let (polled, ()) = tokio::join!(poll(), answer_again);
    assert_eq!(polled, [b"x", b"y", b"z"]);
}
