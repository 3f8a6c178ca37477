//! Every recorded SQL92 expression evaluates here as in RocketMQ 4.9.8, with two exceptions: text after the first whole
//! expression is refused, and numbers are compared by their value. The operators that search in text evaluate as in
//! 5.5.0.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::message::properties::Properties;
use minimq_sql::{MAX_DEPTH, Selector};

/// Recorded expressions, separated by `;`, that 4.9.8 accepts and that are refused here. It ignores the text after the
/// first whole expression: `a = 010` is `a = 0` there, `a LIKE 'x'` is `a`, which no message satisfies.
const REFUSED: &str = r"
    (x IS NOT NULL) AND NULL OR TAGS >= 010 OR NOT x = '1' ; CASE WHEN a THEN b END ; EXISTS a ;
    NOT c = FALSE AND _a >= 1.5f AND c NOT BETWEEN 5 AND 9223372036854775807 ; SELECT a ; XPATH 'x' ; a + 1 = 6 ;
    a , b ; a - 1 = 4 ; a < 00 ; a < 0777 ; a < 08 ; a < 0x ; a < 0x5 ; a < 0x7FFFFFFFFFFFFFFF ;
    a < 0xFFFFFFFFFFFFFFFF ; a < 0xG ; a < 1..2 ; a < 1.2.3 ; a < 1__0 ; a < 1e5.5 ; a <= 0x5 ;
    a <> 0x5 ; a = 00 ; a = 010 ; a = 0777 ; a = 08 ; a = 0X1F ; a = 0x ; a = 0x10 ; a = 0x5 ;
    a = 0x7FFFFFFFFFFFFFFF ; a = 0xFFFFFFFFFFFFFFFF ; a = 0xG ; a = 1..2 ; a = 1.2.3 ; a = 1__0 ;
    a = 1e ; a = 1e5.5 ; a = 5 LIMIT 1 ; a = 5 b = 6 ; a = 5) ; a = 5, b = 6 ; a > 010 ; a > 08 ;
    a > 0X1F ; a > 0x10 ; a > 0x5 ; a > 1e ; a >= 0x5 ; a IS NOT NULL NULL ; a LIKE 'x' ; a NULL ;
    a b ; a-b = 5 ; b = 'abc' 'def' ; b = 'it\'s' ; b = 0X1F ; b CONTAINS a ;
    b LIKE 'a%' ; b LIKE 'a%' ESCAPE '\' ; x BETWEEN -1 AND 1e";

/// Recorded expressions with operators that 4.9.8 does not have.
const NEWER: [&str; 6] = [
    "b CONTAINS 'b'",
    "b NOT CONTAINS 'b'",
    "b STARTSWITH 'a'",
    "b NOT STARTSWITH 'a'",
    "b ENDSWITH 'c'",
    "b NOT ENDSWITH 'c'",
];

/// Values that Java reads as floating-point numbers. Here they are no numbers, so a comparison with one is unknown.
const ONLY_JAVA_NUMBERS: [&str; 3] = ["NaN", "Infinity", "1.0f"];

/// Recorded expressions, separated by `;`, that have another result for some properties. 4.9.8 cannot negate a property,
/// takes `1.0` and `1` in two properties as unequal, and has no numbers in IN.
const BY_VALUE: &str = r"-a = -5 ; a = b ; a <> b ; a IN (5) ; a IN (5,'5')";

/// Whether `result` differs from the recorded row because numbers are not Java's types here.
fn is_due_to_numbers(row: &[&str], properties: &BTreeMap<String, String>, result: &str) -> bool {
    if result == "error compile" {
        return false;
    }
    // 4.9.8 skips a message whose property does not have the type of the other side. Here the evaluation goes on.
    let has_failed = row[3].starts_with("evaluate");
    // It refuses a constant that `long` or `double` cannot hold, and also `0.0`.
    let is_out_of_range = row[3].ends_with("<-NumberFormatException")
        || row[4].contains("is greater than")
        || row[4].contains("is less than");
    let is_java_number = |value: &String| ONLY_JAVA_NUMBERS.contains(&value.as_str());
    has_failed || is_out_of_range || (result == "null " && properties.values().any(is_java_number))
}

#[test]
fn every_recorded_expression_has_the_recorded_result() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/sql92.tsv");
    let table = std::fs::read_to_string(path).unwrap_or_else(|e| panic!("{path}: {e}"));
    let mut refused: BTreeSet<&str> = REFUSED.split(';').map(str::trim).collect();
    let by_value: BTreeSet<&str> = BY_VALUE.split(';').map(str::trim).collect();
    let mut seen_by_value = BTreeSet::new();
    let (mut wrong, mut seen) = (Vec::new(), BTreeSet::new());
    let mut rows = 0;
    for line in table.lines().skip(1) {
        // Expression, properties, result, and for an error its kind.
        let columns: Vec<&str> = line.split('\t').collect();
        let text: String = serde_json::from_str(columns[0]).unwrap();
        if NEWER.contains(&text.as_str()) {
            continue;
        }
        let properties: BTreeMap<String, String> = serde_json::from_str(columns[1]).unwrap();
        let lookup = |name: &str| properties.get(name).map(String::as_str);
        let result = match Selector::parse(&text) {
            Err(_) => "error compile".to_owned(),
            Ok(selector) => match selector.evaluate(lookup) {
                Some(value) => format!("{value} "),
                None => "null ".to_owned(),
            },
        };
        let stage = columns[3].split(':').next().unwrap_or("");
        let expected = if refused.contains(text.as_str()) {
            seen.insert(text.clone());
            "error compile".to_owned()
        } else {
            format!("{} {stage}", columns[2])
        };
        rows += 1;
        if result == expected
            || (!seen.contains(&text) && is_due_to_numbers(&columns, &properties, &result))
        {
            continue;
        }
        match by_value.get(text.as_str()) {
            Some(listed) => _ = seen_by_value.insert(*listed),
            None => wrong.push(format!("{line}\n    here: {result}")),
        }
    }
    assert!(rows > 3000, "only {rows} rows");
    refused.retain(|text| !seen.contains(*text));
    assert!(refused.is_empty(), "not recorded: {refused:?}");
    assert!(
        wrong.is_empty(),
        "{} of {rows} differ:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
    assert_eq!(seen_by_value, by_value);
}

