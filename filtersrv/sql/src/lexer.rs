//! Splits a SQL message filter into tokens, on demand. The longest match wins, as in RocketMQ's generated scanner.

use super::decimal::Decimal;
use super::error::SelectorError;
use super::paths::Step;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// A selector, with RocketMQ's syntax.
    Subscription,
    /// A where expression.
    Where,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Token {
    Name(String),
    Text(String),
    Decimal(Box<str>),
    Path(Vec<Step>),
    Keyword(Keyword),
    Symbol(&'static str),
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keyword {
    Not,
    And,
    Or,
    Between,
    In,
    True,
    False,
    Null,
    Is,
}

const KEYWORDS: [(&str, Keyword); 9] = [
    ("NOT", Keyword::Not),
    ("AND", Keyword::And),
    ("OR", Keyword::Or),
    ("BETWEEN", Keyword::Between),
    ("IN", Keyword::In),
    ("TRUE", Keyword::True),
    ("FALSE", Keyword::False),
    ("NULL", Keyword::Null),
    ("IS", Keyword::Is),
];

/// Limit of `[*]` steps in a path, because each costs another pass over part of the body.
const MAX_WILDCARDS: usize = 8;
const TOO_MANY_WILDCARDS: &str = "a path has more than 8 [*]";

const SYMBOLS: [&str; 11] = ["<>", ">=", "<=", "=", ">", "<", "(", ")", ",", "+", "-"];

/// Operators and other syntax that users bring from other languages, each with the SQL form that the error message
/// suggests.
const FOREIGN_SPELLINGS: [(&str, &str); 8] = [
    ("==", "="),
    ("!=", "<>"),
    ("!", "NOT"),
    ("&&", "AND"),
    ("||", "OR"),
    ("\"", "single quotes around a text"),
    (".", "a path that begins with $."),
    ("[", "a list in parentheses, or a path that begins with $."),
];

/// Where the next token stands in its comparison. A name in double quotes is allowed only on the left. On the right it is
/// most likely meant as a text, and would silently match no message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Left,
    Right,
    /// On the right, and before the AND that belongs to BETWEEN.
    LowerBound,
}

impl Side {
    fn after(self, token: &Token) -> Self {
        match (self, token) {
            (Self::LowerBound, Token::Keyword(Keyword::And)) => Self::Right,
            (Self::LowerBound, _) | (_, Token::Keyword(Keyword::Between)) => Self::LowerBound,
            (_, Token::Keyword(Keyword::And | Keyword::Or)) => Self::Left,
            // These may precede an operand: NOT, a function's name, and a parenthesis.
            (_, Token::Keyword(Keyword::Not) | Token::Name(_) | Token::Symbol("(")) => self,
            _ => Self::Right,
        }
    }
}

pub(crate) struct Lexer<'t> {
    pub(crate) text: &'t str,
    pub(crate) dialect: Dialect,
    /// The position of the first quoted member name that contains a JSON escape such as `\n`. The lexer takes the
    /// backslash literally, and the caller may refuse the expression.
    pub(crate) escaped_name_at: Option<usize>,
    at: usize,
    side: Side,
}

impl<'t> Lexer<'t> {
    pub(crate) fn new(text: &'t str, dialect: Dialect) -> Self {
        Self {
            text,
            dialect,
            escaped_name_at: None,
            at: 0,
            side: Side::Left,
        }
    }

