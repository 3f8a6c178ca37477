//! Topics without `dedup.window`: only an id that the sender has chosen counts, for two minutes.

use minimq_protocol::Command;
use minimq_protocol::header::TRANSACTION_COMMIT;

use super::commits::{finish, half};
use super::order::in_one_write;
use super::{assert_new, assert_repeat, batch, batch_with, keyed, send, set_attributes};
use crate::requests::in_sync::in_sync;
use crate::requests::promotion::elect;
use crate::requests::replication::{NameServer, SLAVE, has_all};
use crate::requests::support::{Harness, send_request};
use crate::requests::timers::Time;

async fn start(time: &Time, settings: &[&str]) -> Harness {
    let broker = time.broker(settings).await;
    broker.create_topic("T", 1).await;
    broker
}

fn with_id(id: &str, body: &str) -> Command {
    send_request("T", &[("DEDUP_ID", id)], body)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_counts_for_two_minutes_in_every_kind_of_send_and_through_restarts() {
    let time = Time::new();
    let mut broker = start(&time, &[]).await;
    // The first send waits for its window, and the second must not overtake it.
    let [first, _] = in_one_write(&broker, [with_id("A", "a"), keyed("K", "plain")]).await;
    let mut sent = vec![(first, with_id("A", "other"))];
    for request in [
        batch_with("DEDUP_ID", "UNIQ_KEY\u{1}K", &[("B", "b"), ("C", "c")]),
        batch("DEDUP_ID\u{1}D", &[("", "d"); 2]),
        send_request("T", &[("DEDUP_ID", "E"), ("TIMER_DELAY_MS", "900000")], "e"),
    ] {
        sent.push((assert_new(&broker, &request).await, request));
    }
    for ms in [0, 120_000] {
        assert_eq!(
            time.at(ms, &broker).await,
            ["a", "plain", "b", "c", "d", "d"]
        );
        for (first, request) in &sent {
            assert_repeat(&broker, request, first).await;
        }
        broker = broker.restart().await;
    }
    assert_new(&broker, &keyed("K", "plain")).await;
    let mixed = batch_with(
        "DEDUP_ID",
        "UNIQ_KEY\u{1}K",
        &[("", "x"), ("B", "b"), ("", "x")],
    );
    assert_eq!(
        send(&broker, &mixed).await.ext.get("placements"),
        Some("0:7,0:2:K,0:8")
    );
    time.at(120_001, &broker).await;
    assert_new(&broker, &with_id("A", "a")).await;

    // The attribute also covers what was stored before it, and its removal forgets no id.
    set_attributes(&broker, "T", "+dedup.window=600").await;
    assert!(
        send(&broker, &keyed("K", "plain"))
            .await
            .ext
            .contains("duplicate")
    );
    let last = assert_new(&broker, &with_id("F", "f")).await;
    set_attributes(&broker, "T", "-dedup.window").await;
    assert_repeat(&broker, &with_id("F", "f"), &last).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_master_knows_the_ids_even_if_a_commit_is_its_first_request() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    master.create_topic("T", 1).await;
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    in_sync(&master, 1).await;
    let first = assert_new(&master, &with_id("A", "a")).await;
    let halves = [
        assert_new(&master, &half("1", "B")).await,
        assert_new(&master, &half("2", "B")).await,
    ];
    has_all(&slave, &master).await;
    master.stop().await;
    assert_eq!(elect(&slave, true).await.code, 0);
    slave.broker.settle().await;
    for sent in &halves {
        finish(&slave, sent, TRANSACTION_COMMIT).await;
    }
    slave.broker.settle().await;
    assert_eq!(slave.messages("T", 0).await.len(), 2);
    assert_repeat(&slave, &with_id("A", "a"), &first).await;
    slave.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_that_is_copied_from_a_received_message_does_not_count() {
    let broker = start(&Time::new(), &[]).await;
    assert_new(&broker, &with_id("A", "single")).await;
    assert_new(&broker, &batch_with("DEDUP_ID", "", &[("B", "of a batch")])).await;
    broker.broker.settle().await;
    for received in broker.messages("T", 0).await {
        // Most clients do not pass on the properties that RocketMQ reserves.
        let copied = received
            .properties()
            .iter()
            .filter(|(name, _)| *name != "CLUSTER");
        let mut copied = Vec::from_iter(copied);
        for _ in 0..2 {
            assert_new(&broker, &send_request("T", &copied, "forwarded")).await;
        }
        let id = format!("child of {}", received.queue_offset());
        copied.retain(|(name, _)| *name != "DEDUP_ID");
        copied.push(("DEDUP_ID", &id));
        let renamed = send_request("T", &copied, "forwarded");
        let first = assert_new(&broker, &renamed).await;
        assert_repeat(&broker, &renamed, &first).await;
    }
    broker.stop().await;
}
