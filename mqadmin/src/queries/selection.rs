//! Selects messages by time, tag, SQL expression and text in the body.

use minimq_client::admin::Expression;
use minimq_client::{Delivery, MessageQueue};
use minimq_protocol::name::TOOLS_CONSUMER_GROUP;
use minimq_protocol::subscription::TagExpression;

use super::reading::{Span, Walk};
use crate::command::{Kind, Opt, default, long};
use crate::context::Context;
use crate::failure::Failure;
use crate::when;

pub(crate) const TAGS: Opt = default('s', "subExpression", "*", "Tags, as TagA || TagB");
pub(crate) const SQL: Opt = long(
    "sql",
    Kind::Optional,
    "An SQL92 expression over properties; the broker must allow them",
);
pub(crate) const TEXT: Opt = long(
    "text",
    Kind::Optional,
    "Text that the body contains, in the same upper and lower case",
);
pub(crate) const BEGIN: Opt = long(
    "begin",
    Kind::Optional,
    "Stored not before, as yesterday, \"2026-12-23 13:00\", -2h, or milliseconds",
);
pub(crate) const END: Opt = long("end", Kind::Optional, "Stored before");

/// The conditions as they were typed. An empty one holds for all messages.
#[derive(Default)]
pub(crate) struct Conditions<'c> {
    pub(crate) begin: &'c str,
    pub(crate) end: &'c str,
    pub(crate) tags: &'c str,
    pub(crate) sql: &'c str,
    pub(crate) text: &'c str,
}

/// Conditions that must all hold.
pub(crate) struct Selection<'c> {
    since_ms: Option<i64>,
    pub(crate) until_ms: Option<i64>,
    tags: TagExpression,
    sql: &'c str,
    text: &'c str,
}

impl<'c> Selection<'c> {
    pub(crate) fn new(given: &Conditions<'c>) -> Result<Self, Failure> {
        let time = |text: &str| match text {
            "" => Ok(None),
            _ => when::moment(text).map(Some).map_err(Failure::Usage),
        };
        let (since_ms, until_ms) = (time(given.begin)?, time(given.end)?);
        if since_ms.zip(until_ms).is_some_and(|(a, b)| a >= b) {
            return Err(Failure::Usage(format!(
                "the period from \"{}\" to \"{}\" is empty: its beginning must be before its end",
                given.begin, given.end
            )));
        }
        let tags = TagExpression::parse(Some(given.tags)).map_err(|_| {
            Failure::Usage(format!(
                "\"{}\" names no tag: write TagA || TagB, or * for all",
                given.tags
            ))
        })?;
        Ok(Self {
            since_ms,
            until_ms,
            tags,
            sql: given.sql,
            text: given.text,
        })
    }

    /// The selection of a command, from those of the options above that it has.
    pub(crate) fn of(cx: &'c Context) -> Result<Self, Failure> {
        let given = |option: Opt| cx.optional(option.long).unwrap_or_default();
        Self::new(&Conditions {
            begin: given(BEGIN),
            end: given(END),
            tags: given(TAGS),
            sql: given(SQL),
            text: cx.verbatim(TEXT.long).unwrap_or_default(),
        })
    }

    /// The part that the broker checks. It takes only one expression.
    pub(crate) fn expression(&self) -> Expression<'_> {
        match self.sql {
            "" => Expression::Tags(&self.tags.text),
            sql => Expression::Sql(sql),
        }
    }

    /// Checks everything but the SQL expression.
    pub(crate) fn keeps(&self, message: &Delivery) -> bool {
        let stored = message.stored_ms();
        self.since_ms.is_none_or(|since| stored >= since)
            && self.until_ms.is_none_or(|until| stored < until)
            && self.tags.matches(message.tag())
            && (self.text.is_empty() || String::from_utf8_lossy(message.body()).contains(self.text))
    }

    /// The offsets of a queue between which the period lies.
    pub(crate) async fn offsets(
        &self,
        cx: &Context,
        queue: &MessageQueue,
    ) -> Result<(i64, i64), Failure> {
        let admin = &cx.admin;
        let (mut from, mut to) = (
            admin.min_offset(queue).await?,
            admin.max_offset(queue).await?,
        );
        // An older broker answers with the nearest message, and with any of those of one millisecond. So the range is a little wider.
        if let Some(since) = self.since_ms.filter(|since| *since > 0) {
            from = from.max(admin.search_offset(queue, since - 1).await?);
        }
        if let Some(until) = self.until_ms {
            to = to.min(admin.search_offset(queue, until).await?.saturating_add(1));
        }
        Ok((from, to))
    }

    /// Calls `each` with the selected messages between two offsets until it returns `Ok(false)`.
    pub(crate) async fn walk(
        &self,
        cx: &Context,
        queue: &MessageQueue,
        (from, to): (i64, i64),
        mut each: impl FnMut(Delivery) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let walk = Walk {
            queue,
            expression: self.expression(),
            group: TOOLS_CONSUMER_GROUP,
            span: Span::all(from, to),
        };
        walk.run(cx, |message| match self.keeps(&message) {
            true => each(message),
            false => Ok(true),
        })
        .await
    }
}
