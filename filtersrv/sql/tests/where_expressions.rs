//! Expressions over a message's JSON body and its properties.

use minimq_protocol::filter::mismatches::MismatchReport;
use minimq_protocol::message::compression::CompressionType;
use minimq_protocol::message::sys_flag::message::COMPRESSED;
use minimq_protocol::message::{MessageView, RecordFields};
use minimq_sql::{
    MAX_BODY_DEPTH, MAX_DEPTH, MAX_WHERE_LENGTH, MismatchCounter, Selector, UnreadableBody,
    WhereExpression,
};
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
        properties: b"TAGS\x01order\x02price\x0119.90\x02$own\x01true\x02ce-type\x01paid\x02",
        appended_properties: &[],
    };
    MessageView::parse(record.encode().unwrap()).unwrap()
}

pub(crate) fn keeps(expression: &str, body: impl AsRef<[u8]>) -> Result<bool, UnreadableBody> {
    let compiled = WhereExpression::parse(expression).expect(expression);
    compiled.keeps(
        &message(body.as_ref(), 0),
        usize::MAX,
        &mut MismatchCounter::default(),
    )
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
    // The numbers within one string are equal.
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
        ("$.a[**] = 1", 5),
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
        ("tags[*] = 'gift'", "begins with $. at byte 4"),
        ("$.a IN [1, 2]", "a list in parentheses"),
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
#[ignore = "takes long without optimisation; .ci/run runs it"]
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
        assert_eq!(
            expression.keeps(&message, ORDER.len(), &mut MismatchCounter::default()),
            Ok(true)
        );
        assert!(matches!(
            expression.keeps(&message, ORDER.len() - 1, &mut MismatchCounter::default()),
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

#[test]
fn a_body_in_another_encoding_is_called_that() {
    for body in [&b"\"\xff\""[..], b"{\0}\0"] {
        assert_eq!(keeps("$.a IS NULL", body), Err(UnreadableBody::NotUtf8(1)));
    }
}

const CART: &str = r#"{"tags": [ "vip" , "gift" ], "none": [ ], "total": "250.00", "shop": 17, "paid": true, "sizes": [1, 9],
    "created": "2026-12-30T10:00:00Z", "shipped": "2026-12-31", "city": "K\u00f6ln", "rate": "5%", "stock": { "a" : 0 , "b" : 4 },
    "items": [{"sku": "old", "s\u006bu": "A1", "price": " 9.5", "parts": [[1], [2, 3]]}, {"sku": "B2"}]}"#;

#[test]
fn elements_lengths_dates_patterns_and_casts_are_compared() {
    for condition in [
        "$.tags[*] = 'vip' AND 'gift' = $.tags[*] AND $.tags[*] <> 'vip'",
        "NOT $.tags[*] = 'test' AND NOT $.none[*] = 1 AND NOT $.no[*] = 1 AND NOT $.no[*] IS NULL",
        "$.items[*].sku IN ('A1', 'C3') AND $.items[0].sku = 'A1' AND NOT $.items[*].sku = 'old'",
        "$.items[*].parts[*][*] = 3 AND $.items[*].parts[*][1] = 3 AND $.items[*].price IS NULL",
        "NOT $.sizes[*] BETWEEN 2 AND 8 AND $.sizes[*] NOT BETWEEN 0 AND 8 AND -$.sizes[*] = -9",
        "$.stock[*] = 4 AND $.shop[*] = 17 AND $.paid[*]",
        "LENGTH($.tags) = 2 AND length($.none) = 0 AND LENGTH($.no) IS NULL",
        "LENGTH($.city) IN (4) AND LENGTH($.stock) = LENGTH($.items[*].parts)",
        "$.created BETWEEN '2026-12-30' AND '2026-12-31' AND TAGS > 'a'",
        "CAST($.shipped AS TEXT) > $.created AND ($.shipped > $.created) IS NULL",
        "$.city LIKE 'K_ln' AND $.city NOT LIKE 'k%' AND $.rate LIKE '_!%' ESCAPE '!'",
        "CAST($.total AS NUMBER) = 250 AND cast($.items[*].price as decimal) > 9",
        "CAST($.city AS NUMBER) IS NULL AND CAST($.shop AS TEXT) LIKE '1_'",
        "like IS NULL AND cast IS NULL AND length IS NULL AND escape IS NULL AND as IS NULL",
    ] {
        assert_eq!(keeps(condition, CART), Ok(true), "{condition}");
        assert_eq!(
            keeps(&format!("NOT ({condition})"), CART),
            Ok(false),
            "{condition}"
        );
    }
    assert_eq!(
        keeps("$[*] = 1", " [0, 1e9999999999]"),
        Err(UnreadableBody::Number(5))
    );
}

#[test]
fn what_would_mislead_or_take_too_long_is_refused() {
    for (text, reason) in [
        ("$.a[*] = $.b[*]", "only one side"),
        ("$.a IN ($.b[*])", "compare it with ="),
        ("1 BETWEEN $.a[*] AND 2", "on the left"),
        ("$.a BETWEEN 'b' AND 'a'", "lower bound"),
        ("$.a.size() = 1", "LENGTH(path)"),
        ("lower($.a) = 'a'", "only functions"),
        ("CAST($.a AS INTEGER) = 1", "AS NUMBER"),
        ("CAST($.a AS NUMBER) = '1'", "another type"),
        ("CAST($.a AS TEXT) > 1", "no order"),
        ("LENGTH($.a) CONTAINS '1'", "only a text"),
        (r"$.a LIKE 'a\_'", "needs ESCAPE"),
        ("$.a LIKE 'a!' ESCAPE '!'", "must stand before"),
        (r"$['gr\u00f6\u00dfe'] = 1", "no escapes"),
        (r#"$."a\/b" = 1"#, "no escapes"),
        (&format!("$ LIKE '{}'", "_".repeat(128)), "at most 127"),
        (&format!("${}", "[*]".repeat(9)), "more than 8"),
        (&"CAST(".repeat(800), "nested deeper"),
    ] {
        let error = WhereExpression::parse(text).unwrap_err().to_string();
        assert!(error.contains(reason), "{text}: {error}");
    }
    for text in [
        "a LIKE 'x'",
        "a > 'x'",
        "LENGTH(a) = 1",
        "CAST(a AS NUMBER) = 1",
    ] {
        assert!(Selector::parse(text).is_err(), "{text}");
    }
}

#[test]
fn an_attached_expression_keeps_its_literal_backslash() {
    let attached = WhereExpression::parse_attached(r"$['C:\temp'] = 1").unwrap();
    let message = message(br#"{"C:\\temp": 1}"#, 0);
    assert_eq!(
        attached.keeps(&message, usize::MAX, &mut MismatchCounter::default()),
        Ok(true)
    );
}

/// Backtracking, or evaluating the other side for each element, would take hours.
#[test]
fn patterns_and_wildcards_take_linear_time_up_to_a_limit() {
    let body = format!(
        r#"{{"text":"{}","list":[[[[[[[[{}0]]]]]]]]}}"#,
        "a".repeat(1 << 18),
        "0,".repeat(1 << 16)
    );
    let like = format!("$.text LIKE '{}b'", "%a_".repeat(63));
    assert_eq!(
        keeps(&format!("$.list{} = ({like})", "[*]".repeat(8)), body),
        Ok(false)
    );
    let body = format!("\"{}\"", "a".repeat(1_000_000));
    // Each `LIKE` reads a million bytes, and `MAX_STEPS` allows 200 million for one message.
    let passes = |count| keeps(&vec!["$ LIKE 'b'"; count].join(" OR "), &body);
    assert_eq!(passes(200), Ok(false));
    assert_eq!(passes(201), Err(UnreadableBody::TooManySteps));
}

/// Evaluates `text` on [`CART`] twice. Returns the mismatches, and the hints about references that were never found.
fn hints(text: &str) -> (MismatchReport, Vec<String>) {
    let expression = WhereExpression::parse(text).unwrap();
    let mut tally = MismatchCounter::default();
    for body in [CART, CART] {
        expression
            .keeps(&message(body.as_bytes(), 0), usize::MAX, &mut tally)
            .unwrap();
    }
    (
        expression.mismatches(&tally),
        expression.never_found(&tally),
    )
}

#[test]
fn a_mismatch_is_counted_once_a_message_with_its_path_type_and_remedy() {
    for (text, path, found, remedy) in [
        (
            "$.total > 100",
            "$.total",
            "text",
            "CAST($.total AS NUMBER)",
        ),
        ("$.shop < $.total", "$.total", "text", "AS NUMBER"),
        (
            "$.total NOT BETWEEN 1 AND 2",
            "$.total",
            "text",
            "AS NUMBER",
        ),
        ("$.total <> 250", "$.total", "text", "AS NUMBER"),
        ("-$.total < 0", "$.total", "text", "AS NUMBER"),
        (
            "$.shop IN ('17', '18')",
            "$.shop",
            "number",
            "without quotes",
        ),
        ("$.shop LIKE '1%'", "$.shop", "number", "AS TEXT"),
        ("$.shop", "$.shop", "number", "$.shop = 1"),
        ("$.paid = 'true'", "$.paid", "boolean", "= TRUE"),
        ("$.tags NOT CONTAINS 'x'", "$.tags", "array", "$.tags[*]"),
        ("$.tags[*] > 1", "$.tags[*]", "text", "no number"),
        ("$.items.sku IS NULL", "$.items", "array", "$.items[*].sku"),
        ("$.items.length > 1", "$.items", "array", "LENGTH($.items)"),
        (
            "$.items[*].parts.a = 1",
            "$.items[*].parts",
            "array",
            "parts[*].a",
        ),
        ("$.stock = 1", "$.stock", "object", "its fields"),
        ("$[0].shop = 1", "$", "object", "leave out [0]"),
        ("$.city.zip = 1", "$.city", "text", "JSON twice"),
        ("$.shipped > $.created", "$.shipped", "text", "AS TEXT"),
        ("CAST($.rate AS NUMBER) > 1", "$.rate", "text", "no number"),
        ("TAGS > 1", "TAGS", "text", "no number"),
        ("total > 100", "total", "missing", "$.total"),
        ("$.city = Bonn", "Bonn", "missing", "'Bonn'"),
    ] {
        let (report, absences) = hints(text);
        let ([kind], []) = (&report.kinds[..], &absences[..]) else {
            panic!("{text}: {report:?} {absences:?}")
        };
        assert_eq!(
            (&*kind.path, &*kind.found, kind.messages),
            (path, found, 2),
            "{text}"
        );
        assert!(kind.hint.contains(remedy), "{text}: {kind:?}");
    }
}

#[test]
fn optional_names_and_mixed_lists_are_no_mismatches() {
    for (text, absent) in [
        (
            "$.shop IN ('1', 1) OR price > 100 OR $.items[*].price = ''",
            0,
        ),
        ("$.Total > 1 OR $.items[*].SKU = 'A1'", 2),
        ("coupon IS NULL", 1),
    ] {
        let (report, absences) = hints(text);
        assert_eq!((report.kinds, absences.len()), (vec![], absent), "{text}");
    }
    let (missing, present) = (hints("coupon = 'A'").0, hints("price > 1").0);
    let mut sum = MismatchReport::default();
    // The rows add up. Once any batch has had the property, its absence is no mismatch any more.
    for (batch, kinds) in [(&missing, 1), (&missing, 1), (&present, 0), (&missing, 0)] {
        sum.add(batch);
        assert_eq!(sum.kinds.len(), kinds);
    }
}

proptest! {
    #[test]
    fn any_name_and_text_are_found(name in "(?s).{0,20}", text in "(?s).{0,20}") {
        let name = name.replace('\\', r"\M");
        let body = serde_json::json!({ &name: &text }).to_string();
        let [name, text] = [name, text].map(|text| text.replace('\'', "''"));
        prop_assert_eq!(keeps(&format!("$.'{name}' = '{text}'"), body), Ok(true));
    }
}

#[test]
fn a_name_in_double_quotes_is_a_property_only_on_the_left() {
    for text in [
        r#""ce-type" = 'paid'"#,
        r#"price BETWEEN 1 AND 20 AND NOT ("ce-type" IN ('sent'))"#,
        r#"price > 20 OR "ce-type" LIKE 'p%'"#,
    ] {
        assert_eq!(keeps(text, "{}"), Ok(true), "{text}");
    }
    for text in [
        r#"TAGS = "order""#,
        r#"TAGS = ("order")"#,
        r#"TAGS NOT IN ("order")"#,
        r#"TAGS LIKE "order""#,
        r#"TAGS CONTAINS "order""#,
        r#"TAGS BETWEEN 'a' AND "z""#,
    ] {
        assert!(WhereExpression::parse(text).is_err(), "{text}");
    }
}
