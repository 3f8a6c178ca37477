//! A broker runs by the clock and on the disk that a test gives it, and says when its background work is done.

use std::sync::Arc;
use std::time::Duration;

use minimq_broker::Environment;
use minimq_store::io::SimulatedDisk;

use super::support::wire::*;
use super::support::{Harness, START_MS, manual_time};

#[tokio::test(flavor = "multi_thread")]
async fn the_clock_stamps_messages_and_decides_when_they_are_due() {
    let (environment, time) = manual_time();
    let broker = Harness::start_with(environment, &["messageDelayLevel=2h"]).await;
    let mut wire = broker.connect().await;
    ok(&wire
        .send(&Send::new("T", 0, b"later").with("DELAY\u{1}1"))
        .await);
    // The steps add up to the delay of two hours.
    for (ms, count) in [(7_199_999, 0), (1, 1)] {
        time.advance(Duration::from_millis(ms));
        broker.settle().await;
        assert_eq!(wire.pull(&Pull::new("T", 0, 0)).await.messages.len(), count);
    }
    let pulled = wire.pull(&Pull::new("T", 0, 0)).await;
    assert_eq!(pulled.messages[0].store_timestamp(), START_MS + 7_200_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_settled_broker_has_everything_in_its_queues_and_its_index() {
    let broker = Harness::start(&["maxIndexNum=20000"]).await;
    let mut wire = broker.connect().await;
    // Too much for the sender's thread to dispatch it.
    let body = batch_body(&[(&b"m"[..], "KEYS\u{1}k"); 5_000]);
    let batch = Send {
        batch: true,
        ..Send::new("T", 0, &body)
    };
    let store = &broker.broker.store;
    for round in 1..=3 {
        ok(&wire.send(&batch).await);
        broker.settle().await;
        assert_eq!(store.reader().max_offset("T", 0).get(), round * 5_000);
        assert_eq!(
            store.indexer().unwrap().position(),
            store.log().max_offset()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_power_cut_takes_only_what_was_not_flushed() {
    for (flush, kept) in [("SYNC_FLUSH", 1), ("ASYNC_FLUSH", 0)] {
        let disk = Arc::new(SimulatedDisk::new());
        let mut environment = Environment::default();
        environment.disk = disk.clone();
        let settings = [
            &format!("flushDiskType={flush}"),
            "flushIntervalCommitLog=600000",
            "flushCommitLogThoroughInterval=600000",
            "mappedFileSizeCommitLog=65536",
            "mappedFileSizeConsumeQueue=2000",
            "maxHashSlotNum=100",
            "maxIndexNum=400",
        ];
        let mut broker = Harness::start_with(environment, &settings).await;
        let mut wire = broker.connect().await;
        ok(&wire.create_topic("T", 1, 1, 6).await);
        ok(&wire.send(&Send::new("T", 0, b"m")).await);
        drop(wire);

        broker = broker.restart_after_power_cut(&disk).await;
        let pulled = broker.connect().await.pull(&Pull::new("T", 0, 0)).await;
        assert_eq!(pulled.messages.len(), kept, "{flush}");
    }
}
