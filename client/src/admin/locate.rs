//! Finds the messages with a key in all topics of a broker. Only brokers of mini-MQ know this request.

use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::internal::locate::{LocateQuery, Location, Locations};

use super::Admin;
use crate::Delivery;
use crate::error::{Error, Result};

/// Where one broker has the messages with a key (31009).
pub async fn locate_at(
    admin: &Admin,
    addr: &str,
    topic: Option<&str>,
    query: &LocateQuery,
) -> Result<Locations> {
    let mut request = Command::request(request::LOCATE_MESSAGES).with_body(query.to_wire());
    if let Some(topic) = topic {
        request = request.with_ext("topic", topic);
    }
    admin.fetch_long(addr, request, Locations::from_json).await
}

/// Takes the message out of a location that the broker at `addr` has sent.
pub fn take_message(admin: &Admin, addr: &str, location: &mut Location) -> Result<Delivery> {
    let record = location
        .take_record()
        .ok_or_else(|| Error::bad_answer(addr, "a record is malformed"))?;
    Delivery::new(&admin.core.settings, record, None, 0, 0)
        .map_err(|error| Error::bad_answer(addr, error))
}

/// Whether a group's attached filter lets a message through. `None` if that is not certain.
pub async fn passes_filter(
    admin: &Admin,
    addr: &str,
    group: &str,
    message: &Delivery,
) -> Option<bool> {
    let attached = admin.attached_filter(addr, group, message.record().topic());
    let attachment = attached.await.ok()??.attachment;
    let verdict = admin.try_filter(addr, &attachment, message).await;
    verdict.ok()?.is_delivered
}
