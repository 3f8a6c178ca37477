//! Expressions over a message's JSON body and its properties.

use minimq_protocol::compression::CompressionType;
use minimq_protocol::internal::sql::{
    MAX_BODY_DEPTH, MAX_DEPTH, MAX_WHERE_LENGTH, Selector, UnreadableBody, WhereExpression,
};
use minimq_protocol::message::{MessageView, RecordFields};
use minimq_protocol::sys_flag::message::COMPRESSED;
use proptest::prelude::*;

fn message(body: &[u8], sys_flag: i32) -> MessageView {
    let host = ([127, 0, 0, 1], 0).into();
    let record = RecordFields {
        topic: "T",
        queue_id: 0,
        flag: 0,
        queue_offset: 0,
        physical_offset: 0,
        sys_flag,
        born_timestamp: 0,
        born_host: host,
        store_timestamp: 0,
        store_host: host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body_crc: 0,
        body,
        properties: b"TAGS\x01order\x02price\x0119.90\x02$own\x01true\x02",
        appended_properties: &[],
    };
    MessageView::parse(record.encode().unwrap()).unwrap()
}

fn keeps(expression: &str, body: impl AsRef<[u8]>) -> Result<bool, UnreadableBody> {
    let compiled = WhereExpression::parse(expression).expect(expression);
    compiled.keeps(&message(body.as_ref(), 0), usize::MAX)
}

const ORDER: &str = r#" { "order": {"total": 100.5, "id": 9007199254740993, "gift": true, "coupon": null},
    "country": "DE", "zip": "10115", "unit price": -3, "it's": 1, "a.b": 2, "\u57ce\u5e02": "K\u00f6ln\n\ud83d\ude00",
    "items": [{"sku": "A-1"}, {"sku": "B-2", "sizes": [[], [7, 8]]}], "twice": {"a": {"b": 1}}, "twice": {"c": 2} } "#;

#[test]
fn paths_and_properties_are_compared_by_their_types() {
    for condition in [
        "$.order.total > 100 AND $.country IN ('DE', 'FR')",
        "$.order.total BETWEEN 0.0 AND 1.005e2",
        "$.order.id = 9007199254740993 AND $.order.id > 9007199254740992.0",
        "$.'unit price' IN (1, -3) AND $[\"unit price\"] NOT IN (3, '-3')",
        "$['it''s'] = 1 AND $.\"a.b\" = 2",
        "$.城市 = 'Köln\n😀'",
        "$.items[1].sizes[1][0] = 7 AND $.items[0].sku STARTSWITH 'A'",
        "$.items[2] IS NULL AND $.items.sku IS NULL AND $.order[0] IS NULL",
        "$.order.coupon IS NULL AND $.items IS NOT NULL",
        "$.order.gift AND $own",
        "$.zip <> 10115 AND $.order.gift <> 'true' AND $.items <> 0",
        "$.twice.a.b IS NULL AND $.twice.c = 2",
        "price <= 100 AND price = 19.9 AND price < $.order.total",
        "TAGS > 1 OR TAGS CONTAINS 'rd'",
    ] {
        assert_eq!(keeps(condition, ORDER), Ok(true), "{condition}");
        assert_eq!(
            keeps(&format!("NOT ({condition})"), ORDER),
            Ok(false),
            "{condition}"
        );
    }
    for unknown in [
        "$.no = 1",
        "1 <> $.no",
        "$.no = $.nor",
        "$.no IN (1)",
        "$.zip > 1",
        "$.no",
        "$.items = $.order",
    ] {
        assert_eq!(
            keeps(&format!("({unknown}) IS NULL"), ORDER),
            Ok(true),
            "{unknown}"
        );
        assert_eq!(keeps(unknown, ORDER), Ok(false), "{unknown}");
    }
}

