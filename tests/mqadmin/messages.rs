//! Messages: sent, found, printed, consumed, traced.

use serde_json::{Value, json};

use std::time::{Duration, Instant};

use minimq_client::{Client, Filter, Message, Outcome, StartFrom};

use super::support::{Lab, WAIT, exit, finish, rows, runtime, tool};

#[test]
fn a_message_is_sent_and_found_by_each_of_its_names() {
    let lab = Lab::shared();
    lab.topic("Found", 2);
    let text = lab.run(&[
        "sendMessage",
        "-t",
        "Found",
        "-p",
        "hello wörld",
        "-k",
        "key-1",
        "-c",
        "TagA",
        "-b",
        "broker-a",
        "-i",
        "1",
    ]);
    assert_eq!(text.status, 0, "{text:?}");
    assert!(text.out.starts_with("#Broker Name"), "{text:?}");
    let row = rows(&text.out).remove(0);
    assert_eq!(row[..3], ["broker-a", "1", "SEND_OK"]);
    let id = row[3].to_owned();

    let by_key = WAIT.until("the index", || {
        let run = lab.line("queryMsgByKey -t Found -k key-1");
        (run.status == 0).then_some(run.out)
    });
    assert!(by_key.starts_with("#Message ID"), "{by_key}");
    assert_eq!(rows(&by_key), [[id.as_str(), "1", "0"]]);
    assert!(
        lab.fails("queryMsgByKey -t Found -k no-such-key", exit::NOT_FOUND)
            .contains("CODE: 208")
    );

    let message = lab.json(&format!("queryMsgByUniqueKey -t Found -i {id}"));
    let expected = [
        ("id", json!(id)),
        ("topic", json!("Found")),
        ("queueId", json!(1)),
        ("queueOffset", json!(0)),
        ("tags", json!("TagA")),
        ("keys", json!(["key-1"])),
        ("body", json!("hello wörld")),
        ("reconsumeTimes", json!(0)),
        ("storeHost", json!(lab.broker(0))),
        ("tracks", json!([])),
    ];
    for (field, value) in expected {
        assert_eq!(message[field], value, "{field}");
    }
    assert!(message["stored"].as_i64().unwrap() >= message["born"].as_i64().unwrap());
    let offset_id = message["offsetId"].as_str().unwrap();

    let text = lab.ok(&format!("queryMsgById -i {offset_id}"));
    for line in [
        format!("OffsetID:            {offset_id}\n"),
        "Topic:               Found\n".to_owned(),
        "Tags:                [TagA]\n".to_owned(),
        "Keys:                [key-1]\n".to_owned(),
        "Queue ID:            1\n".to_owned(),
        "Queue Offset:        0\n".to_owned(),
        format!("Store Host:          {}\n", lab.broker(0)),
        "Message Body:        hello wörld\n".to_owned(),
        "WARN: No Consumer\n".to_owned(),
    ] {
        assert!(text.contains(&line), "{line}{text}");
    }
    lab.stored("Found", 1);
    let same = lab.json("queryMsgByOffset -t Found -b broker-a -i 1 -o 0");
    assert_eq!(same["id"], id.as_str());
    let err = lab.fails(
        "queryMsgByOffset -t Found -b broker-a -i 1 -o 7",
        exit::NOT_FOUND,
    );
    assert!(err.contains("ends before 1"), "{err}");
    let err = lab.fails("queryMsgById -i nonsense", exit::USAGE);
    assert!(err.contains("topic search"), "{err}");
    assert!(
        lab.fails("queryMsgByUniqueKey -t Found -i NOSUCH", exit::NOT_FOUND)
            .contains("CODE: 208")
    );

    // A message that is sent again is a second message with the same key.
    let again = lab.json(&format!("queryMsgById -i {offset_id} -s true"));
    assert_eq!(
        (&again["original"], &again["sent"]["status"]),
        (&json!(id), &json!("SEND_OK"))
    );
    WAIT.until("both indexed", || {
        let run = lab.line("queryMsgByKey -t Found -k key-1 --output json");
        let found: Value = serde_json::from_str(&run.out).ok()?;
        (found.as_array()?.len() == 2).then_some(())
    });
}

