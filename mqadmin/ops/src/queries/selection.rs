//! The filter of `mqadmin`'s message searches. Brokers evaluate its SQL expression, and all other conditions are
//! checked here.

use std::cell::{Cell, RefCell};

use clap::Args;
use minimq_client::admin::Expression;
use minimq_client::{Delivery, MessageQueue};
use minimq_protocol::filter::subscription::TagExpression;

use super::reading::QueueScan;
use super::where_filter::{WhereEvaluator, WhereFilter};
use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::period::{Period, TimeRange};
use crate::options::values::FreeText;
use crate::output::text;

/// Conditions for what a message contains.
#[derive(Args)]
pub struct Content {
    /// Only these tags, such as TagA || TagB
    #[arg(short = 's', long = "subExpression", default_value = "*")]
    pub tags: String,
    /// An SQL92 filter on properties; the broker must allow SQL filters
    #[arg(long)]
    pub sql: Option<String>,
    /// A filter on the JSON body and properties, such as "$.total > 100"
    #[arg(long = "where")]
    pub condition: Option<WhereFilter>,
    /// Only bodies that contain this text (case-sensitive)
    #[arg(long)]
    pub text: Option<FreeText>,
}

/// Conditions that must all hold.
pub struct Selection {
    pub since_ms: Option<i64>,
    pub until_ms: Option<i64>,
    tags: TagExpression,
    sql: Option<String>,
    text: String,
    where_filter: Option<WhereEvaluator>,
    has_warned_of_mismatches: Cell<bool>,
    unreadable: RefCell<Option<Unreadable>>,
}

/// The messages whose bodies the where expression could not read.
struct Unreadable {
    count: u64,
    /// The id of the first such message, and the error.
    first_error: String,
}

impl Selection {
    pub fn new(period: &Period, content: &Content) -> Result<Self, Failure> {
        if let (Some(begin), Some(end)) = (&period.begin, &period.end)
            && begin.ms >= end.ms
        {
            return Err(Failure::Usage(format!(
                "the period from \"{}\" to \"{}\" is empty: its beginning must be before its end",
                begin.text, end.text
            )));
        }
        let tags = TagExpression::parse(Some(&content.tags)).map_err(|_| {
            Failure::Usage(format!(
                "\"{}\" names no tag: write TagA || TagB, or * for all",
                content.tags
            ))
        })?;
        let TimeRange { begin_ms, end_ms } = period.range();
        Ok(Self {
            since_ms: begin_ms,
            until_ms: end_ms,
            tags,
            sql: content.sql.clone(),
            where_filter: content.condition.as_ref().map(WhereFilter::new_evaluator),
            has_warned_of_mismatches: Cell::new(false),
            unreadable: RefCell::default(),
            text: content.text.as_deref().unwrap_or_default().to_owned(),
        })
    }

    /// A broker accepts only one filter, so it gets the SQL expression if there is one, and otherwise the tags.
    pub fn broker_filter(&self) -> Expression<'_> {
        match &self.sql {
            None => Expression::Tags(&self.tags.text),
            Some(sql) => Expression::Sql(sql),
        }
    }

    /// Checks everything but the SQL expression.
    pub fn matches(&self, message: &Delivery) -> bool {
        let stored = message.stored_ms();
        self.since_ms.is_none_or(|since| stored >= since)
            && self.until_ms.is_none_or(|until| stored < until)
            && self.tags.matches(message.tag())
            && (self.text.is_empty()
                || String::from_utf8_lossy(message.body()).contains(&self.text))
            && self.matches_where_filter(message)
    }

    fn matches_where_filter(&self, message: &Delivery) -> bool {
        let Some(condition) = &self.where_filter else {
            return true;
        };
        condition.keeps(message.record()).unwrap_or_else(|error| {
            let first_unreadable = || Unreadable {
                count: 0,
                first_error: format!("{}: {error}", message.id()),
            };
            self.unreadable
                .borrow_mut()
                .get_or_insert_with(first_unreadable)
                .count += 1;
            false
        })
    }

    /// A warning about bodies that the `--where` expression could not read, or values that it could not compare.
    pub fn take_warning(&self) -> Option<String> {
        let mut warnings = Vec::from_iter(self.take_unreadable_warning());
        let mismatches = self.where_filter.as_ref()?.warnings();
        // Warn only once of values that could not be compared, because the `tail` command calls this after every batch.
        if !mismatches.is_empty() && !self.has_warned_of_mismatches.replace(true) {
            warnings.extend(mismatches);
        }
        (!warnings.is_empty()).then(|| warnings.join("; "))
    }

    /// A warning if messages were skipped since the last call, because the `--where` expression could not read them.
    fn take_unreadable_warning(&self) -> Option<String> {
        let Unreadable { count, first_error } = self.unreadable.take()?;
        Some(format!(
            "left out {} that the expression cannot read, first {}",
            text::count(count, "message"),
            text::one_line(&first_error, usize::MAX)
        ))
    }

    /// The offset range `(from, to)` of a queue that covers the selected store times.
    pub async fn offset_range(
        &self,
        cx: &Context,
        queue: &MessageQueue,
    ) -> Result<(i64, i64), Failure> {
        let admin = &cx.admin;
        let (mut from, mut to) = (
            admin.min_offset(queue).await?,
            admin.max_offset(queue).await?,
        );
        // Widen the range a little, because an older broker's search by time is inexact. It returns the nearest
        // message, and any one of several stored in the same millisecond. `matches` drops the surplus.
        if let Some(since) = self.since_ms.filter(|since| *since > 0) {
            from = from.max(admin.search_offset(queue, since - 1).await?);
        }
        if let Some(until) = self.until_ms {
            to = to.min(admin.search_offset(queue, until).await?.saturating_add(1));
        }
        Ok((from, to))
    }

    /// Calls `each` with the selected messages between two offsets until it returns `Ok(false)`.
    pub async fn scan(
        &self,
        cx: &Context,
        queue: &MessageQueue,
        (from, to): (i64, i64),
        mut each: impl FnMut(Delivery) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let mut scan = QueueScan::new(queue, from, to);
        scan.expression = self.broker_filter();
        scan.run(cx, |message| match self.matches(&message) {
            true => each(message),
            false => Ok(true),
        })
        .await
    }
}
