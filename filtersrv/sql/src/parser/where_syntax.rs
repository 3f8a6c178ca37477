//! Parses the syntax that only where expressions have: CAST, LENGTH, LIKE, and more general forms of IN and BETWEEN.
//! These keywords are not reserved, so properties can have the same names.

use super::{Expression, Function, Node, Parsed, Parser, Pattern, SelectorError, Token};

/// The target types of CAST. INTEGER is not supported, because a cast never rounds.
const CAST_TYPES: [(&str, Function); 8] = [
    ("NUMBER", Function::CastToNumber),
    ("NUMERIC", Function::CastToNumber),
    ("DECIMAL", Function::CastToNumber),
    ("REAL", Function::CastToNumber),
    ("FLOAT", Function::CastToNumber),
    ("DOUBLE", Function::CastToNumber),
    ("TEXT", Function::CastToText),
    ("VARCHAR", Function::CastToText),
];

impl Parser<'_> {
    /// Consumes the current token if it is `word`, ignoring case. Returns whether it did.
    pub(super) fn take_word(&mut self, word: &str) -> Result<bool, SelectorError> {
        let is_next = matches!(&self.token, Token::Name(name) if name.eq_ignore_ascii_case(word));
        if is_next {
            self.advance()?;
        }
        Ok(is_next)
    }

    /// Refuses a comparison with `[*]` on both sides, or one between the result of CAST or LENGTH and another type.
    pub(super) fn check_comparable(&self, left: &Node, right: &Node) -> Result<(), SelectorError> {
        let (left, right) = (&left.expression, &right.expression);
        // Comparing every pair of elements would take quadratic time.
        if left.has_wildcard() && right.has_wildcard() {
            return Err(self.semantic_error("only one side of a comparison can have [*]"));
        }
        // A path or property can have any type, depending on the message.
        let may_be_comparable = left.is_reference()
            || right.is_reference()
            || left.is_text() && right.is_text()
            || left.is_number() && right.is_number();
        if (left.is_call() || right.is_call()) && !may_be_comparable {
            return Err(
                self.semantic_error("the result of CAST or LENGTH is compared with another type")
            );
        }
        Ok(())
    }

    /// Checks the left side of CONTAINS, STARTSWITH or ENDSWITH.
    pub(super) fn check_searchable(&self, operand: &Node) -> Result<(), SelectorError> {
        if operand.expression.is_call() && operand.expression.is_number() {
            return Err(self.semantic_error("only a text can be searched, not a number"));
        }
        Ok(())
    }

    /// Parses a call of CAST or LENGTH. The current token is the parenthesis after the function's name.
    pub(super) fn parse_call(&mut self, name: &str) -> Parsed {
        let is_cast = name.eq_ignore_ascii_case("CAST");
        if !is_cast && !name.eq_ignore_ascii_case("LENGTH") {
            return Err(
                self.semantic_error("the only functions are LENGTH(path) and CAST(path AS type)")
            );
        }
        self.advance()?;
        self.enter_nesting()?;
        let argument = self.primary()?;
        self.nesting -= 1;
        if !argument.expression.is_reference() {
            return Err(self.semantic_error("CAST and LENGTH need a path or a property name"));
        }
        let function = if is_cast {
            self.parse_cast_type()?
        } else {
            Function::Length
        };
        self.expect(Token::Symbol(")"), ") to close the function")?;
        self.node(
            Expression::Call(function, Box::new(argument.expression)),
            argument.depth,
        )
    }

    fn parse_cast_type(&mut self) -> Result<Function, SelectorError> {
        if self.take_word("AS")? {
            for (word, function) in CAST_TYPES {
                if self.take_word(word)? {
                    return Ok(function);
                }
            }
        }
        Err(self.unexpected("AS NUMBER or AS TEXT"))
    }

    /// Parses the list of IN, after its opening parenthesis.
    pub(super) fn parse_in_list(&mut self, left: Node, negated: bool) -> Parsed {
        if !left.expression.is_reference() && !left.expression.is_call() {
            return Err(self.semantic_error("IN needs a path or a property name on its left"));
        }
        let mut values = Vec::new();
        let mut child_depth = left.depth;
        self.enter_nesting()?;
        while values.is_empty() || self.take(&Token::Symbol(","))? {
            let value = self.equal_operand(&left)?;
            if value.expression.has_wildcard() {
                return Err(
                    self.semantic_error("[*] cannot stand in the list of IN: compare it with =")
                );
            }
            // The list's parentheses count as one more level towards the depth limit.
            child_depth = child_depth.max(value.depth + 1);
            values.push(value.expression);
        }
        self.nesting -= 1;
        self.expect(Token::Symbol(")"), ") behind the list of IN")?;
        let operand = Box::new(left.expression);
        self.node(
            Expression::OneOf {
                operand,
                values,
                negated,
            },
            child_depth,
        )
    }

    /// Builds BETWEEN for a left side with `[*]`: one and the same element must meet both bounds.
    pub(super) fn any_between(&self, left: Node, low: Node, high: Node, negated: bool) -> Parsed {
        self.check_ordered(&left, &low)?;
        self.check_ordered(&left, &high)?;
        let between = Expression::AnyBetween {
            operand: Box::new(left.expression),
            bounds: Box::new([low.expression, high.expression]),
            negated,
        };
        self.node(between, left.depth.max(low.depth).max(high.depth))
    }

    /// Parses the rest of LIKE. The current token is the pattern.
    pub(super) fn parse_like(&mut self, left: Node, negated: bool) -> Parsed {
        if !left.expression.is_reference() && !left.expression.is_text() {
            return Err(self.semantic_error("LIKE needs a text on its left"));
        }
        let text = self.expect_string_literal("a pattern in quotes behind LIKE")?;
        let escape = if self.take_word("ESCAPE")? {
            let escape = self
                .expect_string_literal("a character in quotes behind ESCAPE")?
                .parse();
            Some(escape.map_err(|_| self.semantic_error("ESCAPE takes exactly one character"))?)
        } else {
            None
        };
        let pattern = Pattern::parse(&text, escape).map_err(|what| self.semantic_error(what))?;
        let like = Expression::Like {
            operand: Box::new(left.expression),
            pattern: Box::new(pattern),
            negated,
        };
        self.node(like, left.depth)
    }

    fn expect_string_literal(&mut self, expected: &'static str) -> Result<String, SelectorError> {
        let Token::Text(text) = self.token.clone() else {
            return Err(self.unexpected(expected));
        };
        self.advance()?;
        Ok(text)
    }
}
