//! The dead letters of groups that receive.

use super::*;
use crate::requests::replication::FILES;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replayed_letter_comes_again_and_may_become_a_new_one() {
    let scene = Scene::with(&[], &["a"]).await;
    scene.done(scene.at(0, &[]).await[0].reject()).await;
    for round in 1..=2 {
        assert_eq!(scene.dead_letters().await.len(), round);
        scene.replay("0..9").await;
        scene.retries_arrive(round as i64).await;
        let again = scene.of("T", &[]).await;
        assert_eq!(texts(&again), ["a0"]);
        scene.done(again[0].reject()).await;
    }
    assert_eq!(
        (scene.dead_letters().await.len(), scene.lag().await),
        (3, 0)
    );
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replayed_letter_keeps_its_attempt_if_a_delivery_does_not_count() {
    let scene = Scene::with(&[], &["a"]).await;
    scene.group(r#""retryMaxTimes":0"#).await;
    scene.done(scene.at(0, &[]).await[0].reject()).await;
    assert_eq!(scene.dead_letters().await.len(), 1);
    scene.replay("0..1").await;
    scene.retries_arrive(1).await;
    let again = scene.of("T", &[]).await;
    scene
        .done(again[0].change(1000).with_ext("suspend", "true"))
        .await;
    assert_eq!(texts(&scene.at(3_600_000, &[]).await), ["a0"]);
    assert_eq!(texts(&scene.at(7_200_000, &[]).await), NONE);
    assert_eq!(scene.dead_letters().await.len(), 2);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_letter_is_stored_once_also_if_a_crash_loses_the_end_of_its_message() {
    let settings = ["brokerName=broker-a", FILES];
    let Scene { broker, time } = Scene::with(&settings[1..], &["a", "b"]).await;
    let first = got(&broker.call(pop("G", "T", &[])).await);
    done(&broker, first[0].reject()).await;
    broker.broker.settle().await;
    let letter = broker.messages("%DLQ%G", 0).await.remove(0);
    let broker = broker
        .cut_at(letter.physical_offset() + letter.size() as i64, &settings)
        .await;
    let scene = Scene { broker, time };
    assert_eq!(scene.offset(), Some(0));
    scene.done(first[0].reject()).await;
    assert_eq!(
        (scene.dead_letters().await.len(), scene.offset()),
        (1, Some(1))
    );

    // A consumer that pulls repeats its request.
    let mut back = send_back(first[1].message.physical_offset());
    // This level makes the message a dead letter at once.
    back.ext.set("delayLevel", "-1");
    for _ in 0..3 {
        scene.done(back.clone()).await;
    }
    assert_eq!(scene.dead_letters().await.len(), 2);
    // A handled letter is in no list, so a new failure needs a new one.
    scene.replay("1..2").await;
    scene.done(back).await;
    assert_eq!(scene.dead_letters().await.len(), 3);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_copy_that_a_consumer_sends_after_its_send_back_is_no_second_dead_letter() {
    let scene = Scene::with(&[], &["a"]).await;
    scene.group(r#""retryMaxTimes":0"#).await;
    let message = scene.broker.messages("T", 0).await.remove(0);
    let mut back = send_back(message.physical_offset());
    back.ext.set("delayLevel", "-1");
    scene.done(back).await;
    let letters_after = async |tag: &str, body: &str| {
        let properties = [
            ("TAGS", tag),
            ("__SHARDINGKEY", "a"),
            ("UNIQ_KEY", "a"),
            ("RETRY_TOPIC", "T"),
        ];
        let mut copy = send_request("%RETRY%G", &properties, body);
        copy.ext.set("reconsumeTimes", "1");
        scene.done(copy).await;
        scene.dead_letters().await.len()
    };
    assert_eq!(letters_after("a", "a").await, 1);
    // A program may give one id to different messages.
    assert_eq!(letters_after("b", "a").await, 2);
    assert_eq!(letters_after("b", "b").await, 3);
    assert_eq!(letters_after("b", "b").await, 3);
    scene.replay("2..3").await;
    assert_eq!(letters_after("b", "b").await, 4);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_with_the_longest_properties_becomes_a_dead_letter() {
    let scene = Scene::with(&[], &[]).await;
    // This starts at the limit for all properties together, and shrinks until the broker accepts the message.
    let mut long = "k".repeat(32_767);
    let send = |long: &str| send_request("T", &[("p", long)], "long");
    while scene.broker.call(send(&long)).await.code == response::MESSAGE_ILLEGAL {
        long.pop();
    }
    scene.broker.broker.settle().await;
    scene.done(scene.at(0, &[]).await[0].reject()).await;
    assert_eq!(scene.dead_letters().await.len(), 1);
    assert_eq!(scene.offset(), Some(1));
    let letter = scene.broker.messages("%DLQ%G", 0).await.remove(0);
    assert_eq!(letter.properties().get("p"), Some(&*long));
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_without_retry_queues_has_dead_letters() {
    let scene = Scene::with(&[], &["a"]).await;
    scene.group(r#""retryQueueNums":0"#).await;
    scene.done(scene.at(0, &[]).await[0].reject()).await;
    assert_eq!(
        (scene.dead_letters().await.len(), scene.offset()),
        (1, Some(1))
    );
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_group_that_is_accepted_has_dead_letters_and_gets_them_again() {
    let mut scene = Scene::with(&[], &["a"]).await;
    let (refused, stored) = ("r".repeat(121), "s".repeat(200));
    for request in [set_group(&refused), pop(&refused, "T", &[])] {
        let answer = scene.broker.call(request).await;
        assert!(
            answer.code != 0 && answer.remark().contains("at most 120"),
            "{}",
            answer.remark()
        );
    }
    scene.broker.stop().await;

    // A group that is already in the store may have a longer name.
    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    let config = folder.path().join("store/config");
    std::fs::create_dir_all(&config).unwrap();
    let table =
        format!(r#"{{"subscriptionGroupTable":{{"{stored}":{{"groupName":"{stored}"}}}}}}"#);
    std::fs::write(config.join("subscriptionGroup.json"), table).unwrap();
    scene.broker = scene.time.broker_in(folder, &["brokerName=broker-a"]).await;
    scene.broker.create_topic("T", 1).await;
    scene.send("a").await;
    for group in ["g".repeat(120), "a.b/c d".to_owned(), stored] {
        let first = got(&scene.broker.call(pop(&group, "T", &[])).await);
        scene
            .done(change(&group, 0, &first[0].handle, 0).with_ext("outcome", "reject"))
            .await;
        scene.broker.broker.settle().await;
        let replay = Command::request(request::HANDLE_DEAD_LETTERS).with_ext("group", &group);
        scene
            .done(
                replay
                    .with_ext("offsets", "0..1")
                    .with_ext("replay", "true"),
            )
            .await;
        let again = until_async("the letter", async || {
            scene
                .time
                .manual
                .set_ms(scene.broker.broker.clock.now_ms() + 1000);
            scene.broker.broker.settle().await;
            got(&scene.broker.call(pop(&group, "T", &[])).await).pop()
        });
        assert_eq!(texts(&[again.await]), ["a0"], "{group}");
    }
    scene.broker.stop().await;
}