fn result_of(text: &str) -> String {
    let properties = "b\x01abc\x02n\x01123\x02q\x01it's ü\x02contains\x01x\x02EndsWith\x015";
    let properties = Properties::new(properties);
    let Ok(selector) = Selector::parse(text) else {
        return "refused".to_owned();
    };
    let result = selector.evaluate(|name| properties.get(name));
    assert_eq!(
        selector.matches_properties(properties),
        result == Some(true),
        "{text}"
    );
    result.map_or("null".to_owned(), |value| value.to_string())
}

/// The results are those of `rocketmq-filter` 5.5.0, with `CONTAINS`, `STARTSWITH` and `ENDSWITH` in the place of `@`.
#[test]
fn searches_in_text_have_the_results_of_5_x() {
    for (text, results) in [
        ("b @ 'a'", ["true", "true", "false"]),
        ("b @ 'b'", ["true", "false", "false"]),
        ("b @ 'c'", ["true", "false", "true"]),
        ("b @ 'abc'", ["true"; 3]),
        ("b @ 'abcd'", ["false"; 3]),
        ("b @ 'ABC'", ["false"; 3]),
        ("b @ ''", ["false"; 3]),
        ("b NOT @ ''", ["false"; 3]),
        ("b NOT @ 'a'", ["false", "false", "true"]),
        ("b NOT @ 'b'", ["false", "true", "true"]),
        ("b NOT @ 'c'", ["false", "true", "false"]),
        ("none @ 'a'", ["false"; 3]),
        ("none NOT @ 'a'", ["false"; 3]),
        ("NOT (none @ 'a')", ["true"; 3]),
        ("NOT (b @ '')", ["true"; 3]),
        ("(none @ 'a') IS NULL", ["false"; 3]),
        ("n @ '123'", ["true"; 3]),
        ("123 @ '123'", ["false"; 3]),
        ("123 NOT @ 'x'", ["false"; 3]),
        ("TRUE NOT @ 'x'", ["false"; 3]),
        ("NULL NOT @ 'x'", ["false"; 3]),
        ("-n NOT @ 'x'", ["false"; 3]),
        ("'abc' @ 'abc'", ["true"; 3]),
        ("(b) @ 'abc'", ["true"; 3]),
        ("NOT b @ 'x'", ["false"; 3]),
        ("NOT b NOT @ 'x'", ["false"; 3]),
        ("b @ 'abc' = TRUE", ["true"; 3]),
        ("FALSE = b @ 'x'", ["true"; 3]),
        ("b @ 'abc' NOT @ 'x'", ["false"; 3]),
        ("b @ 'x' AND FALSE OR b @ 'abc'", ["true"; 3]),
        // 5.5.0 fails here, because `b` is no number.
        ("(b > 1) @ 'x'", ["false"; 3]),
        ("(b > 1) @ ''", ["false"; 3]),
        ("q @ 'it''s ü'", ["true"; 3]),
        ("b @ n", ["refused"; 3]),
        ("b @ 1", ["refused"; 3]),
        ("b @ NULL", ["refused"; 3]),
        ("b @ ('a')", ["refused"; 3]),
        ("b @", ["refused"; 3]),
        ("b @ 'a' > 1", ["refused"; 3]),
        ("b @ 'a' IN ('a')", ["refused"; 3]),
    ] {
        for (operator, result) in ["CONTAINS", "STARTSWITH", "ENDSWITH"].iter().zip(results) {
            let text = text.replace('@', operator);
            assert_eq!(result_of(&text), result, "{text}");
        }
    }
    assert_eq!(result_of("b contains 'b' and b not StartsWith 'b'"), "true");
    assert_eq!(
        result_of(&format!("b{}", " CONTAINS 'b'".repeat(MAX_DEPTH))),
        "refused"
    );
}

/// 5.x refuses these, but 4.9.8 takes such names.
#[test]
fn a_property_may_have_the_name_of_a_search_operator() {
    for text in [
        "contains = 'x'",
        "'x' = contains",
        "NOT contains",
        "contains NOT IN ('y') AND startswith IS NULL",
        "4 BETWEEN 1 AND EndsWith",
        "contains contains 'x' AND EndsWith NOT EndsWith 'x'",
    ] {
        assert_eq!(result_of(text), "true", "{text}");
    }
}
