//! Generated where expressions keep the same generated bodies as their translations do in SQLite.
//! Each field has one type, or is null or missing, because SQLite orders values of different types and we do not.

use std::io::Write;
use std::process::{Command, Stdio};

use proptest::collection::vec;
use proptest::option::weighted;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::json;

use crate::where_expressions::keeps;

const BODIES: usize = 30;
const EXPRESSIONS: usize = 1000;
const TEXT: &str = "[abAé😀%_]{0,3}|2026-0[12]-1[01]";
const PATTERN: &str = "([abAé2]|%|%|_|!%|!_){0,4}";
const OPERATORS: &[&str] = &["=", "<>", "<", "<=", ">", ">="];

/// Our operand, the tables in which SQLite finds its elements, and SQLite's operand.
type Operand = [&'static str; 3];

const ITEMS: &str = "json_each(body, '$.items') item";
const NUMBERS: &[Operand] = &[
    ["$.n", "", "body ->> '$.n'"],
    ["$.items[1].n", "", "body ->> '$.items[1].n'"],
    ["$.items[*].n", ITEMS, "item.value ->> '$.n'"],
    [
        "CAST($.price AS NUMBER)",
        "",
        "CAST(body ->> '$.price' AS NUMERIC)",
    ],
    [
        "CAST($.items[*].price AS NUMBER)",
        ITEMS,
        "CAST(item.value ->> '$.price' AS NUMERIC)",
    ],
    ["LENGTH($.tags)", "", "json_array_length(body, '$.tags')"],
    ["LENGTH($.text)", "", "length(body ->> '$.text')"],
    [
        "LENGTH($.items[*].tags)",
        ITEMS,
        "json_array_length(item.value, '$.tags')",
    ],
];
const TEXTS: &[Operand] = &[
    ["$.text", "", "body ->> '$.text'"],
    ["CAST($.n AS TEXT)", "", "CAST(body ->> '$.n' AS TEXT)"],
    ["$.tags[*]", "json_each(body, '$.tags') tag", "tag.value"],
    ["$.items[*].text", ITEMS, "item.value ->> '$.text'"],
    ["$.items[*].tags[0]", ITEMS, "item.value ->> '$.tags[0]'"],
    [
        "$.items[*].tags[*]",
        "json_each(body, '$.items') item, json_each(item.value, '$.tags') tag",
        "tag.value",
    ],
];

#[derive(Debug, Clone)]
struct Condition {
    ours: String,
    sqlite: String,
}

fn number() -> impl Strategy<Value = f64> {
    (-2..8).prop_map(|halves: i32| f64::from(halves) / 2.0)
}

fn body() -> impl Strategy<Value = String> {
    let item = || {
        let tags = weighted(0.8, vec(weighted(0.9, TEXT), 0..4));
        (weighted(0.8, number()), weighted(0.8, TEXT), number(), tags).prop_map(
            |(n, text, price, tags)| {
                let mut item = json!({ "n": n, "text": text, "price": format!("{price:.2}") });
                if let Some(tags) = tags {
                    item["tags"] = json!(tags);
                }
                item
            },
        )
    };
    (item(), vec(item(), 0..4), any::<bool>()).prop_map(|(mut body, items, is_indented)| {
        body["items"] = json!(items);
        if is_indented {
            format!("{body:#}")
        } else {
            body.to_string()
        }
    })
}

/// What follows an operand, in a spelling that both languages share.
fn predicate(low: String, high: String) -> impl Strategy<Value = String> {
    let mut all = Vec::from_iter(OPERATORS.iter().map(|operator| format!("{operator} {low}")));
    for not in ["", "NOT"] {
        all.push(format!("{not} BETWEEN {low} AND {high}"));
        all.push(format!("{not} IN ({low}, {high})"));
        all.push(format!("IS {not} NULL"));
    }
    select(all)
}

fn comparison() -> impl Strategy<Value = Condition> {
    let of_numbers = (number(), number())
        .prop_flat_map(|(a, b)| predicate(a.min(b).to_string(), a.max(b).to_string()));
    let of_texts = vec(TEXT, 2).prop_flat_map(|mut texts| {
        texts.sort();
        predicate(format!("'{}'", texts[0]), format!("'{}'", texts[1]))
    });
    let like =
        ("(NOT)?", PATTERN).prop_map(|(not, pattern)| format!("{not} LIKE '{pattern}' ESCAPE '!'"));
    let parts = prop_oneof![
        (select(NUMBERS), of_numbers),
        (select(TEXTS), of_texts),
        (select(TEXTS), like)
    ];
    parts.prop_map(|([ours, tables, theirs], predicate)| Condition {
        ours: format!("{ours} {predicate}"),
        sqlite: match tables {
            "" => format!("{theirs} {predicate}"),
            _ => format!("EXISTS (SELECT 1 FROM {tables} WHERE {theirs} {predicate})"),
        },
    })
}

fn condition() -> impl Strategy<Value = Condition> {
    comparison().prop_recursive(2, 4, 2, |inner| {
        ("(NOT)?", inner.clone(), "(AND|OR)( NOT)?", inner).prop_map(|(not, left, join, right)| {
            Condition {
                ours: format!("{not} ({} {join} {})", left.ours, right.ours),
                sqlite: format!("{not} ({} {join} {})", left.sqlite, right.sqlite),
            }
        })
    })
}

fn sqlite(script: String) -> String {
    let mut child = Command::new("sqlite3")
        .args(["-batch", "-bail", "-list", "-noheader"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("sqlite3 is installed");
    let mut input = child.stdin.take().unwrap();
    let writer = std::thread::spawn(move || input.write_all(script.as_bytes()));
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success());
    writer.join().unwrap().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

proptest! {
    // One case has many expressions, because starting SQLite takes longer than a comparison.
    #![proptest_config(ProptestConfig { cases: 1, max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "needs sqlite3"]
    fn generated_expressions_keep_what_sqlite_selects(
        bodies in vec(body(), BODIES),
        conditions in vec(condition(), EXPRESSIONS),
    ) {
        compare_with_sqlite(&bodies, &conditions);
    }
}

fn compare_with_sqlite(bodies: &[String], conditions: &[Condition]) {
    let mut script = "PRAGMA case_sensitive_like = ON; CREATE TABLE messages (body);\n".to_owned();
    for body in bodies {
        script += &format!("INSERT INTO messages VALUES ('{body}');\n");
    }
    for Condition { sqlite, .. } in conditions {
        script += &format!("SELECT ({sqlite}) IS TRUE FROM messages ORDER BY rowid;\n");
    }
    let expected = Vec::from_iter(sqlite(script).lines().map(|line| line == "1"));
    assert_eq!(expected.len(), BODIES * EXPRESSIONS);
    for (condition, expected) in conditions.iter().zip(expected.chunks(BODIES)) {
        for (body, is_kept) in bodies.iter().zip(expected) {
            assert_eq!(
                keeps(&condition.ours, body),
                Ok(*is_kept),
                "{condition:?} {body}"
            );
        }
    }
    let selective = expected
        .chunks(BODIES)
        .filter(|verdicts| verdicts.contains(&true) && verdicts.contains(&false));
    assert!(selective.count() > EXPRESSIONS / 2);
}
