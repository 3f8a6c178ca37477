//! Sends recorded requests of stock clients to our broker, byte for byte. The answer must have a code and field names
//! that were recorded for this request.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::message::MessageView;
use minimq_protocol::wire::frame;
use tokio::io::AsyncWriteExt;

use super::support::Harness;
use super::support::wire::*;

/// Why a recorded request is not replayed here.
fn left_out(entry: &serde_json::Value) -> Option<&'static str> {
    let code = entry["requestCode"].as_i64().unwrap() as i32;
    let to = entry["to"].as_str().unwrap();
    if entry["direction"] != "request" {
        Some("an answer")
    } else if !to.starts_with("broker") {
        Some("for the name server, a filter server or a client")
    } else if to.starts_with("broker-c") {
        Some("signed: replayed below, against the accounts it was signed for")
    } else if code == request::GET_CONSUMER_RUNNING_INFO
        || code == request::CONSUME_MESSAGE_DIRECTLY
    {
        Some("passed on to a client that has to answer: replayed below, with such a client")
    } else {
        None
    }
}

/// Requests whose answer may have another code: on purpose, or because the recorded cluster was in another state.
fn state_dependent(code: i32) -> bool {
    match code {
        // The request names a member, offset, message, subscription or expression that may or may not exist here.
        request::PULL_MESSAGE
        | request::QUERY_MESSAGE
        | request::QUERY_CONSUMER_OFFSET
        | request::CONSUMER_SEND_MSG_BACK
        | request::END_TRANSACTION
        | request::GET_CONSUMER_LIST_BY_GROUP
        | request::GET_CONSUMER_CONNECTION_LIST
        | request::GET_PRODUCER_CONNECTION_LIST
        | request::INVOKE_BROKER_TO_RESET_OFFSET
        | request::INVOKE_BROKER_TO_GET_CONSUMER_STATUS
        | request::RESUME_CHECK_HALF_MESSAGE
        | request::SEND_REPLY_MESSAGE
        | request::SEND_REPLY_MESSAGE_V2 => true,
        // Brokers of 4.9.8 refuse this request. Ours accepts it, like those of 4.2.
        request::REGISTER_FILTER_SERVER => true,
        _ => false,
    }
}

/// The request names something that only existed during the recording, such as a half message or a client. Here it may
/// be refused.
fn refused_here(answer: &Command, code: i32) -> bool {
    matches!(
        code,
        request::END_TRANSACTION
            | request::RESUME_CHECK_HALF_MESSAGE
            | request::SEND_REPLY_MESSAGE
            | request::SEND_REPLY_MESSAGE_V2
    ) && answer.code == response::SYSTEM_ERROR
        && !answer.remark().is_empty()
}

/// Requests that register members come first, and those that delete something last.
fn phase(entry: &serde_json::Value) -> u8 {
    match entry["requestCode"].as_i64().map(|code| code as i32) {
        Some(request::HEART_BEAT) => 0,
        Some(request::UPDATE_AND_CREATE_TOPIC | request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP) => 1,
        Some(request::SEND_MESSAGE | request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE) => 2,
        Some(
            request::UNREGISTER_CLIENT
            | request::DELETE_SUBSCRIPTIONGROUP
            | request::DELETE_TOPIC_IN_BROKER,
        ) => 4,
        _ => 3,
    }
}

/// An answer's code, and the sorted names of its fields.
type Shape = (i32, Vec<String>);

