//! Topics of type PRIORITY.

use minimq_protocol::message::properties::name::PRIORITY;

use super::super::rocketmq5_admin::topic_with;
use super::*;

impl Scene {
    /// Topic T has four priorities. Each message has its priority as its body, followed by a dash.
    async fn with_priorities(settings: &[&str], priorities: &[&str]) -> Self {
        let scene = Self::with(settings, &[]).await;
        scene.done(topic_with("T", "+message.type=PRIORITY")).await;
        scene.broker.create_topic("T", 4).await;
        scene.send_priorities(priorities).await;
        scene
    }

    async fn send_priorities(&self, priorities: &[&str]) {
        for priority in priorities {
            self.broker
                .send("T", &[(PRIORITY, priority)], &format!("{priority}-"))
                .await;
        }
        self.broker.broker.settle().await;
    }

    /// Receives `count` times, one message each time.
    async fn one_by_one(&self, count: usize) -> Vec<Got> {
        let mut all = Vec::new();
        for _ in 0..count {
            all.extend(
                self.of("T", &[("maxMsgNums", "1"), ("invisibleTime", "3600000")])
                    .await,
            );
        }
        all
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn higher_priorities_come_first_and_retries_keep_theirs_after_a_restart() {
    let mut scene = Scene::with_priorities(&[], &["-1", "1", "99", "x", "3"]).await;
    let first = scene.one_by_one(5).await;
    assert_eq!(texts(&first), ["99-0", "3-0", "1-0", "-1-0", "x-0"]);
    for failed in &first[1..3] {
        scene
            .done(failed.change(0).with_ext("outcome", "retry"))
            .await;
    }
    scene.send_priorities(&["0", "2"]).await;
    scene.broker = scene.broker.restart().await;
    scene.time.manual.set_ms(scene.time.start + 1);
    assert_eq!(
        texts(&scene.one_by_one(4).await),
        ["3-1", "2-0", "1-1", "0-0"]
    );
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replayed_dead_letter_keeps_its_priority_in_either_order() {
    for (key, expected) in [
        ("priorityOrderAsc=true", ["3-0", "2-0", "1-0", "0-0"]),
        ("priorityOrderAsc=false", ["0-0", "1-0", "2-0", "3-0"]),
    ] {
        let scene = Scene::with_priorities(&[key], &["2"]).await;
        scene.done(scene.one_by_one(1).await[0].reject()).await;
        assert_eq!(scene.dead_letters().await.len(), 1);
        scene.replay("0..1").await;
        scene.retries_arrive(1).await;
        scene.send_priorities(&["1", "3", "0"]).await;
        assert_eq!(texts(&scene.one_by_one(4).await), expected);
        scene.broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_factor_of_a_group_lets_low_priorities_through_until_it_is_removed() {
    let mut scene = Scene::with_priorities(&[], &["2", "3"].repeat(90)).await;
    let has_low = async |scene: &Scene, count| {
        texts(&scene.one_by_one(count).await).contains(&"2-0".to_owned())
    };
    scene
        .group(r#""attributes":{"+priority.factor":"10"}"#)
        .await;
    scene.group(r#""retryMaxTimes":3"#).await;
    scene.broker = scene.broker.restart().await;
    assert!(has_low(&scene, 50).await);
    scene.group(r#""attributes":{"-priority.factor":""}"#).await;
    assert!(!has_low(&scene, 40).await);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_of_another_kind_loses_its_priority() {
    let scene = Scene::with_priorities(&[], &[]).await;
    for other in [
        ("__SHARDINGKEY", "a"),
        ("DELAY", "1"),
        ("TIMER_DELAY_MS", "500"),
    ] {
        scene.broker.send("T", &[(PRIORITY, "3"), other], "x").await;
    }
    scene.time.manual.set_ms(scene.time.start + 5000);
    until_async("all in the queue that they named", async || {
        scene.broker.broker.settle().await;
        scene.broker.messages("T", 0).await.len() == 3
    })
    .await;
    for message in scene.broker.messages("T", 0).await {
        assert_eq!(message.properties().get(PRIORITY), None);
    }
    scene.broker.stop().await;
}
