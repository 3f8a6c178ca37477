//! Reads the trace of a message: who sent it, who consumed it, and how long that took. Clients publish such events as
//! text records, batched into "trace messages" on a trace topic (`TraceDataEncoder` of RocketMQ 4.9.8).

use std::collections::BTreeMap;

use super::{Admin, MessageLookup};
use crate::error::Result;
use crate::observing::trace::{FIELD_SEPARATOR, RECORD_SEPARATOR, write_record};
use crate::system::clock::now_ms;

/// Maximum number of records read from one trace message.
const MAX_RECORDS: usize = 100_000;
/// Maximum number of trace messages requested from each broker.
const MAX_TRACE_MESSAGES: i32 = 64;

/// The trace of one send of a message.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct SendTrace {
    /// Producer group.
    pub group: String,
    /// Topic.
    pub topic: String,
    /// The message's tag, or the text `null` if it has none.
    pub tags: String,
    /// The message's keys, or the text `null` if it has none.
    pub keys: String,
    /// Address of the producer, if the trace contains it.
    pub client_host: String,
    /// Address of the broker it was stored at.
    pub store_host: String,
    /// When it was sent, in ms since 1970.
    pub time: i64,
    /// How long it took, ms.
    pub cost_ms: i64,
    /// Whether it was stored.
    pub success: bool,
}

impl SendTrace {
    /// Encodes this send as a trace record. `id` is the message's unique id, and `offset_id` the id that the broker
    /// assigned.
    pub fn record(&self, id: &str, offset_id: &str, body_length: usize) -> String {
        let fields: [&dyn std::fmt::Display; 14] = [
            &"Pub",
            &self.time,
            &"DefaultRegion",
            &self.group,
            &self.topic,
            &id,
            &self.tags,
            &self.keys,
            &self.store_host,
            &body_length,
            &self.cost_ms,
            // The message type; 0 is a normal message.
            &0,
            &offset_id,
            &self.success,
        ];
        let mut text = String::new();
        write_record(&mut text, &fields);
        text
    }
}

/// The trace of one delivery of a message to a handler.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ConsumeTrace {
    /// Consumer group.
    pub group: String,
    /// Address of the consumer, if the trace contains it.
    pub client_host: String,
    /// When it began, in ms since 1970.
    pub time: i64,
    /// How long it took in ms. `None` if no end was recorded.
    pub cost_ms: Option<i64>,
    /// Whether the handler succeeded.
    pub success: bool,
    /// The number of earlier failed deliveries.
    pub retries: i32,
}

/// The trace of one message.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct MessageTrace {
    /// The message's sends. There are several if the send was repeated.
    pub sends: Vec<SendTrace>,
    /// The message's deliveries to handlers, sorted by time.
    pub consumptions: Vec<ConsumeTrace>,
}

impl Admin {
    /// Reads the trace of the message with this unique id from the trace topic.
    pub async fn message_trace(&self, trace_topic: &str, id: &str) -> Result<MessageTrace> {
        let found = self
            .messages_by_key(MessageLookup {
                topic: trace_topic,
                key: id,
                max: MAX_TRACE_MESSAGES,
                begin_ms: 0,
                end_ms: now_ms(),
            })
            .await?;
        let bodies_with_hosts = found.iter().map(|message| {
            let body = String::from_utf8_lossy(message.body()).into_owned();
            (body, message.born_host().ip().to_string())
        });
        Ok(read_traces(bodies_with_hosts, id))
    }
}

