//! A group of three consumes through a deployed filter whose version is switched again and again, while filter servers
//! and the master are killed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use minimq_client::{Client, Message, Producer, StartFrom};
use minimq_protocol::body::FilterAttachment;
use parking_lot::Mutex;

use super::WAIT;
use super::elections::{elected_set, in_sync, quick_name_servers};
use crate::filtersrv::harness::filter_server;

const TOPIC: &str = "Switched";

/// Of four numbers in a row, every version keeps the first and drops the last. Version 1 keeps the second, version 2
/// the third.
fn version(number: u32) -> String {
    format!(
        r#"(module (import "minimq" "property_i64" (func $i64 (param i32 i32 i32) (result i32)))
          (memory (export "memory") 1) (data (i32.const 0) "n") (func (export "minimq_filter_abi_1"))
          (func (export "filter") (result i32) (local $rest i32)
            (drop (call $i64 (i32.const 0) (i32.const 1) (i32.const 16)))
            (local.set $rest (i32.and (i32.load (i32.const 16)) (i32.const 3)))
            (i32.or (i32.eqz (local.get $rest)) (i32.eq (local.get $rest) (i32.const {number})))))"#
    )
}

/// Sends four numbers to one queue in descending order, so that the arrival of `first` shows that all four have been
/// filtered. Returns whether a slave has them too.
async fn send_four(producer: &Producer, first: u32) -> bool {
    let message = |n: u32| Message::new(TOPIC, n.to_string()).property("n", n.to_string());
    let sent = producer
        .send_batch((first..first + 4).rev().map(message).collect::<Vec<_>>())
        .await;
    sent.is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a soak; .ci/run full runs it"]
async fn a_hundred_switches_lose_no_match_and_let_nothing_else_through() {
    let folder = tempfile::tempdir().unwrap();
    let (_servers, addresses) = quick_name_servers(folder.path());
    let (client, mut brokers) =
        elected_set(folder.path(), &addresses, &["brokerRole=SYNC_MASTER"]).await;
    // The first master has two filter servers, and each slave has one.
    let mut servers = [0, 0, 1, 2].map(|at| filter_server(&brokers[at].address, &[]));
    let (admin, producer) = (client.admin(), client.producer("P").build().await.unwrap());
    for number in [1, 2] {
        assert_eq!(
            admin
                .deploy_filter("f", version(number))
                .await
                .unwrap()
                .version,
            number as i32
        );
    }
    let attach = async |version: u32| {
        let mut attachment = FilterAttachment::new("f", "G", TOPIC);
        attachment.version = version as i32;
        WAIT.until_async("a switch", async || {
            admin.attach_filter(&attachment).await.is_ok()
        })
        .await;
    };
    attach(1).await;
    WAIT.until_async("the topic", async || send_four(&producer, 0).await)
        .await;

    let (got, mut members) = (Arc::new(Mutex::new(BTreeSet::<u32>::new())), Vec::new());
    for _ in 0..3 {
        let (own, got) = (Client::connect(&addresses).await.unwrap(), got.clone());
        let member = own
            .push_consumer("G")
            .subscribe(TOPIC, "*")
            .start_from(StartFrom::Beginning);
        let member = member.run(move |message| {
            got.lock()
                .insert(message.property("n").unwrap().parse().unwrap());
            async {}
        });
        members.push((member.await.unwrap(), own));
    }
    WAIT.until("queues for each member", || {
        members
            .iter()
            .all(|(member, _)| member.assignment().iter().any(|queue| queue.topic == TOPIC))
    });
    let is_over = Arc::new(AtomicBool::new(false));
    let (sender, ends) = (producer.clone(), is_over.clone());
    let load = tokio::spawn(async move {
        let (mut promised, mut ticks) =
            (Vec::new(), tokio::time::interval(Duration::from_millis(10)));
        for first in (1000..)
            .step_by(4)
            .take_while(|_| !ends.load(Ordering::SeqCst))
        {
            ticks.tick().await;
            promised.extend(send_four(&sender, first).await.then_some(first));
        }
        promised
    });

    for round in 1..=100 {
        match round {
            20 | 40 => servers[0].kill(),
            30 => servers[0].start_again(),
            // For a moment the master has no filter server.
            45 => {
                servers[1].kill();
                servers[1].start_again();
            }
            70 => {
                in_sync(&client, &addresses, 3).await;
                brokers[0].kill();
            }
            _ => {}
        }
        // These four are sent and consumed under one version, whichever member gets them.
        let (version, first) = (1 + round % 2, round * 4);
        attach(version).await;
        WAIT.until_async("four messages", async || send_four(&producer, first).await)
            .await;
        WAIT.until(&format!("the matches of round {round}"), || {
            let got = got.lock();
            got.contains(&first) && got.contains(&(first + version))
        });
        // Only the other version keeps this number.
        assert!(
            !got.lock().contains(&(first + 3 - version)),
            "round {round}"
        );
    }
    is_over.store(true, Ordering::SeqCst);
    let promised = load.await.unwrap();
    assert!(!promised.is_empty());
    WAIT.until("all matches", || {
        promised.iter().all(|first| got.lock().contains(first))
    });
    assert_eq!(got.lock().iter().find(|number| *number % 4 == 3), None);
    for (_, own) in members {
        own.shutdown().await;
    }
}
