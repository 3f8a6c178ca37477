//! Admin requests that find a message by key across a broker's topics, and test whether a group's filter lets it
//! through. Only mini-MQ brokers support them.

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::report::locate::{LocateQuery, Location, Locations};

use super::Admin;
use crate::error::{Error, Result};
use crate::message::delivery::Delivery;

/// What a group's attached filter does with one message.
#[derive(Debug)]
pub struct FilterTrial {
    /// Whether the filter lets the message through. `None` if that is not certain.
    pub is_delivered: Option<bool>,
    /// The filter's name or expression, if it fails on the message and thereby blocks the queue.
    pub blocking_filter: Option<String>,
}

impl Admin {
    /// Returns the locations of the messages that match `query` at the broker `addr`.
    pub async fn locate_at(
        &self,
        addr: &str,
        topic: Option<&str>,
        query: &LocateQuery,
    ) -> Result<Locations> {
        let mut request = Command::request(request::LOCATE_MESSAGES).with_body(query.to_wire());
        if let Some(topic) = topic {
            request = request.with_ext("topic", topic);
        }
        self.fetch_with_long_timeout(addr, request, Locations::from_json)
            .await
    }

    /// Takes the raw message record out of `location`, a search result from the broker at `addr`, and decodes it.
    pub fn take_message(&self, addr: &str, location: &mut Location) -> Result<Delivery> {
        let record = location
            .take_record()
            .ok_or_else(|| Error::bad_answer(addr, "a record is malformed"))?;
        // The message's queue and that queue's minimum and maximum offsets are unknown here.
        Delivery::new(&self.core.settings, record, None, 0, 0)
            .map_err(|error| Error::bad_answer(addr, error))
    }

    /// Runs a group's attached filter on a message. `None` if the group has no filter, or a request fails.
    pub async fn try_attached_filter(
        &self,
        addr: &str,
        group: &str,
        message: &Delivery,
    ) -> Option<FilterTrial> {
        let attached = self.attached_filter(addr, group, message.record().topic());
        let attachment = attached.await.ok()??.attachment;
        let verdict = self.try_filter(addr, &attachment, message).await.ok()?;
        Some(FilterTrial {
            is_delivered: verdict.is_delivered,
            blocking_filter: verdict.blocks_queue.then(|| attachment.filter()),
        })
    }
}
