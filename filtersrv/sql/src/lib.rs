//! SQL92 expressions that filter messages, in two dialects with one parser. A [`Selector`] has the syntax of RocketMQ's
//! broker (`SelectorParser` of RocketMQ 4.9.8). A [`WhereExpression`] can also test a JSON body. Both compare numbers by
//! their value, without rounding.
//!
//! The logic is three-valued, and `None` is SQL's unknown.
//!
//! - A *selector* is the SQL expression of a consumer's subscription, which tests a message's properties.
//! - A *where expression* is the SQL expression of an attachment or of `--where`, which can also test a JSON body.
//! - A *path* names a value in the JSON body, as `$.items[0].price` does. The wildcard `[*]` stands for every element
//!   of an array.
//! - A *reference* is a path or a property's name.
//! - A *mismatch* is a value whose type does not fit a where expression, such as a text compared with a number.
#![forbid(unsafe_code)]

use minimq_protocol::message::properties::Properties;

mod body;
mod counter;
mod decimal;
mod error;
mod evaluate;
mod evaluate_where;
mod find;
mod lexer;
mod like;
mod logic;
mod mismatch;
mod parser;
mod paths;
mod value;
mod where_expression;

pub use body::{MAX_BODY_DEPTH, UnreadableBody};
pub use counter::MismatchCounter;
pub use error::{MAX_DEPTH, MAX_LENGTH, SelectorError};
pub use where_expression::{DEFAULT_MAX_BODY, MAX_WHERE_LENGTH, WhereExpression};

/// A rough upper bound on the memory of the selector compiled from `text`. The factor is high because each property
/// name in the text gets a precomputed substring searcher of a few hundred bytes.
pub fn compiled_bytes(text: &str) -> usize {
    text.len().min(MAX_LENGTH) * 32
}

#[derive(Debug, Clone)]
pub struct Selector {
    root: parser::Expression,
    names: find::PropertyNames,
    /// The estimated memory use; see `compiled_bytes`.
    pub bytes: usize,
}

impl PartialEq for Selector {
    fn eq(&self, other: &Self) -> bool {
        self.root == other.root
    }
}

impl Selector {
    /// Compiles `text`. Trailing text after a complete expression is an error, as in the mistyped `a = 1 adn b = 2`.
    /// RocketMQ's `SelectorParser` ignores such text, and so lets wrong messages pass.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        if text.len() > MAX_LENGTH {
            return Err(SelectorError::TooLong(text.len()));
        }
        let tree = parser::parse(text, lexer::Dialect::Subscription)?;
        Ok(Self {
            names: find::PropertyNames::new(tree.property_names()),
            root: tree.root,
            bytes: compiled_bytes(text),
        })
    }

    /// Evaluates the selector for one message. `lookup` is asked for a property each time the selector names it.
    pub fn evaluate<'p>(&self, lookup: impl Fn(&str) -> Option<&'p str>) -> Option<bool> {
        evaluate::evaluate(&self.root, &lookup)
    }

    /// Whether a message with these properties is delivered. An unknown result counts as no match.
    pub fn matches<'p>(&self, lookup: impl Fn(&str) -> Option<&'p str>) -> bool {
        self.evaluate(lookup) == Some(true)
    }

    /// As [`Selector::matches`], for a message's encoded properties. Searches only for those that the selector needs.
    pub fn matches_properties(&self, properties: Properties<'_>) -> bool {
        let found = self.names.lookup_in(properties.as_bytes());
        self.matches(|name| found.get(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_finds_the_same_values_as_the_property_parser() {
        let comparisons = (0..10).map(|n| format!("p{n} = '{n}'"));
        let ten_comparisons = comparisons.collect::<Vec<_>>().join(" AND ");
        // In encoded properties, `\x01` ends a name, and `\x02` ends a value.
        let texts: [&[u8]; 6] = [
            b"",
            b"a\x011\x02b\x01x",
            b"a\x011\x02a\x012\x02b\x01x\x02",
            b"a\x01\xff\x02b\x01x",
            b"a\x01\x02broken\x02b\x01x\x01y",
            b"p0\x010\x02p1\x011\x02p2\x012\x02p3\x013\x02p4\x014\x02\
              p5\x015\x02p6\x016\x02p7\x017\x02p8\x018\x02p9\x019",
        ];
        let mut matched = 0;
        for expression in [
            "a = 1",
            "a = 2 AND b = 'x'",
            "a IS NULL OR a > 1",
            "b IN ('x', 'x\u{1}y') AND NOT (a = 7)",
            "TRUE",
            &ten_comparisons,
        ] {
            let selector = Selector::parse(expression).unwrap();
            for text in texts {
                let properties = Properties::from_bytes(text);
                let expected = selector.matches(|name| properties.get(name));
                assert_eq!(
                    selector.matches_properties(properties),
                    expected,
                    "{expression} {text:?}"
                );
                matched += usize::from(expected);
            }
        }
        assert!(
            matched > 10,
            "only {matched} cases match, so the test proves little"
        );
    }
}
