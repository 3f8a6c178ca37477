//! Type mismatches, each with a hint that says how to correct the expression.
//!
//! A hint never quotes message content or the expression's constants, because hints appear in metrics and health
//! reports, whose readers may have no permission to see either.

use super::decimal::Decimal;
use super::parser::Function;
use super::paths::{PathId, Paths, Step};
use super::value::Value;

/// The path or property whose value has the wrong type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    Path(PathId),
    /// The index among the expression's property names.
    Property(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Type {
    Boolean,
    Number,
    /// A text that CAST can read as a number.
    NumericText,
    Text,
    Array,
    Object,
}

impl Type {
    /// `None` for NULL.
    pub(crate) fn of(value: Value<'_>) -> Option<Self> {
        Some(match value {
            Value::Null => return None,
            Value::Bool(_) => Self::Boolean,
            Value::Long(_) | Value::Decimal(_) => Self::Number,
            Value::Text(text) | Value::Property(text) => {
                Decimal::cast(text).map_or(Self::Text, |_| Self::NumericText)
            }
            Value::Array(_) => Self::Array,
            Value::Object(_) => Self::Object,
        })
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Boolean => "boolean",
            Self::Number => "number",
            Self::NumericText | Self::Text => "text",
            Self::Array => "array",
            Self::Object => "object",
        }
    }
}

/// What the expression needed the value to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expected {
    ComparableWith(Type),
    /// A text, for a search such as `LIKE`.
    Searchable,
    ArgumentOf(Function),
    /// An object or array, because `whole_path` continues below the value. `next` is the part of `whole_path` that ends
    /// one step below the value.
    ParentOf {
        next: PathId,
        whole_path: PathId,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mismatch {
    pub(crate) subject: Subject,
    pub(crate) found: Type,
    pub(crate) expected: Expected,
}

impl Mismatch {
    /// Says how to correct the expression. `path` is the subject as the expression writes it.
    pub(crate) fn hint(self, path: &str, paths: &Paths) -> String {
        use Expected::{ArgumentOf, ComparableWith, ParentOf, Searchable};
        use Type::{Array, Boolean, Number, NumericText, Object, Text};
        match (self.found, self.expected) {
            (_, ParentOf { next, whole_path }) => self.step_mismatch_hint(
                path,
                paths.nodes[next].step.as_ref(),
                &paths.text(whole_path),
            ),
            (Array, ComparableWith(Number)) => {
                format!("write {path}[*] for any element, or LENGTH({path}) for their number")
            }
            (Array, _) => {
                format!("write {path}[*] = … for any element, or NOT ({path}[*] = …) for none")
            }
            (Object, _) => format!("name one of its fields, as in {path}.name"),
            (_, ArgumentOf(Function::Length)) => format!("compare {path} itself, without LENGTH"),
            (Boolean, _) => format!("write {path} = TRUE or {path} = FALSE, without quotes"),
            (Number, ComparableWith(Boolean)) => {
                format!("compare it with a number, as in {path} = 1")
            }
            (Number, Searchable) => format!("write CAST({path} AS TEXT)"),
            (Number, _) => "compare it with a number, without quotes".to_owned(),
            (Text | NumericText, ComparableWith(Boolean)) => {
                format!("compare it with a text in quotes, or write {path} IS NOT NULL")
            }
            (NumericText, _) => format!("write CAST({path} AS NUMBER)"),
            (Text, ComparableWith(Text)) => {
                format!("write CAST({path} AS TEXT) to order two texts")
            }
            (Text, _) => "the text is no number, so compare it with a text in quotes".to_owned(),
        }
    }

    /// The hint for a path that cannot be followed to its end. For example, if `whole_path` is `$.items.price` and
    /// `$.items` is an array, then `path` is `$.items` and `step` is `.price`.
    fn step_mismatch_hint(self, path: &str, step: Option<&Step>, whole_path: &str) -> String {
        let suffix = &whole_path[path.len()..];
        let means_length = matches!(suffix, ".length" | ".size" | ".count");
        match (self.found, step) {
            (Type::Array, _) if means_length => {
                format!("write LENGTH({path}), or {path}[*]{suffix} for a field of any element")
            }
            (Type::Array, _) => format!("write {path}[*]{suffix} for any element"),
            (Type::Text | Type::NumericText, _) if means_length => format!("write LENGTH({path})"),
            (Type::Object, Some(step)) => {
                format!("leave out {step}, or write a field's name in quotes")
            }
            (Type::Text, _) => format!(
                "a text has no {suffix}, so compare {path} itself, or stop the producer from encoding JSON twice"
            ),
            _ => format!("it has no {suffix}, so compare {path} itself"),
        }
    }
}