#[test]
fn no_number_is_rounded() {
    let rising = [
        "-1e400",
        "-9223372036854775809",
        "-9223372036854775808",
        "-0.5 -5e-1",
        "0 -0 0.0 0e9",
        "1e-400",
        "0.05 5E-2",
        "0.1",
        "0.10000000000000000001",
        "100 100.00 1e+2 0.001e5",
        "100.5",
        "18446744073709551616",
        "18446744073709551617",
        "1e400",
    ];
    let ranked = || {
        rising
            .iter()
            .zip(0..)
            .flat_map(|(equal, rank)| equal.split(' ').map(move |text| (text, rank)))
    };
    for (body, left) in ranked() {
        for (literal, right) in ranked() {
            let verdicts =
                ["<", "="].map(|operator| keeps(&format!("$ {operator} {literal}"), body));
            assert_eq!(
                verdicts,
                [Ok(left < right), Ok(left == right)],
                "{body} {literal}"
            );
        }
    }
    assert_eq!(keeps("$ > 1", "9".repeat(1000)), Ok(true));
    assert_eq!(
        keeps("$ > 1", "9".repeat(1001)),
        Err(UnreadableBody::Number(0))
    );
}

#[test]
fn a_mistake_is_refused_with_its_position() {
    for (text, position) in [
        ("", 0),
        ("$.a >", 5),
        ("$.age > 5d", 9),
        ("$..a = 1", 2),
        ("$.a[*] = 1", 4),
        ("$.a[-1] = 1", 4),
        ("$.a[1 = 1", 5),
        ("$.a.0 = 1", 4),
        ("$.'a = 1", 2),
        ("$.a--b = 1", 3),
        ("$.a = 1 adn $.b = 2", 8),
        ("$.a IN ()", 8),
        ("$.a BETWEEN 2 AND 1", 19),
        (&" ".repeat(MAX_WHERE_LENGTH + 1), MAX_WHERE_LENGTH),
        (&"(".repeat(MAX_WHERE_LENGTH), MAX_DEPTH + 1),
    ] {
        let error = WhereExpression::parse(text).unwrap_err().to_string();
        assert!(
            error.contains(&format!("byte {position}")),
            "{text}: {error}"
        );
    }
    assert!(WhereExpression::parse(&"$ IN(".repeat(800)).is_err());
    let depth = MAX_DEPTH - 2;
    let nested = format!("{}${}", "$ AND(".repeat(depth), ")".repeat(depth));
    assert_eq!(keeps(&nested, "true"), Ok(true));
    assert_eq!(
        keeps(&format!("${}", "=$".repeat(MAX_DEPTH - 1)), "true"),
        Ok(true)
    );
}

#[test]
fn the_spelling_of_another_language_is_refused_with_the_right_one() {
    for (text, remedy) in [
        ("$.a == 1", "= at byte 4"),
        ("$.a != 1", "<> at byte 4"),
        ("!$.a", "NOT at byte 0"),
        ("$.a && $.b", "AND at byte 4"),
        ("$.a || $.b", "OR at byte 4"),
        ("$.a = \"DE\"", "single quotes around a text at byte 6"),
        ("order.total > 1", "begins with $. at byte 5"),
    ] {
        let error = WhereExpression::parse(text).unwrap_err().to_string();
        assert!(error.contains(remedy), "{text}: {error}");
    }
    assert_eq!(keeps("$ = .5", "0.5"), Ok(true));
}

#[test]
fn not_applies_to_the_whole_comparison() {
    for (condition, is_kept) in [
        ("NOT $.country = 'US'", true),
        ("NOT $.country = 'DE'", false),
        ("NOT $.country IS NULL", true),
        ("NOT $.no IS NULL", false),
        ("NOT $.country IN ('US')", true),
        ("NOT $.order.total BETWEEN 1 AND 2 AND $.order.gift", true),
        ("NOT TAGS CONTAINS 'x'", true),
        ("NOT $.country = 'US' AND FALSE", false),
    ] {
        assert_eq!(keeps(condition, ORDER), Ok(is_kept), "{condition}");
    }
}

