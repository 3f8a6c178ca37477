//! Evaluates a selector against a message's properties, with the conversions of RocketMQ 4.9.8. Allocates nothing.

use std::cmp::Ordering;

use super::logic::{AND, OR, try_chain};
use super::number;
use super::parser::{Constant, Expression, SearchKind};
use super::value::Value;

/// Why an expression cannot be evaluated for a message. A pull treats this as "no match".
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EvaluationError {
    /// A property is compared with a number, but cannot be parsed as that number's type.
    #[error("a property's text is no {0}")]
    NotANumber(&'static str),
    /// A boolean on the left compared with a text on the right.
    #[error("a boolean cannot be compared with a text on its right")]
    BooleanWithText,
}

type EvalResult<T> = Result<T, EvaluationError>;

/// `lookup` returns the value of a message property by name. The result `None` is SQL's *unknown*.
pub(super) fn evaluate<'p>(
    expression: &Expression,
    lookup: &impl Fn(&str) -> Option<&'p str>,
) -> EvalResult<Option<bool>> {
    Ok(match expression {
        Expression::Constant(Constant::Bool(value)) => Some(*value),
        // NULL is unknown. The other cases cannot occur, because the parser does not accept them as conditions.
        Expression::Constant(_) | Expression::Property(_) | Expression::Negate(_) => None,
        // These occur only in where expressions.
        Expression::Field(_)
        | Expression::Elements { .. }
        | Expression::Call(..)
        | Expression::OneOf { .. }
        | Expression::AnyBetween { .. }
        | Expression::Like { .. } => None,
        // A bare property used as a condition. Its value is text and never a boolean, so it is false if set, and
        // unknown otherwise.
        Expression::AsBool(name) => lookup(name).map(|_| false),
        Expression::Not(inner) => evaluate(inner, lookup)?.map(|value| !value),
        Expression::Equal(left, right) => equal(left, right, lookup)?,
        Expression::NotEqual(left, right) => equal(left, right, lookup)?.map(|value| !value),
        Expression::IsNull(inner) => Some(matches!(operand_value(inner, lookup)?, Value::Null)),
        Expression::IsNotNull(inner) => Some(!matches!(operand_value(inner, lookup)?, Value::Null)),
        Expression::Compare(order, left, right) => {
            let left = operand_value(left, lookup)?;
            let right = operand_value(right, lookup)?;
            compare(left, right)?.map(|ordering| order.holds(ordering))
        }
        Expression::In {
            property,
            values,
            negated,
        } => lookup(property).map(|text| values.iter().any(|value| value == text) != *negated),
        Expression::Search {
            within,
            needle,
            kind,
            negated,
        } => Some(search(within, needle, *kind, lookup)?.is_some_and(|found| found != *negated)),
        Expression::And(operands) => {
            try_chain(operands.iter().map(|part| evaluate(part, lookup)), AND)?
        }
        Expression::Or(operands) => {
            try_chain(operands.iter().map(|part| evaluate(part, lookup)), OR)?
        }
    })
}

/// Evaluates CONTAINS, STARTSWITH or ENDSWITH. Returns `None` if the needle is empty or the operand is not text. As in
/// RocketMQ 5.x, the operator and its negation are then both false, not unknown.
fn search<'p>(
    within: &Expression,
    needle: &str,
    kind: SearchKind,
    lookup: &impl Fn(&str) -> Option<&'p str>,
) -> EvalResult<Option<bool>> {
    if needle.is_empty() {
        return Ok(None);
    }
    let Value::Text(text) = operand_value(within, lookup)? else {
        return Ok(None);
    };
    Ok(Some(kind.matches(needle, text)))
}

fn operand_value<'v, 'p: 'v>(
    expression: &'v Expression,
    lookup: &impl Fn(&str) -> Option<&'p str>,
) -> EvalResult<Value<'v>> {
    Ok(match expression {
        Expression::Constant(constant) => constant.value(),
        Expression::Property(name) => lookup(name).map_or(Value::Null, Value::Text),
        Expression::Negate(inner) => match operand_value(inner, lookup)? {
            Value::Int(n) => Value::Int(n.wrapping_neg()),
            Value::Long(n) => Value::Long(n.wrapping_neg()),
            Value::Double(n) => Value::Double(-n),
            _ => Value::Null,
        },
        condition => evaluate(condition, lookup)?.map_or(Value::Null, Value::Bool),
    })
}

