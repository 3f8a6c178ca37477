//! SQL92 filters by pull and by check of a client's configuration; registered filters.

use minimq_protocol::Command;
use minimq_protocol::body::{CheckClientRequestBody, SubscriptionData};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::PullMessageResponse;
use minimq_testkit::wait::until_async;

use super::support::{Harness, records};

/// A broker with one message of these properties in topic `T`.
async fn with_message(properties: &[(&str, &str)]) -> Harness {
    let broker = Harness::start(&[]).await;
    broker.send("T", properties, "x").await;
    until_async("the message", async || {
        broker.broker.store.reader().max_offset("T", 0).get() == 1
    })
    .await;
    broker
}

async fn expect(broker: &Harness, expressions: &[&str], code: i32) {
    for expression in expressions {
        let answer = broker.pull("T", 0, ("SQL92", expression)).await;
        assert_eq!(answer.code, code, "{expression}: {}", answer.remark());
        if code == response::PULL_RETRY_IMMEDIATELY {
            let header: PullMessageResponse = answer.header().unwrap();
            assert_eq!(header.next_begin_offset, 1, "{expression}");
        }
    }
}

async fn assert_matching(broker: &Harness, expressions: &[&str]) {
    expect(broker, expressions, response::SUCCESS).await;
}

async fn assert_not_matching(broker: &Harness, expressions: &[&str]) {
    expect(broker, expressions, response::PULL_RETRY_IMMEDIATELY).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_is_neither_true_nor_false() {
    let broker = with_message(&[("a", "5")]).await;
    assert_matching(
        &broker,
        &[
            "zz IS NULL",
            "zz='x' OR a=5",
            "a IS NOT NULL",
            "NULL IS NULL",
        ],
    )
    .await;
    assert_not_matching(
        &broker,
        &[
            "zz <> 'x'",
            "NOT (zz = 'x')",
            "zz NOT IN ('a')",
            "NOT (zz='x' OR a=6)",
            "zz BETWEEN 1 AND 5",
        ],
    )
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn numbers_are_compared_by_their_value() {
    let broker = with_message(&[
        ("a", "5"),
        ("c", "3000000000"),
        ("d", "5.5"),
        ("n1", "10"),
        ("n2", "9"),
        ("dbl", "1e3"),
        ("sp", " 5"),
        ("d2", "5.50"),
        ("id", "9007199254740993"),
        ("word", "many"),
    ])
    .await;
    assert_matching(
        &broker,
        &[
            "a=5",
            "a='5'",
            "a=5.0",
            "a>4.5",
            "c>5.0",
            "c>2147483648",
            "c=3000000000L",
            "d>5.0",
            "n1>n2",
            "dbl=1000.0",
            "a=+5",
            "5=a",
            "c>5",
            "d>5",
            "d<>5",
            "d BETWEEN 0.0 AND 6",
            "d IN (-1, 'x', 5.50)",
            "d NOT IN (5, '5.50')",
            "d=d2",
            "-d<0",
            "dbl=1000",
            "sp=5",
            "id>9007199254740992.0",
            "id<9223372036854775808",
            "word>5 OR a=5",
        ],
    )
    .await;
    assert_not_matching(
        &broker,
        &[
            "d<=5",
            "d='5.50'",
            "id=9007199254740992",
            "word<>5",
            "word NOT IN (5)",
        ],
    )
    .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strings_names_and_comments_follow_java() {
    let broker = with_message(&[
        ("g", "it's"),
        ("u", "中文"),
        ("a", "5"),
        ("TAGS", "TagA"),
        ("e", "true"),
    ])
    .await;
    assert_matching(
        &broker,
        &[
            "g = 'it''s'",
            "u = '中文'",
            "a = 5 -- note\n",
            "/* x */ a = 5",
            "TAGS in ('TagA','TagB') and a between 0 and 6",
            "$x IS NULL",
            "_x is null",
            "e = TRUE",
            "A IS NULL",
        ],
    )
    .await;
    assert_not_matching(&broker, &["e", "A = 5"]).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreadable_number_is_unknown_and_the_queue_continues() {
    let broker = with_message(&[("b", "abc"), ("a", "5")]).await;
    broker.send("T", &[("b", "6")], "second").await;
    assert_first_is_skipped(&broker, &["b > 5 OR a = 7", "NOT (b > 7)", "a > b"]).await;
    let answer = broker.pull("T", 0, ("SQL92", "a = 5 OR b > 5")).await;
    assert_eq!(
        records(&answer).len(),
        2,
        "the first by short circuit, the second by itself"
    );
    let answer = broker.pull("T", 0, ("SQL92", "b > 5")).await;
    let found = records(&answer);
    assert_eq!((found.len(), found[0].body()), (1, &b"second"[..]));
    broker.stop().await;
}

async fn assert_first_is_skipped(broker: &Harness, expressions: &[&str]) {
    until_async("both", async || {
        broker.broker.store.reader().max_offset("T", 0).get() == 2
    })
    .await;
    for expression in expressions {
        let answer = broker.pull("T", 0, ("SQL92", expression)).await;
        assert!(
            records(&answer)
                .iter()
                .all(|message| message.body() != b"x"),
            "{expression}"
        );
        assert_eq!(
            answer
                .header::<PullMessageResponse>()
                .unwrap()
                .next_begin_offset,
            2
        );
    }
}

async fn check(broker: &Harness, expression: &str) -> Command {
    let body = CheckClientRequestBody {
        client_id: "c".into(),
        group: "G".into(),
        subscription_data: Some(SubscriptionData {
            topic: "T".into(),
            expression_type: "SQL92".into(),
            sub_string: expression.into(),
            ..Default::default()
        }),
    };
    let request = Command::request(request::CHECK_CLIENT_CONFIG).with_body(body.to_wire());
    broker.call(request).await
}

async fn assert_refused_everywhere(broker: &Harness, expressions: &[&str]) {
    let code = response::SUBSCRIPTION_PARSE_FAILED;
    for bad in expressions {
        assert_eq!(check(broker, bad).await.code, code, "46: {bad}");
        let answer = broker.pull("T", 0, ("SQL92", bad)).await;
        assert_eq!(answer.code, code, "11: {bad}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_expressions_are_refused_everywhere() {
    let broker = with_message(&[("a", "5")]).await;
    let bad = [
        "",
        "  ",
        "a == 5",
        "a != 5",
        "b = \"abc\"",
        "a > '4'",
        "a IN (b)",
        "a > 1e9999999999",
        "b IN ()",
        "a = NULL",
        "a BETWEEN 5 AND 1",
        "a=5 AND",
        "a > 1 adn a > 100",
        "a > -",
    ];
    assert_refused_everywhere(&broker, &bad).await;
    // An invalid expression in a heartbeat makes the pulls with that subscription fail.
    broker
        .register_consumer("G", "T", ("SQL92", "a =="), 1)
        .await;
    let mut by_heartbeat = super::support::pull_request("G", "T", 0, ("SQL92", ""));
    // Without the flag `SUBSCRIPTION`, the pull uses the subscription of the group's heartbeat.
    by_heartbeat.ext.set("sysFlag", "0");
    let answer = broker.call(by_heartbeat).await;
    assert_eq!(answer.code, response::FILTER_DATA_NOT_EXIST);
    let answer = broker.pull("T", 0, ("OTHER", "a = 1")).await;
    assert_eq!(
        answer.code,
        response::SUBSCRIPTION_PARSE_FAILED,
        "an unknown type"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expressions_nested_too_deep_or_too_long_are_refused_everywhere_with_the_limit() {
    use minimq_sql::{MAX_DEPTH, MAX_LENGTH};
    let broker = with_message(&[("a", "5")]).await;
    let nested = |levels: usize| format!("{}a = 5{}", "(".repeat(levels), ")".repeat(levels));
    let long = |length: usize| {
        let padding = length - "a = ''".len();
        format!("a = '{}'", "x".repeat(padding))
    };
    let (deep, too_long) = (nested(MAX_DEPTH + 1), long(MAX_LENGTH + 1));
    assert_refused_everywhere(&broker, &[&deep, &too_long]).await;
    for (bad, limit) in [
        (&deep, format!("nested deeper than {MAX_DEPTH} levels")),
        (&too_long, format!("at most {MAX_LENGTH} are accepted")),
    ] {
        let by_check = check(&broker, bad).await;
        let by_pull = broker.pull("T", 0, ("SQL92", bad)).await;
        for answer in [by_check, by_pull] {
            assert!(answer.remark().contains(&limit), "{}", answer.remark());
        }
    }
    // Expressions up to the limits work, and a refused one does not affect the others.
    assert_matching(&broker, &[&nested(MAX_DEPTH / 2), "a = 5"]).await;
    let longest = long(MAX_LENGTH);
    assert_eq!(check(&broker, &longest).await.code, 0);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_refusal_of_disabled_filters_names_their_key() {
    let broker = Harness::start(&["enablePropertyFilter=false"]).await;
    broker.send("T", &[], "x").await;
    for answer in [
        check(&broker, "a = 5").await,
        broker.pull("T", 0, ("SQL92", "a = 5")).await,
    ] {
        assert_eq!(answer.code, response::SYSTEM_ERROR);
        assert!(
            answer
                .remark()
                .starts_with("The broker does not support consumer to filter message by SQL92")
                && answer.remark().contains("enablePropertyFilter"),
            "{}",
            answer.remark()
        );
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registered_filters_and_their_bits_are_stored() {
    let broker =
        Harness::start(&["enableCalcFilterBitMap=true", "enableConsumeQueueExt=true"]).await;
    broker.create_topic("T", 1).await;
    broker
        .register_consumer("G", "T", ("SQL92", "a > 1"), 5)
        .await;
    for a in ["1", "2"] {
        broker.send("T", &[("a", a)], "x").await;
    }
    until_async("both", async || {
        broker.broker.store.reader().max_offset("T", 0).get() == 2
    })
    .await;
    let queue = broker.broker.store.queues().get("T", 0).unwrap();
    let bits = |number| {
        let code = queue.entry(number).unwrap().unwrap().tags_code;
        let unit = queue
            .ext_unit(code, minimq_store::Blocking::Allowed)
            .unwrap()
            .unwrap();
        unit.bit_map
            .iter()
            .map(|byte| byte.count_ones())
            .sum::<u32>()
    };
    // With the default Bloom parameters, a matching filter sets three bits.
    assert_eq!((bits(0), bits(1)), (0, 3));
    let broker = broker.restart().await;
    let data = broker.broker.registered_filters.get("T", "G").unwrap();
    assert_eq!(data.expression.as_deref(), Some("a > 1"));
    assert!(data.is_dead(), "nobody has come back yet");
    broker
        .register_consumer("G", "T", ("SQL92", "a > 1"), 5)
        .await;
    assert!(
        !broker
            .broker
            .registered_filters
            .get("T", "G")
            .unwrap()
            .is_dead()
    );
    broker.stop().await;
}
