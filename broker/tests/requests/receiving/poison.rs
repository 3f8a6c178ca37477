//! A message that kills its consumer becomes a dead letter alone.

use super::proxies::of_client;
use super::*;

fn bodies(letters: &[MessageView]) -> Vec<&[u8]> {
    letters.iter().map(MessageView::body).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_loop_finishes_the_messages_behind_a_poison_one_whatever_the_limit() {
    // Without retries, it takes a second attempt to find the poison message.
    for (retries, attempts) in [(0, 2), (1, 2), (16, 17)] {
        let mut scene = Scene::with(&[], &["a", "poison", "b", "c"]).await;
        scene.group(&format!(r#""retryMaxTimes":{retries}"#)).await;
        let mut finished = Vec::new();
        for round in 0..24 {
            if round == 1 {
                scene.broker = scene.broker.restart().await;
            }
            let all = scene.at(round * 1001, &[]).await;
            for one in all.iter().take_while(|one| one.message.body() != b"poison") {
                scene.done(one.ack()).await;
                finished.push(one.message.clone());
            }
        }
        assert_eq!(bodies(&finished), [b"a", b"b", b"c"], "{retries}");
        assert!(finished.iter().all(|one| one.reconsume_times() <= 2));
        let letters = scene.dead_letters().await;
        assert_eq!(bodies(&letters), [b"poison"]);
        assert_eq!(letters[0].reconsume_times(), attempts);
        scene.broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_push_consumer_has_nothing_else_during_a_trial() {
    let scene = Scene::with(&[], &["a", "b"]).await;
    scene.group(r#""retryMaxTimes":0"#).await;
    let pushed = async || {
        let request = of_client(pop(
            "G",
            "T",
            &[("autoRenew", "true"), ("invisibleTime", "60000")],
        ));
        got(&scene.broker.call(request).await)
    };
    assert_eq!(texts(&scene.at(0, &[]).await), ["a0", "b0"]);
    scene.send("c").await;
    let earlier = pushed().await;
    assert_eq!(texts(&earlier), ["c0"]);
    scene.send("d").await;

    scene.time.manual.step_ms(1001);
    assert_eq!(texts(&pushed().await), NONE);
    scene.done(earlier[0].ack()).await;
    for wanted in ["a1", "b1"] {
        let trial = pushed().await;
        assert_eq!(texts(&trial), [wanted]);
        assert_eq!(texts(&pushed().await), NONE);
        scene.done(trial[0].ack()).await;
    }
    assert_eq!(texts(&pushed().await), ["d0"]);
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trial_that_is_given_back_or_never_begun_blames_no_message() {
    let scene = Scene::with(&[], &["a"]).await;
    scene.group(r#""retryMaxTimes":0"#).await;
    let announcing = [(ANNOUNCES_TRIALS, "true")];
    let begin = |one: &Got| one.change(-1).with_ext("outcome", BEGIN_TRIAL);
    assert_eq!(texts(&scene.at(0, &announcing).await), ["a0"]);
    assert_eq!(texts(&scene.at(1001, &announcing).await), ["a1"]);
    let given_back = scene.at(2002, &announcing).await.remove(0);
    scene.done(begin(&given_back)).await;
    scene
        .done(given_back.change(0).with_ext("suspend", "true"))
        .await;
    scene.done(begin(&given_back)).await;
    let last = scene.at(2003, &announcing).await;
    assert_eq!(texts(&last), ["a2"]);
    scene.done(begin(&last[0])).await;
    assert_eq!(texts(&scene.at(3004, &announcing).await), NONE);
    assert_eq!(scene.dead_letters().await.len(), 1);
    scene.broker.stop().await;
}
