//! Signatures and rights. The brokers trust every connection from this machine, and so from the proxy.

use minimq_common::clock::Clock;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{SDK_AWS_REQUEST, SdkCaller};
use minimq_protocol::wire::aws_signature::SignedPost;
use serde_json::{Value, json};

use super::{HOST, Sqs, redrive_to, start};
use crate::broker_process::Wire;
use crate::mqadmin::support::Lab;
use crate::proxy::cluster;

const SECRET: &str = "the-secret";
const ACCOUNTS: &str = "
globalWhiteRemoteAddresses: [127.0.0.1]
accounts:
  - { accessKey: the-sender, secretKey: the-secret, topicPerms: [jobs=PUB, own=PUB] }
  - { accessKey: the-worker, secretKey: the-secret, topicPerms: [jobs=SUB], groupPerms: [jobs=SUB] }
  - { accessKey: no-rights, secretKey: the-secret }
  - { accessKey: the-admin, secretKey: the-secret, admin: true }
";

/// A cluster with [`ACCOUNTS`] and the queues `jobs` and `private`, and its administrator.
async fn guarded(folder: &tempfile::TempDir) -> (Lab, Sqs) {
    let file = folder.path().join("plain_acl.yml");
    std::fs::write(&file, ACCOUNTS).unwrap();
    let (lab, sqs) = start(
        cluster()
            .set("aclEnable", "true")
            .set("aclFile", file.to_str().unwrap()),
    )
    .await;
    let admin = sqs.user("the-admin", SECRET);
    for queue in ["jobs", "private"] {
        admin.create(queue, json!({})).ok();
    }
    (lab, admin)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_action_needs_a_signature_and_its_own_right() {
    let folder = tempfile::tempdir().unwrap();
    let (_lab, admin) = guarded(&folder).await;
    let [sender, worker, stranger] =
        ["the-sender", "the-worker", "no-rights"].map(|name| admin.user(name, SECRET));
    sender.send("jobs", "x", json!({})).ok();
    let receipt = json!({ "ReceiptHandle": worker.next("jobs")["ReceiptHandle"] });
    let hidden = super::merged(receipt.clone(), json!({ "VisibilityTimeout": 0 }));
    let entries =
        |entry: &Value| json!({ "Entries": [super::merged(json!({ "Id": "a" }), entry.clone())] });
    let body = json!({ "MessageBody": "x" });
    for (action, rest, without_right) in [
        ("SendMessageBatch", entries(&body), &[&worker][..]),
        ("SendMessage", body, &[&worker]),
        ("ReceiveMessage", json!({}), &[&sender]),
        ("DeleteMessageBatch", entries(&receipt), &[&sender]),
        ("DeleteMessage", receipt, &[&sender]),
        ("ChangeMessageVisibilityBatch", entries(&hidden), &[&sender]),
        ("ChangeMessageVisibility", hidden, &[&sender]),
        ("GetQueueAttributes", json!({}), &[]),
        (
            "SetQueueAttributes",
            json!({ "Attributes": { "DelaySeconds": "9" } }),
            &[&sender, &worker],
        ),
        ("PurgeQueue", json!({}), &[&sender, &worker]),
        ("DeleteQueue", json!({}), &[&sender, &worker]),
    ] {
        for impostor in [
            admin.user("the-admin", "a-guess"),
            admin.user("nobody", SECRET),
        ] {
            impostor
                .on("jobs", action, rest.clone())
                .is("SignatureDoesNotMatch", "password");
        }
        for user in without_right.iter().chain([&&stranger]) {
            user.on("jobs", action, rest.clone()).is("AccessDenied", "");
        }
    }
    admin.wait_for_counts("jobs", [0, 1, 0]);
    // A stranger does not even learn which queues exist.
    for queue in ["jobs", "missing"] {
        stranger
            .call("GetQueueUrl", json!({ "QueueName": queue }))
            .is("AccessDenied", "");
        stranger.create(queue, json!({})).is("AccessDenied", "");
    }
    assert_eq!(stranger.call("ListQueues", json!({})).ok(), json!({}));
    assert_eq!(
        worker.call("ListQueues", json!({})).ok()["QueueUrls"],
        json!(["http://mq:8081/000000000000/jobs"])
    );
    let unsigned = admin.post("X-Amz-Target: AmazonSQS.ListQueues\r\n", 2, b"{}");
    unsigned.is("SignatureDoesNotMatch", "access key");

    for attributes in [
        redrive_to("private", 1),
        json!({ "MessageRetentionPeriod": "3600" }),
    ] {
        sender.create("own", attributes).is("AccessDenied", "");
    }
    sender
        .create("own", json!({ "VisibilityTimeout": "1800" }))
        .ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_tells_a_stranger_nothing_about_a_queue_in_use() {
    let folder = tempfile::tempdir().unwrap();
    let (_lab, admin) = guarded(&folder).await;
    admin
        .alter("jobs", json!({ "MaximumMessageSize": "1024" }))
        .ok();
    let large = "x".repeat(2000);
    for (action, rest, code) in [
        (
            "SendMessage",
            json!({ "MessageBody": large }),
            "InvalidParameterValue",
        ),
        (
            "ReceiveMessage",
            json!({ "WaitTimeSeconds": 21 }),
            "InvalidParameterValue",
        ),
        (
            "DeleteMessage",
            json!({ "ReceiptHandle": "made up" }),
            "ReceiptHandleIsInvalid",
        ),
    ] {
        // This also puts the queue's settings into the proxy's cache.
        admin.on("jobs", action, rest.clone()).is(code, "");
        admin
            .user("no-rights", SECRET)
            .on("jobs", action, rest.clone())
            .is("AccessDenied", "");
        admin
            .user("nobody", SECRET)
            .on("jobs", action, rest)
            .is("SignatureDoesNotMatch", "");
    }
    let batch = json!({ "Entries": [{ "Id": "a", "MessageBody": large }] });
    admin
        .user("no-rights", SECRET)
        .on("jobs", "SendMessageBatch", batch)
        .is("AccessDenied", "");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_overheard_signature_serves_for_nothing_else() {
    let folder = tempfile::tempdir().unwrap();
    let (lab, admin) = guarded(&folder).await;
    admin.send("private", "x", json!({})).ok();
    let (public, private) = (r#"{"QueueUrl":"jobs"}"#, r#"{"QueueUrl":"private"}"#);
    let purge = admin.sign("PurgeQueue", public);
    let receive = admin.sign("ReceiveMessage", private);
    let sixteen_minutes_ago = Clock::system().now_ms() - 16 * 60_000;
    let old = SignedPost::new(
        admin.account,
        HOST,
        "PurgeQueue",
        private.as_bytes(),
        sixteen_minutes_ago,
    );
    for header_lines in [
        &purge.header_lines,
        &receive.header_lines.replace("ReceiveMessage", "PurgeQueue"),
        &old.header_lines,
    ] {
        admin
            .post(header_lines, private.len(), private.as_bytes())
            .is("SignatureDoesNotMatch", "");
    }

    // As a dishonest proxy could ask.
    let mut wire = Wire::connect(lab.broker(0)).unwrap();
    let mut ask = |code, signed: &SignedPost, body: &'static str| {
        let caller = SdkCaller {
            peer: "127.0.0.1:1",
            access_key: Some("the-admin"),
            date: None,
            aws_text: Some(&signed.text),
            signature: Some(&signed.signature),
        };
        let request = Command::request_with(code, &caller)
            .with_ext(SDK_AWS_REQUEST, &signed.canonical_request);
        wire.call(&request.with_ext("topic", "private").with_body(body))
    };
    for (code, signed, body) in [
        (request::SQS_PURGE_QUEUE, &purge, private),
        (request::SQS_PURGE_QUEUE, &receive, private),
        (request::SQS_DELETE_QUEUE, &purge, public),
        (request::PURGE_TOPIC, &purge, public),
    ] {
        let answer = ask(code, signed, body);
        assert!(answer.remark().contains("signature failed"), "{answer:?}");
    }
    assert_eq!(
        ask(request::SQS_PURGE_QUEUE, &purge, public).code,
        response::SUCCESS
    );
    admin.wait_for_counts("private", [1, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_puts_nothing_where_the_worker_may_not_send() {
    let folder = tempfile::tempdir().unwrap();
    let (lab, admin) = guarded(&folder).await;
    let worker = admin.user("the-worker", SECRET);
    admin.alter("jobs", redrive_to("private", 1)).ok();
    admin.send("jobs", "poison", json!({})).ok();
    worker.hide("jobs", &worker.next("jobs"), 0).ok();
    crate::proxy::WAIT.until("the dead letter of the group", || {
        assert_eq!(worker.receive("jobs", json!({})), [] as [Value; 0]);
        lab.line("dlq list jobs").out.contains("dead-letter queue")
    });
    admin.wait_for_counts("private", [0, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_web_page_gets_anything_and_a_key_turns_sqs_off() {
    let (lab, sqs) = start(cluster()).await;
    let from_page = sqs.post(
        "X-Amz-Target: AmazonSQS.ListQueues\r\nOrigin: https://example.com\r\n",
        2,
        b"{}",
    );
    from_page.is("AccessDenied", "");
    assert!(!from_page.head.contains("access-control"), "{from_page:?}");
    for key in ["sqsEnable", "httpEnable"] {
        let keys = minimq_testkit::Keys::proxy()
            .set("namesrvAddr", lab.name_server())
            .set(key, "false");
        let proxy = minimq_proxy::Proxy::start(&keys.config()).unwrap();
        Sqs::at(&proxy.local_addr().to_string())
            .call("ListQueues", json!({}))
            .is("AccessDenied", "sqsEnable=true");
    }
}
