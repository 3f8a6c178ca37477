//! Creating, listing, altering, purging and deleting queues.

use minimq::Role;
use serde_json::json;

use super::{Sqs, redrive_to, start};
use crate::proxy::{WAIT, cluster};

#[tokio::test(flavor = "multi_thread")]
async fn only_create_queue_creates_a_queue() {
    let (lab, sqs) = start(cluster().catalog()).await;
    for (action, rest) in [
        ("SendMessage", json!({ "MessageBody": "x" })),
        (
            "SendMessageBatch",
            json!({ "Entries": [{ "Id": "a", "MessageBody": "x" }] }),
        ),
        ("ReceiveMessage", json!({})),
        ("DeleteMessage", json!({ "ReceiptHandle": "x" })),
        ("GetQueueAttributes", json!({})),
        (
            "SetQueueAttributes",
            json!({ "Attributes": { "DelaySeconds": "1" } }),
        ),
        ("PurgeQueue", json!({})),
        ("DeleteQueue", json!({})),
    ] {
        let answer = sqs.on("missing", action, rest);
        answer.is("QueueDoesNotExist", "create it");
        assert!(
            answer
                .head
                .contains("x-amzn-query-error: AWS.SimpleQueueService.NonExistentQueue;Sender"),
            "{answer:?}"
        );
    }
    sqs.call("GetQueueUrl", json!({ "QueueName": "missing" }))
        .is("QueueDoesNotExist", "");
    assert!(!lab.ok("topicList").contains("missing"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_is_a_topic_at_every_set_whose_settings_outlast_a_restart() {
    let (lab, sqs) = start(cluster().brokers(2).catalog()).await;
    let wanted = json!({ "VisibilityTimeout": "1800", "MessageRetentionPeriod": "7200" });
    let created = sqs.create("jobs", wanted.clone()).ok();
    assert_eq!(created["QueueUrl"], "http://mq:8081/000000000000/jobs");
    assert_eq!(sqs.create("jobs", wanted).ok(), created);
    assert_eq!(sqs.create("jobs", json!({})).ok(), created);
    assert_eq!(
        sqs.call("GetQueueUrl", json!({ "QueueName": "jobs" })).ok(),
        created
    );
    sqs.create("jobs", json!({ "VisibilityTimeout": "30" }))
        .is("QueueNameExists", "SetQueueAttributes");
    sqs.alter("jobs", json!({ "ReceiveMessageWaitTimeSeconds": "7" }))
        .ok();
    assert!(lab.ok("topic describe jobs").contains("sqs.visibility"));
    for _ in 0..16 {
        sqs.send("jobs", "x", json!({})).ok();
    }
    let status = lab.ok("topicStatus -t jobs");
    assert!(
        status.contains("broker-a") && status.contains("broker-b"),
        "{status}"
    );

    for role in [Role::Broker(0), Role::Broker(1), Role::Proxy] {
        lab.cluster.restart_role(role).await.unwrap();
    }
    let attributes = sqs.attributes("jobs");
    for (name, value) in [
        ("VisibilityTimeout", "1800"),
        ("MessageRetentionPeriod", "7200"),
        ("ReceiveMessageWaitTimeSeconds", "7"),
        ("QueueArn", "arn:aws:sqs:us-east-1:000000000000:jobs"),
    ] {
        assert_eq!(attributes[name], value, "{name}");
    }
    sqs.next("jobs");
    sqs.send("jobs", "later", json!({ "DelaySeconds": 900 }))
        .ok();
    sqs.wait_for_counts("jobs", [15, 1, 1]);

    sqs.on("jobs", "PurgeQueue", json!({})).ok();
    sqs.wait_for_counts("jobs", [0, 0, 0]);
    sqs.send("jobs", "before the deletion", json!({})).ok();
    sqs.on("jobs", "DeleteQueue", json!({})).ok();
    sqs.send("jobs", "x", json!({})).is("QueueDoesNotExist", "");
    sqs.create("jobs", json!({})).ok();
    assert_eq!(sqs.attributes("jobs")["VisibilityTimeout"], "30");
    sqs.send("jobs", "new", json!({})).ok();
    assert_eq!(sqs.next("jobs")["Body"], "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timed_message_of_a_deleted_queue_does_not_reach_its_successor() {
    let (_lab, sqs) = start(cluster().catalog()).await;
    sqs.create("jobs", json!({})).ok();
    sqs.send("jobs", "old", json!({ "DelaySeconds": 3 })).ok();
    sqs.on("jobs", "DeleteQueue", json!({})).ok();
    sqs.create("jobs", json!({})).ok();
    sqs.send("jobs", "new", json!({ "DelaySeconds": 5 })).ok();
    assert_eq!(sqs.next("jobs")["Body"], "new");
    sqs.wait_for_counts("jobs", [0, 1, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_topic_is_a_queue_with_the_default_settings_and_its_true_retention() {
    let (lab, sqs) = start(cluster().set("fileReservedTime", "50")).await;
    lab.topic("Old", 1);
    lab.send("Old", "early", "");
    let attributes = sqs.attributes("Old");
    assert_eq!(attributes["VisibilityTimeout"], "30");
    assert_eq!(
        attributes["MessageRetentionPeriod"],
        (50 * 3600).to_string()
    );
    sqs.create("Old", json!({})).ok();
    assert_eq!(sqs.next("Old")["Body"], "early");
    sqs.alter("Old", json!({ "MessageRetentionPeriod": "345600" }))
        .ok();
    assert_eq!(sqs.attributes("Old")["MessageRetentionPeriod"], "345600");
    sqs.on("Old", "DeleteQueue", json!({}))
        .is("UnsupportedOperation", "mqadmin cluster init");
}

fn listed(sqs: &Sqs, request: serde_json::Value) -> (Vec<String>, serde_json::Value) {
    let mut answer = sqs.call("ListQueues", request).ok();
    let urls = answer["QueueUrls"].as_array().into_iter().flatten();
    let names = urls.map(|url| url.as_str().unwrap().rsplit('/').next().unwrap().to_owned());
    (names.collect(), answer["NextToken"].take())
}

#[tokio::test(flavor = "multi_thread")]
async fn queues_are_listed_by_prefix_and_in_pages_without_the_brokers_own_topics() {
    let (_lab, sqs) = start(cluster().catalog()).await;
    for name in ["b", "a-2", "a-1"] {
        sqs.create(name, json!({})).ok();
    }
    sqs.create("a.fifo", json!({ "FifoQueue": "true" })).ok();
    sqs.receive("b", json!({}));
    WAIT.until("all queues", || listed(&sqs, json!({})).0.len() >= 4);
    assert_eq!(listed(&sqs, json!({})).0, ["a-1", "a-2", "a.fifo", "b"]);
    assert_eq!(
        listed(&sqs, json!({ "QueueNamePrefix": "a.f" })).0,
        ["a.fifo"]
    );
    let (first, token) = listed(&sqs, json!({ "QueueNamePrefix": "a", "MaxResults": 2 }));
    let (second, end) = listed(
        &sqs,
        json!({ "QueueNamePrefix": "a", "MaxResults": 2, "NextToken": token }),
    );
    assert_eq!([first, second].concat(), ["a-1", "a-2", "a.fifo"]);
    assert!(end.is_null());
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_not_offered_is_refused_by_name_and_changes_nothing() {
    let (lab, sqs) = start(cluster().catalog()).await;
    for (attributes, code, words) in [
        (
            json!({ "Policy": "{}" }),
            "InvalidAttributeValue",
            "mqadmin user grant",
        ),
        (
            json!({ "KmsMasterKeyId": "alias/aws/sqs" }),
            "InvalidAttributeValue",
            "encrypt the disks",
        ),
        (
            json!({ "SqsManagedSseEnabled": "true" }),
            "InvalidAttributeValue",
            "encrypt the disks",
        ),
        (
            json!({ "VisibilityTimeout": "43201" }),
            "InvalidAttributeValue",
            "0 to 43200",
        ),
        (
            json!({ "DelaySeconds": "901" }),
            "InvalidAttributeValue",
            "0 to 900",
        ),
        (
            json!({ "MessageRetentionPeriod": "60" }),
            "InvalidAttributeValue",
            "whole hours",
        ),
        (
            json!({ "FifoQueue": "true" }),
            "InvalidAttributeValue",
            ".fifo",
        ),
        (json!({ "Colour": "red" }), "InvalidAttributeName", "Colour"),
        (
            redrive_to("nowhere", 3),
            "InvalidAttributeValue",
            "create it first",
        ),
        (
            redrive_to("refused", 3),
            "InvalidAttributeValue",
            "another queue",
        ),
    ] {
        sqs.create("refused", attributes).is(code, words);
    }
    let tagged = json!({ "QueueName": "refused", "tags": { "a": "b" } });
    sqs.call("CreateQueue", tagged)
        .is("UnsupportedOperation", "tags");
    for name in [
        "refused.fifo",
        "refused|fifo",
        "refused too",
        "",
        &"refused".repeat(12),
    ] {
        sqs.create(name, json!({}))
            .is("InvalidParameterValue", "name");
    }
    sqs.create("TBW102", json!({}))
        .is("UnsupportedOperation", "reserved");
    assert!(!lab.ok("topicList").contains("refused"));
    for action in [
        "AddPermission",
        "TagQueue",
        "StartMessageMoveTask",
        "ListDeadLetterSourceQueues",
    ] {
        sqs.on("q", action, json!({}))
            .is("UnsupportedOperation", action);
    }
    sqs.on("q", "Publish", json!({}))
        .is("InvalidAction", "Publish");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_or_oversized_request_is_refused_in_amazons_form() {
    let (_lab, sqs) = start(cluster()).await;
    let target = "X-Amz-Target: AmazonSQS.SendMessage\r\n";
    for body in [
        &b""[..],
        b"{",
        b"[]",
        b"\xff",
        br#"{"QueueUrl":1}"#,
        br#"{"Colour":"red"}"#,
    ] {
        sqs.post(target, body.len(), body)
            .is("InvalidParameterValue", "JSON");
    }
    sqs.post(target, 2, b"{}")
        .is("MissingParameter", "QueueUrl");
    // The answer comes without the body.
    sqs.post(&format!("{target}Expect: 100-continue\r\n"), 100 << 20, b"")
        .is("InvalidParameterValue", "bytes");
    sqs.post(&format!("{target}Authorization: Basic YTpi\r\n"), 2, b"{}")
        .is("IncompleteSignature", "AWS4-HMAC-SHA256");
    let query = b"Action=ListQueues&Version=2012-11-05";
    let older = sqs.post(
        "Authorization: AWS4-HMAC-SHA256 Credential=a\r\n",
        query.len(),
        query,
    );
    assert!(
        older.status == 400
            && older.body.starts_with("<ErrorResponse>")
            && older.body.contains("JSON"),
        "{older:?}"
    );
}
