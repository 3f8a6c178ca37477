//! Evaluates a where expression against one message, and records mismatches.
//!
//! Each prefix of a path has a node in `Paths`. A path's *route* lists these nodes from the first `[*]` on. The route
//! of `$.items[*].price` is `$.items[*]` and then `$.items[*].price`.

use std::cell::{Cell, OnceCell, RefCell};

use super::body::{Child, Document, Field, MAX_STEPS, UnreadableBody, children};
use super::counter::MismatchCounter;
use super::decimal::Decimal;
use super::find::{PropertyLookup, PropertyNames};
use super::logic::{AND, OR, chain};
use super::mismatch::{Expected, Mismatch, Subject, Type};
use super::parser::{CompareOp, Constant, Expression, Function};
use super::paths::{PathId, Paths, ROOT, Step};
use super::value::Value;

/// The work charged for comparing one array element, in the unit of [`MAX_STEPS`].
const WORK_PER_COMPARISON: usize = 10;

/// `None` is SQL's unknown.
type Truth = Option<bool>;

#[derive(Clone, Copy)]
struct Operand<'v> {
    expression: &'v Expression,
    value: Value<'v>,
}

/// The state of one evaluation. The body is not parsed until the first path is reached.
pub(crate) struct Evaluation<'e, 'm> {
    pub(crate) paths: &'e Paths,
    pub(crate) names: &'e PropertyNames,
    pub(crate) properties: PropertyLookup<'e, 'm>,
    pub(crate) read_document: &'e dyn Fn() -> Result<Document<'m>, UnreadableBody>,
    pub(crate) document: OnceCell<Option<Document<'m>>>,
    /// The first error. If it is set, the result of the evaluation must be ignored.
    pub(crate) error: OnceCell<UnreadableBody>,
    /// The work done so far, roughly in bytes scanned. The evaluation fails once this exceeds `MAX_STEPS`.
    pub(crate) work_done: Cell<usize>,
    pub(crate) mismatches: RefCell<&'e mut MismatchCounter>,
}

impl Evaluation<'_, '_> {
    /// Whether the condition is true. Unlike in SQL, an AND stops at its first unknown operand. So
    /// `TAGS = 'json' AND …` does not parse the body of a message without a tag.
    pub(crate) fn is_true(&self, condition: &Expression) -> bool {
        match condition {
            Expression::And(parts) => parts.iter().all(|part| self.is_true(part)),
            Expression::Or(parts) => parts.iter().any(|part| self.is_true(part)),
            _ => self.truth(condition) == Some(true),
        }
    }

    fn truth(&self, condition: &Expression) -> Truth {
        match condition {
            Expression::Constant(Constant::Bool(value)) => Some(*value),
            Expression::Not(inner) => self.truth(inner).map(|value| !value),
            Expression::And(parts) => chain(parts.iter().map(|part| self.truth(part)), AND),
            Expression::Or(parts) => chain(parts.iter().map(|part| self.truth(part)), OR),
            Expression::IsNull(inner) => {
                self.test_operand(inner, |inner| Some(inner.value.is_null()))
            }
            Expression::IsNotNull(inner) => {
                self.test_operand(inner, |inner| Some(!inner.value.is_null()))
            }
            Expression::Equal(left, right) => {
                self.test_pair(left, right, |left, right| self.equals_any(left, [right]))
            }
            Expression::NotEqual(left, right) => self.test_pair(left, right, |left, right| {
                Some(!self.equals_any(left, [right])?)
            }),
            Expression::Compare(operator, left, right) => {
                self.test_pair(left, right, |left, right| {
                    self.compare(*operator, left, right)
                })
            }
            Expression::OneOf {
                operand,
                values,
                negated,
            } => self.one_of(operand, values, *negated),
            Expression::AnyBetween {
                operand,
                bounds,
                negated,
            } => self.any_between(operand, bounds, *negated),
            // CONTAINS, STARTSWITH and ENDSWITH are never unknown. As in RocketMQ, with an empty needle or an operand
            // that is not text, both the operator and its negation are false.
            Expression::Search { needle, .. } if needle.is_empty() => Some(false),
            Expression::Search {
                within,
                needle,
                kind,
                negated,
            } => self.test_operand(within, |within| {
                let text = self.searched_text(within);
                Some(text.is_some_and(|text| kind.matches(needle, text) != *negated))
            }),
            Expression::Like {
                operand,
                pattern,
                negated,
            } => self.test_operand(operand, |operand| {
                let text = self.charge_scan(self.searched_text(operand)?)?;
                Some(pattern.matches(text) != *negated)
            }),
            // NULL is unknown. The other variants cannot occur here, because the parser does not accept them as
            // conditions of a where expression.
            Expression::Constant(_)
            | Expression::Property(_)
            | Expression::Field(_)
            | Expression::Elements { .. }
            | Expression::Call(..)
            | Expression::Negate(_)
            | Expression::AsBool(_) => None,
        }
    }

