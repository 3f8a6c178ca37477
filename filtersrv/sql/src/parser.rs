//! A recursive-descent parser for SQL message filters, with the grammar and compile-time checks of `SelectorParser` in
//! RocketMQ 4.9.8, plus CONTAINS, STARTSWITH and ENDSWITH from 5.x, and numbers in the list of IN.
//!
//! A chain of ANDs or ORs becomes one flat node, so that a long expression does not nest.
//!
//! Each precedence level is a method of `Parser`. From lowest to highest, they are `or`, `and`, `equality` (`=`, `<>`,
//! IS NULL), `comparison` (`<`, BETWEEN, IN and the like), `unary` and `primary`.

use std::cmp::Ordering;

use super::decimal::Decimal;
use super::error::{MAX_DEPTH, SelectorError};
use super::lexer::{Dialect, Keyword, Lexer, Token};
use super::like::Pattern;
use super::paths::{PathId, Paths};
use super::value::Value;

mod where_syntax;

/// An expression with at most this many levels of nesting is parsed on the caller's own stack.
const MAX_INLINE_DEPTH: usize = 32;
/// Stack size in bytes of the thread that parses deeper expressions.
const DEEP_STACK_SIZE: usize = 32 * 1024 * 1024;
/// Maximum depth of the left operand of BETWEEN. `x BETWEEN a AND b` is rewritten with two copies of `x`, so nested
/// BETWEENs would grow exponentially.
const MAX_COPIED_DEPTH: usize = 8;

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Constant {
    Null,
    Bool(bool),
    Text(String),
    /// A number, as a text that [`Decimal`] can read.
    Decimal(Box<str>),
}

