//! Expressions over a message's JSON body and its properties.

use std::cell::{Cell, OnceCell, RefCell};

use super::body::{UnreadableBody, read_document};
use super::error::SelectorError;
use super::evaluate_where::Evaluation;
use super::find::Names;
use super::lexer::Dialect;
use super::parser::{Tree, parse};
use super::report::MismatchReport;
use super::tally::MismatchTally;
use crate::MessageView;

/// Longest where expression, in bytes. It is stored as the parameter of an attachment, and bounds the work for a message.
pub const MAX_WHERE_LENGTH: usize = 4000;

/// Largest body that a filter reads after decompression, in bytes, unless its filter server has another `maxMessageSize`.
pub const DEFAULT_MAX_BODY: usize = 4 << 20;

/// A compiled where expression.
#[derive(Debug, Clone)]
pub struct WhereExpression {
    text: String,
    tree: Tree,
    names: Names,
}

impl WhereExpression {
    /// Compiles a new expression. An escape in a quoted name is refused, because a filter server of 0.1.5 would take it literally.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let expression = Self::parse_attached(text)?;
        match expression.tree.escaped_name_at {
            Some(at) => Err(SelectorError::Meaning {
                what: "a quoted name takes no escapes with a backslash: write the character itself, and double a quote,",
                at,
            }),
            None => Ok(expression),
        }
    }

    /// Compiles an expression that any release may have attached. A backslash in a name stands for itself.
    pub fn parse_attached(text: &str) -> Result<Self, SelectorError> {
        if text.len() > MAX_WHERE_LENGTH {
            return Err(SelectorError::Meaning {
                what: "the expression is too long: it reaches the limit",
                at: MAX_WHERE_LENGTH,
            });
        }
        let tree = parse(text, Dialect::Where)?;
        Ok(Self {
            text: text.to_owned(),
            names: Names::new(tree.property_names()),
            tree,
        })
    }

    /// As it was written.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Whether it has a path.
    pub fn reads_bodies(&self) -> bool {
        !self.tree.paths.nodes.is_empty()
    }

    /// Whether it is true for the message. The body is read only when a path is reached, and is decompressed up to `max_body` bytes.
    pub fn keeps(
        &self,
        message: &MessageView,
        max_body: usize,
        tally: &mut MismatchTally,
    ) -> Result<bool, UnreadableBody> {
        tally.start_message(&self.tree, &self.names);
        let plain = OnceCell::new();
        let evaluation = Evaluation {
            paths: &self.tree.paths,
            names: &self.names,
            properties: self.names.of(message.properties().as_bytes()),
            read_document: &|| {
                let body = message
                    .plain_body(max_body)
                    .map_err(|error| UnreadableBody::Compression(error.to_string()))?;
                read_document(plain.get_or_init(|| body), &self.tree.paths)
            },
            document: OnceCell::new(),
            error: OnceCell::new(),
            steps: Cell::new(0),
            tally: RefCell::new(tally),
        };
        let is_kept = evaluation.is_true(&self.tree.root);
        if let Some(error) = evaluation.error.into_inner() {
            return Err(error);
        }
        evaluation
            .tally
            .into_inner()
            .finish_message(&self.names, &evaluation.properties);
        Ok(is_kept)
    }

    /// The mismatches that [`Self::keeps`] has counted in `tally`.
    pub fn mismatches(&self, tally: &MismatchTally) -> MismatchReport {
        tally.report(&self.tree, &self.names)
    }

    /// A sentence for each field or optional property that was never found. It may be misspelt, or only rare.
    pub fn absences(&self, tally: &MismatchTally) -> Vec<String> {
        tally.absences(&self.tree, &self.names)
    }
}
