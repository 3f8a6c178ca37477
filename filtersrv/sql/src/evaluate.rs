//! Evaluates a selector against a message's properties. Allocates nothing.
//!
//! NULL, booleans and searches in text behave as in RocketMQ. Numbers do not: RocketMQ reads a property as the Java
//! type of the other side, and skips the message if that fails, so its `price <= 100` loses a price of `19.90`.

use super::decimal::Decimal;
use super::logic::{AND, OR, chain};
use super::parser::{Constant, Expression};
use super::value::Value;

/// `lookup` returns the value of a message property by name. The result `None` is SQL's *unknown*.
pub(crate) fn evaluate<'p>(
    expression: &Expression,
    lookup: &impl Fn(&str) -> Option<&'p str>,
) -> Option<bool> {
    let value = |operand| operand_value(operand, lookup);
    match expression {
        Expression::Constant(Constant::Bool(value)) => Some(*value),
        // NULL is unknown. The other cases cannot occur, because the parser does not accept them as conditions.
        Expression::Constant(_) | Expression::Property(_) | Expression::Negate(_) => None,
        // These occur only in where expressions.
        Expression::Field(_)
        | Expression::Elements { .. }
        | Expression::Call(..)
        | Expression::AnyBetween { .. }
        | Expression::Like { .. } => None,
        // A bare property used as a condition. Its value is text and never a boolean, so it is false if set, and
        // unknown otherwise.
        Expression::AsBool(name) => lookup(name).map(|_| false),
        Expression::Not(inner) => evaluate(inner, lookup).map(|value| !value),
        Expression::Equal(left, right) => equal(value(left), value(right)),
        Expression::NotEqual(left, right) => equal(value(left), value(right)).map(|value| !value),
        Expression::IsNull(inner) => Some(value(inner).is_null()),
        Expression::IsNotNull(inner) => Some(!value(inner).is_null()),
        Expression::Compare(operator, left, right) => {
            let ordering = value(left).number_order(value(right))?;
            Some(operator.holds(ordering))
        }
        Expression::OneOf {
            operand,
            values,
            negated,
        } => {
            let operand = value(operand);
            let comparisons = values.iter().map(|listed| equal(operand, value(listed)));
            Some(chain(comparisons, OR)? != *negated)
        }
        // As in RocketMQ 5.x, with an empty needle or an operand that is not text, both the operator and its negation
        // are false.
        Expression::Search {
            within,
            needle,
            kind,
            negated,
        } => {
            let text = value(within).text().filter(|_| !needle.is_empty());
            Some(text.is_some_and(|text| kind.matches(needle, text) != *negated))
        }
        Expression::And(operands) => chain(operands.iter().map(|part| evaluate(part, lookup)), AND),
        Expression::Or(operands) => chain(operands.iter().map(|part| evaluate(part, lookup)), OR),
    }
}

fn operand_value<'v, 'p: 'v>(
    expression: &'v Expression,
    lookup: &impl Fn(&str) -> Option<&'p str>,
) -> Value<'v> {
    match expression {
        Expression::Constant(constant) => constant.value(),
        Expression::Property(name) => lookup(name).map_or(Value::Null, Value::Property),
        Expression::Negate(inner) => {
            let negated = operand_value(inner, lookup).decimal().map(Decimal::negated);
            negated.map_or(Value::Null, Value::Decimal)
        }
        condition => evaluate(condition, lookup).map_or(Value::Null, Value::Bool),
    }
}

/// Unlike in standard SQL, two NULLs are equal, and the order of the operands can matter: `NULL = x` is unknown, but
/// `x = NULL` is false.
fn equal(left: Value<'_>, right: Value<'_>) -> Option<bool> {
    match (left, right) {
        (Value::Null, Value::Null) => Some(true),
        (Value::Null, _) => None,
        (_, Value::Null) => Some(false),
        (Value::Bool(left), Value::Bool(right)) => Some(left == right),
        (Value::Bool(flag), other) | (other, Value::Bool(flag)) => {
            let as_boolean = other.text().map(|text| text.eq_ignore_ascii_case("true"));
            Some(as_boolean == Some(flag))
        }
        (Value::Text(text), Value::Decimal(number))
        | (Value::Decimal(number), Value::Text(text)) => {
            Some(Decimal::cast(text)?.compare(number).is_eq())
        }
        _ => left.equals(right),
    }
}