impl Constant {
    #[inline]
    pub(crate) fn value(&self) -> Value<'_> {
        match self {
            Self::Null => Value::Null,
            Self::Bool(value) => Value::Bool(*value),
            Self::Text(text) => Value::Text(text),
            Self::Decimal(n) => Decimal::parse(n).map_or(Value::Null, Value::Decimal),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CompareOp {
    Greater,
    GreaterOrEqual,
    Less,
    LessOrEqual,
}

impl CompareOp {
    pub(crate) fn holds(self, ordering: Ordering) -> bool {
        match self {
            Self::Greater => ordering.is_gt(),
            Self::GreaterOrEqual => ordering.is_ge(),
            Self::Less => ordering.is_lt(),
            Self::LessOrEqual => ordering.is_le(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Function {
    Length,
    CastToNumber,
    CastToText,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SearchKind {
    Anywhere,
    Start,
    End,
}

impl SearchKind {
    pub(crate) fn matches(self, needle: &str, text: &str) -> bool {
        match self {
            Self::Anywhere => text.contains(needle),
            Self::Start => text.starts_with(needle),
            Self::End => text.ends_with(needle),
        }
    }
}

/// These operators are not reserved words, so properties can have the same names. That is unambiguous, because a name
/// never appears in the position of an operator.
const SEARCH_OPERATORS: [(&str, SearchKind); 3] = [
    ("CONTAINS", SearchKind::Anywhere),
    ("STARTSWITH", SearchKind::Start),
    ("ENDSWITH", SearchKind::End),
];

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Expression {
    Constant(Constant),
    Property(String),
    Negate(Box<Expression>),
    Not(Box<Expression>),
    /// A property that stands alone as a condition, as `a` does in `a AND b > 1`.
    AsBool(String),
    Equal(Box<Expression>, Box<Expression>),
    NotEqual(Box<Expression>, Box<Expression>),
    IsNull(Box<Expression>),
    IsNotNull(Box<Expression>),
    Compare(CompareOp, Box<Expression>, Box<Expression>),
    /// IN. In a subscription, the operand is a property, and the values are texts or numbers.
    OneOf {
        operand: Box<Expression>,
        values: Vec<Expression>,
        negated: bool,
    },
    Search {
        within: Box<Expression>,
        needle: Box<str>,
        kind: SearchKind,
        negated: bool,
    },
    And(Vec<Expression>),
    Or(Vec<Expression>),
    // The remaining variants occur only in where expressions.
    /// A path without `[*]`.
    Field(PathId),
    /// A path with `[*]`. `route` lists the path's prefixes from the first `[*]` on: for `$.items[*].price`, these are
    /// `$.items[*]` and `$.items[*].price`.
    Elements {
        path: PathId,
        route: Vec<PathId>,
    },
    /// The argument is a path or a property.
    Call(Function, Box<Expression>),
    /// BETWEEN for an operand with `[*]`, where the same element must meet both bounds.
    AnyBetween {
        operand: Box<Expression>,
        bounds: Box<[Expression; 2]>,
        negated: bool,
    },
    Like {
        operand: Box<Expression>,
        pattern: Box<Pattern>,
        negated: bool,
    },
}

impl Expression {
    fn visit(&self, each: &mut impl FnMut(&Self)) {
        each(self);
        let (first, others): (Option<&Self>, &[Self]) = match self {
            Self::Constant(_)
            | Self::Field(_)
            | Self::Elements { .. }
            | Self::Property(_)
            | Self::AsBool(_) => return,
            Self::Negate(inner)
            | Self::Not(inner)
            | Self::Call(_, inner)
            | Self::Search { within: inner, .. }
            | Self::Like { operand: inner, .. }
            | Self::IsNull(inner)
            | Self::IsNotNull(inner) => (Some(inner), &[]),
            Self::Equal(left, right)
            | Self::NotEqual(left, right)
            | Self::Compare(_, left, right) => (Some(left), std::slice::from_ref(&**right)),
            Self::OneOf {
                operand, values, ..
            } => (Some(operand), values),
            Self::AnyBetween {
                operand, bounds, ..
            } => (Some(operand), &bounds[..]),
            Self::And(operands) | Self::Or(operands) => (None, operands),
        };
        for part in first.into_iter().chain(others) {
            part.visit(each);
        }
    }

    pub(crate) fn has_wildcard(&self) -> bool {
        match self {
            Self::Negate(inner) | Self::Call(_, inner) => inner.has_wildcard(),
            _ => matches!(self, Self::Elements { .. }),
        }
    }

    /// Whether this is a path or a property, whose type depends on the message.
    pub(crate) fn is_reference(&self) -> bool {
        matches!(
            self,
            Self::Property(_) | Self::Field(_) | Self::Elements { .. }
        )
    }

    /// Whether the value is statically known to be text.
    pub(crate) fn is_text(&self) -> bool {
        matches!(
            self,
            Self::Constant(Constant::Text(_)) | Self::Call(Function::CastToText, _)
        )
    }

    /// Whether the value is statically known to be a number.
    fn is_number(&self) -> bool {
        matches!(
            self,
            Self::Constant(Constant::Decimal(_))
                | Self::Negate(_)
                | Self::Call(Function::Length | Function::CastToNumber, _)
        )
    }

    fn is_call(&self) -> bool {
        matches!(self, Self::Call(..))
    }
}

/// An expression, and the depth of its tree. A leaf has depth 1.
struct Node {
    expression: Expression,
    depth: usize,
}

impl Node {
    fn leaf(expression: Expression) -> Self {
        Self {
            expression,
            depth: 1,
        }
    }

    fn constant(&self) -> Option<&Constant> {
        match &self.expression {
            Expression::Constant(c) => Some(c),
            _ => None,
        }
    }

    /// Whether this is a condition, or the constant TRUE, FALSE or NULL. A bare property does not count.
    fn is_boolean(&self) -> bool {
        !matches!(
            self.expression,
            Expression::Property(_)
                | Expression::Field(_)
                | Expression::Elements { .. }
                | Expression::Call(..)
                | Expression::Negate(_)
                | Expression::Constant(Constant::Text(_) | Constant::Decimal(_))
        )
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Tree {
    pub(crate) root: Expression,
    pub(crate) paths: Paths,
    /// The position of the first quoted member name that contains a backslash escape. The backslash is taken literally.
    pub(crate) escaped_name_at: Option<usize>,
}

impl Tree {
    pub(crate) fn property_names(&self) -> Vec<Box<str>> {
        let mut names = Vec::new();
        self.root.visit(&mut |part| {
            if let Expression::Property(name) | Expression::AsBool(name) = part {
                names.push(name.as_str().into());
            }
        });
        names
    }

    /// The text constants that are compared with a path or property by `<`, `<=`, `>`, `>=` or BETWEEN, without a cast.
    pub(crate) fn ordered_texts(&self) -> Vec<String> {
        let mut texts = Vec::new();
        let mut collect_text = |operand: &Expression, bound: &Expression| {
            if let (true, Expression::Constant(Constant::Text(text))) =
                (operand.is_reference(), bound)
            {
                texts.push(text.to_string());
            }
        };
        self.root.visit(&mut |part| match part {
            Expression::Compare(_, left, right) => {
                collect_text(left, right);
                collect_text(right, left);
            }
            Expression::AnyBetween {
                operand, bounds, ..
            } => bounds.iter().for_each(|bound| collect_text(operand, bound)),
            _ => {}
        });
        texts
    }

    /// Whether the expression has `property IS NULL`, and so expects messages without the property.
    pub(crate) fn is_optional(&self, property: &str) -> bool {
        let null_test = Expression::IsNull(Box::new(Expression::Property(property.to_owned())));
        let mut is_optional = false;
        self.root
            .visit(&mut |part| is_optional |= *part == null_test);
        is_optional
    }
}

pub(crate) fn parse(text: &str, dialect: Dialect) -> Result<Tree, SelectorError> {
    if possible_depth(text) <= MAX_INLINE_DEPTH {
        parse_inline(text, dialect)
    } else {
        parse_deep(text, dialect)
    }
}

/// An upper bound on the parser's nesting for this text: each level needs a `NOT`, a parenthesis or a sign.
fn possible_depth(text: &str) -> usize {
    let nots = text
        .as_bytes()
        .windows(3)
        .filter(|w| w.eq_ignore_ascii_case(b"not"))
        .count();
    nots + text
        .bytes()
        .filter(|b| matches!(b, b'(' | b'+' | b'-'))
        .count()
}

/// Parses on a new thread, whose stack has room for [`MAX_DEPTH`] levels. This is rare, and never done per message.
/// If the thread fails, the expression counts as too deep at byte 0.
fn parse_deep(text: &str, dialect: Dialect) -> Result<Tree, SelectorError> {
    std::thread::scope(|scope| {
        std::thread::Builder::new()
            .stack_size(DEEP_STACK_SIZE)
            .spawn_scoped(scope, || parse_inline(text, dialect))
            .ok()
            .and_then(|thread| thread.join().ok())
            .unwrap_or(Err(SelectorError::TooDeep(0)))
    })
}

fn parse_inline(text: &str, dialect: Dialect) -> Result<Tree, SelectorError> {
    let mut lexer = Lexer::new(text, dialect);
    let (token, at) = lexer.next()?;
    let mut parser = Parser {
        lexer,
        token,
        at,
        nesting: 0,
        paths: Paths::default(),
    };
    let node = parser.or()?;
    if !parser.is_at_end() {
        return Err(parser.unexpected("a comparison, AND, OR or the end"));
    }
    Ok(Tree {
        root: parser.require_condition(node)?.expression,
        paths: parser.paths,
        escaped_name_at: parser.lexer.escaped_name_at,
    })
}

struct Parser<'t> {
    lexer: Lexer<'t>,
    token: Token,
    /// The byte position of `token` in the text.
    at: usize,
    nesting: usize,
    paths: Paths,
}

type Parsed = Result<Node, SelectorError>;

impl Parser<'_> {
    fn advance(&mut self) -> Result<Token, SelectorError> {
        let (token, at) = self.lexer.next()?;
        self.at = at;
        Ok(std::mem::replace(&mut self.token, token))
    }

    fn take(&mut self, token: &Token) -> Result<bool, SelectorError> {
        let found = self.token == *token;
        if found {
            self.advance()?;
        }
        Ok(found)
    }

    /// Whether only ignorable text is left: a number suffix, or a final `--` comment. The lexer skips a comment only if
    /// a line break ends it.
    fn is_at_end(&self) -> bool {
        let rest = self.lexer.text.get(self.at..).unwrap_or("");
        self.token == Token::End || rest.starts_with("--") || self.is_number_suffix(rest)
    }

    /// Whether `rest` is just a Java suffix on the last number, as in `price > 1.5f`. RocketMQ ignores it.
    fn is_number_suffix(&self, rest: &str) -> bool {
        let before = self.lexer.text.as_bytes().get(self.at.wrapping_sub(1));
        self.lexer.dialect == Dialect::Subscription
            && before.is_some_and(u8::is_ascii_digit)
            && matches!(rest.trim_end(), "f" | "F" | "d" | "D")
    }

    fn take_keyword(&mut self, keyword: Keyword) -> Result<bool, SelectorError> {
        self.take(&Token::Keyword(keyword))
    }

    fn expect(&mut self, token: Token, expected: &'static str) -> Result<(), SelectorError> {
        if self.take(&token)? {
            Ok(())
        } else {
            Err(self.unexpected(expected))
        }
    }

    fn unexpected(&self, expected: &'static str) -> SelectorError {
        let found = match &self.token {
            Token::End => "the end".to_owned(),
            Token::Name(name) => name.clone(),
            Token::Text(text) => format!("'{text}'"),
            Token::Symbol(symbol) => (*symbol).to_owned(),
            Token::Keyword(keyword) => format!("{keyword:?}").to_uppercase(),
            Token::Decimal(n) => n.to_string(),
            Token::Path(_) => "a path".to_owned(),
        };
        SelectorError::Unexpected {
            expected,
            found,
            at: self.at,
        }
    }

    fn semantic_error(&self, what: &'static str) -> SelectorError {
        SelectorError::Semantic { what, at: self.at }
    }

    fn enter_nesting(&mut self) -> Result<(), SelectorError> {
        self.nesting += 1;
        if self.nesting > MAX_DEPTH {
            Err(SelectorError::TooDeep(self.at))
        } else {
            Ok(())
        }
    }

    fn node(&self, expression: Expression, child_depth: usize) -> Parsed {
        if child_depth >= MAX_DEPTH {
            return Err(SelectorError::TooDeep(self.at));
        }
        Ok(Node {
            expression,
            depth: child_depth + 1,
        })
    }

    fn binary_node(
        &self,
        left: Node,
        right: Node,
        join: fn(Box<Expression>, Box<Expression>) -> Expression,
    ) -> Parsed {
        let child_depth = left.depth.max(right.depth);
        self.node(
            join(Box::new(left.expression), Box::new(right.expression)),
            child_depth,
        )
    }

    /// Converts a node to a condition, or refuses it if it can never be a boolean. In a where expression, a bare
    /// property or path `x` means `x = TRUE`.
    fn require_condition(&self, node: Node) -> Parsed {
        match node.expression {
            Expression::Property(_) | Expression::Field(_) | Expression::Elements { .. }
                if self.lexer.dialect == Dialect::Where =>
            {
                let truth = Node::leaf(Expression::Constant(Constant::Bool(true)));
                self.binary_node(node, truth, Expression::Equal)
            }
            Expression::Property(name) => Ok(Node::leaf(Expression::AsBool(name))),
            _ if node.is_boolean() => Ok(node),
            _ => Err(self.semantic_error("a number or text where a condition is needed")),
        }
    }

    fn or(&mut self) -> Parsed {
        self.chain(Keyword::Or, Self::and, Expression::Or)
    }

    fn and(&mut self) -> Parsed {
        self.chain(Keyword::And, Self::equality, Expression::And)
    }

    /// Parses operands that are separated by `keyword` into one flat node. A single operand is returned as it is.
    fn chain(
        &mut self,
        keyword: Keyword,
        operand: fn(&mut Self) -> Parsed,
        join: fn(Vec<Expression>) -> Expression,
    ) -> Parsed {
        let first = operand(self)?;
        if self.token != Token::Keyword(keyword) {
            return Ok(first);
        }
        let first = self.require_condition(first)?;
        let mut child_depth = first.depth;
        let mut operands = vec![first.expression];
        while self.take_keyword(keyword)? {
            let next = operand(self)?;
            let next = self.require_condition(next)?;
            child_depth = child_depth.max(next.depth);
            operands.push(next.expression);
        }
        self.node(join(operands), child_depth)
    }

    fn equality(&mut self) -> Parsed {
        let mut left = self.comparison()?;
        loop {
            left = if self.take(&Token::Symbol("="))? {
                self.equal(left, Expression::Equal)?
            } else if self.take(&Token::Symbol("<>"))? {
                self.equal(left, Expression::NotEqual)?
            } else if self.take_keyword(Keyword::Is)? {
                let negated = self.take_keyword(Keyword::Not)?;
                self.expect(Token::Keyword(Keyword::Null), "NULL or NOT NULL behind IS")?;
                let inner = Box::new(left.expression);
                let expression = if negated {
                    Expression::IsNotNull(inner)
                } else {
                    Expression::IsNull(inner)
                };
                self.node(expression, left.depth)?
            } else {
                return Ok(left);
            };
        }
    }

    fn equal(
        &mut self,
        left: Node,
        join: fn(Box<Expression>, Box<Expression>) -> Expression,
    ) -> Parsed {
        let right = self.equal_operand(&left)?;
        self.binary_node(left, right, join)
    }

    /// The right side of `=`, or a value in the list of IN.
    fn equal_operand(&mut self, left: &Node) -> Parsed {
        let right = self.comparison()?;
        let null = Some(&Constant::Null);
        if left.constant() == null || right.constant() == null {
            return Err(self.semantic_error("NULL cannot be compared, use IS NULL"));
        }
        if let (Some(Constant::Bool(_)), Some(other)) = (left.constant(), right.constant())
            && !matches!(other, Constant::Bool(_))
        {
            return Err(self.semantic_error("a boolean compared with something else"));
        }
        self.check_comparable(left, &right)?;
        Ok(right)
    }

    fn comparison(&mut self) -> Parsed {
        let mut left = self.unary()?;
        loop {
            let operator = match self.token {
                Token::Symbol(">") => Some(CompareOp::Greater),
                Token::Symbol(">=") => Some(CompareOp::GreaterOrEqual),
                Token::Symbol("<") => Some(CompareOp::Less),
                Token::Symbol("<=") => Some(CompareOp::LessOrEqual),
                _ => None,
            };
            left = if let Some(operator) = operator {
                self.advance()?;
                let right = self.unary()?;
                self.compare_node(operator, left, right)?
            } else {
                let negated = self.take_keyword(Keyword::Not)?;
                if self.take_keyword(Keyword::Between)? {
                    self.between(left, negated)?
                } else if self.take_keyword(Keyword::In)? {
                    self.in_list(left, negated)?
                } else if let Some(kind) = self.search_operator() {
                    self.search(left, kind, negated)?
                } else if self.lexer.dialect == Dialect::Where && self.take_word("LIKE")? {
                    self.parse_like(left, negated)?
                } else if negated {
                    return Err(self.unexpected(match self.lexer.dialect {
                        Dialect::Subscription => {
                            "BETWEEN, IN, CONTAINS, STARTSWITH or ENDSWITH behind NOT"
                        }
                        Dialect::Where => {
                            "BETWEEN, IN, LIKE, CONTAINS, STARTSWITH or ENDSWITH behind NOT"
                        }
                    }));
                } else {
                    return Ok(left);
                }
            };
        }
    }

    /// Checks that the operands can be compared with `<`, `<=`, `>` or `>=`.
    fn check_ordered(&self, left: &Node, right: &Node) -> Result<(), SelectorError> {
        for (side, other) in [(left, right), (right, left)] {
            if side.is_boolean() {
                return Err(self.semantic_error("a boolean or NULL cannot be ordered"));
            }
            if side.expression.is_text() && self.lexer.dialect == Dialect::Subscription {
                return Err(self.semantic_error("text cannot be ordered, only numbers can"));
            }
            if side.expression.is_text() && other.expression.is_number() {
                return Err(self.semantic_error("a text and a number have no order"));
            }
        }
        self.check_comparable(left, right)
    }

    fn compare_node(&self, operator: CompareOp, left: Node, right: Node) -> Parsed {
        self.check_ordered(&left, &right)?;
        let child_depth = left.depth.max(right.depth);
        self.node(
            Expression::Compare(
                operator,
                Box::new(left.expression),
                Box::new(right.expression),
            ),
            child_depth,
        )
    }

    /// Parses the bounds of `value [NOT] BETWEEN low AND high`, and rewrites it as two comparisons.
    fn between(&mut self, value: Node, negated: bool) -> Parsed {
        let low = self.unary()?;
        self.expect(
            Token::Keyword(Keyword::And),
            "AND between the bounds of BETWEEN",
        )?;
        let high = self.unary()?;
        if !negated
            && let (Some(low), Some(high)) = (low.constant(), high.constant())
            && is_above(low, high, self.lexer.dialect) == Some(true)
        {
            return Err(self.semantic_error("the lower bound of BETWEEN is above the upper one"));
        }
        // Only a condition can be deeper than this limit, which is why the error names one.
        if value.depth > MAX_COPIED_DEPTH {
            return Err(self.semantic_error("BETWEEN needs a number on its left, not a condition"));
        }
        if low.expression.has_wildcard() || high.expression.has_wildcard() {
            return Err(self.semantic_error("[*] must stand on the left of BETWEEN"));
        }
        // With `[*]`, two separate comparisons could be satisfied by different elements.
        if value.expression.has_wildcard() {
            return self.any_between(value, low, high, negated);
        }
        let copy = Node {
            expression: value.expression.clone(),
            depth: value.depth,
        };
        let (low_operator, high_operator) = if negated {
            (CompareOp::Less, CompareOp::Greater)
        } else {
            (CompareOp::GreaterOrEqual, CompareOp::LessOrEqual)
        };
        let low_test = self.compare_node(low_operator, value, low)?;
        let high_test = self.compare_node(high_operator, copy, high)?;
        let child_depth = low_test.depth.max(high_test.depth);
        let halves = vec![low_test.expression, high_test.expression];
        self.node(
            if negated {
                Expression::Or(halves)
            } else {
                Expression::And(halves)
            },
            child_depth,
        )
    }

    fn in_list(&mut self, left: Node, negated: bool) -> Parsed {
        self.expect(Token::Symbol("("), "( behind IN")?;
        if self.lexer.dialect == Dialect::Where {
            return self.parse_in_list(left, negated);
        }
        let mut values = vec![self.listed_constant()?];
        while self.take(&Token::Symbol(","))? {
            values.push(self.listed_constant()?);
        }
        self.expect(Token::Symbol(")"), ") behind the list of IN")?;
        if !left.expression.is_reference() {
            return Err(self.semantic_error("IN needs a property name on its left"));
        }
        Ok(Node::leaf(Expression::OneOf {
            operand: Box::new(left.expression),
            values,
            negated,
        }))
    }

    /// A value in a subscription's list of IN.
    fn listed_constant(&mut self) -> Result<Expression, SelectorError> {
        let is_negative = self.take(&Token::Symbol("-"))?;
        let constant = match &self.token {
            Token::Text(text) if !is_negative => Constant::Text(text.clone()),
            Token::Decimal(digits) if is_negative => Constant::Decimal(format!("-{digits}").into()),
            Token::Decimal(digits) => Constant::Decimal(digits.clone()),
            _ => return Err(self.unexpected("a text in quotes or a number in the list of IN")),
        };
        self.advance()?;
        Ok(Expression::Constant(constant))
    }

    fn search_operator(&self) -> Option<SearchKind> {
        let Token::Name(name) = &self.token else {
            return None;
        };
        let found = SEARCH_OPERATORS
            .iter()
            .find(|(word, _)| word.eq_ignore_ascii_case(name));
        found.map(|(_, kind)| *kind)
    }

    /// Parses CONTAINS, STARTSWITH or ENDSWITH. The current token is the operator.
    fn search(&mut self, within: Node, kind: SearchKind, negated: bool) -> Parsed {
        self.check_searchable(&within)?;
        self.advance()?;
        let Token::Text(needle) = &self.token else {
            return Err(self.unexpected("a text in quotes to search for"));
        };
        let search = Expression::Search {
            within: Box::new(within.expression),
            needle: needle.as_str().into(),
            kind,
            negated,
        };
        self.advance()?;
        self.node(search, within.depth)
    }

    fn unary(&mut self) -> Parsed {
        if self.take(&Token::Symbol("+"))? {
            self.enter_nesting()?;
            let node = self.unary();
            self.nesting -= 1;
            node
        } else if self.take(&Token::Symbol("-"))? {
            self.enter_nesting()?;
            let inner = self.unary()?;
            self.nesting -= 1;
            self.negate(inner)
        } else if self.take_keyword(Keyword::Not)? {
            self.enter_nesting()?;
            let inner = match self.lexer.dialect {
                Dialect::Subscription => self.unary()?,
                // NOT applies to the whole comparison, as in standard SQL. RocketMQ reads `NOT a = 'x'` as
                // `(NOT a) = 'x'`, which no message matches.
                Dialect::Where => self.equality()?,
            };
            self.nesting -= 1;
            match self.require_condition(inner)? {
                // NOT NOT x is x in three-valued logic too.
                Node {
                    expression: Expression::Not(operand),
                    depth,
                } => Ok(Node {
                    expression: *operand,
                    depth: depth - 1,
                }),
                condition => self.node(
                    Expression::Not(Box::new(condition.expression)),
                    condition.depth,
                ),
            }
        } else {
            self.primary()
        }
    }

    /// Applies a unary minus to `inner`, and simplifies `- - - x` to `- x`. Two minus signs are kept, because they turn
    /// a non-number into NULL.
    fn negate(&self, inner: Node) -> Parsed {
        match inner {
            Node {
                expression: Expression::Negate(operand),
                depth,
            } => match *operand {
                negated_once @ Expression::Negate(_) => Ok(Node {
                    expression: negated_once,
                    depth: depth - 1,
                }),
                value => self.node(
                    Expression::Negate(Box::new(Expression::Negate(Box::new(value)))),
                    depth,
                ),
            },
            Node { expression, depth } => {
                self.node(Expression::Negate(Box::new(expression)), depth)
            }
        }
    }

    fn primary(&mut self) -> Parsed {
        let constant = match &self.token {
            Token::Text(text) => Constant::Text(text.clone()),
            Token::Decimal(n) => Constant::Decimal(n.clone()),
            Token::Keyword(Keyword::True) => Constant::Bool(true),
            Token::Keyword(Keyword::False) => Constant::Bool(false),
            Token::Keyword(Keyword::Null) => Constant::Null,
            Token::Name(name) => {
                let name = name.clone();
                self.advance()?;
                if self.lexer.dialect == Dialect::Where && self.token == Token::Symbol("(") {
                    return self.parse_call(&name);
                }
                return Ok(Node::leaf(Expression::Property(name)));
            }
            Token::Path(steps) => {
                let path = self.paths.add(steps);
                let field = match self.paths.nodes_from_wildcard(path) {
                    Some(route) => Expression::Elements { path, route },
                    None => Expression::Field(path),
                };
                self.advance()?;
                return Ok(Node::leaf(field));
            }
            Token::Symbol("(") => {
                self.advance()?;
                self.enter_nesting()?;
                let inner = self.or()?;
                self.nesting -= 1;
                self.expect(Token::Symbol(")"), ") to close the parenthesis")?;
                return Ok(inner);
            }
            _ => return Err(self.unexpected("a value, a property name or a parenthesis")),
        };
        self.advance()?;
        Ok(Node::leaf(Expression::Constant(constant)))
    }
}

/// Whether `left` is greater than `right`. `None` if the two cannot be compared.
fn is_above(left: &Constant, right: &Constant, dialect: Dialect) -> Option<bool> {
    match (left, right) {
        (Constant::Text(left), Constant::Text(right)) if dialect == Dialect::Where => {
            Some(left > right)
        }
        _ => Some(left.value().number_order(right.value())?.is_gt()),
    }
}
