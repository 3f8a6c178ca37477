//! Where expressions: SQL filters over a message's JSON body and properties, such as `$.total > 100`. An operator
//! attaches one to a consumer group and topic, and a filter server evaluates it.

use std::cell::{Cell, OnceCell, RefCell};

use super::body::{UnreadableBody, read_document};
use super::counter::MismatchCounter;
use super::error::SelectorError;
use super::evaluate_where::Evaluation;
use super::find::PropertyNames;
use super::lexer::Dialect;
use super::parser::{Tree, parse};
use super::report::MismatchReport;
use crate::MessageView;

/// The maximum length of an expression, in bytes. The text must fit in a stored filter parameter, and its length bounds
/// the work per message.
pub const MAX_WHERE_LENGTH: usize = 4000;

/// Largest body that a filter reads after decompression, in bytes, unless its filter server has another `maxMessageSize`.
pub const DEFAULT_MAX_BODY: usize = 4 << 20;

/// A compiled where expression.
#[derive(Debug, Clone)]
pub struct WhereExpression {
    text: String,
    tree: Tree,
    names: PropertyNames,
}

impl WhereExpression {
    /// Compiles a new expression. An escape in a quoted name is refused, because a filter server of 0.1.5 would take it literally.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let expression = Self::parse_attached(text)?;
        match expression.tree.escaped_name_at {
            Some(at) => Err(SelectorError::Semantic {
                what: "a quoted name takes no escapes with a backslash: write the character itself, and double a quote,",
                at,
            }),
            None => Ok(expression),
        }
    }

    /// Compiles a stored expression, which an earlier release may have accepted. A backslash in a name is taken
    /// literally.
    pub fn parse_attached(text: &str) -> Result<Self, SelectorError> {
        if text.len() > MAX_WHERE_LENGTH {
            return Err(SelectorError::Semantic {
                what: "the expression is too long: it reaches the limit",
                at: MAX_WHERE_LENGTH,
            });
        }
        let tree = parse(text, Dialect::Where)?;
        Ok(Self {
            text: text.to_owned(),
            names: PropertyNames::new(tree.property_names()),
            tree,
        })
    }

    /// The source text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Whether the expression has a path into the body.
    pub fn reads_bodies(&self) -> bool {
        !self.tree.paths.nodes.is_empty()
    }

    /// Whether the expression is true for the message. The body is read only when a path is reached, and is
    /// decompressed up to `max_body` bytes.
    pub fn keeps(
        &self,
        message: &MessageView,
        max_body: usize,
        counter: &mut MismatchCounter,
    ) -> Result<bool, UnreadableBody> {
        counter.start_message(&self.tree, &self.names);
        let decompressed = OnceCell::new();
        let evaluation = Evaluation {
            paths: &self.tree.paths,
            names: &self.names,
            properties: self.names.lookup_in(message.properties().as_bytes()),
            read_document: &|| {
                let body = message
                    .plain_body(max_body)
                    .map_err(|error| UnreadableBody::Compression(error.to_string()))?;
                read_document(decompressed.get_or_init(|| body), &self.tree.paths)
            },
            document: OnceCell::new(),
            error: OnceCell::new(),
            work_done: Cell::new(0),
            counter: RefCell::new(counter),
        };
        let is_kept = evaluation.is_true(&self.tree.root);
        if let Some(error) = evaluation.error.into_inner() {
            return Err(error);
        }
        evaluation
            .counter
            .into_inner()
            .finish_message(&self.names, &evaluation.properties);
        Ok(is_kept)
    }

    /// The type mismatches that [`Self::keeps`] has recorded in `counter`.
    pub fn mismatches(&self, counter: &MismatchCounter) -> MismatchReport {
        counter.report(&self.tree, &self.names)
    }

    /// Describes each body field or optional property that was never found. Such a name may be misspelt, or merely
    /// rare.
    pub fn never_found(&self, counter: &MismatchCounter) -> Vec<String> {
        counter.never_found(&self.tree, &self.names)
    }
}