fn names(answer: &Command) -> Vec<String> {
    let mut names: Vec<_> = answer.ext.iter().map(|(name, _)| name.to_owned()).collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn frame_bytes(file: &str) -> Bytes {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/frames");
    let bytes = std::fs::read(Path::new(folder).join(file));
    bytes.expect("a recorded frame").into()
}

fn index() -> Vec<serde_json::Value> {
    serde_json::from_slice(&frame_bytes("index.json")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn recorded_requests_get_answers_with_the_recorded_fields() {
    let index = index();
    let mut recorded: BTreeMap<i64, BTreeSet<Shape>> = BTreeMap::new();
    // The recorded answer codes, by request code and fields.
    let mut answered: BTreeMap<(i64, String), BTreeSet<i32>> = BTreeMap::new();
    for entry in index.iter().filter(|e| e["direction"] == "response") {
        let request = entry["requestCode"].as_i64().unwrap();
        let code = entry["code"].as_i64().unwrap() as i32;
        let fields = entry["extFields"].as_object();
        let mut names: Vec<String> = fields.into_iter().flat_map(|f| f.keys().cloned()).collect();
        names.sort_unstable();
        recorded.entry(request).or_default().insert((code, names));
        let asked = entry["answerTo"]["extFields"].to_string();
        answered.entry((request, asked)).or_default().insert(code);
    }

    // No client answers the requests that the broker passes on.
    let mut environment = minimq_broker::Environment::default();
    environment.timings.client_answer = std::time::Duration::from_millis(100);
    let settings = ["longPollingEnable=false", "shortPollingTimeMills=1"];
    let broker = Harness::start_with(environment, &settings).await;
    let mut setup = broker.connect().await;
    // Recorded requests name the first message of the log. A new topic would come before it.
    ok(&setup.send(&Send::new("BenchmarkTest", 0, b"m")).await);
    for topic in ["TopicA", "TopicB", "GoT", "FilterF", "DelT"] {
        ok(&setup.create_topic(topic, 8, 8, 6).await);
        ok(&setup.send(&Send::new(topic, 0, b"m")).await);
        broker.until_readable(topic, 0, 1).await;
    }

    let mut faults = Vec::new();
    let mut replayed = 0;
    let mut replay: Vec<_> = index.iter().filter(|e| left_out(e).is_none()).collect();
    replay.sort_by_key(|entry| phase(entry));
    // Members remain registered while their connection is open.
    let mut members = broker.connect().await;
    for entry in replay {
        let file = entry["file"].as_str().unwrap();
        let bytes = frame_bytes(file);
        let request = frame::parse(bytes.clone()).unwrap();
        let mut own = broker.connect().await;
        let wire = if request.code == request::HEART_BEAT {
            &mut members
        } else {
            &mut own
        };
        wire.stream.write_all(&bytes).await.unwrap();
        replayed += 1;
        let undecided = request.code == request::END_TRANSACTION
            && request.ext.get("commitOrRollback") == Some("0");
        if request.is_oneway() || undecided {
            // If the next request on the connection is answered first, the broker has accepted this one without
            // answering.
            ok(&wire.send(&Send::new("TopicA", 0, b"m")).await);
            continue;
        }
        let answer = wire.answer(request.opaque).await;
        let code = entry["requestCode"].as_i64().unwrap();
        let mut fields = names(&answer);
        // The recordings are of RocketMQ 4.9.8, and 5.x adds this field to the answer to a half message.
        if request
            .ext
            .iter()
            .any(|(_, value)| value.contains("TRAN_MSG"))
        {
            fields.retain(|name| name != "transactionId");
        }
        let shape = (answer.code, fields);
        if answer.serialize != request.serialize {
            faults.push(format!("{file}: the answer has another encoding"));
        }
        if !recorded[&code].contains(&shape) && !refused_here(&answer, code as i32) {
            faults.push(format!("{file}: answered {shape:?} {:?}", answer.remark()));
        }
        let same = answered.get(&(code, entry["extFields"].to_string()));
        if let Some(codes) = same
            && !codes.contains(&answer.code)
            && !state_dependent(request.code)
        {
            faults.push(format!(
                "{file}: answered {} {:?}, recorded was {codes:?}",
                answer.code,
                answer.remark()
            ));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
    println!("{replayed} requests replayed");
    assert!(replayed >= 250, "{replayed}");
}

/// The accounts that signed the recorded requests, with the permissions that these need.
const ACCOUNTS: &str = "
accounts:
  - accessKey: GoldAdminAK
    secretKey: goldadminsecret12
    admin: true
  - accessKey: GoldUserAK
    secretKey: golduser12345678
    topicPerms:
      - AclT=PUB|SUB
    groupPerms:
      - CGacl=SUB
";

#[tokio::test(flavor = "multi_thread")]
async fn recorded_signatures_are_accepted_and_forged_ones_refused() {
    let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
    let file = folder.path().join("plain_acl.yml");
    std::fs::write(&file, ACCOUNTS).unwrap();
    let accounts = format!("aclFile={}", file.display());
    let settings = ["aclEnable=true", &accounts, "longPollingEnable=false"];
    let broker = Harness::start(&settings).await;
    let index = index();
    let mut signed: Vec<_> = index
        .iter()
        .filter(|e| e["direction"] == "request")
        .filter(|e| {
            e["to"]
                .as_str()
                .is_some_and(|to| to.starts_with("broker-c"))
        })
        .collect();
    // In the recorded order, first with one header encoding and then with the other: topic, sends, pull, accounts.
    let order = [
        request::UPDATE_AND_CREATE_TOPIC,
        request::SEND_MESSAGE_V2,
        request::PULL_MESSAGE,
        request::UPDATE_AND_CREATE_ACL_CONFIG,
        request::DELETE_ACL_CONFIG,
        request::GET_BROKER_CLUSTER_ACL_INFO,
        request::UPDATE_GLOBAL_WHITE_ADDRS_CONFIG,
    ];
    signed.sort_by_key(|entry| {
        let code = entry["requestCode"].as_i64().unwrap() as i32;
        let place = order.iter().position(|known| *known == code);
        (
            entry["serializeType"].to_string(),
            place.expect("a code that is placed"),
        )
    });
    assert!(signed.len() >= 18, "{}", signed.len());
    for entry in signed {
        let file = entry["file"].as_str().unwrap();
        let request = frame::parse(frame_bytes(file)).unwrap();
        let mut forged = request.clone();
        forged.ext.set("forged", "1");
        let mut wire = broker.connect().await;
        let answer = wire.call(&forged).await;
        has_code(&answer, response::SYSTEM_ERROR);
        assert!(answer.remark().contains("Check signature failed"), "{file}");

        wire.stream.write_all(&frame_bytes(file)).await.unwrap();
        let answer = wire.answer(request.opaque).await;
        let short_key = request.code == request::UPDATE_AND_CREATE_ACL_CONFIG
            && request.ext.get("accessKey") == Some("x");
        let expected: &[i32] = match request.code {
            request::UPDATE_AND_CREATE_ACL_CONFIG if short_key => {
                &[response::UPDATE_AND_CREATE_ACL_CONFIG_FAILED]
            }
            // This request was signed with a wrong secret key, and refused.
            request::SEND_MESSAGE_V2 if request.ext.get("a") == Some("PGacl2") => {
                &[response::SYSTEM_ERROR]
            }
            // Only one of the two recordings has a message in the queue of this pull.
            request::PULL_MESSAGE => &[response::SUCCESS, response::PULL_NOT_FOUND],
            _ => &[response::SUCCESS],
        };
        assert!(
            expected.contains(&answer.code),
            "{file}: {} {:?}",
            answer.code,
            answer.remark()
        );
        assert_eq!(answer.serialize, request.serialize, "{file}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recorded_calls_reach_the_client_and_its_answers_are_returned() {
    let index = index();
    for serialize in ["json", "rocketmq"] {
        for name in [
            "307-get-consumer-running-info",
            "309-consume-message-directly",
        ] {
            let broker = Harness::start(&[]).await;
            let mut asking = broker.connect().await;
            // The request names the first message of the log. A new topic would come before it.
            ok(&asking
                .send(&Send::new("BenchmarkTest", 0, b"the message"))
                .await);
            ok(&asking.create_topic("TopicA", 1, 1, 6).await);
            let bytes = frame_bytes(&format!("{name}.{serialize}.request.java.bin"));
            let request = frame::parse(bytes.clone()).unwrap();
            let place = request
                .ext
                .get("msgId")
                .map(|id| id.ends_with("0000000000000000"));
            assert_ne!(place, Some(false), "the message is the first of the log");

            let mut client = broker.connect().await;
            let group = Consumer {
                group: request.ext.get("consumerGroup").unwrap(),
                broadcasting: false,
                topics: &[("TopicA", "*")],
            };
            let id = request.ext.get("clientId").unwrap();
            ok(&client.heartbeat(id, &group).await);

            asking.stream.write_all(&bytes).await.unwrap();
            let passed_on = loop {
                let next = client.next().await.expect("the call");
                if next.code == request.code {
                    break next;
                }
            };
            let recorded = frame::parse(frame_bytes(&format!(
                "{name}.{serialize}.request.broker.bin"
            )))
            .unwrap();
            assert_eq!(names(&passed_on), names(&recorded), "{name} {serialize}");
            if request.code == request::CONSUME_MESSAGE_DIRECTLY {
                let message = MessageView::parse(passed_on.body.clone()).unwrap();
                assert_eq!(message.body(), b"the message");
                assert_eq!(passed_on.ext.get("brokerName"), Some("b0"));
            }
            let theirs = frame::parse(frame_bytes(&format!(
                "{name}.{serialize}.response.broker.bin"
            )))
            .unwrap();
            let mut answer = theirs.clone();
            answer.opaque = passed_on.opaque;
            client.stream.write_all(&answer.to_frame()).await.unwrap();
            let back = asking.answer(request.opaque).await;
            ok(&back);
            assert_eq!(back.body, theirs.body, "{name} {serialize}");
            assert_eq!(back.serialize, request.serialize);
        }
    }
    let of_these = |e: &&serde_json::Value| {
        let code = e["requestCode"].as_i64().map(|code| code as i32);
        e["direction"] == "request"
            && (code == Some(request::GET_CONSUMER_RUNNING_INFO)
                || code == Some(request::CONSUME_MESSAGE_DIRECTLY))
            && e["client"] != "broker"
    };
    assert_eq!(
        index.iter().filter(of_these).count(),
        4,
        "all that were recorded"
    );
}
