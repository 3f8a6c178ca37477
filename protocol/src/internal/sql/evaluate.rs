//! Runs a checked expression against a message, with three-valued logic. A subscription has the conversions of RocketMQ 4.9.8.
//! Allocates nothing.

use std::cmp::Ordering;
use std::marker::PhantomData;

use super::decimal::Decimal;
use super::lexer::Dialect;
use super::number;
use super::parser::{Constant, Expression, Order, Place};
use super::paths::PathId;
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

/// The message, as an expression sees it.
pub(super) trait Source {
    const DIALECT: Dialect;

    fn property(&self, name: &str) -> Option<&str>;

    fn field(&self, path: PathId) -> Value<'_>;
}

/// The source of a subscription: a function that finds properties.
pub(super) struct Lookup<'p, F>(F, PhantomData<&'p str>);

impl<F> Lookup<'_, F> {
    pub(super) fn new(lookup: F) -> Self {
        Self(lookup, PhantomData)
    }
}

impl<'p, F: Fn(&str) -> Option<&'p str>> Source for Lookup<'p, F> {
    const DIALECT: Dialect = Dialect::Subscription;

    fn property(&self, name: &str) -> Option<&str> {
        self.0(name)
    }

    fn field(&self, _: PathId) -> Value<'_> {
        Value::Null
    }
}

type Outcome<T> = Result<T, EvaluationError>;

pub(super) fn evaluate<S: Source>(expression: &Expression, source: &S) -> Outcome<Option<bool>> {
    Ok(match expression {
        Expression::Constant(Constant::Bool(value)) => Some(*value),
        // Constants of other types are refused as conditions when compiling, and so are the others here.
        Expression::Constant(_)
        | Expression::Property(_)
        | Expression::Field(_)
        | Expression::Negate(_) => None,
        Expression::AsBool(name) => source.property(name).map(|_| false),
        Expression::Not(inner) => evaluate(inner, source)?.map(|value| !value),
        Expression::Equal(left, right) => equal(left, right, source)?,
        Expression::NotEqual(left, right) => equal(left, right, source)?.map(|value| !value),
        Expression::IsNull(inner) => Some(matches!(value(inner, source)?, Value::Null)),
        Expression::IsNotNull(inner) => Some(!matches!(value(inner, source)?, Value::Null)),
        Expression::Compare(order, left, right) => {
            let left = value(left, source)?;
            let right = value(right, source)?;
            let ordering = match S::DIALECT {
                Dialect::Subscription => compare(left, right)?,
                Dialect::Where => left.order(right),
            };
            ordering.map(|ordering| match order {
                Order::Greater => ordering.is_gt(),
                Order::GreaterOrEqual => ordering.is_ge(),
                Order::Less => ordering.is_lt(),
                Order::LessOrEqual => ordering.is_le(),
            })
        }
        Expression::In {
            property,
            values,
            negated,
        } => source
            .property(property)
            .map(|text| values.iter().any(|value| value == text) != *negated),
        Expression::Search {
            within,
            wanted,
            place,
            negated,
        } => Some(search(within, wanted, *place, source)?.is_some_and(|found| found != *negated)),
        Expression::And(operands) => chain(operands, false, source)?,
        Expression::Or(operands) => chain(operands, true, source)?,
    })
}

/// `None` if there is nothing to search for, or no text to search in. In RocketMQ 5.x the operator and its negation are then both
/// false, not unknown.
fn search<S: Source>(
    within: &Expression,
    wanted: &str,
    place: Place,
    source: &S,
) -> Outcome<Option<bool>> {
    if wanted.is_empty() {
        return Ok(None);
    }
    let (Value::Text(text) | Value::Property(text)) = value(within, source)? else {
        return Ok(None);
    };
    Ok(Some(match place {
        Place::Anywhere => text.contains(wanted),
        Place::Start => text.starts_with(wanted),
        Place::End => text.ends_with(wanted),
    }))
}

/// AND (`decisive` false) and OR (`decisive` true): the first decisive operand ends the chain.
fn chain<S: Source>(operands: &[Expression], decisive: bool, source: &S) -> Outcome<Option<bool>> {
    let mut result = Some(!decisive);
    for operand in operands {
        match evaluate(operand, source)? {
            Some(value) if value == decisive => return Ok(Some(decisive)),
            Some(_) => {}
            None => result = None,
        }
    }
    Ok(result)
}