    /// Applies `test` to the value of `expression`. With `[*]`, the result says whether the test is true for any
    /// element, and is never unknown.
    fn test_operand(&self, expression: &Expression, test: impl Fn(Operand<'_>) -> Truth) -> Truth {
        if !expression.has_wildcard() {
            return test(self.operand(expression));
        }
        Some(self.any_value(expression, &|value| {
            test(Operand { expression, value }) == Some(true)
        }))
    }

    /// Applies `test` to the values of both sides. At most one side has `[*]`; the other is evaluated only once.
    fn test_pair(
        &self,
        left: &Expression,
        right: &Expression,
        test: impl Fn(Operand<'_>, Operand<'_>) -> Truth,
    ) -> Truth {
        if left.has_wildcard() {
            let right = self.operand(right);
            self.test_operand(left, |left| test(left, right))
        } else {
            let left = self.operand(left);
            self.test_operand(right, |right| test(left, right))
        }
    }

    /// Evaluates `left [NOT] IN (values)`.
    fn one_of(&self, left: &Expression, values: &[Expression], negated: bool) -> Truth {
        let values = values.iter().map(|value| self.operand(value));
        if !left.has_wildcard() {
            return Some(self.equals_any(self.operand(left), values)? != negated);
        }
        let values = Vec::from_iter(values);
        self.test_operand(left, |left| {
            // `any_along` has already charged one comparison for this element.
            self.charge_work((values.len() - 1) * WORK_PER_COMPARISON)?;
            Some(self.equals_any(left, values.iter().copied())? != negated)
        })
    }

    fn any_between(&self, left: &Expression, bounds: &[Expression; 2], negated: bool) -> Truth {
        let (low, high) = (self.operand(&bounds[0]), self.operand(&bounds[1]));
        self.test_operand(left, |left| {
            let halves = [
                self.compare(CompareOp::GreaterOrEqual, left, low),
                self.compare(CompareOp::LessOrEqual, left, high),
            ];
            Some(chain(halves, AND)? != negated)
        })
    }

    /// Whether `left` equals any of `values`. The list of an IN may mix types on purpose, so a mismatch is recorded
    /// only if no value has a comparable type.
    fn equals_any<'v>(
        &self,
        left: Operand<'_>,
        values: impl IntoIterator<Item = Operand<'v>>,
    ) -> Truth {
        let mut has_comparable = false;
        let mut incomparable = None;
        let comparisons = values.into_iter().map(|right| {
            // `equals` returns `None` for NULL and for incomparable types. `equals_across_types` then gives the result,
            // which is usually false or unknown.
            let is_equal = left.value.equals(right.value);
            has_comparable |= is_equal.is_some();
            is_equal.or_else(|| {
                incomparable.get_or_insert(right);
                left.value.equals_across_types(right.value)
            })
        });
        let truth = chain(comparisons, OR);
        if !has_comparable && let Some(right) = incomparable {
            self.record_comparison_mismatch(left, right);
        }
        truth
    }

    /// Compares as text if one side is a text literal or a cast to text, and otherwise as numbers. Two fields are not
    /// compared as text, because that would make `"9"` greater than `"10"`.
    fn compare(&self, operator: CompareOp, left: Operand<'_>, right: Operand<'_>) -> Truth {
        let ordering = if left.expression.is_text() || right.expression.is_text() {
            left.value.text_order(right.value)
        } else {
            left.value.number_order(right.value)
        };
        if ordering.is_none() {
            self.record_comparison_mismatch(left, right);
        }
        Some(operator.holds(ordering?))
    }

    fn searched_text<'v>(&self, operand: Operand<'v>) -> Option<&'v str> {
        let text = operand.value.text();
        if text.is_none() {
            self.record_mismatch(operand, Expected::Searchable);
        }
        text
    }
}

