//! Sending, receiving and settling in standard queues.

use minimq_client::{Client, Message};
use serde_json::{Value, json};

use super::{Sqs, merged, redrive_to, start};
use crate::mqadmin::support::Lab;
use crate::proxy::{WAIT, cluster};

async fn with_queue(attributes: Value) -> (Lab, Sqs) {
    let (lab, sqs) = start(cluster().catalog()).await;
    sqs.create("jobs", attributes).ok();
    (lab, sqs)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_arrives_with_its_attributes_and_their_digests() {
    let (lab, sqs) = with_queue(json!({})).await;
    let attributes = json!({
        "city": { "DataType": "String", "StringValue": "Köln" },
        "lines": { "DataType": "String.text", "StringValue": "a\nb" },
        "order.total": { "DataType": "Number", "StringValue": "2.50" },
        "picture": { "DataType": "Binary", "BinaryValue": "AAH/" },
        // A broker would read this property as a delay of two hours.
        "DELAY": { "DataType": "String", "StringValue": "18" },
    });
    let trace = json!({ "AWSTraceHeader": { "DataType": "String", "StringValue": "Root=1" } });
    let sent = sqs
        .send(
            "jobs",
            "hello",
            json!({ "MessageAttributes": attributes, "MessageSystemAttributes": trace }),
        )
        .ok();
    // `printf hello | md5sum`
    assert_eq!(sent["MD5OfMessageBody"], "5d41402abc4b2a76b9719d911017c592");

    let got = sqs.next("jobs");
    assert_eq!(got["MessageAttributes"], attributes);
    for (name, when_sent) in [
        ("MessageId", "MessageId"),
        ("MD5OfBody", "MD5OfMessageBody"),
        ("MD5OfMessageAttributes", "MD5OfMessageAttributes"),
    ] {
        assert_eq!(got[name], sent[when_sent], "{name}");
    }
    assert_eq!(got["Attributes"]["AWSTraceHeader"], "Root=1");
    sqs.hide("jobs", &got, 0).ok();
    let chosen = json!({ "MessageAttributeNames": ["order.*", "city"], "AttributeNames": ["ApproximateReceiveCount"], "WaitTimeSeconds": 5 });
    let again = WAIT.until("the message", || sqs.receive("jobs", chosen.clone()).pop());
    assert_eq!(
        again["Attributes"],
        json!({ "ApproximateReceiveCount": "2" })
    );
    assert_eq!(
        Vec::from_iter(again["MessageAttributes"].as_object().unwrap().keys()),
        ["city", "order.total"]
    );

    let classic: Value = serde_json::from_str(&lab.ok("topic consume jobs --each json")).unwrap();
    assert_eq!(
        (&classic["body"], &classic["properties"]["city"]),
        (&json!("hello"), &json!("Köln"))
    );
    let id = sent["MessageId"].as_str().unwrap();
    assert!(lab.ok(&format!("topic search jobs --id {id}")).contains(id));
}

#[tokio::test(flavor = "multi_thread")]
async fn any_message_of_another_client_arrives() {
    let (lab, sqs) = with_queue(json!({})).await;
    let client = Client::connect(lab.name_server()).await.unwrap();
    let producer = client.producer("P").timeout(WAIT.0).build().await.unwrap();
    let odd = Message::new("jobs", &b"\0\xff"[..])
        .property("SQS_TYPES", "[")
        .property("body.encoding", "none")
        .property("a b", "c");
    producer.send(odd.tag("Paid")).await.unwrap();
    let got = sqs.next("jobs");
    assert_eq!(got["Body"], "AP8=");
    for (name, value) in [("body.encoding", "base64"), ("a b", "c"), ("TAGS", "Paid")] {
        assert_eq!(
            got["MessageAttributes"][name]["StringValue"], value,
            "{got}"
        );
    }
    // The client compresses it, and it is larger than SQS would send.
    let large = "classic ".repeat(150_000);
    producer
        .send(Message::new("jobs", large.clone()))
        .await
        .unwrap();
    assert!(sqs.next("jobs")["Body"] == large);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receipt_stays_valid_through_changes_of_visibility() {
    let (_lab, sqs) = with_queue(json!({})).await;
    sqs.send("jobs", "x", json!({})).ok();
    let first = sqs.next("jobs");
    sqs.hide("jobs", &first, 43_200).ok();
    sqs.hide("jobs", &first, 43_201)
        .is("InvalidParameterValue", "0 to 43200");
    sqs.hide("jobs", &first, 0).ok();
    let second = sqs.next("jobs");
    sqs.hide("jobs", &first, 0).is("MessageNotInflight", "");
    sqs.delete("jobs", &first).ok();
    sqs.hide("jobs", &second, 600).ok();
    sqs.wait_for_counts("jobs", [0, 1, 0]);
    sqs.delete("jobs", &second).ok();
    sqs.wait_for_counts("jobs", [0, 0, 0]);
    sqs.delete("jobs", &second).ok();
    sqs.delete("jobs", &json!({ "ReceiptHandle": "made up" }))
        .is("ReceiptHandleIsInvalid", "");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_settings_of_a_queue_apply_where_a_request_gives_none() {
    let (_lab, sqs) = with_queue(
        json!({ "VisibilityTimeout": "0", "DelaySeconds": "900", "MaximumMessageSize": "1024" }),
    )
    .await;
    sqs.send("jobs", &"x".repeat(1025), json!({}))
        .is("InvalidParameterValue", "MaximumMessageSize is 1024");
    sqs.send("jobs", "late", json!({})).ok();
    sqs.send("jobs", "soon", json!({ "DelaySeconds": 1 })).ok();
    let receive = || {
        sqs.receive(
            "jobs",
            json!({ "VisibilityTimeout": null, "WaitTimeSeconds": 5 }),
        )
        .pop()
    };
    // A group's own limit would end this after 17 deliveries.
    for attempt in 1..=20 {
        let got = WAIT.until("the next attempt", receive);
        assert_eq!(
            (&got["Body"], &got["Attributes"]["ApproximateReceiveCount"]),
            (&json!("soon"), &json!(attempt.to_string()))
        );
    }
    sqs.alter("jobs", json!({ "VisibilityTimeout": "1800" }))
        .ok();
    WAIT.until("the last attempt", receive);
    sqs.wait_for_counts("jobs", [0, 1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_entry_of_a_batch_has_its_own_result() {
    let (_lab, sqs) = with_queue(json!({})).await;
    let entry = |id: &str, body: &str| json!({ "Id": id, "MessageBody": body });
    let batch =
        |action: &str, entries: Vec<Value>| sqs.on("jobs", action, json!({ "Entries": entries }));
    let ids = |results: &Value| {
        String::from_iter(
            results
                .as_array()
                .unwrap()
                .iter()
                .map(|result| result["Id"].as_str().unwrap()),
        )
    };
    let half = "x".repeat(600_000);
    for (entries, code) in [
        (vec![], "EmptyBatchRequest"),
        (
            Vec::from_iter((0..11).map(|id| entry(&id.to_string(), "x"))),
            "TooManyEntriesInBatchRequest",
        ),
        (
            vec![entry("a", "x"), entry("a", "x")],
            "BatchEntryIdsNotDistinct",
        ),
        (vec![entry("a b", "x")], "InvalidBatchEntryId"),
        (
            vec![entry("a", &half), entry("b", &half)],
            "BatchRequestTooLong",
        ),
    ] {
        batch("SendMessageBatch", entries).is(code, "");
    }
    let delayed = merged(entry("d", "late"), json!({ "DelaySeconds": 900 }));
    let sent = batch(
        "SendMessageBatch",
        vec![entry("a", "1"), entry("b", "\0"), entry("c", "2"), delayed],
    )
    .ok();
    assert_eq!(
        [ids(&sent["Successful"]), ids(&sent["Failed"])],
        ["acd", "b"]
    );
    assert_eq!(sent["Failed"][0]["Code"], "InvalidMessageContents");
    sqs.wait_for_counts("jobs", [2, 0, 1]);

    let receipts = [
        sqs.next("jobs"),
        json!({ "ReceiptHandle": "made up" }),
        sqs.next("jobs"),
    ];
    for (action, rest) in [
        (
            "ChangeMessageVisibilityBatch",
            json!({ "VisibilityTimeout": 600 }),
        ),
        ("DeleteMessageBatch", json!({})),
    ] {
        let entry = |(id, message): (&str, &Value)| {
            merged(
                json!({ "Id": id, "ReceiptHandle": message["ReceiptHandle"] }),
                rest.clone(),
            )
        };
        let done = batch(
            action,
            ["a", "b", "c"]
                .into_iter()
                .zip(&receipts)
                .map(entry)
                .collect(),
        )
        .ok();
        assert_eq!(
            [ids(&done["Successful"]), ids(&done["Failed"])],
            ["ac", "b"],
            "{action}"
        );
    }
    sqs.wait_for_counts("jobs", [0, 0, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_past_a_limit_is_refused_and_not_stored() {
    let (_lab, sqs) = with_queue(json!({})).await;
    let text = |value: &str| json!({ "DataType": "String", "StringValue": value });
    let eleven = Value::from_iter((0..11).map(|name| (format!("a{name}"), text("x"))));
    for (rest, words) in [
        (json!({ "DelaySeconds": 901 }), "0 to 900"),
        (json!({ "MessageDeduplicationId": "a" }), "only for FIFO"),
        (json!({ "MessageAttributes": eleven }), "at most 10"),
        (
            json!({ "MessageAttributes": { "AWS.x": text("x") } }),
            "name",
        ),
        (json!({ "MessageAttributes": { "a": text("") } }), "empty"),
        (
            json!({ "MessageAttributes": { "a": { "DataType": "Number", "StringValue": "x" } } }),
            "no number",
        ),
        (
            json!({ "MessageAttributes": { "a": text(&"x".repeat(17_000)) } }),
            "16,384",
        ),
        (
            json!({ "MessageBody": "x".repeat((1 << 20) + 1) }),
            "1048576",
        ),
    ] {
        sqs.send("jobs", "x", rest)
            .is("InvalidParameterValue", words);
    }
    for body in ["\x1F", "\u{FFFE}"] {
        sqs.send("jobs", body, json!({}))
            .is("InvalidMessageContents", "U+");
    }
    sqs.send("jobs", "", json!({}))
        .is("MissingParameter", "MessageBody");
    for rest in [
        json!({ "MaxNumberOfMessages": 11 }),
        json!({ "WaitTimeSeconds": 21 }),
    ] {
        sqs.on("jobs", "ReceiveMessage", rest)
            .is("InvalidParameterValue", "must be");
    }
    sqs.send("jobs", &"\"".repeat(1 << 20), json!({})).ok();
    assert_eq!(sqs.next("jobs")["Body"].as_str().unwrap().len(), 1 << 20);
    sqs.wait_for_counts("jobs", [0, 1, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_group_does_not_order_a_standard_queue() {
    let (_lab, sqs) = with_queue(json!({})).await;
    for _ in 0..2 {
        sqs.send("jobs", "x", json!({ "MessageGroupId": "tenant" }))
            .ok();
    }
    for _ in 0..2 {
        assert_eq!(sqs.next("jobs")["Attributes"]["MessageGroupId"], "tenant");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_moves_to_the_dead_letter_queue_after_its_last_receive() {
    let (lab, sqs) = with_queue(json!({})).await;
    sqs.create("failed", json!({})).ok();
    sqs.alter("jobs", redrive_to("failed", 2)).ok();
    assert_eq!(
        sqs.attributes("jobs")["RedrivePolicy"],
        redrive_to("failed", 2)["RedrivePolicy"]
    );
    let attributes = json!({ "n": { "DataType": "Number", "StringValue": "1" } });
    let exhaust = |body| {
        let sent = sqs
            .send("jobs", body, json!({ "MessageAttributes": attributes }))
            .ok();
        for _ in 0..2 {
            sqs.hide("jobs", &sqs.next("jobs"), 0).ok();
        }
        sent
    };
    let gets_nothing = || assert_eq!(sqs.receive("jobs", json!({})), [] as [Value; 0]);
    let sent = exhaust("poison");
    let moved = WAIT.until("the move", || {
        gets_nothing();
        sqs.receive("failed", json!({})).pop()
    });
    assert_eq!(
        (&moved["MessageId"], &moved["MessageAttributes"]),
        (&sent["MessageId"], &attributes)
    );
    assert_eq!(
        moved["Attributes"]["DeadLetterQueueSourceArn"],
        sqs.attributes("jobs")["QueueArn"]
    );
    sqs.wait_for_counts("jobs", [0, 0, 0]);

    sqs.on("failed", "DeleteQueue", json!({})).ok();
    exhaust("homeless");
    WAIT.until("the dead letter of the group", || {
        gets_nothing();
        lab.line("dlq list jobs").out.contains("dead-letter queue")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn the_filter_and_the_quota_of_an_operator_apply() {
    let (lab, sqs) = start(crate::cluster_builder().catalog()).await;
    sqs.create("jobs", json!({})).ok();
    let attached = lab.run(&[
        "filter",
        "attach",
        "-g",
        "jobs",
        "-t",
        "jobs",
        "--where",
        "$.total > 100",
    ]);
    assert_eq!(attached.status, 0, "{attached:?}");
    for body in [r#"{"total":1}"#, r#"{"total":250}"#] {
        sqs.send("jobs", body, json!({})).ok();
    }
    assert_eq!(sqs.next("jobs")["Body"], r#"{"total":250}"#);
    WAIT.until("the end of the queue", || {
        assert_eq!(sqs.receive("jobs", json!({})), [] as [Value; 0]);
        sqs.attributes("jobs")["ApproximateNumberOfMessages"] == "0"
    });
    lab.ok("topic alter jobs --set send.bytes=1024");
    let large = "x".repeat(100_000);
    let refused = WAIT.until("the quota", || {
        Some(sqs.send("jobs", &large, json!({}))).filter(|answer| answer.status != 200)
    });
    refused.is("RequestThrottled", "quota");
}