/// `AaAa` and `BBBB` have the same Java `hashCode`, and a broker's index knows only the hash of topic and key.
#[test]
fn keys_of_one_hash_are_told_apart() {
    let lab = Lab::shared();
    for topic in ["AaAaT", "BBBBT"] {
        lab.topic(topic, 1);
        for key in ["AaAa", "BBBB"] {
            let body = format!("{topic}-{key}");
            lab.send(topic, &body, &format!("-k {key} -b broker-a -i 0"));
        }
    }
    for topic in ["AaAaT", "BBBBT"] {
        for key in ["AaAa", "BBBB"] {
            let line = format!("queryMsgByKey -t {topic} -k {key} --output json");
            let found: Value = WAIT.until("the message in the index", || {
                let found: Value = serde_json::from_str(&lab.line(&line).out).ok()?;
                Some(found)
            });
            let bodies: Vec<_> = found
                .as_array()
                .unwrap()
                .iter()
                .map(|m| &m["body"])
                .collect();
            assert_eq!(bodies, [&json!(format!("{topic}-{key}"))], "{found}");
        }
    }
}

#[test]
fn messages_are_printed_by_topic_queue_tag_and_time() {
    let lab = Lab::shared();
    lab.topic("Printed", 1);
    for (body, tag, broker) in [
        ("one", "TagA", "broker-a"),
        ("two", "TagB", "broker-a"),
        ("three", "TagA", "broker-b"),
    ] {
        lab.send("Printed", body, &format!("-c {tag} -b {broker} -i 0"));
    }
    lab.stored("Printed", 3);
    let text = lab.ok("printMsg -t Printed");
    assert!(
        text.contains("minOffset=0, maxOffset=2, MessageQueue [topic=Printed, brokerName=broker-a, queueId=0]\n"),
        "{text}"
    );
    for body in ["one", "two", "three"] {
        assert!(text.contains(&format!(" BODY: {body}\n")), "{text}");
    }
    assert_eq!(text.matches("MSGID: ").count(), 3, "{text}");
    let bodies = |line: &str| -> Vec<String> {
        let all = lab.json(line);
        let all = all.as_array().unwrap().iter();
        all.map(|message| message["body"].as_str().unwrap().to_owned())
            .collect()
    };
    assert_eq!(bodies("printMsg -t Printed -s TagA"), ["one", "three"]);
    assert_eq!(bodies("printMsg -t Printed --max 2"), ["one", "two"]);
    assert!(bodies("printMsg -t Printed -b 4000000000000").is_empty());
    assert!(bodies("printMsg -t Printed -e 1000").is_empty());
    assert_eq!(
        bodies("printMsg -t Printed -b 2020-01-01#00:00:00:000").len(),
        3
    );
    let hidden = lab.ok("printMsg -t Printed -d false");
    assert!(
        hidden.contains("BODY: NOT PRINT BODY") && !hidden.contains("three"),
        "{hidden}"
    );
    assert!(
        lab.ok("printMsg -t Printed -c hex -s TagB")
            .contains("BODY: 74776f\n")
    );

    assert_eq!(lab.ok("printMsgByQueue -t Printed -a broker-a -i 0"), "");
    let counted = lab.ok("printMsgByQueue -t Printed -a broker-a -i 0 -f true");
    assert_eq!(
        counted,
        format!(
            "Tag: {:<30} Count: 1\nTag: {:<30} Count: 1\n",
            "TagA", "TagB"
        )
    );
    let json = lab.json("printMsgByQueue -t Printed -a broker-a -i 0 -p true -s TagB");
    assert_eq!(
        (&json["count"], &json["messages"][0]["body"]),
        (&json!(1), &json!("two"))
    );
    assert_eq!(json["tags"], json!({ "TagB": 1 }));

    let text = lab.ok("consumeMessage -t Printed");
    assert!(text.starts_with("Consume ok\n"), "{text}");
    assert_eq!(bodies("consumeMessage -t Printed").len(), 3);
    assert_eq!(bodies("consumeMessage -t Printed -c 1"), ["one"]);
    assert_eq!(
        bodies("consumeMessage -t Printed -b broker-a -i 0 -o 1"),
        ["two"]
    );
    assert_eq!(bodies("consumeMessage -t Printed -b broker-b"), ["three"]);
    lab.fails(
        "consumeMessage -t Printed -b broker-a -i 9",
        exit::NOT_FOUND,
    );
    // Nothing was committed.
    lab.fails("consumerProgress -g TOOLS_CONSUMER", exit::NOT_FOUND);

    let text = lab.ok("queryCq -t Printed -q 0 -i 0 -b broker-a");
    assert!(text.starts_with("Queue data: \nmax: 2, min: 0\n"), "{text}");
    assert_eq!(
        text.matches("ConsumeQueueData{physicOffset=").count(),
        2,
        "{text}"
    );
    let json = lab.json("queryCq -t Printed -q 0 -i 1 -c 1");
    assert_eq!(
        (
            &json["maxQueueIndex"],
            json["queueData"].as_array().unwrap().len()
        ),
        (&json!(2), 1)
    );
}

