//! What the tool, the console and the metrics show of a group that receives single messages, and how it is moved.

use std::time::Duration;

use minimq_client::{Client, Error, StartFrom};

use super::failing_consumer::{dead_letters, fill};
use super::support::{Lab, WAIT, runtime};
use crate::console::scene::Console;

#[test]
fn a_group_that_receives_is_shown_skipped_replayed_and_reset() {
    let (lab, runtime) = (Lab::start(&[("messageDelayLevel", "1s")], 1), runtime());
    lab.ok("updateTopic -c DefaultCluster -t T -r 1 -w 1 -a +message.type=FIFO");
    lab.topic("T", 1);
    fill(
        &lab,
        ("T", "broker-a", 0),
        "A",
        &["stuck", "done", "busy", "waits"],
    );
    let client = runtime
        .block_on(Client::connect(lab.name_server()))
        .unwrap();
    let receiver = client
        .receiver("G")
        .subscribe("T", "*")
        .start_from(StartFrom::Beginning);
    let receiver = runtime
        .block_on(receiver.invisible_for(Duration::from_secs(3600)).start())
        .unwrap();
    let next = || {
        runtime
            .block_on(receiver.receive(1, WAIT.0))
            .unwrap()
            .remove(0)
    };
    let [stuck, done, _busy] = [(); 3].map(|()| next());
    runtime.block_on(done.ack()).unwrap();
    let figures = || {
        let progress = lab.json("consumerProgress -g G");
        let queue = progress["received"]
            .as_array()
            .unwrap()
            .iter()
            .find(|one| one["topic"] == "T")
            .unwrap();
        [
            &queue["waiting"],
            &queue["inFlight"],
            &queue["oldestOffset"],
            &queue["oldestStored"],
        ]
        .map(|value| value.as_i64().unwrap())
    };
    assert_eq!(figures(), [1, 2, 0, stuck.stored_ms()]);
    let queues = lab.json("consumerProgress -g G")["queues"].clone();
    assert!(
        queues
            .as_array()
            .unwrap()
            .iter()
            .all(|one| one["consumerOffset"] == 0)
    );
    assert!(lab.ok("consumerProgress -g G").ends_with("Diff Total: 3\n"));
    assert!(
        lab.ok(&format!("queryMsgByUniqueKey -t T -i {}", stuck.id()))
            .contains("NOT_CONSUME_YET")
    );
    let limit = |most| {
        lab.ok(&format!(
            "updateBrokerConfig -c DefaultCluster -k maxInFlightPerGroup -v {most}"
        ))
    };
    limit(2);
    let refused = runtime.block_on(receiver.receive(1, WAIT.0));
    assert!(
        matches!(refused, Err(Error::ReceiveLimit { .. })),
        "{refused:?}"
    );
    let diagnosis = lab.line("clusterDiagnose --stuck 1").out;
    limit(100);
    assert!(
        diagnosis.contains("no order: group G for T")
            && diagnosis.contains("too many in flight: group G at broker-a")
            && !diagnosis.contains("without owner"),
        "{diagnosis}"
    );
    let page = runtime.block_on(async {
        Console::start(lab.name_server(), &[])
            .until("/group?name=G&manage=on", "receives single messages")
            .await
    });
    assert!(
        page.contains(r#"data-name="In flight"><div>2<"#) && page.contains("queue=0&amp;offset=0"),
        "{page}"
    );

    lab.ok("skipMessage -g G -t T -b broker-a -i 0 --offset 0 --dead-letter");
    assert_eq!(figures()[..3], [1, 1, 2]);
    assert_eq!(next().body(), "waits");
    dead_letters(&lab, "G", 1);
    lab.ok("deadLetterReplay -g G --all");
    assert_eq!(next().body(), "stuck");
    lab.ok("resetOffsetByTime -g G -t T -s now");
    assert_eq!(figures(), [0, 0, 4, 0]);
    lab.ok("setQueueOffset -g G -t T -b broker-a -i 0 --from 4 --to 1");
    assert_eq!(next().body(), "done");

    lab.topic("U", 2);
    let _pulling = runtime.block_on(async {
        let other = Client::connect(lab.name_server()).await.unwrap();
        let member = other.push_consumer("G").subscribe("U", "*");
        member.run(|_| async {}).await.unwrap()
    });
    WAIT.until("the diagnosis", || {
        lab.line("clusterDiagnose --stuck 1")
            .out
            .contains("pulling and receiving: group G")
    });
}
