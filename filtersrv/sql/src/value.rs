//! The runtime values of both SQL dialects.

use std::cmp::Ordering;

use super::decimal::Decimal;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Value<'v> {
    Null,
    Bool(bool),
    Text(&'v str),
    Decimal(Decimal<'v>),
    /// A message property. Its text is converted to the type that it is compared with.
    Property(&'v str),
    // The remaining variants occur only in where expressions.
    /// The result of `LENGTH`.
    Long(i64),
    /// The valid JSON text of an array.
    Array(&'v str),
    /// The valid JSON text of an object.
    Object(&'v str),
}

/// The comparisons return `None` for NULL, and for types that cannot be compared.
impl<'v> Value<'v> {
    pub(crate) fn equals(self, other: Self) -> Option<bool> {
        match (self, other) {
            (Self::Property(left), Self::Property(right)) => {
                Some(left == right || self.number_order(other) == Some(Ordering::Equal))
            }
            (
                Self::Text(left) | Self::Property(left),
                Self::Text(right) | Self::Property(right),
            ) => Some(left == right),
            (Self::Bool(flag), value) | (value, Self::Bool(flag)) => Some(value.boolean()? == flag),
            _ => self.number_order(other).map(Ordering::is_eq),
        }
    }

    /// The result of `=` for operands that [`Self::equals`] cannot compare. `None` if the result is SQL's unknown.
    pub(crate) fn equals_across_types(self, other: Self) -> Option<bool> {
        match (self, other) {
            (Self::Null, _) | (_, Self::Null) => None,
            _ if self.is_array_or_object() && other.is_array_or_object() => None,
            // The property is neither "true" nor "false", because `equals` would have compared those. It counts as
            // false, as in a subscription.
            (Self::Property(_), Self::Bool(flag)) | (Self::Bool(flag), Self::Property(_)) => {
                Some(!flag)
            }
            _ => Some(false),
        }
    }

    pub(crate) fn number_order(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Long(integer), _) => {
                let mut digits = itoa::Buffer::new();
                Value::Decimal(Decimal::parse(digits.format(integer))?).number_order(other)
            }
            (_, Self::Long(_)) => other.number_order(self).map(Ordering::reverse),
            _ => Some(self.decimal()?.compare(other.decimal()?)),
        }
    }

    /// Compares two texts by code points.
    pub(crate) fn text_order(self, other: Self) -> Option<Ordering> {
        Some(self.text()?.cmp(other.text()?))
    }

    pub(crate) fn decimal(self) -> Option<Decimal<'v>> {
        match self {
            Self::Decimal(number) => Some(number),
            Self::Property(text) => Decimal::cast(text),
            _ => None,
        }
    }

    pub(crate) fn text(self) -> Option<&'v str> {
        match self {
            Self::Text(text) | Self::Property(text) => Some(text),
            _ => None,
        }
    }

    fn boolean(self) -> Option<bool> {
        match self {
            Self::Bool(flag) => Some(flag),
            Self::Property(text) if text.eq_ignore_ascii_case("true") => Some(true),
            Self::Property(text) if text.eq_ignore_ascii_case("false") => Some(false),
            _ => None,
        }
    }

    pub(crate) fn is_null(self) -> bool {
        matches!(self, Self::Null)
    }

    pub(crate) fn is_array_or_object(self) -> bool {
        matches!(self, Self::Array(_) | Self::Object(_))
    }
}
