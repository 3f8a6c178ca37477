//! Order and deduplication in FIFO queues.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{merged, redrive_to, start};
use crate::proxy::{WAIT, cluster};

const QUEUE: &str = "orders.fifo";

fn in_group(group: &str, id: &str) -> Value {
    json!({ "MessageGroupId": group, "MessageDeduplicationId": id })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_group_is_delivered_in_order_and_holds_up_no_other() {
    let (_lab, sqs) = start(cluster().catalog()).await;
    sqs.create(QUEUE, json!({ "FifoQueue": "true" })).ok();
    // They differ only beyond the length of a broker's message groups.
    let [first, second] = ["1", "2"].map(|end| "g".repeat(127) + end);
    let entry = |id: &str| merged(json!({ "Id": id, "MessageBody": id }), in_group(&first, id));
    let sent = sqs
        .on(
            QUEUE,
            "SendMessageBatch",
            json!({ "Entries": [entry("a"), entry("b"), entry("c")] }),
        )
        .ok();
    let numbers = sent["Successful"]
        .as_array()
        .unwrap()
        .iter()
        .map(|one| one["SequenceNumber"].as_str().unwrap());
    assert!(
        numbers.is_sorted_by(|earlier, later| earlier < later),
        "{sent}"
    );

    let head = sqs.next(QUEUE);
    assert_eq!(
        (&head["Body"], &head["Attributes"]["MessageGroupId"]),
        (&json!("a"), &json!(first))
    );
    assert_eq!(
        head["Attributes"]["SequenceNumber"],
        sent["Successful"][0]["SequenceNumber"]
    );
    sqs.send(QUEUE, "other", in_group(&second, "other")).ok();
    assert_eq!(sqs.next(QUEUE)["Body"], "other");
    sqs.hide(QUEUE, &head, 0).ok();
    for body in ["a", "b", "c"] {
        let got = sqs.next(QUEUE);
        assert_eq!(
            (&got["Body"], &got["Attributes"]["MessageDeduplicationId"]),
            (&json!(body), &json!(body))
        );
        sqs.delete(QUEUE, &got).ok();
    }
    sqs.send(QUEUE, "x", json!({ "MessageDeduplicationId": "x" }))
        .is("MissingParameter", "MessageGroupId");
    sqs.send(QUEUE, "x", json!({ "MessageGroupId": "g" }))
        .is("InvalidParameterValue", "ContentBasedDeduplication");
    sqs.send(
        QUEUE,
        "x",
        merged(in_group("g", "x"), json!({ "DelaySeconds": 1 })),
    )
    .is("InvalidParameterValue", "DelaySeconds");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_duplicate_is_stored_once_and_answered_with_the_digest_of_its_request() {
    let (_lab, sqs) = start(cluster().catalog()).await;
    sqs.create(
        QUEUE,
        json!({ "FifoQueue": "true", "ContentBasedDeduplication": "true" }),
    )
    .ok();
    let original = sqs.send(QUEUE, "first", in_group("g", "1")).ok();
    let duplicate = sqs.send(QUEUE, "hello", in_group("g", "1")).ok();
    assert_eq!(
        duplicate["MD5OfMessageBody"],
        "5d41402abc4b2a76b9719d911017c592"
    );
    assert_eq!(duplicate["SequenceNumber"], original["SequenceNumber"]);
    let entry =
        |id: &str, body: &str| json!({ "Id": id, "MessageBody": body, "MessageGroupId": "g" });
    for entries in [
        [entry("a", "second"), entry("b", "second")],
        [entry("a", "second"), entry("b", "third")],
    ] {
        let sent = sqs
            .on(QUEUE, "SendMessageBatch", json!({ "Entries": entries }))
            .ok();
        assert_eq!(sent["Failed"], json!([]));
    }
    for body in ["first", "second", "third"] {
        let got = sqs.next(QUEUE);
        assert_eq!(got["Body"], body);
        sqs.delete(QUEUE, &got).ok();
    }
    sqs.wait_for_counts(QUEUE, [0, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_receive_gets_the_same_message_and_a_dead_letter_frees_its_group() {
    let (_lab, sqs) = start(cluster().catalog()).await;
    let fifo = json!({ "FifoQueue": "true" });
    sqs.create("failed.fifo", fifo.clone()).ok();
    sqs.create(QUEUE, merged(fifo, redrive_to("failed.fifo", 1)))
        .ok();
    for body in ["poison", "next"] {
        sqs.send(QUEUE, body, in_group("g", body)).ok();
    }
    let attempt = || {
        sqs.receive(
            QUEUE,
            json!({ "ReceiveRequestAttemptId": "mine", "WaitTimeSeconds": 5 }),
        )
        .pop()
    };
    let lost = WAIT.until("the message", attempt);
    let repeated = attempt().unwrap();
    assert_eq!(repeated["MessageId"], lost["MessageId"]);
    sqs.hide(QUEUE, &repeated, 0).ok();
    assert_eq!(sqs.next(QUEUE)["Body"], "next");
    let moved = sqs.next("failed.fifo");
    assert_eq!(
        (&moved["Body"], &moved["Attributes"]["MessageGroupId"]),
        (&json!("poison"), &json!("g"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn deduplication_and_sequence_numbers_hold_for_the_whole_queue_beside_two_sets() {
    for builder in [cluster(), cluster().catalog()] {
        let (_lab, sqs) = start(builder.brokers(2)).await;
        for _ in 0..2 {
            sqs.create(QUEUE, json!({ "FifoQueue": "true" })).ok();
        }
        let number = |group: &str, id: &str| {
            sqs.send(QUEUE, "x", in_group(group, id)).ok()["SequenceNumber"].to_string()
        };
        let groups = Vec::from_iter((0..16).map(|group| group.to_string()));
        assert_eq!(
            BTreeSet::from_iter(groups.iter().map(|group| number(group, group))).len(),
            16
        );
        assert_eq!(
            BTreeSet::from_iter(groups.iter().map(|group| number(group, "same"))).len(),
            1
        );
        sqs.wait_for_counts(QUEUE, [17, 0, 0]);
    }
}