    fn rest(&self) -> &'t str {
        self.text.get(self.at..).unwrap_or("")
    }

    /// The next token and the byte offset where it begins.
    pub(crate) fn next(&mut self) -> Result<(Token, usize), SelectorError> {
        let (token, at) = self.read_token()?;
        self.side = self.side.after(&token);
        Ok((token, at))
    }

    fn read_token(&mut self) -> Result<(Token, usize), SelectorError> {
        self.skip_blanks_and_comments()?;
        let rest = self.rest();
        let at = self.at;
        let Some(first) = rest.chars().next() else {
            return Ok((Token::End, at));
        };
        if first == '"' && self.side == Side::Left {
            return Ok((Token::Name(self.quoted(first)?), at));
        }
        if self.dialect == Dialect::Where {
            self.refuse_foreign_spelling()?;
        }
        let (token, length) = if first == '\'' {
            return Ok((Token::Text(self.quoted(first)?), at));
        } else if self.is_at_path() {
            return Ok((Token::Path(self.path()?), at));
        } else if first.is_ascii_digit() || first == '.' {
            number_token(rest, at, self.dialect)?
        } else if is_name_start(first) {
            word(rest)
        } else if let Some(symbol) = SYMBOLS.iter().find(|s| rest.starts_with(**s)) {
            (Token::Symbol(symbol), symbol.len())
        } else {
            return Err(SelectorError::Character {
                character: first,
                at,
            });
        };
        self.at += length;
        Ok((token, at))
    }

    fn refuse_foreign_spelling(&self) -> Result<(), SelectorError> {
        let rest = self.rest();
        // `.5` is a number, not a misspelt path.
        let is_fraction = matches!(rest.as_bytes(), [b'.', b'0'..=b'9', ..]);
        match FOREIGN_SPELLINGS
            .iter()
            .find(|(foreign, _)| rest.starts_with(foreign))
        {
            Some((foreign, expected)) if !is_fraction => Err(SelectorError::Unexpected {
                expected,
                found: format!("'{foreign}'"),
                at: self.at,
            }),
            _ => Ok(()),
        }
    }

    fn consume(&mut self, expected: char) -> bool {
        let is_next = self.rest().starts_with(expected);
        if is_next {
            self.at += expected.len_utf8();
        }
        is_next
    }

    fn peek_while(&self, predicate: impl Fn(char) -> bool) -> &'t str {
        self.rest().split(|c| !predicate(c)).next().unwrap_or("")
    }

    fn unexpected(&self, expected: &'static str) -> SelectorError {
        let next = self.rest().chars().next();
        SelectorError::Unexpected {
            expected,
            found: next.map_or_else(|| "the end".to_owned(), |c| format!("{c:?}")),
            at: self.at,
        }
    }

    /// Reads a string that is enclosed in `quote`. A doubled quote inside it stands for one quote, so the string is
    /// read as adjacent quoted pieces.
    fn quoted(&mut self, quote: char) -> Result<String, SelectorError> {
        let at = self.at;
        let mut pieces = Vec::new();
        while self.consume(quote) {
            let (piece, _) = self
                .rest()
                .split_once(quote)
                .ok_or(SelectorError::Unterminated { what: "string", at })?;
            self.at += piece.len() + quote.len_utf8();
            pieces.push(piece);
        }
        Ok(pieces.join(&quote.to_string()))
    }

    /// Whether a body path starts here. `$name` is a property, not a path. A lone `$` is a property in a subscription,
    /// and the whole body in a where expression.
    fn is_at_path(&self) -> bool {
        self.rest()
            .strip_prefix('$')
            .is_some_and(|after| match self.dialect {
                Dialect::Subscription => after.starts_with(['.', '[']),
                Dialect::Where => !after.starts_with(is_name_part),
            })
    }

    fn path(&mut self) -> Result<Vec<Step>, SelectorError> {
        if self.dialect == Dialect::Subscription {
            return Err(SelectorError::Semantic {
                what: "an SQL subscription cannot read the body: use `mqadmin filter attach --where` for the `$.` path",
                at: self.at,
            });
        }
        self.consume('$');
        let mut steps = Vec::new();
        loop {
            if self.consume('.') {
                steps.push(self.quoted_member_or(Self::member)?);
            } else if self.consume('[') {
                steps.push(self.quoted_member_or(Self::element)?);
                if !self.consume(']') {
                    return Err(self.unexpected("]"));
                }
            } else if steps.iter().filter(|step| **step == Step::Wildcard).count() > MAX_WILDCARDS {
                return Err(SelectorError::Semantic {
                    what: TOO_MANY_WILDCARDS,
                    at: self.at,
                });
            } else if self.rest().starts_with('(') {
                return Err(self.unexpected(
                    "LENGTH(path), CAST(path AS NUMBER) or an operator in place of a method",
                ));
            } else if self.rest().starts_with('-') {
                return Err(self.unexpected("quotes around a name with a hyphen"));
            } else {
                return Ok(steps);
            }
        }
    }

    /// Reads one step of a path: a member name in quotes, or else what `unquoted` reads.
    fn quoted_member_or(
        &mut self,
        unquoted: fn(&mut Self) -> Result<Step, SelectorError>,
    ) -> Result<Step, SelectorError> {
        match self.rest().chars().next() {
            Some(quote @ ('\'' | '"')) => {
                let at = self.at;
                let name = self.quoted(quote)?;
                if has_escape(&name) {
                    self.escaped_name_at.get_or_insert(at);
                }
                Ok(Step::Member(name))
            }
            _ => unquoted(self),
        }
    }

    /// Reads an unquoted member name. Refuses a name that is empty or all digits: `$.items.0` would never find an
    /// array's element.
    fn member(&mut self) -> Result<Step, SelectorError> {
        let name = self.peek_while(|c| c.is_alphanumeric() || is_name_start(c));
        if name.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(self.unexpected("a field's name (or an index in brackets)"));
        }
        self.at += name.len();
        Ok(Step::Member(name.to_owned()))
    }

    fn element(&mut self) -> Result<Step, SelectorError> {
        if self.consume('*') {
            return Ok(Step::Wildcard);
        }
        let digits = self.peek_while(|c| c.is_ascii_digit());
        let index = digits
            .parse()
            .map_err(|_| self.unexpected("an index from 0, * or a name in quotes"))?;
        self.at += digits.len();
        Ok(Step::Element(index))
    }

    fn skip_blanks_and_comments(&mut self) -> Result<(), SelectorError> {
        loop {
            let rest = self.rest();
            let trimmed = rest.trim_start_matches([' ', '\t', '\n', '\r', '\x0c']);
            self.at += rest.len() - trimmed.len();
            let comment_length = if trimmed.starts_with("--") {
                // `--` starts a comment only if a line break follows somewhere. Otherwise it is two minus signs.
                trimmed.find(['\n', '\r']).map(|end| end + 1)
            } else if let Some(inside) = trimmed.strip_prefix("/*") {
                let end = inside.find("*/").ok_or(SelectorError::Unterminated {
                    what: "comment",
                    at: self.at,
                })?;
                Some("/*".len() + end + "*/".len())
            } else {
                None
            };
            match comment_length {
                Some(length) => self.at += length,
                None => return Ok(()),
            }
        }
    }
}

