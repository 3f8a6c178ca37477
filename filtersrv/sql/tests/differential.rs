//! Random selectors give the same results as a slow, obvious evaluator of their three-valued logic.
//! Random text never causes a panic.

use std::collections::BTreeMap;

use minimq_sql::{MAX_DEPTH, Selector, SelectorError};
use proptest::prelude::*;

/// The value of an expression.
#[derive(Debug, Clone, PartialEq)]
enum V {
    Null,
    Bool(bool),
    Text(&'static str),
    Property(&'static str),
    /// Exact for the numbers used here.
    Number(f64),
}

/// An expression.
#[derive(Debug, Clone)]
enum E {
    Name(&'static str),
    Int(i32),
    Long(i64),
    /// This number plus 0.5.
    Double(u32),
    Text(&'static str),
    Bool(bool),
    /// `=` if the flag is true, else `<>`.
    Equal(Box<E>, Box<E>, bool),
    Compare(Box<E>, Box<E>, &'static str),
    /// The flag, here and in `In`, adds `NOT`.
    Between(Box<E>, i32, i32, bool),
    In(&'static str, Vec<&'static str>, bool),
    /// `IS NULL` if the flag is true, else `IS NOT NULL`.
    IsNull(Box<E>, bool),
    Not(Box<E>),
    Negate(Box<E>),
    And(Box<E>, Box<E>),
    Or(Box<E>, Box<E>),
}

const NAMES: [&str; 4] = ["a", "b", "c", "missing"];
const TEXTS: [&str; 9] = [
    "5",
    "abc",
    "",
    "true",
    "5.5",
    "5.50",
    "3000000000",
    "-7",
    "it's",
];

fn render(e: &E) -> String {
    let quoted = |t: &str| format!("'{}'", t.replace('\'', "''"));
    match e {
        E::Name(name) => (*name).to_owned(),
        E::Int(n) => n.to_string(),
        E::Long(n) => format!("{n}L"),
        E::Double(n) => format!("{n}.5"),
        E::Text(t) => quoted(t),
        E::Bool(b) => b.to_string(),
        E::Equal(l, r, same) => format!(
            "({} {} {})",
            render(l),
            if *same { "=" } else { "<>" },
            render(r)
        ),
        E::Compare(l, r, op) => format!("({} {op} {})", render(l), render(r)),
        E::Between(x, low, high, negated) => {
            format!(
                "({} {}BETWEEN {low} AND {high})",
                render(x),
                if *negated { "NOT " } else { "" }
            )
        }
        E::In(name, list, negated) => {
            let list: Vec<String> = list.iter().map(|t| quoted(t)).collect();
            format!(
                "({name} {}IN ({}))",
                if *negated { "NOT " } else { "" },
                list.join(", ")
            )
        }
        E::IsNull(x, yes) => format!("({} IS {}NULL)", render(x), if *yes { "" } else { "NOT " }),
        E::Not(x) => format!("(NOT {})", render(x)),
        E::Negate(x) => format!("(- {})", render(x)),
        E::And(l, r) => format!("({} AND {})", render(l), render(r)),
        E::Or(l, r) => format!("({} OR {})", render(l), render(r)),
    }
}

type Props = BTreeMap<&'static str, &'static str>;

/// `None` is SQL's unknown. A bare property is false if it is present.
fn truth(e: &E, p: &Props) -> Option<bool> {
    match (e, run(e, p)) {
        (E::Name(name), _) => p.get(name).map(|_| false),
        (_, V::Bool(b)) => Some(b),
        _ => None,
    }
}

fn from_truth(t: Option<bool>) -> V {
    t.map_or(V::Null, V::Bool)
}

fn number(v: &V) -> Option<f64> {
    match v {
        V::Number(n) => Some(*n),
        V::Property(text) => text.parse().ok(),
        _ => None,
    }
}

fn run(e: &E, p: &Props) -> V {
    match e {
        E::Name(name) => p.get(name).copied().map_or(V::Null, V::Property),
        E::Int(n) => V::Number(f64::from(*n)),
        E::Long(n) => V::Number(*n as f64),
        E::Double(n) => V::Number(f64::from(*n) + 0.5),
        E::Text(t) => V::Text(t),
        E::Bool(b) => V::Bool(*b),
        E::Equal(l, r, same) => {
            let (l, r) = (run(l, p), run(r, p));
            let by_value = number(&l).zip(number(&r)).map(|(l, r)| l == r);
            let equal = match (l, r) {
                (V::Null, V::Null) => Some(true),
                (V::Null, _) => None,
                (_, V::Null) => Some(false),
                (V::Property(l), V::Text(r)) => Some(l == r),
                (V::Property(l), V::Property(r)) => by_value.or(Some(l == r)),
                (V::Bool(l), V::Bool(r)) => Some(l == r),
                (V::Property(t), V::Bool(b)) | (V::Bool(b), V::Property(t)) => {
                    Some((t == "true") == b)
                }
                _ => by_value,
            };
            from_truth(equal.map(|b| b == *same))
        }
        E::Compare(l, r, op) => {
            let both = number(&run(l, p)).zip(number(&run(r, p)));
            from_truth(both.map(|(l, r)| match *op {
                "<" => l < r,
                "<=" => l <= r,
                ">" => l > r,
                _ => l >= r,
            }))
        }
        E::Between(x, low, high, negated) => {
            let half = |n: &i32, op| Box::new(E::Compare(x.clone(), Box::new(E::Int(*n)), op));
            let both = if *negated {
                E::Or(half(low, "<"), half(high, ">"))
            } else {
                E::And(half(low, ">="), half(high, "<="))
            };
            run(&both, p)
        }
        E::In(name, list, negated) => from_truth(p.get(name).map(|t| list.contains(t) != *negated)),
        E::IsNull(x, yes) => V::Bool((run(x, p) == V::Null) == *yes),
        E::Not(x) => from_truth(truth(x, p).map(|b| !b)),
        E::Negate(x) => number(&run(x, p)).map_or(V::Null, |n| V::Number(-n)),
        E::And(l, r) => from_truth(match (truth(l, p), truth(r, p)) {
            (Some(false), _) | (_, Some(false)) => Some(false),
            (Some(true), Some(true)) => Some(true),
            _ => None,
        }),
        E::Or(l, r) => from_truth(match (truth(l, p), truth(r, p)) {
            (Some(true), _) | (_, Some(true)) => Some(true),
            (Some(false), Some(false)) => Some(false),
            _ => None,
        }),
    }
}

fn name() -> impl Strategy<Value = E> {
    prop::sample::select(&NAMES[..]).prop_map(E::Name)
}

fn operand() -> impl Strategy<Value = E> {
    let number = prop_oneof![
        (0..10i32).prop_map(E::Int),
        (0..4_000_000_000i64).prop_map(E::Long),
        (0..10u32).prop_map(E::Double),
    ];
    prop_oneof![3 => name(), 2 => number.clone(), 1 => number.prop_map(|n| E::Negate(Box::new(n)))]
}

fn condition() -> impl Strategy<Value = E> {
    let texts = || prop::sample::select(&TEXTS[..]);
    let names = || prop::sample::select(&NAMES[..]);
    let leaf = prop_oneof![
        name(),
        (name(), texts().prop_map(E::Text), any::<bool>()).prop_map(|(l, r, s)| E::Equal(
            l.into(),
            r.into(),
            s
        )),
        (name(), any::<bool>().prop_map(E::Bool), any::<bool>()).prop_map(|(l, r, s)| E::Equal(
            l.into(),
            r.into(),
            s
        )),
        (operand(), operand(), any::<bool>()).prop_map(|(l, r, s)| E::Equal(l.into(), r.into(), s)),
        (
            operand(),
            operand(),
            prop::sample::select(&["<", "<=", ">", ">="][..])
        )
            .prop_map(|(l, r, op)| E::Compare(l.into(), r.into(), op)),
        (operand(), -5..5i32, 5..10i32, any::<bool>()).prop_map(|(x, l, h, n)| E::Between(
            x.into(),
            l,
            h,
            n
        )),
        (names(), prop::collection::vec(texts(), 1..4), any::<bool>())
            .prop_map(|(n, l, neg)| E::In(n, l, neg)),
        (operand(), any::<bool>()).prop_map(|(x, yes)| E::IsNull(x.into(), yes)),
    ];
    leaf.prop_recursive(5, 40, 2, |inner| {
        prop_oneof![
            (inner.clone(), inner.clone()).prop_map(|(l, r)| E::And(l.into(), r.into())),
            (inner.clone(), inner.clone()).prop_map(|(l, r)| E::Or(l.into(), r.into())),
            (inner.clone(), inner.clone(), any::<bool>()).prop_map(|(l, r, s)| E::Equal(
                l.into(),
                r.into(),
                s
            )),
            inner.clone().prop_map(|x| E::Not(x.into())),
            (inner, any::<bool>()).prop_map(|(x, yes)| E::IsNull(x.into(), yes)),
        ]
    })
}

fn properties() -> impl Strategy<Value = Props> {
    prop::collection::btree_map(
        prop::sample::select(&NAMES[..3]),
        prop::sample::select(&TEXTS[..]),
        0..4,
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn random_selectors_agree_with_a_simple_evaluator(e in condition(), p in properties()) {
        let text = render(&e);
        let selector = Selector::parse(&text).map_err(|why| TestCaseError::fail(format!("{text}: {why}")))?;
        let result = selector.evaluate(|name| p.get(name).copied());
        prop_assert_eq!(result, truth(&e, &p), "{}", text);
    }

    #[test]
    fn random_text_never_panics(text in "[a-c '()=<>0-9.,+\\-*/NOTANDIBEWLR#\u{4e2d}\n]{0,60}") {
        if let Ok(selector) = Selector::parse(&text) {
            let _ = selector.evaluate(|_| Some("5"));
        }
    }
}

#[test]
fn nesting_and_length_are_limited_with_a_reason() {
    for (open, close) in [("(", ")"), ("NOT (", ")"), ("- ", ""), ("+ ", "")] {
        let text = format!("{}a{} IS NULL", open.repeat(10_000), close.repeat(10_000));
        assert!(
            matches!(Selector::parse(&text), Err(SelectorError::TooDeep(_))),
            "{open}"
        );
    }
    let chain = format!("a = 1{}", " = TRUE".repeat(MAX_DEPTH + 1));
    assert!(matches!(
        Selector::parse(&chain),
        Err(SelectorError::TooDeep(_))
    ));
    let long = format!("a = 1{}", " OR a = 1".repeat(7_000));
    assert!(Selector::parse(&long).is_ok());
    let too_long = format!("a = 1{}", " OR a = 1".repeat(8_000));
    assert_eq!(
        Selector::parse(&too_long),
        Err(SelectorError::TooLong(too_long.len()))
    );
}

#[test]
fn blanks_line_ends_and_comments_around_an_expression_are_ignored() {
    let plain = Selector::parse("a > 1").unwrap();
    for around in [
        " \t",
        "\r\n",
        "\n\n",
        "\u{c}",
        "/* why */",
        "-- why\n",
        "-- why\r\n -- and why not\n",
    ] {
        for text in [format!("{around}a > 1"), format!("a > 1{around}")] {
            assert_eq!(Selector::parse(&text), Ok(plain.clone()), "{text:?}");
        }
    }
    // The last line needs no end.
    for comment in ["--", "-- don't", "-- why\n-- #1"] {
        let text = format!("a > 1 {comment}");
        assert_eq!(Selector::parse(&text), Ok(plain.clone()), "{text:?}");
    }
}

#[test]
fn errors_name_what_is_wrong_and_where() {
    for (text, message) in [
        (
            "",
            "expected a value, a property name or a parenthesis at byte 0, found the end",
        ),
        (
            "a == 5",
            "expected a value, a property name or a parenthesis at byte 3, found =",
        ),
        ("a != 5", "unexpected character '!' at byte 2"),
        ("b = \"abc\"", "unexpected character '\"' at byte 4"),
        (
            "a > 1e9999999999",
            "number 1e9999999999 at byte 4 is out of range",
        ),
        ("a = 'x", "string that begins at byte 4 has no end"),
        (
            "a IN (b)",
            "expected a text in quotes or a number in the list of IN at byte 6, found b",
        ),
        (
            "a > 1 adn a > 100",
            "expected a comparison, AND, OR or the end at byte 6, found adn",
        ),
        (
            "name LIKE 'x%'",
            "expected a comparison, AND, OR or the end at byte 5, found LIKE",
        ),
        (
            "(a = 1))",
            "expected a comparison, AND, OR or the end at byte 7, found )",
        ),
        (
            "a = 1 - -- 1",
            "expected a comparison, AND, OR or the end at byte 6, found -",
        ),
    ] {
        assert_eq!(
            Selector::parse(text).unwrap_err().to_string(),
            message,
            "{text}"
        );
    }
}