impl<'m> Evaluation<'_, 'm> {
    /// Evaluates an expression that has no `[*]`.
    fn operand<'v>(&'v self, expression: &'v Expression) -> Operand<'v> {
        let value = match expression {
            Expression::Constant(constant) => constant.value(),
            Expression::Property(name) => self
                .properties
                .get(name)
                .map_or(Value::Null, Value::Property),
            Expression::Field(path) => self.field(*path, *path),
            Expression::Negate(inner) => self.negate(self.operand(inner)),
            Expression::Call(function, inner) => self.call(*function, self.operand(inner)),
            condition => self.truth(condition).map_or(Value::Null, Value::Bool),
        };
        Operand { expression, value }
    }

    /// Whether `test` is true for any of the values of an operand with `[*]`. A negation or function is applied to each
    /// element.
    fn any_value(&self, operand: &Expression, test: &dyn Fn(Value<'_>) -> bool) -> bool {
        match operand {
            Expression::Negate(expression) => self.any_value(expression, &|value| {
                test(self.negate(Operand { expression, value }))
            }),
            Expression::Call(function, expression) => self.any_value(expression, &|value| {
                test(self.call(*function, Operand { expression, value }))
            }),
            Expression::Elements { path, route } => {
                // Start at the value just before the first `[*]`.
                let array = self.field(self.paths.nodes[route[0]].parent, *path);
                self.any_along(array, route, &|value| {
                    self.mismatches.borrow_mut().record_field(*path, value);
                    test(value)
                })
            }
            _ => test(self.operand(operand).value),
        }
    }

    /// Whether `test` is true for any value that `route` leads to from `value`.
    fn any_along(
        &self,
        value: Value<'_>,
        route: &[PathId],
        test: &dyn Fn(Value<'_>) -> bool,
    ) -> bool {
        let [next, rest @ ..] = route else {
            return self.charge_work(WORK_PER_COMPARISON).is_some() && test(value);
        };
        let descend = |child: Option<Child<'_>>| {
            let field =
                child.and_then(|child| self.ok_or_record_error(self.document()?.field(child.json)));
            self.any_along(field.as_ref().map_or(Value::Null, Field::value), rest, test)
        };
        match (&self.paths.nodes[*next].step, value) {
            // The path ends early. If no `[*]` remains, the field is missing and is tested as NULL. Otherwise an array
            // is missing, so there is nothing to test.
            (_, Value::Null) => {
                let is_wildcard =
                    |path: &PathId| self.paths.nodes[*path].step == Some(Step::Wildcard);
                self.charge_work(route.len()).is_some()
                    && !route.iter().any(is_wildcard)
                    && self.any_along(value, &[], test)
            }
            (Some(Step::Wildcard), Value::Array(json) | Value::Object(json)) => {
                self.children(json).any(|child| descend(Some(child)))
            }
            // As in SQL/JSON's lax mode, a single value is an array of one.
            (Some(Step::Wildcard), _) => self.any_along(value, rest, test),
            (Some(Step::Element(index)), Value::Array(json)) => {
                descend(self.children(json).nth(*index))
            }
            // If a member name is duplicated, the last one wins.
            (Some(Step::Member(name)), Value::Object(json)) => descend(
                self.children(json)
                    .filter(|child| child.has_name(name))
                    .last(),
            ),
            _ => {
                let whole_path = route[route.len() - 1];
                self.record_step_mismatch(value, *next, whole_path);
                descend(None)
            }
        }
    }

    /// The value at `path`, which is the part of `whole_path` before any `[*]`. `whole_path` is used only to report
    /// mismatches.
    fn field(&self, path: PathId, whole_path: PathId) -> Value<'_> {
        let Some(Document { fields, .. }) = self.document() else {
            return Value::Null;
        };
        // If the value is NULL, walk towards the root to find out why. A missing member or element is normal, but an
        // ancestor of the wrong type (an array in place of an object, say) is a mismatch.
        let mut next = path;
        while next != ROOT && fields[next].value().is_null() {
            let node = &self.paths.nodes[next];
            match (&node.step, fields[node.parent].value()) {
                (_, Value::Null)
                | (Some(Step::Member(_)), Value::Object(_))
                | (Some(Step::Element(_)), Value::Array(_)) => next = node.parent,
                (_, parent) => {
                    self.record_step_mismatch(parent, next, whole_path);
                    return Value::Null;
                }
            }
        }
        let value = fields[path].value();
        self.mismatches.borrow_mut().record_field(path, value);
        value
    }

    fn negate<'v>(&self, operand: Operand<'v>) -> Value<'v> {
        let negated = match operand.value {
            // Only LENGTH yields a `Long`.
            Value::Long(length) => Some(Value::Long(-length)),
            value => value.decimal().map(Decimal::negated).map(Value::Decimal),
        };
        negated.unwrap_or_else(|| {
            self.record_mismatch(operand, Expected::ComparableWith(Type::Number));
            Value::Null
        })
    }

    fn call<'v>(&self, function: Function, argument: Operand<'v>) -> Value<'v> {
        use Value::{Array, Bool, Long, Object, Property, Text};
        let result = match (function, argument.value) {
            (Function::Length, Array(json) | Object(json)) => {
                Some(Long(self.children(json).count() as i64))
            }
            (Function::Length, Text(text) | Property(text)) => self
                .charge_scan(text)
                .map(|text| Long(text.chars().count() as i64)),
            (Function::CastToNumber, Text(text) | Property(text)) => {
                Decimal::cast(text).map(Value::Decimal)
            }
            (Function::CastToNumber, number @ Value::Decimal(_)) => Some(number),
            (Function::CastToText, Text(text) | Property(text)) => Some(Text(text)),
            (Function::CastToText, Value::Decimal(number)) => Some(Text(number.text)),
            (Function::CastToText, Bool(flag)) => Some(Text(if flag { "true" } else { "false" })),
            _ => None,
        };
        result.unwrap_or_else(|| {
            self.record_mismatch(argument, Expected::ArgumentOf(function));
            Value::Null
        })
    }

    fn document(&self) -> Option<&Document<'m>> {
        self.document
            .get_or_init(|| self.ok_or_record_error((self.read_document)()))
            .as_ref()
    }

    /// Yields nothing if scanning `json` would exceed the work limit.
    fn children<'j>(&self, json: &'j str) -> impl Iterator<Item = Child<'j>> {
        self.charge_scan(json).into_iter().flat_map(children)
    }

    fn charge_scan<'t>(&self, text: &'t str) -> Option<&'t str> {
        self.charge_work(text.len()).map(|()| text)
    }

    /// Records an error and returns `None` once the total work exceeds `MAX_STEPS`.
    fn charge_work(&self, work: usize) -> Option<()> {
        self.work_done
            .set(self.work_done.get().saturating_add(work));
        if self.work_done.get() > MAX_STEPS {
            return self.ok_or_record_error(Err(UnreadableBody::TooManySteps));
        }
        Some(())
    }

    fn ok_or_record_error<T>(&self, result: Result<T, UnreadableBody>) -> Option<T> {
        result
            .map_err(|error| self.error.get_or_init(|| error))
            .ok()
    }
}