/// Evaluates `=` as RocketMQ does. Unlike in standard SQL, two NULLs are equal, and the order of the operands can
/// matter: `NULL = x` is unknown, but `x = NULL` is false. `text = boolean` is allowed, but `boolean = text` is an
/// error.
fn equal<'p>(
    left: &Expression,
    right: &Expression,
    lookup: &impl Fn(&str) -> Option<&'p str>,
) -> EvalResult<Option<bool>> {
    Ok(
        match (operand_value(left, lookup)?, operand_value(right, lookup)?) {
            (Value::Null, Value::Null) => Some(true),
            (Value::Null, _) => None,
            (_, Value::Null) => Some(false),
            (Value::Text(left), Value::Text(right)) => Some(left == right),
            (Value::Bool(left), Value::Bool(right)) => Some(left == right),
            (Value::Text(text), Value::Bool(flag)) => {
                Some(text.eq_ignore_ascii_case("true") == flag)
            }
            (Value::Bool(_), Value::Text(_)) => return Err(EvaluationError::BooleanWithText),
            (Value::Bool(_), _) | (_, Value::Bool(_)) => Some(false),
            (left, right) => compare(left, right)?.map(Ordering::is_eq),
        },
    )
}

/// Orders two values numerically; a text is parsed as a number. Returns `None` if either is NULL. Booleans cannot
/// occur, because the parser refuses to order them.
fn compare(left: Value<'_>, right: Value<'_>) -> EvalResult<Option<Ordering>> {
    Ok(Some(match (left, right) {
        (Value::Text(left), Value::Text(right)) => {
            compare_doubles(parse_double(left)?, parse_double(right)?)
        }
        (Value::Text(text), number) => match compare_number_with_text(number, text)? {
            Some(ordering) => ordering.reverse(),
            None => return Ok(None),
        },
        (number, Value::Text(text)) => return compare_number_with_text(number, text),
        (Value::Int(left), Value::Int(right)) => left.cmp(&right),
        (Value::Int(left), Value::Long(right)) => i64::from(left).cmp(&right),
        (Value::Long(left), Value::Int(right)) => left.cmp(&i64::from(right)),
        (Value::Long(left), Value::Long(right)) => left.cmp(&right),
        (Value::Double(left), Value::Double(right)) => compare_doubles(left, right),
        (Value::Double(left), Value::Int(right)) => compare_doubles(left, f64::from(right)),
        (Value::Int(left), Value::Double(right)) => compare_doubles(f64::from(left), right),
        (Value::Double(left), Value::Long(right)) => compare_doubles(left, right as f64),
        (Value::Long(left), Value::Double(right)) => compare_doubles(left as f64, right),
        _ => return Ok(None),
    }))
}

/// Parses `text` as the type of `number`, and compares the two.
fn compare_number_with_text(number: Value<'_>, text: &str) -> EvalResult<Option<Ordering>> {
    Ok(match number {
        Value::Int(n) => Some(
            n.cmp(&number::parse_int(text).ok_or(EvaluationError::NotANumber("32-bit integer"))?),
        ),
        Value::Long(n) => Some(
            n.cmp(&number::parse_long(text).ok_or(EvaluationError::NotANumber("64-bit integer"))?),
        ),
        Value::Double(n) => Some(compare_doubles(n, parse_double(text)?)),
        _ => None,
    })
}

fn parse_double(text: &str) -> EvalResult<f64> {
    number::parse_double(text).ok_or(EvaluationError::NotANumber("number"))
}

/// Java's order of doubles: −0.0 below 0.0, NaN equal to itself and above all.
fn compare_doubles(left: f64, right: f64) -> Ordering {
    match (left.is_nan(), right.is_nan()) {
        (false, false) => left.total_cmp(&right),
        (is_left_nan, is_right_nan) => is_left_nan.cmp(&is_right_nan),
    }
}