/// Whether JSONPath (RFC 9535) would read a backslash in this name as the start of an escape.
fn has_escape(name: &str) -> bool {
    name.split('\\').skip(1).any(|after| {
        after.is_empty() || after.starts_with(['b', 'f', 'n', 'r', 't', 'u', '/', '\'', '"'])
    })
}

fn is_name_start(c: char) -> bool {
    c.is_ascii_alphabetic() || c == '_' || c == '$'
}

fn is_name_part(c: char) -> bool {
    is_name_start(c) || c.is_ascii_digit()
}

/// Returns the keyword or name at the start of `rest`, and its length.
fn word(rest: &str) -> (Token, usize) {
    let length = rest.find(|c: char| !is_name_part(c)).unwrap_or(rest.len());
    let name = &rest[..length];
    let keyword = KEYWORDS
        .iter()
        .find(|(text, _)| text.eq_ignore_ascii_case(name));
    (
        keyword.map_or_else(|| Token::Name(name.to_owned()), |(_, k)| Token::Keyword(*k)),
        length,
    )
}

/// Reads the longest number at the start of `rest`, and returns its token and length. `at` is the position for errors.
fn number_token(rest: &str, at: usize, dialect: Dialect) -> Result<(Token, usize), SelectorError> {
    let end_of_digits =
        |from: usize| from + rest[from..].bytes().take_while(u8::is_ascii_digit).count();
    let byte = |i: usize| rest.as_bytes().get(i).copied();

    let integer_end = end_of_digits(0);
    let has_point = byte(integer_end) == Some(b'.');
    let mantissa_end = if has_point {
        end_of_digits(integer_end + 1)
    } else {
        integer_end
    };
    // A lone `.` is not a number.
    if has_point && mantissa_end == 1 {
        return Err(SelectorError::Character { character: '.', at });
    }
    // An `e` belongs to the number only if digits follow it.
    let mut end = mantissa_end;
    if matches!(byte(mantissa_end), Some(b'e' | b'E')) {
        let sign_length = usize::from(matches!(byte(mantissa_end + 1), Some(b'+' | b'-')));
        let exponent_start = mantissa_end + 1 + sign_length;
        end = if exponent_start <= rest.len() && end_of_digits(exponent_start) > exponent_start {
            end_of_digits(exponent_start)
        } else {
            mantissa_end
        };
    }
    let is_java_integer = dialect == Dialect::Subscription && end == integer_end;
    // Java reads a leading zero as octal, so such an integer ends there: `012` gives the tokens `0` and `12`.
    if is_java_integer && byte(0) == Some(b'0') {
        end = 1;
    }
    let text = &rest[..end];
    Decimal::parse(text).ok_or_else(|| SelectorError::Number {
        text: text.to_owned(),
        at,
    })?;
    let suffix_length = usize::from(is_java_integer && matches!(byte(end), Some(b'l' | b'L')));
    Ok((Token::Decimal(text.into()), end + suffix_length))
}
