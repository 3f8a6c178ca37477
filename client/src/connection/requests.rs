//! Handles the requests that brokers send to this client.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::body::{GetConsumerStatusBody, ResetOffsetBody};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    ConsumeMessageDirectlyResultRequest, GetConsumerRunningInfoRequest, GetConsumerStatusRequest,
    NotifyConsumerIdsChangedRequest, ReplyMessageRequest, ResetOffsetRequest, SEEK_TIME_FIELD,
};
use minimq_protocol::message::properties::{Properties, PropertiesBuf, name};
use minimq_protocol::message::{MessageView, RecordFields, crc};
use minimq_remoting::{Answers, CloseReason, Connection, ServerRequests};

use crate::connection::core::Core;
use crate::error::Error;
use crate::message::delivery::Delivery;
use crate::system::clock::now_ms;

#[derive(Default)]
pub(crate) struct BrokerRequests {
    core: OnceLock<Weak<Core>>,
}

impl BrokerRequests {
    /// The `Core` is created after this handler, so it cannot be passed at construction.
    pub(crate) fn set_core(&self, core: &Arc<Core>) {
        let _ = self.core.set(Arc::downgrade(core));
    }

    fn core(&self) -> Option<Arc<Core>> {
        self.core.get()?.upgrade()
    }
}

impl ServerRequests for BrokerRequests {
    fn request(&self, command: Command, answers: &mut Answers<'_>) {
        let Some(core) = self.core() else {
            answers.refuse(
                command.id(),
                response::SYSTEM_ERROR,
                "the client is shutting down",
            );
            return;
        };
        if let Err(reason) = handle(&core, &command, answers) {
            answers.refuse(command.id(), response::SYSTEM_ERROR, &reason);
        }
    }

    /// A broker removes a client when its connection closes, so a new connection needs a heartbeat.
    fn opened(&self, _connection: &Connection) {
        if let Some(core) = self.core()
            && !(core.consumers.is_empty() && core.producers.is_empty())
        {
            core.request_heartbeat();
        }
    }

    fn closed(&self, connection: &Connection, reason: &CloseReason) {
        match reason {
            CloseReason::Silent { .. } => {
                tracing::warn!(peer = %connection.peer(), %reason, "reconnecting")
            }
            _ => tracing::debug!(peer = %connection.peer(), %reason, "connection ended"),
        }
    }
}

/// The text of an error becomes the remark of the refusal.
fn handle(core: &Arc<Core>, command: &Command, answers: &mut Answers<'_>) -> Result<(), String> {
    match command.code {
        request::NOTIFY_CONSUMER_IDS_CHANGED => {
            let header: NotifyConsumerIdsChangedRequest = header(command)?;
            if let Some(consumer) = core.consumers.get(header.consumer_group) {
                consumer.request_rebalance();
            }
            answers.answer(
                command.id(),
                Command::response_to(command, response::SUCCESS),
            );
        }
        request::CHECK_TRANSACTION_STATE => {
            // The broker's address is unknown if the connection has ended. The broker then repeats the check on the
            // next connection.
            if let Some(broker) = core.remoting.address_of(answers.connection()) {
                check_transaction(core, command, &broker);
            }
        }
        request::RESET_CONSUMER_CLIENT_OFFSET => {
            let header: ResetOffsetRequest = header(command)?;
            let body =
                ResetOffsetBody::from_json(&command.body).map_err(|error| error.to_string())?;
            let consumer = core
                .consumers
                .get(header.group)
                .map(|entry| entry.value().clone());
            if let Some(consumer) = consumer {
                let chosen_ms = command
                    .ext
                    .get(SEEK_TIME_FIELD)
                    .and_then(|time| time.parse().ok());
                let seek =
                    consumer.reset_offsets(header.topic.to_owned(), body.offset_table, chosen_ms);
                let (connection, group) = (answers.connection().clone(), header.group.to_owned());
                tokio::spawn(seek_unless_late(
                    connection,
                    group,
                    core.settings.request_timeout,
                    seek,
                ));
            }
            answers.answer(
                command.id(),
                Command::response_to(command, response::SUCCESS),
            );
        }
        request::GET_CONSUMER_STATUS_FROM_CLIENT => {
            let header: GetConsumerStatusRequest = header(command)?;
            let body = GetConsumerStatusBody {
                message_queue_table: core
                    .consumers
                    .get(header.group)
                    .map(|consumer| consumer.offsets(header.topic))
                    .unwrap_or_default(),
                consumer_table: BTreeMap::new(),
            };
            answer_body(command, body.to_wire(), answers);
        }
        request::GET_CONSUMER_RUNNING_INFO => {
            let header: GetConsumerRunningInfoRequest = header(command)?;
            let consumer = core
                .consumers
                .get(header.consumer_group)
                .ok_or_else(|| no_such_group(header.consumer_group))?;
            let mut info = consumer.running_info();
            if header.jstack_enable {
                info.jstack =
                    Some("this client runs tasks, not threads: it has no thread stacks".to_owned());
            }
            answer_body(command, info.to_wire(), answers);
        }
        request::CONSUME_MESSAGE_DIRECTLY => consume_directly(core, command, answers)?,
        request::PUSH_REPLY_MESSAGE_TO_CLIENT => {
            handle_reply(core, command)?;
            answers.answer(
                command.id(),
                Command::response_to(command, response::SUCCESS),
            );
        }
        _ => answers.unknown_code(command),
    }
    Ok(())
}