impl Evaluation<'_, '_> {
    /// Records a mismatch for one of the two operands: the one that is more likely to be wrong.
    fn record_comparison_mismatch(&self, left: Operand<'_>, right: Operand<'_>) {
        // Prefer to blame a path or property. If that is a tie, prefer an array or object, and then a value that is not
        // a number.
        let blame_rank = |side: Operand<'_>| {
            (
                side.expression.is_reference(),
                side.value.is_array_or_object(),
                side.value.decimal().is_none(),
            )
        };
        let (blamed, other) = if blame_rank(right) > blame_rank(left) {
            (right, left)
        } else {
            (left, right)
        };
        if let Some(other) = Type::of(other.value) {
            self.record_mismatch(blamed, Expected::ComparableWith(other));
        }
    }

    /// Does nothing unless the operand is a path or a property. NULL never counts as a mismatch.
    fn record_mismatch(&self, operand: Operand<'_>, expected: Expected) {
        let subject = match operand.expression {
            Expression::Field(path) | Expression::Elements { path, .. } => {
                Some(Subject::Path(*path))
            }
            Expression::Property(name) => self.names.index_of(name).map(Subject::Property),
            _ => None,
        };
        if let (Some(subject), Some(found)) = (subject, Type::of(operand.value)) {
            self.mismatches.borrow_mut().record(Mismatch {
                subject,
                found,
                expected,
            });
        }
    }

    /// Records that the path step to `next` does not fit the type of `value`, such as a member name applied to an
    /// array.
    fn record_step_mismatch(&self, value: Value<'_>, next: PathId, whole_path: PathId) {
        let expression = &Expression::Field(self.paths.nodes[next].parent);
        self.record_mismatch(
            Operand { expression, value },
            Expected::ParentOf { next, whole_path },
        );
    }
}