/// A quadratic step would take hours on these bodies.
#[test]
fn the_largest_bodies_are_read_whatever_their_shape() {
    let deep = "[".repeat(MAX_BODY_DEPTH - 1) + &"]".repeat(MAX_BODY_DEPTH - 1);
    for (start, piece, end) in [
        ("", r#""a":{"b":"\n"},"#, ""),
        ("", &format!(r#""a":{deep},"#), ""),
        (r#""a":["#, "0,", "0],"),
        (r#""a":{"b":""#, r"\u00e9x", r#""},"#),
        ("\"", r"\n", "\":0,"),
    ] {
        let pieces = piece.repeat((4 << 20) / piece.len());
        let body = format!(r#"{{{start}{pieces}{end}"last":1}}"#);
        let condition = "$.a.b CONTAINS 'xx' OR $.a[9] = 1 OR $.last = 1";
        assert_eq!(keeps(condition, body), Ok(true), "{piece}");
    }
}

#[test]
fn a_subscription_refuses_a_path_by_name() {
    for text in ["$.a = 1", "b = 1 AND $[0] = 1"] {
        let error = Selector::parse(text).unwrap_err().to_string();
        assert!(error.contains("--where"), "{error}");
    }
    assert!(
        Selector::parse("$ = 1 AND $a = 1")
            .unwrap()
            .matches(|_| Some("1"))
    );
}

#[test]
fn nested_ranges_do_not_multiply_the_size_of_an_expression() {
    let text = format!("{}a{}", "(-".repeat(16), " BETWEEN 1 AND 2)".repeat(16));
    assert!(Selector::parse(&text).is_err());
    assert!(WhereExpression::parse(&text).is_err());
}

#[test]
fn an_unreadable_body_is_an_error_once_a_path_is_reached() {
    for (body, at) in [
        (&b""[..], 0),
        (b"hello", 0),
        (b"{\"a\":1", 6),
        (b"{\"a\":1} x", 8),
        (b"\"\xff\"", 1),
    ] {
        assert_eq!(keeps("$.a IS NULL", body), Err(UnreadableBody::NotJson(at)));
        assert_eq!(keeps("format = 'json' AND $.a = 1", body), Ok(false));
        assert_eq!(keeps("TAGS = 'order' OR $.a = 1", body), Ok(true));
        assert_eq!(
            keeps("format = 'json' AND $.a = 1 OR price > 1", body),
            Ok(true)
        );
    }
    let nested = |depth| keeps("$.a IS NULL", "[".repeat(depth) + &"]".repeat(depth));
    assert_eq!(nested(MAX_BODY_DEPTH), Ok(true));
    assert_eq!(
        nested(1 << 20),
        Err(UnreadableBody::TooDeep(MAX_BODY_DEPTH))
    );
    assert_eq!(keeps("$ = 1", "\u{feff}1"), Ok(true));
}

#[test]
fn a_compressed_body_is_read_up_to_the_limit() {
    let expression = WhereExpression::parse("$.country = 'DE'").unwrap();
    for kind in [
        CompressionType::Zlib,
        CompressionType::Lz4,
        CompressionType::Zstd,
    ] {
        let message = message(
            &kind.compress(ORDER.as_bytes(), 5).unwrap(),
            COMPRESSED | kind.sys_flag(),
        );
        assert_eq!(expression.keeps(&message, ORDER.len()), Ok(true));
        assert!(matches!(
            expression.keeps(&message, ORDER.len() - 1),
            Err(UnreadableBody::Compression(_))
        ));
    }
}

#[test]
fn a_damaged_body_is_json_exactly_if_serde_json_says_so() {
    // serde_json refuses half of a surrogate pair, and numbers beyond a double.
    let intact = ORDER
        .replace(r"\ud83d\ude00", "")
        .replace("9007199254740993", "1e+2");
    for at in 0..intact.len() {
        let (before, after) = intact.split_at(at);
        for new in "\"\\{}[],:01-+.eu \n\0é".split("") {
            for rest in ["", after, &after[1..]] {
                let body = format!("{before}{new}{rest}");
                let expected = serde_json::from_str::<serde_json::Value>(&body)
                    .map(|json| json["items"][1]["sku"] == "B-2");
                assert_eq!(
                    keeps("$.items[1].sku = 'B-2'", &body).ok(),
                    expected.ok(),
                    "{body}"
                );
            }
        }
    }
}

proptest! {
    #[test]
    fn any_name_and_text_are_found(name in "(?s).{0,20}", text in "(?s).{0,20}") {
        let body = serde_json::json!({ &name: &text }).to_string();
        let [name, text] = [name, text].map(|text| text.replace('\'', "''"));
        prop_assert_eq!(keeps(&format!("$.'{name}' = '{text}'"), body), Ok(true));
    }
}
