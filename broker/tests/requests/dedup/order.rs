//! Requests that arrive in one read: which keep their order, and which do not wait for each other.

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::TRANSACTION_COMMIT;
use minimq_testkit::wait::until_async;
use tokio::io::AsyncWriteExt;

use super::commits::half;
use super::{WINDOW, assert_new, batch, keyed, set_attributes, start};
use crate::requests::support::{Harness, send_request};
use crate::requests::timers::{Time, recall};
use crate::requests::transactions::{GROUP, Half, end};

/// Returns the answers in the order of the requests.
pub(super) async fn in_one_write<const N: usize>(
    broker: &Harness,
    requests: [Command; N],
) -> [Command; N] {
    let mut wire = broker.connect().await;
    let mut frames = Vec::new();
    for (opaque, mut request) in (0..).zip(requests) {
        request.opaque = opaque;
        frames.extend_from_slice(&request.to_frame());
    }
    wire.stream.write_all(&frames).await.unwrap();
    let mut answers = Vec::new();
    for _ in 0..N {
        answers.push(wire.next().await.unwrap());
    }
    answers.sort_by_key(|answer| answer.opaque);
    answers.try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_and_commits_take_effect_in_their_order() {
    let time = Time::new();
    let broker = start(&time, &[]).await;
    let sent = Half::of(&assert_new(&broker, &half("U1", "")).await);
    let commit = end(&sent, GROUP, TRANSACTION_COMMIT);
    in_one_write(&broker, [keyed("A", "before"), commit, keyed("B", "after")]).await;
    assert_eq!(time.at(0, &broker).await, ["before", "U1", "after"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_send_does_not_overtake_the_recall_or_purge_of_its_first_copy() {
    let time = Time::new();
    let broker = start(&time, &[]).await;
    assert_new(&broker, &keyed("A", "a")).await;
    broker.broker.settle().await;
    let purge = Command::request(request::PURGE_TOPIC).with_ext("topic", "T");
    in_one_write(&broker, [purge, keyed("A", "a"), keyed("B", "b")]).await;

    let timer = send_request(
        "T",
        &[("UNIQ_KEY", "K"), ("TIMER_DELAY_MS", "9000")],
        "timer",
    );
    let first = assert_new(&broker, &timer).await;
    broker.broker.settle().await;
    let recall = recall("T", first.ext.get("recallHandle").unwrap());
    let [before, _, after] = in_one_write(&broker, [timer.clone(), recall, timer]).await;
    assert!(before.ext.contains("duplicate") && !after.ext.contains("duplicate"));
    time.manual.set_ms(time.start + 10_000);
    broker.broker.settle().await;
    let arrived = broker.messages("T", 1).await;
    let bodies: Vec<_> = arrived.iter().map(|message| message.body()).collect();
    assert_eq!(bodies, ["a", "b", "timer"].map(str::as_bytes));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_loading_window_holds_up_neither_its_connection_nor_a_smaller_window() {
    let broker = Harness::start(&[]).await;
    broker.create_topic("Plain", 1).await;
    broker.create_topic("T", 2).await;
    for _ in 0..20 {
        assert_new(&broker, &batch("", &[("K", "a"); 1000])).await;
    }
    broker.broker.settle().await;
    let mut attempt = 0;
    // The window may be loaded before the sends arrive.
    until_async("sends that overtake those to T", async || {
        attempt += 1;
        let small = format!("Small{attempt}");
        let to = |topic| send_request(topic, &[("UNIQ_KEY", &small)], "a");
        set_attributes(&broker, &small, WINDOW).await;
        set_attributes(&broker, "T", WINDOW).await;
        let answers = in_one_write(
            &broker,
            [to("T"), keyed(&small, "b"), to("Plain"), to(&small)],
        )
        .await;
        set_attributes(&broker, "T", "-dedup.window").await;
        // Loading another window makes the broker drop that of T.
        let other = format!("Other{attempt}");
        set_attributes(&broker, &other, WINDOW).await;
        assert_new(&broker, &send_request(&other, &[("UNIQ_KEY", "K")], "a")).await;
        // The log offsets of the four sends, or `None` for one that was refused.
        let [first, second, plain, small] =
            answers.map(|answer| (answer.code == 0).then(|| Half::of(&answer).physical));
        assert!(second.is_none() || first < second);
        [plain, small]
            .iter()
            .all(|at| at.is_some() && (first.is_none() || *at < first))
    })
    .await;
    broker.stop().await;
}
