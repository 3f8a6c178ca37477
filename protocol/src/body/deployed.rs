//! JSON bodies for managing deployed filters and their attachments.

use std::collections::BTreeMap;

use super::body;
use crate::filter::mismatches::MismatchReport;

/// The placeholder filter name of an attachment that has an expression instead of a module.
///
/// No module can be deployed under this name. An older broker that does not know expressions therefore sees a missing
/// module, and holds back the group's messages instead of delivering them unfiltered.
const EXPRESSION_NAME: &str = "(expression)";
/// The key in `parameters` that holds the expression.
const EXPRESSION_PARAMETER: &str = "where";

body! {
    /// One version of a deployed filter.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct FilterVersion: Standard {
        /// When it was deployed, ms since 1970.
        deployed_timestamp: i64 = "deployedTimestamp";
        /// SHA-256 of the module, hexadecimal.
        hash: String = "hash";
        /// Up to 64 letters, digits, `-` and `_`.
        name: String = "name";
        /// Bytes of the module.
        size: i64 = "size";
        /// The version number, starting at 1.
        version: i32 = "version";
    }
}

body! {
    /// Restricts a group to those messages of a topic that pass a deployed filter or an expression.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct FilterAttachment: Standard {
        /// When it was attached, ms since 1970. The broker sets it.
        attached_timestamp: i64 = "attachedTimestamp";
        /// Consumer group.
        group: String = "group";
        /// SHA-256 of the module, or empty. If it is set, the broker refuses the attachment unless its own module of
        /// this name and version has the same hash.
        hash: String = "hash";
        /// Distinguishes this attachment from earlier ones. Assigned by the broker.
        id: i64 = "id";
        /// The filter's name.
        name: String = "name";
        /// What becomes of a message on which the filter fails: one of [`Self::ON_ERROR`].
        on_error: String = "onError", default "fail".to_owned();
        /// The parameters that are passed to the filter.
        parameters: BTreeMap<String, String> = "parameters";
        /// Topic.
        topic: String = "topic";
        /// The filter's version. The client crate replaces 0 with the newest version before it sends the request.
        version: i32 = "version";
    }
}

impl FilterAttachment {
    /// The policies for a message on which the filter fails: `fail` blocks its queue, `pass` delivers it, `drop` skips
    /// it, and `dead-letter` makes it a dead letter of the group.
    pub const ON_ERROR: [&str; 4] = ["fail", "pass", "drop", "dead-letter"];

    /// Creates an attachment of the newest version of the filter `name`, without parameters and with the policy `fail`.
    pub fn new(name: &str, group: &str, topic: &str) -> Self {
        Self {
            name: name.to_owned(),
            group: group.to_owned(),
            topic: topic.to_owned(),
            ..Self::default()
        }
    }

    /// Creates an attachment of an expression over the JSON body and the properties, such as `$.total > 100`, with the
    /// policy `fail`.
    pub fn of_expression(expression: &str, group: &str, topic: &str) -> Self {
        Self {
            parameters: [(EXPRESSION_PARAMETER.to_owned(), expression.to_owned())].into(),
            ..Self::new(EXPRESSION_NAME, group, topic)
        }
    }

    /// The expression, if this attachment has one instead of a module.
    pub fn expression(&self) -> Option<&str> {
        let expression = self.parameters.get(EXPRESSION_PARAMETER)?;
        (self.name == EXPRESSION_NAME).then_some(expression)
    }

    /// Describes the filter on one line: `NAME@VERSION`, or `where EXPRESSION`.
    pub fn filter(&self) -> String {
        match self.expression() {
            Some(expression) => {
                format!("where {}", expression.trim().replace(char::is_control, " "))
            }
            None => format!("{}@{}", self.name, self.version),
        }
    }
}

body! {
    /// A failure or a log line of a filter.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct FilterNote: Standard {
        /// One line.
        text: String = "text";
        /// When it last occurred, ms since 1970.
        timestamp: i64 = "timestamp";
    }
}

body! {
    /// An attachment with its statistics at one broker, counted since it was attached or the broker started.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct AttachedFilter: Standard {
        /// The attachment.
        attachment: FilterAttachment = "attachment";
        /// Whether any filter server of this broker has yet to compile the module.
        compiling: bool = "compiling";
        /// Messages that the filter dropped.
        dropped: i64 = "dropped";
        /// How often the filter failed on a message.
        failed: i64 = "failed";
        /// The last failures, the oldest first.
        failures: Vec<FilterNote> = "failures";
        /// Messages that the filter kept.
        kept: i64 = "kept";
        /// The last lines that the filter has logged, the oldest first.
        log: Vec<FilterNote> = "log";
        /// The type mismatches that occurred while evaluating the expression.
        mismatches: MismatchReport = "mismatches";
    }
}

body! {
    /// The deployed filters of one broker.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct DeployedFilters: Standard, large {
        /// The attachments, sorted by group and topic.
        attached: Vec<AttachedFilter> = "attached";
        /// The deployed modules, sorted by name and version.
        versions: Vec<FilterVersion> = "versions";
    }
}