/// A process that has stood still reads what a broker wrote long ago. If that connection has ended since, the group may
/// have been moved again, so the notice counts only if the broker still answers on the same connection.
async fn seek_unless_late(
    connection: Connection,
    group: String,
    timeout: Duration,
    seek: impl Future<Output = ()>,
) {
    let probe =
        Command::request(request::GET_CONSUMER_LIST_BY_GROUP).with_ext("consumerGroup", &group);
    match connection.call(probe, timeout).await {
        // A refusal will do as well.
        Ok(_) => seek.await,
        Err(error) => {
            tracing::warn!(group, %error, "the notice of a seek has come too late, and is ignored")
        }
    }
}

fn header<'a, H: minimq_protocol::Header<'a>>(command: &'a Command) -> Result<H, String> {
    command.header().map_err(|error| error.to_string())
}

fn no_such_group(group: &str) -> String {
    format!("The Consumer Group <{group}> not exist in the consumer")
}

fn answer_body(command: &Command, body: Vec<u8>, answers: &mut Answers<'_>) {
    let answer = Command::response_to(command, response::SUCCESS).with_body(body);
    answers.answer(command.id(), answer);
}

fn check_transaction(core: &Arc<Core>, command: &Command, peer: &str) {
    let message = match MessageView::parse(command.body.clone()) {
        Ok(message) => message,
        Err(error) => {
            tracing::warn!(%peer, %error, "a transaction check carries no message");
            return;
        }
    };
    let properties = message.properties();
    let group = properties.get(name::PGROUP).unwrap_or_default();
    match core.producers.get(group).map(|entry| entry.value().clone()) {
        Some(producer) => producer.check_transaction(peer.to_string(), command.clone()),
        None => {
            tracing::warn!(%peer, %group, "a transaction check is for a producer group that is not here")
        }
    }
}

fn consume_directly(
    core: &Arc<Core>,
    command: &Command,
    answers: &mut Answers<'_>,
) -> Result<(), String> {
    let header: ConsumeMessageDirectlyResultRequest = header(command)?;
    let message = MessageView::parse(command.body.clone()).map_err(|error| error.to_string())?;
    let consumer = core
        .consumers
        .get(header.consumer_group)
        .map(|entry| entry.value().clone())
        .ok_or_else(|| no_such_group(header.consumer_group))?;
    let consumption = consumer.consume_directly(message, header.broker_name.map(str::to_owned));
    let id = command.id();
    let responder = answers.later(id);
    tokio::spawn(async move {
        match consumption.await {
            Some(result) => {
                responder
                    .respond(Command::response(id, response::SUCCESS).with_body(result.to_wire()));
            }
            None => responder.refuse(
                response::SYSTEM_ERROR,
                "this consumer has no handler: it is polled",
            ),
        }
    });
    Ok(())
}

/// Passes a consumer's reply to the waiting `Producer::request`.
fn handle_reply(core: &Arc<Core>, command: &Command) -> Result<(), String> {
    let header: ReplyMessageRequest = header(command)?;
    let mut properties = PropertiesBuf::new();
    properties.push_text(header.properties.unwrap_or_default());
    properties.push(name::ARRIVE_TIME, &now_ms().to_string());
    let Some(correlation) = Properties::new(properties.as_str())
        .get(name::CORRELATION_ID)
        .map(str::to_owned)
    else {
        return Err(format!(
            "a reply without the property {}",
            name::CORRELATION_ID
        ));
    };
    let Some((_, reply_sender)) = core.replies.remove(&correlation) else {
        tracing::debug!(%correlation, "nobody waits for this reply any more");
        return Ok(());
    };
    // A `Delivery` needs a stored record, so encode one from the reply's header, with zeros for the offsets.
    let unspecified = SocketAddr::from(([0, 0, 0, 0], 0));
    // Java prints addresses with a leading `/`.
    let host = |text: &str| text.trim_start_matches('/').parse().unwrap_or(unspecified);
    let record = RecordFields {
        topic: header.topic,
        queue_id: header.queue_id,
        flag: header.flag,
        queue_offset: 0,
        physical_offset: 0,
        sys_flag: header.sys_flag,
        born_timestamp: header.born_timestamp,
        born_host: host(header.born_host),
        store_timestamp: header.store_timestamp,
        store_host: host(header.store_host),
        reconsume_times: header.reconsume_times.unwrap_or(0),
        prepared_transaction_offset: 0,
        body_crc: crc::body_crc(&command.body),
        body: &command.body,
        properties: properties.as_str().as_bytes(),
        appended_properties: &[],
    };
    let record: Bytes = record.encode().map_err(|error| error.to_string())?;
    let view = MessageView::parse(record).map_err(|error| error.to_string())?;
    let (queue, min_offset, max_offset) = (None, 0, 0);
    let reply = Delivery::new(&core.settings, view, queue, min_offset, max_offset)
        .map_err(|error| error.to_string());
    // A decoding error goes both to the waiting caller and to the broker.
    let decode_result = reply.as_ref().map(drop).map_err(String::clone);
    // The caller may have stopped waiting.
    let _ = reply_sender.send(reply.map_err(|error| Error::bad_answer(header.store_host, error)));
    decode_result
}
