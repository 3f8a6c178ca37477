//! How the progress of delayed messages is saved.

use minimq_protocol::body::DelayOffsetWrapper;

use crate::support::{Harness, until};

/// Otherwise a power cut could lose the delivered message and keep the offset that says it was delivered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delivery_is_on_disk_before_its_delay_offset() {
    let settings = [
        "messageDelayLevel=1s",
        "flushDelayOffsetInterval=10",
        "flushIntervalCommitLog=600000",
    ];
    let broker = Harness::start(&settings).await;
    broker.send("T", &[("DELAY", "1")], "later").await;
    let file = broker.folder.path().join("store/config/delayOffset.json");
    until("the saved offset", async || {
        let saved = DelayOffsetWrapper::from_json(&std::fs::read(&file).unwrap_or_default());
        saved.is_ok_and(|saved| saved.offset_table.get(&1) == Some(&1))
    })
    .await;
    let log = broker.broker.store.log();
    assert_eq!(log.flushed_offset(), log.max_offset());
    broker.stop().await;
}
