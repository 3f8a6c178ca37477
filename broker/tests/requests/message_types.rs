//! The attribute `message.type` for classic clients.

use minimq_protocol::code::{request, response};
use minimq_protocol::message::batch::BatchRecord;

use super::journal::done;
use super::rocketmq5_admin::topic_with;
use super::support::{Harness, send_request, send_request_with};

const MESSAGES: [(&str, &[(&str, &str)]); 6] = [
    ("NORMAL", &[]),
    ("NORMAL", &[("DELAY", "0"), ("TRAN_MSG", "false")]),
    ("FIFO", &[("__SHARDINGKEY", "a")]),
    ("DELAY", &[("DELAY", "3")]),
    (
        "DELAY",
        &[("TIMER_DELAY_SEC", "60"), ("__SHARDINGKEY", "a")],
    ),
    ("TRANSACTION", &[("TRAN_MSG", "true"), ("PGROUP", "PG")]),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_takes_only_its_type_if_the_key_says_so() {
    for (keys, is_checked) in [
        (&[][..], false),
        (&["enableTopicMessageTypeCheck=true"][..], true),
    ] {
        let broker = Harness::start(keys).await;
        for wanted in [
            "NORMAL",
            "FIFO",
            "DELAY",
            "TRANSACTION",
            "MIXED",
            "UNSPECIFIED",
        ] {
            done(&broker, topic_with("T", &format!("+message.type={wanted}"))).await;
            for (kind, properties) in MESSAGES {
                let answer = broker
                    .call(send_request_with(
                        request::SEND_MESSAGE_V2,
                        "T",
                        properties,
                        "x",
                    ))
                    .await;
                if is_checked && ![kind, "MIXED", "UNSPECIFIED"].contains(&wanted) {
                    assert_eq!(answer.code, response::MESSAGE_ILLEGAL);
                    assert!(answer.remark().contains(&format!("{wanted}, not {kind}")));
                } else {
                    assert_eq!(answer.code, 0, "{}", answer.remark());
                }
            }
        }
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_message_of_a_batch_is_checked_and_no_retry_is() {
    let broker = Harness::start(&["enableTopicMessageTypeCheck=true"]).await;
    for topic in ["T", "%RETRY%G"] {
        done(&broker, topic_with(topic, "+message.type=NORMAL")).await;
    }
    for (last, code) in [("", 0), ("__SHARDINGKEY\u{1}a", response::MESSAGE_ILLEGAL)] {
        let mut body = Vec::new();
        for properties in ["", last].map(str::as_bytes) {
            let record = BatchRecord {
                flag: 0,
                body: b"x",
                properties,
            };
            record.encode(&mut body).unwrap();
        }
        let mut batch = send_request("T", &[], "").with_body(body);
        batch.ext.set("batch", "true");
        assert_eq!(broker.call(batch).await.code, code);
    }
    done(&broker, send_request("%RETRY%G", &[("DELAY", "3")], "x")).await;
    broker.stop().await;
}
