//! What a broker does with the messages of a proxy's client.

use minimq_protocol::header::{SDK_CLIENT, SDK_PASSED_ON, SDK_PEER};

use super::*;

pub(super) fn of_client(request: Command) -> Command {
    request
        .with_ext(SDK_PEER, "127.0.0.1:9")
        .with_ext(SDK_CLIENT, "worker")
}

fn leave() -> Command {
    Command::request(request::UNREGISTER_CLIENT)
        .with_ext("clientID", "worker")
        .with_ext("consumerGroup", "G")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_what_a_lost_proxy_has_not_passed_on_comes_again_and_it_keeps_its_attempt() {
    let scene = Scene::with(&[], &["a", "b"]).await;
    let (proxy, _) = new_client();
    let call = async |request| {
        let answer = proxy.call(
            &scene.broker.addr,
            of_client(request),
            minimq_testkit::wait::DEFAULT_TIMEOUT.0,
        );
        answer.await.unwrap()
    };
    let one = pop("G", "T", &[("autoRenew", "true"), ("maxMsgNums", "1")]);
    let passed = got(&call(one.clone()).await).remove(0);
    assert_eq!(
        call(passed.change(0).with_ext(SDK_PASSED_ON, "true"))
            .await
            .code,
        0
    );
    assert_eq!(texts(&got(&call(one).await)), ["b0"]);
    proxy.close_all();
    let again = scene.at(5000, &[("pollTime", "15000")]).await;
    assert_eq!(texts(&again), ["b0"]);
    scene.done(again[0].ack()).await;

    // The same id with another account is another client.
    for (request, ms, expected) in [
        (leave().with_ext("sdkAccessKey", "other"), 5000, &NONE[..]),
        (leave(), 7000, &["a0"][..]),
    ] {
        scene.done(of_client(request)).await;
        assert_eq!(texts(&scene.at(ms, &[]).await), NONE);
        assert_eq!(texts(&scene.at(ms + 2000, &[]).await), expected);
    }
    scene.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_request_does_not_undo_what_was_said_about_its_messages() {
    let scene = Scene::with(&[], &["a", "b"]).await;
    let named = [("attemptId", "x"), ("autoRenew", "true")];
    scene.at(0, &[]).await;
    let lost = scene.at(1001, &named).await;
    scene
        .done(lost[0].change(0).with_ext("suspend", "true"))
        .await;
    scene.done(lost[1].change(9000)).await;
    assert_eq!(texts(&scene.at(1002, &named).await), ["a1"]);
    scene.broker.stop().await;
}
