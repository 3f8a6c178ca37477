//! Size limits and compile errors of SQL expressions.

/// Longest expression accepted, in bytes.
pub const MAX_LENGTH: usize = 64 * 1024;
/// Deepest nesting accepted: parentheses, unary operators and chains of comparisons.
pub const MAX_DEPTH: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectorError {
    #[error("the expression has {0} bytes, at most {MAX_LENGTH} are accepted")]
    TooLong(usize),
    /// The expression is nested deeper than [`MAX_DEPTH`], near this byte offset.
    #[error("the expression is nested deeper than {MAX_DEPTH} levels near byte {0}")]
    TooDeep(usize),
    /// A character that begins no token.
    #[error("unexpected character {character:?} at byte {at}")]
    Character {
        character: char,
        /// Its byte offset in the text.
        at: usize,
    },
    /// A string or comment without an end.
    #[error("{what} that begins at byte {at} has no end")]
    Unterminated {
        /// "string" or "comment".
        what: &'static str,
        /// Byte offset of its start.
        at: usize,
    },
    /// A number with too many digits, or too large an exponent.
    #[error("number {text} at byte {at} is out of range")]
    Number {
        text: String,
        /// Byte offset of its start.
        at: usize,
    },
    /// The grammar expects another token here.
    #[error("expected {expected} at byte {at}, found {found}")]
    Unexpected {
        expected: &'static str,
        /// The token found, or "the end".
        found: String,
        /// Byte offset of the token.
        at: usize,
    },
    /// The syntax is valid but the meaning is not, as in a comparison of incompatible types.
    #[error("{what} near byte {at}")]
    Semantic {
        what: &'static str,
        /// Byte offset just after the operator's operands.
        at: usize,
    },
}
