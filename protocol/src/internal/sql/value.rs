//! The values that expressions compare.

use std::cmp::Ordering;

use super::decimal::Decimal;

#[derive(Debug, Clone, Copy)]
pub(super) enum Value<'v> {
    Null,
    Bool(bool),
    Text(&'v str),
    // Only in subscriptions, which have Java's numbers.
    Int(i32),
    Long(i64),
    Double(f64),
    // Only in where expressions.
    Decimal(Decimal<'v>),
    /// Read as the type that it is compared with.
    Property(&'v str),
    /// An array or an object.
    Structure,
}

/// The comparisons of where expressions. `None` is SQL's unknown.
impl<'v> Value<'v> {
    pub(super) fn equals(self, other: Self) -> Option<bool> {
        Some(match (self, other) {
            (Self::Null, _) | (_, Self::Null) | (Self::Structure, Self::Structure) => return None,
            (
                Self::Text(left) | Self::Property(left),
                Self::Text(right) | Self::Property(right),
            ) => left == right,
            (Self::Bool(left), Self::Bool(right)) => left == right,
            (Self::Property(text), Self::Bool(flag)) | (Self::Bool(flag), Self::Property(text)) => {
                text.eq_ignore_ascii_case("true") == flag
            }
            _ => self.order(other) == Some(Ordering::Equal),
        })
    }

    pub(super) fn order(self, other: Self) -> Option<Ordering> {
        Some(self.decimal()?.compare(other.decimal()?))
    }

    pub(super) fn decimal(self) -> Option<Decimal<'v>> {
        match self {
            Self::Decimal(number) => Some(number),
            Self::Property(text) => Decimal::parse(text),
            _ => None,
        }
    }
}
