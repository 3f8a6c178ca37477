//! How the progress of delayed messages is saved.

use minimq_protocol::body::DelayOffsetWrapper;
use minimq_testkit::wait::until_async;

use super::replication::end;
use super::support::Harness;

const SETTINGS: [&str; 3] = [
    "messageDelayLevel=1s",
    "flushDelayOffsetInterval=10",
    "flushIntervalCommitLog=600000",
];

/// Sends the first delayed message and waits until the file says that it was delivered.
async fn deliver_and_save(broker: &Harness) {
    broker.send("T", &[("DELAY", "1")], "later").await;
    let file = broker.folder.path().join("store/config/delayOffset.json");
    until_async("the saved offset", async || {
        let saved = DelayOffsetWrapper::from_json(&std::fs::read(&file).unwrap_or_default());
        saved.is_ok_and(|saved| saved.offset_table.get(&1) == Some(&1))
    })
    .await;
}

/// Otherwise a power cut could lose the delivered message and keep the offset that says it was delivered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delivery_is_on_disk_before_its_delay_offset() {
    let broker = Harness::start(&SETTINGS).await;
    deliver_and_save(&broker).await;
    // A record of the journal may follow the message.
    let flushed = broker.broker.store.log().flushed_offset().get();
    let delivered = until_async("the delivery", async || broker.messages("T", 0).await.pop()).await;
    assert!(flushed >= delivered.physical_offset() + delivered.size() as i64);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_delayed_messages_are_delivered_after_the_log_was_cut() {
    let broker = Harness::start(&SETTINGS).await;
    broker.send("T", &[], "kept").await;
    let kept = end(&broker);
    deliver_and_save(&broker).await;
    let broker = broker.restart().await.cut_at(kept, &SETTINGS).await;
    broker.send("T", &[("DELAY", "1")], "new").await;
    until_async("the delivery", async || {
        !broker.messages("T", 1).await.is_empty()
    })
    .await;
    assert_eq!(broker.messages("T", 1).await[0].body(), b"new");
    broker.stop().await;
}
