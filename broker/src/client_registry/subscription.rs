//! A subscription ready for use.

use std::sync::Arc;

use minimq_protocol::body::SubscriptionData;
use minimq_protocol::subscription::is_tag_type;

use crate::filter::{PullFilter, filter_of};

/// One group's subscription of one topic.
#[derive(Debug)]
pub struct Subscription {
    /// As the client sent it.
    pub data: SubscriptionData,
    /// What it lets pass; `None`: its expression does not compile.
    pub filter: Option<Arc<PullFilter>>,
}

impl Subscription {
    /// Makes a client's subscription ready. Codes are computed here: some clients send wrong ones.
    pub fn new(data: SubscriptionData) -> Self {
        let mut this = Self { data, filter: None };
        this.filter = this.compile().ok().map(Arc::new);
        this
    }

    /// Compiles the filter of this subscription.
    ///
    /// # Errors
    /// Why its expression is invalid.
    pub fn compile(&self) -> Result<PullFilter, String> {
        filter_of(
            &self.data.sub_string,
            Some(&self.data.expression_type),
            self.data.class_filter_mode,
        )
    }

    /// Whether it is one of tags.
    pub fn is_tag(&self) -> bool {
        is_tag_type(Some(&self.data.expression_type))
    }
}
