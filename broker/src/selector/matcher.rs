//! Decides which messages the store returns for a pull, by its tag or SQL filter. Corresponds to
//! `ExpressionMessageFilter` of RocketMQ 4.9.8, including the filtering of retry topics (`filterSupportRetry`).

use minimq_protocol::message::RecordRef;
use minimq_protocol::message::properties::name as property;
use minimq_protocol::name;
use minimq_store::MessageFilter;
use minimq_store::consume_queue::ExtUnit;

use super::pull_filter::PullFilter;
use super::registered::RegisteredFilters;
use super::stored_bits::StoredBits;

/// The message matcher of one pull: its filter, optionally sped up by stored bits.
#[derive(Debug)]
pub(crate) struct PullMatcher<'f> {
    filter: &'f PullFilter,
    bits: Option<StoredBits>,
    /// Set if the pull reads a retry topic: the registered filters, and the group that owns the retry topic.
    retry_filters: Option<(&'f RegisteredFilters, &'f str)>,
}

impl<'f> PullMatcher<'f> {
    /// Creates a matcher that uses only the filter.
    pub(crate) fn new(filter: &'f PullFilter) -> Self {
        Self {
            filter,
            bits: None,
            retry_filters: None,
        }
    }

    /// Also uses stored bits, if the filter is the one that the group has registered for the topic.
    #[must_use]
    pub(crate) fn with_bits(
        mut self,
        registered: &RegisteredFilters,
        topic: &str,
        group: &str,
    ) -> Self {
        self.bits = match self.filter {
            PullFilter::Sql(selector) => registered.stored_bits(topic, group, selector),
            PullFilter::All | PullFilter::Tags(_) => None,
        };
        self
    }

    /// If `topic` is a retry topic, tests each message with the filter that the group has registered for the message's
    /// original topic.
    #[must_use]
    pub(crate) fn with_retry(mut self, registered: &'f RegisteredFilters, topic: &'f str) -> Self {
        self.retry_filters = name::group_of_retry_topic(topic).map(|group| (registered, group));
        self
    }

    /// Whether the matcher's stored bits, if any, still belong to the group's registered filter. If not, a read may
    /// have skipped matching messages, and its result must be discarded.
    #[must_use]
    pub(crate) fn holds(&self, registered: &RegisteredFilters, topic: &str, group: &str) -> bool {
        let (Some(bits), PullFilter::Sql(selector)) = (&self.bits, self.filter) else {
            return true;
        };
        registered.stored_bits(topic, group, selector).as_ref() == Some(bits)
    }
}

impl MessageFilter for PullMatcher<'_> {
    fn matches_entry(&mut self, tags_code: Option<i64>, extension: Option<&ExtUnit>) -> bool {
        if let (Some(bits), Some(unit)) = (&self.bits, extension)
            && bits.rule_out(unit)
        {
            return false;
        }
        tags_code.is_none_or(|code| self.filter.may_match(code))
    }

    fn matches_all(&self) -> bool {
        matches!(self.filter, PullFilter::All) && self.retry_filters.is_none()
    }

    fn matches_record(&mut self, record: &[u8]) -> bool {
        let Some((registered, group)) = self.retry_filters else {
            return self.filter.matches_record(record);
        };
        let Ok(message) = RecordRef::parse_slice(record) else {
            return false;
        };
        let properties = message.properties();
        properties
            .get(property::RETRY_TOPIC)
            .and_then(|topic| registered.selector(topic, group))
            .is_none_or(|selector| selector.matches_properties(properties))
    }
}
