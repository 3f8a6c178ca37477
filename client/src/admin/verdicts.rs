//! Determines whether a group's attached filter keeps a given message. Brokers do not store past results, so the broker
//! is asked to run the filter again.

use minimq_protocol::body::FilterAttachment;
use minimq_protocol::code::response;
use minimq_protocol::filter::on_error::OnError;
use minimq_protocol::filter::verdicts::{DRY_RUN, FAILURE, KEPT};
use minimq_protocol::message::properties::name::RETRY_TOPIC;
use minimq_protocol::name::RETRY_PREFIX;

use super::Admin;
use super::consumption::BrokerSetLookup;
use super::deployed::attachment_request;
use crate::error::Result;
use crate::message::delivery::Delivery;

pub(super) struct FilterVerdict {
    /// `None` if the result is not certain.
    pub(super) is_delivered: Option<bool>,
    /// Whether the filter fails on the message, and is set to stop the queue at a failure.
    pub(super) blocks_queue: bool,
    pub(super) explanation: String,
}

impl FilterVerdict {
    fn uncertain(explanation: String) -> Self {
        Self {
            is_delivered: None,
            blocks_queue: false,
            explanation,
        }
    }
}

impl Admin {
    /// `None` if the group has no filter for the message. A failed request gives an uncertain verdict.
    pub(super) async fn filter_verdict(
        &self,
        message: &Delivery,
        set: &BrokerSetLookup,
        group: &str,
    ) -> Option<FilterVerdict> {
        match self.find_and_try_filter(message, set, group).await {
            Ok(verdict) => verdict,
            Err(error) if error.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED) => None,
            Err(error) => Some(FilterVerdict::uncertain(format!(
                "cannot tell whether a filter drops the message: {error}"
            ))),
        }
    }

    async fn find_and_try_filter(
        &self,
        message: &Delivery,
        set: &BrokerSetLookup,
        group: &str,
    ) -> Result<Option<FilterVerdict>> {
        let record = message.record();
        // Filters are attached to the original topic, which a retried message names in a property.
        let topic = record
            .properties()
            .get(RETRY_TOPIC)
            .filter(|_| record.topic().starts_with(RETRY_PREFIX))
            .unwrap_or(record.topic());
        let set = set.clone()?;
        let Some(addr) = set
            .as_ref()
            .and_then(|set| set.broker_addrs.values().next())
        else {
            return Ok(None);
        };
        let Some(attached) = self.attached_filter(addr, group, topic).await? else {
            return Ok(None);
        };
        self.try_filter(addr, &attached.attachment, message)
            .await
            .map(Some)
    }

    /// The field `DRY_RUN` makes the broker run the filter on the message in the request's body.
    pub(super) async fn try_filter(
        &self,
        addr: &str,
        attachment: &FilterAttachment,
        message: &Delivery,
    ) -> Result<FilterVerdict> {
        let request = attachment_request(&attachment.group, &attachment.topic)
            .with_ext(DRY_RUN, "true")
            .with_body(message.record().clone().into_raw());
        let answer = self.call(addr, request).await?;
        let policy = &*attachment.on_error;
        let on_error = OnError::parse(policy);
        let blocks_queue = on_error == OnError::Fail && answer.ext.get(FAILURE).is_some();
        let (is_delivered, action) = match (answer.ext.get(KEPT), answer.ext.get(FAILURE)) {
            (Some("true"), _) => (Some(true), "keeps the message".to_owned()),
            (Some(_), _) => (Some(false), "drops the message".to_owned()),
            (None, Some(why)) => (
                match on_error {
                    OnError::Pass => Some(true),
                    OnError::Drop => Some(false),
                    OnError::Fail | OnError::DeadLetter => None,
                },
                format!("fails on the message, and its policy is {policy}: {why}"),
            ),
            (None, None) => (
                None,
                "may drop the message; the broker is too old to tell".to_owned(),
            ),
        };
        let explanation = format!("the group's filter {} {action}", attachment.filter());
        if attachment.attached_timestamp > message.stored_ms() {
            let verdict = FilterVerdict::uncertain(format!(
                "{explanation}. It was attached after the message was stored, so the group may have passed the message \
                 before"
            ));
            return Ok(FilterVerdict {
                blocks_queue,
                ..verdict
            });
        }
        Ok(FilterVerdict {
            is_delivered,
            blocks_queue,
            explanation,
        })
    }
}
