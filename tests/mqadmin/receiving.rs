//! What the tool, the console and the metrics show of a group that receives single messages, and how it is moved.

use std::time::Duration;

use minimq_client::{Client, Error, Message, StartFrom};
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::PopMessageRequest;

use super::failing_consumer::{dead_letters, fill};
use super::support::{Lab, WAIT, runtime};
use crate::console::scene::Console;

#[test]
fn a_group_that_receives_is_shown_skipped_replayed_and_reset() {
    let (lab, runtime) = (Lab::start(&[("messageDelayLevel", "1s")], 1), runtime());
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
    let diagnosis = lab.line("cluster health --stuck 1").out;
    limit(100);
    assert!(
        diagnosis.contains("too many in flight: group G at broker-a")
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

    lab.ok("group skip G -t T -b broker-a -i 0 --offset 0 --dead-letter");
    assert_eq!(figures()[..3], [1, 1, 2]);
    let waits = next();
    assert_eq!(waits.body(), "waits");
    dead_letters(&lab, "G", 1);
    lab.ok("dlq replay G --all");
    let replayed = next();
    assert_eq!(replayed.body(), "stuck");
    lab.ok("resetOffsetByTime -g G -t T -s now");
    assert_eq!(figures(), [0, 0, 4, 0]);
    lab.ok("group move G -t T -b broker-a -i 0 --from 4 --to 1");
    assert_eq!(next().body(), "done");

    lab.topic("U", 2);
    let _pulling = runtime.block_on(async {
        let other = Client::connect(lab.name_server()).await.unwrap();
        let member = other.push_consumer("G").subscribe("U", "*");
        member.run(|_| async {}).await.unwrap()
    });
    WAIT.until("the diagnosis", || {
        lab.line("cluster health --stuck 1")
            .out
            .contains("pulling and receiving: group G")
    });
}

#[test]
fn a_fifo_topic_stays_at_failing_messages_until_they_are_skipped() {
    let (lab, runtime) = (Lab::start(&[("messageDelayLevel", "1s")], 1), runtime());
    lab.ok("topic create T --queues 1 --set message.type=FIFO");
    let policy = r#"{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[10]}}"#;
    lab.ok(&format!(
        "updateSubGroup -c DefaultCluster -g G -p {policy}"
    ));
    let (sender, handled) = std::sync::mpsc::channel();
    let _consumer = runtime.block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let producer = client.producer("P").build().await.unwrap();
        for (group, body) in [("a", "unknown"), ("b", "unknown"), ("a", "1")] {
            producer
                .send_in_group(group, Message::new("T", body))
                .await
                .unwrap();
        }
        let consumer = client
            .push_consumer("G")
            .subscribe("T", "*")
            .receiving(true);
        let running = consumer
            .start_from(StartFrom::Beginning)
            .run(move |message| {
                _ = sender.send((message.queue_offset(), message.attempts()));
                async move { message.json::<u8>().map(drop) }
            });
        running.await.unwrap()
    });
    let mut handled = std::iter::repeat_with(|| handled.recv_timeout(WAIT.0).unwrap()).take(10_000);
    let first_news = handled.find(|(offset, attempts)| *offset == 2 || *attempts == 20);
    assert_eq!(first_news.map(|(_, attempts)| attempts), Some(20));

    let diagnosis = lab.line("cluster health --stuck 1").out;
    let skip = "group skip G -t T -b broker-a --queue 0 --offset 0 --dead-letter";
    assert!(diagnosis.contains(skip), "{diagnosis}");
    lab.ok(skip);
    assert_eq!(handled.find(|(offset, _)| *offset == 2), Some((2, 0)));

    lab.ok("group alter G --retries unlimited");
    lab.ok("group alter G --retries 3");
    dead_letters(&lab, "G", 2);
}

#[test]
fn a_worker_that_is_at_a_job_is_not_called_absent() {
    let (lab, runtime) = (Lab::start(&[], 1), runtime());
    lab.topic("T", 1);
    lab.ok("topic produce T job");
    lab.ok("group create G");
    lab.ok("group seek G -t T --to start --yes");
    let is_absent = || {
        lab.line("cluster health --stuck 1")
            .out
            .contains("without consumers")
    };
    WAIT.until("the finding", is_absent);
    // A receive without a heartbeat makes no member, just as an old one over HTTP does not.
    let header = PopMessageRequest {
        consumer_group: "G",
        topic: "T",
        queue_id: -1,
        max_msg_nums: 1,
        invisible_time: 3_600_000,
        born_time: minimq_common::clock::Clock::system().now_ms(),
        ..PopMessageRequest::default()
    };
    let worker = runtime
        .block_on(Client::connect(lab.name_server()))
        .unwrap()
        .admin();
    let received = runtime.block_on(worker.raw(
        lab.broker(0),
        Command::request_with(request::POP_MESSAGE, &header),
    ));
    assert!(!received.unwrap().body.is_empty());
    assert!(!is_absent());
    let deletion = lab.ok("group delete G --dry-run");
    assert!(deletion.contains("1 message in flight"), "{deletion}");
}
