//! A consumer group's subscription to a topic, with its tag or SQL expression compiled into a filter.

use std::sync::Arc;

use minimq_common::internal::{ByteCount, Charge};
use minimq_protocol::body::SubscriptionData;
use minimq_protocol::code::response;
use minimq_protocol::subscription::is_tag_type;

use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::selector::sql::compiled_bytes;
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