/// Reads the trace of one message from the bodies of trace messages. Each body comes with the host that sent it.
pub fn read_traces(bodies: impl IntoIterator<Item = (String, String)>, id: &str) -> MessageTrace {
    let mut trace = MessageTrace::default();
    // The start and the end of a consumption are two records. These maps pair them by their *request id*.
    let mut started: BTreeMap<String, ConsumeTrace> = BTreeMap::new();
    let mut ended: BTreeMap<String, (i64, bool)> = BTreeMap::new();
    for (body, host) in bodies {
        for record in body.split(RECORD_SEPARATOR).take(MAX_RECORDS) {
            let fields: Vec<&str> = record.split(FIELD_SEPARATOR).collect();
            let text = |index: usize| fields.get(index).copied().unwrap_or_default();
            let number = |index: usize| text(index).parse::<i64>().unwrap_or(0);
            // Records have positional fields. Field 0 is the kind: `Pub` is a send, and `SubBefore` and `SubAfter` are
            // the start and end of a handler call.
            match text(0) {
                "Pub" if text(5) == id => {
                    // Field 13 is the success flag. It is not always the last field, because later RocketMQ versions
                    // append others.
                    let success = text(13) != "false";
                    trace.sends.push(SendTrace {
                        group: text(3).to_owned(),
                        topic: text(4).to_owned(),
                        tags: text(6).to_owned(),
                        keys: text(7).to_owned(),
                        client_host: host.clone(),
                        store_host: text(8).to_owned(),
                        time: number(1),
                        cost_ms: number(10),
                        success,
                    });
                }
                "SubBefore" if text(5) == id => {
                    // Field 4 is the request id.
                    started.insert(
                        text(4).to_owned(),
                        ConsumeTrace {
                            group: text(3).to_owned(),
                            client_host: host.clone(),
                            time: number(1),
                            cost_ms: None,
                            success: false,
                            retries: i32::try_from(number(6)).unwrap_or(0),
                        },
                    );
                }
                "SubAfter" if text(2) == id => {
                    // Fields 1, 3 and 4 are the request id, the duration in ms and the success flag.
                    ended.insert(text(1).to_owned(), (number(3), text(4) == "true"));
                }
                _ => {}
            }
        }
    }
    for (request_id, (cost_ms, success)) in ended {
        if let Some(consumption) = started.get_mut(&request_id) {
            (consumption.cost_ms, consumption.success) = (Some(cost_ms), success);
        }
    }
    trace.consumptions = started.into_values().collect();
    trace
        .consumptions
        .sort_by(|a, b| (a.time, &a.group).cmp(&(b.time, &b.group)));
    trace.sends.sort_by_key(|send| send.time);
    trace
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn begin_and_end_of_a_consumption_are_joined_and_other_messages_are_left_out() {
        let publish = [
            "Pub",
            "100",
            "R",
            "PG",
            "T",
            "ID1",
            "TagA",
            "k1",
            "127.0.0.1:10911",
            "5",
            "7",
            "0",
            "OFF",
            "true",
        ];
        let before = ["SubBefore", "200", "R", "CG", "REQ", "ID1", "2", "k1"];
        let after = [
            "SubAfter", "REQ", "ID1", "9", "true", "k1", "0", "210", "CG",
        ];
        let other_message = [
            "Pub", "100", "R", "PG", "T", "ID2", "null", "null", "b:1", "5", "7", "0", "OFF",
            "true",
        ];
        let never_ended = ["SubBefore", "300", "R", "CG2", "REQ2", "ID1", "0", "k1"];
        let body = |records: &[&[&str]]| -> String {
            records
                .iter()
                .map(|fields| format!("{}\u{2}", fields.join("\u{1}")))
                .collect()
        };
        let trace = read_traces(
            [
                (body(&[&publish, &other_message]), "10.0.0.1".to_owned()),
                (body(&[&after]), "10.0.0.2".to_owned()),
                (body(&[&before, &never_ended]), "10.0.0.2".to_owned()),
            ],
            "ID1",
        );
        assert_eq!(trace.sends.len(), 1);
        let send = trace.sends.first().unwrap();
        assert_eq!(
            (
                send.group.as_str(),
                send.cost_ms,
                send.success,
                send.client_host.as_str()
            ),
            ("PG", 7, true, "10.0.0.1")
        );
        let consumptions: Vec<_> = trace
            .consumptions
            .iter()
            .map(|consumption| {
                (
                    consumption.group.as_str(),
                    consumption.cost_ms,
                    consumption.success,
                    consumption.retries,
                )
            })
            .collect();
        assert_eq!(
            consumptions,
            [("CG", Some(9), true, 2), ("CG2", None, false, 0)]
        );
        let written = send.record("ID1", "OFF", 5);
        let again = read_traces([(written, "10.0.0.1".to_owned())], "ID1");
        assert_eq!(again.sends, trace.sends);
        assert_eq!(
            read_traces([("\u{2}\u{1}junk".to_owned(), String::new())], "x"),
            MessageTrace::default()
        );
    }
}
