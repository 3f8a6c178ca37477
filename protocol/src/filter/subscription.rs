//! Tag expressions of subscriptions, such as `a || b` (`FilterAPI` of RocketMQ 4.9.8).

use std::collections::HashSet;
use std::hash::Hash;

use crate::message::hash::java_string_hash;

/// The expression that matches every message.
pub const ALL: &str = "*";
/// The expression type of tag expressions, which is the default.
pub const TYPE_TAG: &str = "TAG";
/// The expression type of SQL-92 conditions on properties.
pub const TYPE_SQL92: &str = "SQL92";

/// Whether an expression type means a tag expression: it is missing, empty or `TAG`.
#[must_use]
pub fn is_tag_type(expression_type: Option<&str>) -> bool {
    matches!(expression_type, None | Some("" | TYPE_TAG))
}

/// A parsed tag expression.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TagExpression {
    /// The original expression, or `*` if every message matches.
    pub text: String,
    /// The tags in the order of the expression, without duplicates. If empty, every message matches.
    pub tags: Vec<String>,
    /// Hashes of the tags, without duplicates. Brokers compute them, because C++ and Go clients send wrong ones.
    pub codes: Vec<i32>,
}

/// The expression contains only separators. The error message is the same as RocketMQ's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("subString split error")]
pub struct TagExpressionError;

impl TagExpression {
    /// Parses an expression. A missing or empty one, and `*`, match every message.
    pub fn parse(text: Option<&str>) -> Result<Self, TagExpressionError> {
        let Some(text) = text.filter(|text| !text.is_empty() && *text != ALL) else {
            return Ok(Self {
                text: ALL.to_owned(),
                ..Self::default()
            });
        };
        let pieces = text.split("||");
        if pieces.clone().all(str::is_empty) {
            return Err(TagExpressionError);
        }
        // Like Java's `trim`, removes blanks and control characters but no other white space.
        let tags = pieces.map(|piece| piece.trim_matches(|character| character <= ' '));
        let tags = distinct(tags.filter(|tag| !tag.is_empty()).map(str::to_owned));
        Ok(Self {
            text: text.to_owned(),
            codes: distinct(tags.iter().map(|tag| java_string_hash(tag))),
            tags,
        })
    }

    /// Whether every message matches.
    #[must_use]
    pub fn takes_all(&self) -> bool {
        self.tags.is_empty()
    }

    /// Whether a message may match, judging by `tags_code`, the hash of its tag that is stored in the consume queue.
    /// Brokers use this test.
    #[must_use]
    pub fn may_match_code(&self, tags_code: i64) -> bool {
        // The hash is in the low 32 bits.
        self.codes.is_empty() || self.codes.contains(&(tags_code as i32))
    }

    /// Whether a message with this tag matches. Consumers use this test, because different tags may have the same
    /// hash.
    #[must_use]
    pub fn matches(&self, tag: Option<&str>) -> bool {
        self.takes_all()
            || tag.is_some_and(|tag| self.tags.iter().any(|subscribed| subscribed == tag))
    }
}

/// Removes duplicates, and keeps the order.
fn distinct<T: Clone + Eq + Hash>(items: impl Iterator<Item = T>) -> Vec<T> {
    // The first items are searched linearly, and only the rest go into a hash set, so a short expression allocates no
    // set.
    const MAX_LINEAR_SEARCH: usize = 16;
    let mut unique = Vec::new();
    let mut overflow = HashSet::new();
    for item in items {
        let is_among_first = unique
            .iter()
            .take(MAX_LINEAR_SEARCH)
            .any(|known| *known == item);
        if !is_among_first && (unique.len() < MAX_LINEAR_SEARCH || overflow.insert(item.clone())) {
            unique.push(item);
        }
    }
    unique
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A number, and a shared counter of comparisons.
    #[derive(Clone, Eq)]
    struct Counted<'c>(usize, &'c Cell<usize>);

    impl PartialEq for Counted<'_> {
        fn eq(&self, other: &Self) -> bool {
            self.1.set(self.1.get() + 1);
            self.0 == other.0
        }
    }

    impl Hash for Counted<'_> {
        fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
            self.0.hash(state);
        }
    }

    #[test]
    fn each_of_many_tags_is_compared_with_few_others() {
        let comparisons = Cell::new(0);
        let unique = distinct((0..4000).map(|number| Counted(number % 2000, &comparisons)));
        assert!(unique.iter().map(|counted| counted.0).eq(0..2000));
        assert!(comparisons.get() < 20 * 4000);
    }
}
