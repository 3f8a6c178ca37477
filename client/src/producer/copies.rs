//! Sends messages that keep their ids and born times, as an import needs. Those for one queue go in large batches.

use bytes::BytesMut;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::response;
use minimq_protocol::message::batch::{BATCH_RECORD_OVERHEAD, BatchRecord};
use minimq_protocol::message::properties::{PropertiesBuf, name as property};

use super::open_batches::BatchResult;
use super::shared::ProducerState;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::message::outgoing::{Outgoing, SendTarget};
use crate::receipt::SendReceipt;
use crate::system::clock::now_ms;

/// A message that may have been stored before.
#[derive(Debug, Clone)]
pub struct MessageCopy {
    /// Its content.
    pub message: Message,
    /// If `None`, it gets a new id.
    pub id: Option<String>,
    /// If `None`, the time of the send.
    pub born_ms: Option<i64>,
}

impl MessageCopy {
    fn encode(&self, shared: &ProducerState) -> Result<Outgoing> {
        // Commas are excluded because they separate the ids of a batch.
        let is_allowed_in_id = |byte: u8| byte.is_ascii_graphic() && byte != b',';
        let message = self.message.clone();
        let mut outgoing = match &self.id {
            Some(id) if id.is_empty() || !id.bytes().all(is_allowed_in_id) => {
                return Err(Error::invalid(
                    "id",
                    format!("{id:?} is no id of a message"),
                ));
            }
            Some(id) => Outgoing::with_key(shared, message, id.clone())?,
            None => Outgoing::single(shared, message)?,
        };
        outgoing.born_ms = self.born_ms;
        Ok(outgoing)
    }
}

/// Sends `first`, and as many of `rest` as can share its request. Returns a result for each of these messages.
pub(super) async fn send(
    shared: &ProducerState,
    queue: Option<&MessageQueue>,
    first: &MessageCopy,
    rest: &[MessageCopy],
) -> Result<Vec<Result<SendReceipt>>> {
    let outgoing = first.encode(shared)?;
    let Some(queue) = queue else {
        return Ok(vec![shared.send(&outgoing, SendTarget::Any).await]);
    };
    let queue = shared.resolve_queue(queue, &outgoing)?;
    let mut members = vec![shared.compress_off_thread(outgoing).await];
    if first.message.may_be_batched()
        && !rest.is_empty()
        && let Some(max_bytes) = shared
            .large_batch_limit(&queue, shared.settings.timeout)
            .await
    {
        add_members(shared, &mut members, rest, max_bytes).await;
    }
    loop {
        let target = SendTarget::Queue(&queue);
        let sent = match &members[..] {
            [only] => shared.send(only, target).await,
            _ => shared.send(&merge(&members)?, target).await,
        };
        let is_illegal = |error: &Error| {
            error.code() == Some(response::MESSAGE_ILLEGAL) && !error.may_be_stored()
        };
        if members.len() == 1 || !sent.as_ref().is_err_and(is_illegal) {
            let sent = BatchResult::new(sent, members.len());
            return Ok(Vec::from_iter(
                (0..members.len()).map(|index| sent.of_message(index)),
            ));
        }
        // A broker refuses a whole batch for one wrong message, which must fail alone.
        members.truncate(members.len() / 2);
    }
}

/// Stops at the first copy that cannot join. If that one is invalid, a later call reports it.
async fn add_members(
    shared: &ProducerState,
    members: &mut Vec<Outgoing>,
    copies: &[MessageCopy],
    max_bytes: usize,
) {
    let mut bytes = members.iter().map(record_len).sum::<usize>();
    for copy in copies
        .iter()
        .take_while(|copy| copy.message.may_be_batched())
    {
        let fits = |next: &Outgoing| {
            next.topic == members[0].topic && bytes + record_len(next) <= max_bytes
        };
        let Some(next) = copy.encode(shared).ok().filter(fits) else {
            return;
        };
        // A batch has one flag word, so its bodies are all compressed, or none is.
        let next = shared.compress_off_thread(next).await;
        if next.sys_flag != members[0].sys_flag {
            return;
        }
        bytes += record_len(&next);
        members.push(next);
    }
}

fn record_len(member: &Outgoing) -> usize {
    BATCH_RECORD_OVERHEAD + member.body.len() + member.properties.as_str().len()
}

fn merge(members: &[Outgoing]) -> Result<Outgoing> {
    let mut records = BytesMut::with_capacity(members.iter().map(record_len).sum());
    let mut properties = PropertiesBuf::new();
    for member in members {
        // A broker removes `WAIT` from a single message, but would store it with a member of a batch.
        properties.clear();
        for (name, value) in member.properties.properties().iter() {
            if name != property::WAIT {
                properties.push(name, value);
            }
        }
        let record = BatchRecord {
            flag: member.flag,
            body: &member.body,
            properties: properties.as_str().as_bytes(),
        };
        record
            .encode(&mut records)
            .map_err(|error| Error::Message {
                topic: member.topic.clone(),
                reason: error.to_string(),
            })?;
    }
    let now = now_ms();
    let ids = Vec::from_iter(members.iter().map(|member| &*member.unique_keys));
    let born_times = Vec::from_iter(
        members
            .iter()
            .map(|member| member.born_ms.unwrap_or(now).to_string()),
    );
    Ok(Outgoing {
        sys_flag: members[0].sys_flag,
        born_times: Some(born_times.join(",")),
        ..Outgoing::from_records(members[0].topic.clone(), records.freeze(), ids.join(","))
    })
}
