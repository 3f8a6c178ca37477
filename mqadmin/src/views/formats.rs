//! Output formats of messages, their bodies, and `key : value` lines.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::str::FromStr;

use minimq_client::Delivery;
use minimq_ops::options::values::WrongValue;
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
pub(crate) use minimq_ops::queries::body_text::{body_text, to_hex};
use minimq_ops::wording;
use minimq_protocol::MessageView;
use serde_json::{Value, json};

/// The limit for unpacking the body of a record that is read from a file.
pub(crate) const MAX_PLAIN_BODY_BYTES: usize = 64 << 20;

pub(crate) fn message_json(message: &Delivery) -> Value {
    record_json(
        message.record(),
        &message.queue().broker_name,
        message.body(),
    )
}

/// `plain_body` is the record's body after decompression.
pub(crate) fn record_json(
    record: &MessageView<impl AsRef<[u8]>>,
    broker: &str,
    plain_body: &[u8],
) -> Value {
    let body = String::from_utf8_lossy(plain_body);
    // A body that is not UTF-8 is included as hex too, so that `mqadmin topic produce` can recreate the message.
    let is_invalid_utf8 = matches!(body, Cow::Owned(_));
    let hex = is_invalid_utf8.then(|| to_hex(plain_body));
    let properties: BTreeMap<&str, &str> = record.properties().iter().collect();
    let offset_id = record.message_id().to_string();
    let words = record.keys().unwrap_or_default().split(' ');
    let keys: Vec<&str> = words.filter(|key| !key.is_empty()).collect();
    let mut json = json!({
        "id": record.unique_key().unwrap_or(&offset_id), "offsetId": offset_id, "topic": record.topic(),
        "broker": broker, "queueId": record.queue_id(), "queueOffset": record.queue_offset(),
        "commitLogOffset": record.physical_offset(), "tags": record.tags(),
        "keys": keys, "reconsumeTimes": record.reconsume_times(),
        "born": record.born_timestamp(), "stored": record.store_timestamp(), "bornHost": record.born_host().to_string(),
        "storeHost": record.store_host().to_string(), "sysFlag": record.sys_flag(), "flag": record.flag(),
        "properties": properties, "bodyLength": plain_body.len(), "body": body,
    });
    if let Some(hex) = hex {
        json["bodyHex"] = hex.into();
    }
    json
}

/// Adds a message's fields to `report`, with the labels of Apache RocketMQ's mqadmin. Unlike that tool, prints the body
/// instead of writing it to a file.
pub(crate) fn describe(report: Report, message: &Delivery, body: String) -> Report {
    let properties: Vec<String> = message
        .properties()
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let keys: Vec<&str> = message.keys().collect();
    let record = message.record();
    let rows = [
        ("OffsetID:", message.offset_id()),
        ("Topic:", record.topic().to_owned()),
        ("Tags:", format!("[{}]", message.tag().unwrap_or_default())),
        ("Keys:", format!("[{}]", keys.join(" "))),
        ("Queue ID:", record.queue_id().to_string()),
        ("Queue Offset:", message.queue_offset().to_string()),
        ("CommitLog Offset:", record.physical_offset().to_string()),
        ("Reconsume Times:", record.reconsume_times().to_string()),
        ("Born Timestamp:", text::time(message.born_ms())),
        ("Store Timestamp:", text::time(message.stored_ms())),
        ("Born Host:", message.born_host().to_string()),
        ("Store Host:", record.store_host().to_string()),
        ("System Flag:", record.sys_flag().to_string()),
        ("Properties:", format!("{{{}}}", properties.join(", "))),
        ("Message Body:", body),
    ];
    report.lines(rows.map(|(label, value)| {
        if value.is_empty() {
            label.to_owned()
        } else {
            format!("{label:<20} {value}")
        }
    }))
}

pub(crate) fn message_line(message: &Delivery, with_body: bool) -> String {
    Charset::Utf8.line(message, with_body)
}

pub(crate) fn parse_json_or_null(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap_or_default()
}

pub(crate) fn key_lines(values: &BTreeMap<String, String>) -> impl Iterator<Item = String> + '_ {
    values
        .iter()
        .map(|(key, value)| format!("{key:<32}: {value}"))
}

#[derive(Clone, Copy)]
pub(crate) enum Charset {
    Utf8,
    Latin1,
    Hex,
}

impl FromStr for Charset {
    type Err = WrongValue;

    fn from_str(text: &str) -> Result<Self, WrongValue> {
        match text.trim().to_ascii_lowercase().as_str() {
            "utf-8" | "utf8" | "us-ascii" | "ascii" => Ok(Self::Utf8),
            "iso-8859-1" | "latin1" => Ok(Self::Latin1),
            "hex" => Ok(Self::Hex),
            _ => Err(WrongValue::new(text, "UTF-8, ISO-8859-1 or hex")),
        }
    }
}

impl Charset {
    pub(crate) fn decode(self, body: &[u8]) -> String {
        match self {
            Self::Utf8 => body_text(body).into_owned(),
            Self::Latin1 => body.iter().copied().map(char::from).collect(),
            Self::Hex => to_hex(body),
        }
    }

    /// As [`message_line`], with the body in this character set.
    pub(crate) fn line(self, message: &Delivery, with_body: bool) -> String {
        self.line_with_broker(&message.queue().broker_name, message, with_body)
    }

    /// As [`line`](Self::line), but the caller supplies the broker name. A message carries that name only if it was
    /// pulled, not if it was looked up.
    pub(crate) fn line_with_broker(
        self,
        broker: &str,
        message: &Delivery,
        with_body: bool,
    ) -> String {
        if with_body && wording::is_plain() {
            self.plain_line(broker, message)
        } else {
            self.rocketmq_style_line(broker, message, with_body)
        }
    }

    fn plain_line(self, broker: &str, message: &Delivery) -> String {
        let mut details = Vec::from_iter(message.tag().map(|tag| format!("tag {tag}")));
        details.extend(message.keys().map(|key| format!("key {key}")));
        details.extend([
            text::time_or_na(message.stored_ms()),
            format!(
                "{broker}/{}@{}",
                message.record().queue_id(),
                message.queue_offset()
            ),
            message.id(),
        ]);
        format!("{}  [{}]", self.decode(message.body()), details.join(", "))
    }

    pub(crate) fn rocketmq_style_line(
        self,
        broker: &str,
        message: &Delivery,
        with_body: bool,
    ) -> String {
        let printed_body = if with_body {
            self.decode(message.body())
        } else {
            "NOT PRINT BODY".to_owned()
        };
        format!(
            "MSGID: {} broker={broker} queueId={} queueOffset={} tags={} keys={} stored={} BODY: {printed_body}",
            message.id(),
            message.record().queue_id(),
            message.queue_offset(),
            message.tag().unwrap_or_default(),
            message.keys().collect::<Vec<_>>().join(" "),
            text::time(message.stored_ms()),
        )
    }
}
