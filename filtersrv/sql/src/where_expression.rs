//! Compiles and runs where expressions, such as `$.total > 100`.

use std::cell::{Cell, OnceCell, RefCell};

use minimq_protocol::MessageView;
use minimq_protocol::filter::mismatches::MismatchReport;

use super::body::{UnreadableBody, read_document};
use super::counter::MismatchCounter;
use super::decimal::Decimal;
use super::error::SelectorError;
use super::evaluate_where::Evaluation;
use super::find::PropertyNames;
use super::lexer::Dialect;
use super::parser::{Tree, parse};

/// The maximum length of an expression, in bytes. Brokers store the text as a filter parameter, whose length is
/// limited. This also bounds the work per message.
pub const MAX_WHERE_LENGTH: usize = 4000;

/// The default limit on a message body after decompression, in bytes. A filter server's `maxMessageSize` overrides it.
pub const DEFAULT_MAX_BODY: usize = 4 << 20;

#[derive(Debug, Clone)]
pub struct WhereExpression {
    text: String,
    tree: Tree,
    names: PropertyNames,
}

impl WhereExpression {
    /// Compiles a new expression. Rejects a quoted name with a JSON escape such as `\n`, because the backslash would be
    /// read literally. Decoding the escape is not an option, because filter servers of release 0.1.5 would still read
    /// it literally.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let expression = Self::parse_attached(text)?;
        match expression.tree.escaped_name_at {
            Some(at) => Err(SelectorError::Semantic {
                what: "a quoted name takes no escapes with a backslash: write the character itself, and double a \
                       quote,",
                at,
            }),
            None => Ok(expression),
        }
    }

    /// Compiles an expression that is already attached. Unlike `parse`, it allows escapes in quoted names, because an
    /// earlier release may have accepted them.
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

    pub fn text(&self) -> &str {
        &self.text
    }

    /// Whether the expression refers to the JSON body, as `$.total` does.
    pub fn reads_bodies(&self) -> bool {
        !self.tree.paths.nodes.is_empty()
    }

    /// Warns if the expression applies `<`, `>` or the like to a quoted number or time, because such a constant is
    /// compared as text.
    pub fn text_order_warnings(&self) -> Vec<String> {
        let mut texts = self.tree.ordered_texts();
        let numbers = Vec::from_iter(texts.extract_if(.., |text| Decimal::cast(text).is_some()));
        let number_warning = numbers.first().map(|number| {
            format!("'{number}' in quotes is ordered as a text, so that '9' is greater than '100': leave out the \
                     quotes, and write CAST(… AS NUMBER) if the field is a text")
        });
        let is_time = |text: &&String| {
            text.starts_with(|first: char| first.is_ascii_digit())
                && text.contains(['-', ':', '/', '.'])
        };
        let time_warning = texts.iter().find(is_time).map(|time| {
            format!("'{time}' is ordered as a text, which is right only if all times have one format, year first, and \
                     one time zone; CAST(… AS TEXT) says that they do")
        });
        Vec::from_iter(number_warning.into_iter().chain(time_warning))
    }

    /// Whether the expression is true for the message. The body is parsed only if the evaluation needs it, and is
    /// decompressed up to `max_body` bytes. `counter` collects type mismatches and missing fields across messages.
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
            mismatches: RefCell::new(counter),
        };
        let is_kept = evaluation.is_true(&self.tree.root);
        if let Some(error) = evaluation.error.into_inner() {
            return Err(error);
        }
        evaluation
            .mismatches
            .into_inner()
            .finish_message(&self.names, &evaluation.properties);
        Ok(is_kept)
    }

    /// The type mismatches that [`Self::keeps`] has recorded in `counter`.
    pub fn mismatches(&self, counter: &MismatchCounter) -> MismatchReport {
        counter.report(&self.tree, &self.names)
    }

    /// Describes the body fields and optional properties (those tested with `IS NULL`) that were missing in every
    /// message so far. Such a name may be misspelt, or merely rare.
    pub fn never_found(&self, counter: &MismatchCounter) -> Vec<String> {
        counter.never_found(&self.tree, &self.names)
    }
}
