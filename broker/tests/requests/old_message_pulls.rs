//! Large pulls, and the budget for pulls of old messages.

use futures_util::FutureExt;
use minimq_broker::Environment;
use minimq_common::clock::Clock;
use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_store::io::SimulatedDisk;

use super::support::{Harness, TIMEOUT, pull_request, records};

fn pull(offset: i64) -> Command {
    let mut pull = pull_request("G", "T", offset, ("TAG", "*"));
    pull.ext.set("maxMsgNums", "256");
    pull
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulls_of_old_messages_wait_for_their_turn_only_while_messages_arrive() {
    let (clock, time) = Clock::manual(1_800_000_000_000);
    let mut environment = Environment::default();
    environment.clock = clock;
    // Its reads never wait, whatever the system has in its page cache.
    environment.disk = std::sync::Arc::new(SimulatedDisk::new());
    let broker = Harness::start_as(environment, TemporaryFolder::new().unwrap(), &[]).await;
    for _ in 0..1500 {
        broker.send("T", &[], "x").await;
    }
    broker.broker.settle().await;
    let set = async |pair: &'static str| {
        let update = Command::request(request::UPDATE_BROKER_CONFIG).with_body(pair);
        assert_eq!(broker.call(update).await.code, 0);
    };
    let count = async |offset| records(&broker.call(pull(offset)).await).len();
    // While the test holds this lock, a throttled pull cannot be answered. So the pulls that are answered below are not
    // throttled.
    let turn = broker.broker.old_reads.lock().await;
    assert_eq!(count(0).await, 256, "new messages");
    set("accessMessageInMemoryMaxRatio=0").await;
    let connection = broker.client.connect(&broker.addr).await.unwrap();
    let mut waiting = Box::pin(connection.start_call(pull(0), TIMEOUT).unwrap());
    assert_eq!(count(1000).await, 256, "near the end of its queue");
    broker.send("T", &[], "sends go on").await;
    set("coldDataFlowControlEnable=false").await;
    assert_eq!(count(0).await, 256, "switched off");
    set("coldDataFlowControlEnable=true").await;
    time.advance(std::time::Duration::from_secs(1));
    assert_eq!(count(0).await, 256, "no message arrives");
    assert!((&mut waiting).now_or_never().is_none());
    drop(turn);
    assert_eq!(records(&waiting.await.unwrap()).len(), 256);
    broker.stop().await;
}