#[test]
fn the_trace_of_a_message_is_shown() {
    let lab = Lab::shared();
    lab.topic("Traced", 1);
    let id = lab.send("Traced", "hello", "-k traced-key -c TagT -m true");
    let text = WAIT.until("the trace", || {
        let run = lab.line(&format!("queryMsgTraceById -i {id}"));
        (run.status == 0).then_some(run.out)
    });
    assert!(text.starts_with("#Type"), "{text}");
    let row = rows(&text).remove(0);
    assert_eq!(
        (row[0], row[1], row.last()),
        ("Pub", "MQADMIN_PRODUCER", Some(&"success")),
        "{text}"
    );
    let trace = lab.json(&format!("QueryMsgTraceById -i {id}"));
    let send = &trace["sends"][0];
    assert_eq!(
        (&send["topic"], &send["tags"], &send["keys"]),
        (&json!("Traced"), &json!("TagT"), &json!("traced-key"))
    );
    assert_eq!(trace["consumptions"], json!([]));
    assert!(
        lab.fails("queryMsgTraceById -i NOSUCH", exit::NOT_FOUND)
            .contains("CODE: 208")
    );
}

/// An id holds the time since the start of the month in the producer's time zone. A tool in another zone therefore
/// reads a wrong time from it.
#[test]
fn a_message_is_found_by_its_id_from_another_time_zone() {
    let lab = Lab::shared();
    lab.topic("Eastern", 1);
    let begin = Instant::now();
    let send = ["sendMessage", "-t", "Eastern", "-p", "hello"];
    let mut east = tool();
    east.args(send).args(["-n", lab.name_server()]);
    // The producer's zone is two seconds ahead of the UTC in which the other commands run.
    let sent = finish(east.env("TZ", "EAST-0:00:02"));
    let id = rows(&sent.out)[0][3].to_owned();
    // Read in UTC, the id names a time two seconds after the message was stored.
    WAIT.until("the time that the id names", || {
        (begin.elapsed() > Duration::from_secs(3)).then_some(())
    });
    WAIT.until("the index", || {
        let all = lab.line(&format!("queryMsgByUniqueKey -t Eastern -i {id} -a"));
        (all.status == 0).then_some(())
    });
    lab.ok(&format!("queryMsgByUniqueKey -t Eastern -i {id}"));
}

#[test]
fn the_id_that_a_search_by_key_prints_finds_the_message() {
    let lab = Lab::start(&[], 1);
    lab.topic("Named", 1);
    lab.send("Named", "hello", "-k named");
    let found = WAIT.until("the index", || {
        let run = lab.line("queryMsgByKey -t Named -k named");
        (run.status == 0).then_some(run.out)
    });
    let id = rows(&found)[0][0];
    for topic in ["", "-t Named"] {
        let message = lab.json(&format!("queryMsgById -i {id} {topic}"));
        assert_eq!(
            (&message["id"], &message["body"]),
            (&json!(id), &json!("hello"))
        );
    }
}

