//! A consumer group's subscription to a topic, with its tag or SQL expression compiled into a filter.

use std::collections::BTreeSet;
use std::sync::Arc;

use minimq_common::byte_count::{ByteCount, Charge};
use minimq_protocol::body::SubscriptionData;
use minimq_protocol::code::response;
use minimq_protocol::filter::subscription::is_tag_type;
use minimq_protocol::message::hash::java_string_hash;
use minimq_protocol::message::properties::{Properties, name as property};
use minimq_sql::compiled_bytes;

use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::selector::{PullFilter, filter_of};

/// The estimated memory of a subscription or a group member, excluding its strings.
pub(super) const ENTRY_BYTES: usize = 512;

/// One group's subscription to one topic.
#[derive(Debug)]
pub struct Subscription {
    /// The subscription as the client sent it.
    pub data: SubscriptionData,
    /// The compiled filter. `None` if the expression does not compile.
    pub filter: Option<Arc<PullFilter>>,
    /// Counts this subscription's memory against `maxSubscriptionBytes` until it is dropped.
    pub(super) charge: Charge,
}

impl Subscription {
    /// Builds the filter from the expression text, because some clients compute their tag hash codes wrongly.
    pub(super) fn new(data: SubscriptionData, memory_in_use: &ByteCount) -> Self {
        let mut this = Self {
            charge: memory_in_use.charge(Self::bytes_for(&data)),
            data,
            filter: None,
        };
        this.filter = this.compile().ok().map(Arc::new);
        this
    }

    /// Estimates the memory of a compiled subscription for `data`.
    pub(super) fn bytes_for(data: &SubscriptionData) -> usize {
        let text = &data.sub_string;
        let filter_bytes = if is_tag_type(Some(&data.expression_type)) {
            text.len()
        } else {
            compiled_bytes(text)
        };
        let tag_bytes: usize = data
            .tags_set
            .iter()
            .map(|tag| 2 * size_of::<String>() + tag.len())
            .sum();
        ENTRY_BYTES
            + data.topic.len()
            + text.len()
            + filter_bytes
            + tag_bytes
            + size_of_val(&*data.code_set)
    }

    /// Compiles the filter of this subscription.
    ///
    /// # Errors
    /// The expression is invalid.
    pub fn compile(&self) -> Result<PullFilter, String> {
        filter_of(
            &self.data.sub_string,
            Some(&self.data.expression_type),
            self.data.class_filter_mode,
        )
    }

    /// Whether the subscription filters by tags, and not by SQL.
    pub fn is_tag(&self) -> bool {
        is_tag_type(Some(&self.data.expression_type))
    }

    pub(super) fn has_expression(&self, expression_type: Option<&str>, text: &str) -> bool {
        self.is_tag() == is_tag_type(expression_type) && self.data.sub_string == text
    }

    pub(super) fn has_expression_of(&self, data: &SubscriptionData) -> bool {
        self.data.class_filter_mode == data.class_filter_mode
            && self.has_expression(Some(&data.expression_type), &data.sub_string)
    }

    /// Whether the filters are the same, apart from spaces and the order of tags.
    pub(super) fn selects_like(&self, other: &Self) -> bool {
        use PullFilter::{All, Sql, Tags};
        std::ptr::eq(self, other)
            || self.has_expression_of(&other.data)
            || match (self.filter.as_deref(), other.filter.as_deref()) {
                (Some(All), Some(All)) => self.is_evaluated_here() && other.is_evaluated_here(),
                (Some(Tags(codes)), Some(Tags(other_codes))) => {
                    codes == other_codes
                        && BTreeSet::from_iter(self.tags()) == BTreeSet::from_iter(other.tags())
                }
                (Some(Sql(selector)), Some(Sql(other_selector))) => selector == other_selector,
                _ => false,
            }
    }

    /// False for an uploaded filter, and for an invalid expression.
    pub(super) fn is_evaluated_here(&self) -> bool {
        !self.data.class_filter_mode && self.filter.is_some()
    }

    /// Whether the broker passes every message to this subscriber.
    pub(super) fn takes_all(&self) -> bool {
        matches!(self.filter.as_deref(), Some(PullFilter::All))
    }

    /// Unlike a `PullFilter`, compares a tag itself, as the client will.
    pub(super) fn takes(&self, message: Properties<'_>) -> bool {
        match self.filter.as_deref() {
            None => false,
            Some(PullFilter::All) => true,
            Some(PullFilter::Sql(selector)) => selector.matches_properties(message),
            Some(by_hash @ PullFilter::Tags(_)) => message.get(property::TAGS).is_some_and(|tag| {
                by_hash.may_match(java_string_hash(tag).into()) && self.tags().any(|own| own == tag)
            }),
        }
    }

    fn tags(&self) -> impl Iterator<Item = &str> {
        let pieces = self.data.sub_string.split("||");
        pieces
            .map(|piece| piece.trim_matches(|character| character <= ' '))
            .filter(|tag| !tag.is_empty())
    }
}

pub(crate) fn check_expression_type(
    expression_type: &str,
    config: &BrokerConfig,
) -> Result<(), Refusal> {
    if is_tag_type(Some(expression_type)) || config.broker.enable_property_filter {
        Ok(())
    } else {
        Err(Refusal::error(format!(
            "The broker does not support consumer to filter message by {expression_type} (enablePropertyFilter=false)"
        )))
    }
}

/// Compiles the filter that a request carries. `class_filter` is set if the consumer filters at a filter server.
pub(crate) fn compile_request_filter(
    text: &str,
    expression_type: Option<&str>,
    class_filter: bool,
    config: &BrokerConfig,
) -> Result<Arc<PullFilter>, Refusal> {
    check_expression_type(expression_type.unwrap_or_default(), config)?;
    filter_of(text, expression_type, class_filter)
        .map(Arc::new)
        .map_err(|why| {
            let remark = format!("parse the consumer's subscription failed: {why}");
            Refusal::new(response::SUBSCRIPTION_PARSE_FAILED, remark)
        })
}