fn value<'v, S: Source>(expression: &'v Expression, source: &'v S) -> Outcome<Value<'v>> {
    Ok(match expression {
        Expression::Constant(constant) => match constant {
            Constant::Null => Value::Null,
            Constant::Bool(value) => Value::Bool(*value),
            Constant::Text(text) => Value::Text(text),
            Constant::Int(n) => Value::Int(*n),
            Constant::Long(n) => Value::Long(*n),
            Constant::Double(n) => Value::Double(*n),
            Constant::Decimal(n) => Decimal::parse(n).map_or(Value::Null, Value::Decimal),
        },
        Expression::Property(name) => match (source.property(name), S::DIALECT) {
            (None, _) => Value::Null,
            (Some(text), Dialect::Subscription) => Value::Text(text),
            (Some(text), Dialect::Where) => Value::Property(text),
        },
        Expression::Field(path) => source.field(*path),
        Expression::Negate(inner) => match value(inner, source)? {
            Value::Int(n) => Value::Int(n.wrapping_neg()),
            Value::Long(n) => Value::Long(n.wrapping_neg()),
            Value::Double(n) => Value::Double(-n),
            other => other
                .decimal()
                .map_or(Value::Null, |n| Value::Decimal(n.negated())),
        },
        condition => evaluate(condition, source)?.map_or(Value::Null, Value::Bool),
    })
}

fn equal<S: Source>(left: &Expression, right: &Expression, source: &S) -> Outcome<Option<bool>> {
    Ok(match (value(left, source)?, value(right, source)?) {
        (left, right) if S::DIALECT == Dialect::Where => left.equals(right),
        (Value::Null, Value::Null) => Some(true),
        (Value::Null, _) => None,
        (_, Value::Null) => Some(false),
        (Value::Text(left), Value::Text(right)) => Some(left == right),
        (Value::Bool(left), Value::Bool(right)) => Some(left == right),
        (Value::Text(text), Value::Bool(flag)) => Some(text.eq_ignore_ascii_case("true") == flag),
        (Value::Bool(_), Value::Text(_)) => return Err(EvaluationError::BooleanWithText),
        (Value::Bool(_), _) | (_, Value::Bool(_)) => Some(false),
        (left, right) => compare(left, right)?.map(Ordering::is_eq),
    })
}

/// Orders two numbers or texts. Returns `None` if either is NULL. The compiler has refused booleans.
fn compare(left: Value<'_>, right: Value<'_>) -> Outcome<Option<Ordering>> {
    Ok(Some(match (left, right) {
        (Value::Text(left), Value::Text(right)) => double_order(double(left)?, double(right)?),
        (Value::Text(text), number) => match number_order(number, text)? {
            Some(ordering) => ordering.reverse(),
            None => return Ok(None),
        },
        (number, Value::Text(text)) => return number_order(number, text),
        (Value::Int(left), Value::Int(right)) => left.cmp(&right),
        (Value::Int(left), Value::Long(right)) => i64::from(left).cmp(&right),
        (Value::Long(left), Value::Int(right)) => left.cmp(&i64::from(right)),
        (Value::Long(left), Value::Long(right)) => left.cmp(&right),
        (Value::Double(left), Value::Double(right)) => double_order(left, right),
        (Value::Double(left), Value::Int(right)) => double_order(left, f64::from(right)),
        (Value::Int(left), Value::Double(right)) => double_order(f64::from(left), right),
        (Value::Double(left), Value::Long(right)) => double_order(left, right as f64),
        (Value::Long(left), Value::Double(right)) => double_order(left as f64, right),
        _ => return Ok(None),
    }))
}

/// Compares a number with a text, which is parsed as that number's type.
fn number_order(number: Value<'_>, text: &str) -> Outcome<Option<Ordering>> {
    Ok(match number {
        Value::Int(n) => {
            Some(n.cmp(&number::int(text).ok_or(EvaluationError::NotANumber("32-bit integer"))?))
        }
        Value::Long(n) => {
            Some(n.cmp(&number::long(text).ok_or(EvaluationError::NotANumber("64-bit integer"))?))
        }
        Value::Double(n) => Some(double_order(n, double(text)?)),
        _ => None,
    })
}

fn double(text: &str) -> Outcome<f64> {
    number::double(text).ok_or(EvaluationError::NotANumber("number"))
}

/// Java's order of doubles: −0.0 below 0.0, NaN equal to itself and above all.
fn double_order(left: f64, right: f64) -> Ordering {
    match (left.is_nan(), right.is_nan()) {
        (false, false) => left.total_cmp(&right),
        (left, right) => left.cmp(&right),
    }
}