#[test]
fn a_binary_body_is_shown_in_hexadecimal() {
    let lab = Lab::shared();
    lab.topic("Binary", 1);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, r#"{"bodyHex":"001b5bff"}"#).unwrap();
    lab.ok(&format!(
        "topic produce Binary -b broker-a --each json --file {}",
        file.path().display()
    ));
    lab.stored("Binary", 1);
    for line in [
        "queryMsgByOffset -t Binary -b broker-a -i 0 -o 0",
        "printMsg -t Binary",
        "consumeMessage -t Binary",
        "topic tail Binary --last 1 --max 1",
    ] {
        let text = lab.ok(line);
        assert!(
            text.contains("(4 bytes, binary) 001b5bff"),
            "{line}: {text}"
        );
    }
}

#[test]
fn only_a_group_that_has_handled_a_message_is_said_to_have_consumed_it() {
    let lab = Lab::start(
        &[
            ("enablePropertyFilter", "true"),
            ("messageDelayLevel", "1h"),
        ],
        1,
    );
    lab.topic("Fate", 1);
    let runtime = runtime();
    let _members = runtime.block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let mut members = Vec::new();
        for (group, filter, outcome) in [
            ("done", Filter::all(), Outcome::Done),
            ("matching", Filter::sql("price = 1"), Outcome::Done),
            ("picky", Filter::sql("price = 2"), Outcome::Done),
            ("rejecting", Filter::all(), Outcome::Reject),
            ("retrying", Filter::all(), Outcome::Retry),
            ("tagged", Filter::tags("Tag2"), Outcome::Done),
        ] {
            let consumer = client.push_consumer(group).subscribe("Fate", filter);
            let consumer = consumer.start_from(StartFrom::Beginning);
            members.push(consumer.run(move |_| async move { outcome }).await.unwrap());
        }
        let producer = client.producer("FatePG").build().await.unwrap();
        for n in ["1", "2"] {
            let message = Message::new("Fate", n).tag(format!("Tag{n}"));
            producer.send(message.property("price", n)).await.unwrap();
        }
        (client, members)
    });
    let expected = json!({
        "done": "CONSUMED", "matching": "CONSUMED", "picky": "CONSUMED_BUT_FILTERED",
        "rejecting": "DEAD_LETTER", "retrying": "RETRIED", "tagged": "CONSUMED_BUT_FILTERED",
    });
    lab.stored("Fate", 2);
    let mut states = Value::Null;
    WAIT.attempt(|| {
        let found = lab.json("queryMsgByOffset -t Fate -b broker-a -i 0 -o 0");
        let tracks = found["tracks"].as_array().unwrap().iter();
        states = tracks
            .map(|one| (one["group"].as_str().unwrap(), one["state"].clone()))
            .collect();
        states == expected
    });
    assert_eq!(states, expected);
}

#[test]
fn one_plain_message_with_properties_is_sent_and_shown() {
    let lab = Lab::shared();
    lab.topic("Plain", 1);
    let sent = lab.ok("topic produce Plain x -b broker-a --property a=1 --property b=2,c=3");
    assert!(sent.starts_with("1 message sent"), "{sent}");
    lab.stored("Plain", 1);
    let query = "queryMsgByOffset -t Plain -b broker-a -i 0 -o 0";
    let found: serde_json::Value =
        serde_json::from_str(&lab.ok(&format!("{query} --json"))).unwrap();
    assert_eq!(
        ["a", "b", "c"].map(|name| &found["properties"][name]),
        ["1", "2", "3"]
    );
    lab.fails("topicList --json -o text", exit::USAGE);
    for line in [
        query,
        "topic consume Plain",
        "queryCq -t Plain -q 0 -i 0 -b broker-a",
    ] {
        let text = lab.ok(line);
        assert!(!text.contains("null"), "{text}");
    }
}
