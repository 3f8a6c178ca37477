//! Reads files of messages with one JSON object on each line, as `mqadmin topic consume` writes them.

use std::io::{BufRead, Cursor, Read};

use minimq_client::Message;
use minimq_common::user_text;
use minimq_ops::failure::{Failure, cannot};
use minimq_ops::output::text;
use minimq_ops::process;
use minimq_protocol::filter::verdicts::FILTER_FAILED_AT;
use minimq_protocol::message::crc::body_crc;
use minimq_protocol::message::dedup::{DEDUP_ID, DEDUP_MARK, id_hash};
use minimq_protocol::message::properties::{NAME_SEPARATOR, PAIR_SEPARATOR, name};
use minimq_protocol::message::timer::is_timer_property;
use minimq_protocol::message::{MessageView, RecordFields, RecordRef};
use serde_json::Value;

use super::send_pipeline::MessageOrigin;
use crate::views::formats::MAX_PLAIN_BODY_BYTES;

const MAX_LINE_BYTES: u64 = 64 << 20;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MessageSpec {
    pub(crate) topic: Option<String>,
    pub(crate) body: Vec<u8>,
    pub(crate) tags: Option<String>,
    pub(crate) keys: Vec<String>,
    pub(crate) properties: Vec<(String, String)>,
    pub(crate) delay_level: i32,
    pub(crate) flag: i32,
    pub(crate) queue_offset: i64,
    /// For an exported message: its id, and the queue that it came from.
    pub(crate) origin: MessageOrigin,
}

/// Fields in which `consume` describes how a message was stored. They are ignored when the message is sent again.
const IGNORED_FIELDS: &[&str] = &[
    "offsetId",
    "commitLogOffset",
    "reconsumeTimes",
    "stored",
    "bornHost",
    "storeHost",
    "sysFlag",
    "bodyLength",
    "size",
];

/// Properties that clients and brokers set themselves, in addition to [`name::RESERVED`].
const ALSO_RESERVED: &[&str] = &[
    name::TRAN_PREPARED_QUEUE_OFFSET,
    name::TRANSACTION_CHECK_TIMES,
    name::INNER_MULTI_DISPATCH,
    name::TRANSACTION_ID,
    FILTER_FAILED_AT,
];

pub(crate) fn is_reserved(name: &str) -> bool {
    name::RESERVED.contains(&name) || ALSO_RESERVED.contains(&name)
}

/// `-` means standard input.
fn open(path: &str) -> Result<Box<dyn Read>, Failure> {
    if path == "-" {
        return Ok(process::standard_input());
    }
    let file = std::fs::File::open(path).map_err(cannot("read", path))?;
    Ok(Box::new(file))
}

pub(crate) fn read_whole(path: &str, max_bytes: u64) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    open(path)?
        .take(max_bytes)
        .read_to_end(&mut bytes)
        .map_err(cannot("read", path))?;
    Ok(bytes)
}

/// Reads a file line by line, and skips blank lines.
pub(crate) struct Lines {
    input: Box<dyn BufRead>,
    number: u64,
}

impl Lines {
    pub(crate) fn open(path: &str) -> Result<Self, Failure> {
        let input = user_text::reader(open(path)?).map_err(cannot("read", path))?;
        Ok(Self { input, number: 0 })
    }

    /// The next line's number, and its content without the line ending.
    pub(crate) fn next(&mut self) -> Result<Option<(u64, Vec<u8>)>, Failure> {
        loop {
            self.number += 1;
            let mut line = Vec::new();
            let read = self
                .input
                .by_ref()
                .take(MAX_LINE_BYTES)
                .read_until(b'\n', &mut line)
                .map_err(|error| Failure::io("cannot read the next line", error))?;
            if read == 0 {
                return Ok(None);
            }
            let has_newline = line.pop_if(|last| *last == b'\n').is_some();
            if !has_newline && read as u64 == MAX_LINE_BYTES {
                return Err(Failure::Usage(format!(
                    "line {} has more than {MAX_LINE_BYTES} bytes",
                    self.number
                )));
            }
            line.pop_if(|last| *last == b'\r');
            // If the whole input is one line that contains carriage returns, treat them as line endings. Some
            // spreadsheets on Macs export such files.
            if !has_newline && self.number == 1 && line.contains(&b'\r') {
                let lines = line.split(|byte| *byte == b'\r').collect::<Vec<_>>();
                self.input = Box::new(Cursor::new(lines.join(&b'\n')));
                self.number = 0;
                continue;
            }
            if !line.trim_ascii().is_empty() {
                return Ok(Some((self.number, line)));
            }
        }
    }
}

impl MessageSpec {
    pub(crate) fn parse_json(line: &[u8]) -> Result<Self, String> {
        let line = std::str::from_utf8(line)
            .map_err(|_| "it is not UTF-8: save the file as UTF-8".to_owned())?;
        let value: Value = serde_json::from_str(line).map_err(|error| {
            let byte = error.column();
            format!("no JSON at byte {byte}; a message is one object on one line, as `jq -c '.[]'` makes of a list")
        })?;
        let object = value.as_object().ok_or("not a JSON object")?;
        let (mut spec, mut text_body, mut hex_body) = (Self::default(), None, None);
        for (field, value) in object {
            match field.as_str() {
                // `consume` writes null if there is no tag.
                _ if value.is_null() => {}
                "body" => text_body = Some(string_field(field, value)?.into_bytes()),
                "bodyHex" => {
                    let bytes = value.as_str().and_then(minimq_protocol::hex::decode);
                    hex_body = Some(bytes.ok_or("bodyHex is not hexadecimal")?);
                }
                "topic" => spec.topic = Some(string_field(field, value)?),
                "tags" | "tag" => {
                    spec.tags = Some(string_field(field, value)?).filter(|tag| !tag.is_empty());
                }
                "keys" | "key" => spec.keys = keys_field(field, value)?,
                "flag" => spec.flag = integer_field(field, value.as_i64())?,
                "queueId" => spec.origin.queue_id = Some(integer_field(field, value.as_i64())?),
                "id" => spec.origin.id = Some(string_field(field, value)?),
                "broker" => spec.origin.broker = Some(string_field(field, value)?),
                "born" => spec.origin.born_ms = Some(integer_field(field, value.as_i64())?),
                "queueOffset" => spec.queue_offset = integer_field(field, value.as_i64())?,
                "properties" => {
                    let properties = value.as_object().ok_or("properties must be an object")?;
                    for (name, value) in properties.iter().filter(|(_, value)| !value.is_null()) {
                        let value = value.as_str().map_or(value.to_string(), str::to_owned);
                        spec.add_property(name, value)?;
                    }
                }
                known if IGNORED_FIELDS.contains(&known) => {}
                _ => {
                    return Err(format!(
                        "there is no field {field}; a message has body or bodyHex, and may have tags, keys, \
                         properties, flag, topic"
                    ));
                }
            }
        }
        // The field `stored` marks a message that `consume` exported.
        if object.contains_key("stored") {
            spec.mark_as_copy();
        }
        spec.body = hex_body
            .or(text_body)
            .ok_or("it has neither body nor bodyHex")?;
        Ok(spec)
    }

    /// A copy of a stored message, with its id and its queue's id.
    pub(crate) fn of_record(record: &RecordRef<'_>) -> Result<Self, String> {
        let body = record.plain_body(MAX_PLAIN_BODY_BYTES);
        let mut spec = Self {
            body: body
                .map_err(|error| format!("its body cannot be unpacked: {error}"))?
                .into_owned(),
            flag: record.flag(),
            origin: MessageOrigin {
                id: record.unique_key().map(str::to_owned),
                born_ms: Some(record.born_timestamp()),
                broker: None,
                queue_id: Some(record.queue_id()),
            },
            ..Self::default()
        };
        for (name, value) in record.properties().iter() {
            spec.add_property(name, value.to_owned())?;
        }
        spec.mark_as_copy();
        Ok(spec)
    }

    fn mark_as_copy(&mut self) {
        // The delay has already passed, and a second one would let later messages overtake this one.
        self.delay_level = 0;
        self.properties
            .retain(|(name, _)| !is_timer_property(name) && name != DEDUP_MARK);
        // Stored messages may share a deduplication id, and are no repeats of each other. Mark the id as inherited,
        // also if the message was stored without a mark.
        let id = self.properties.iter().find(|(name, _)| name == DEDUP_ID);
        let mark = id.map(|(_, id)| (DEDUP_MARK.to_owned(), id_hash(id)));
        self.properties.extend(mark);
    }

    fn add_property(&mut self, name: &str, value: String) -> Result<(), String> {
        let separators = [NAME_SEPARATOR as char, PAIR_SEPARATOR as char];
        if name.contains(separators) || value.contains(separators) {
            return Err(format!("property {name} contains a property separator"));
        }
        match name {
            name::TAGS if self.tags.is_none() => self.tags = Some(value),
            name::KEYS if self.keys.is_empty() => self.keys = words(&value),
            name::DELAY => self.delay_level = integer_field(name, value.parse().ok())?,
            _ if is_reserved(name) => {}
            _ => self.properties.push((name.to_owned(), value)),
        }
        Ok(())
    }

    pub(crate) fn into_message(self, topic: &str) -> Message {
        let mut message = Message::new(topic, self.body)
            .flag(self.flag)
            .delay_level(self.delay_level);
        for key in self.keys {
            message = message.key(key);
        }
        if let Some(tag) = self.tags {
            message = message.tag(tag);
        }
        for (name, value) in self.properties {
            message = message.property(name, value);
        }
        message
    }

    /// Creates the record that a broker would store, for testing filters.
    pub(crate) fn to_record(&self, topic: &str) -> Result<MessageView, String> {
        let mut encoded_properties = Vec::new();
        let mut add = |name: &str, value: &str| {
            encoded_properties.extend(name.bytes().chain([NAME_SEPARATOR]));
            encoded_properties.extend(value.bytes().chain([PAIR_SEPARATOR]));
        };
        if let Some(tag) = &self.tags {
            add(name::TAGS, tag);
        }
        if !self.keys.is_empty() {
            add(name::KEYS, &self.keys.join(" "));
        }
        for (name, value) in &self.properties {
            add(name, value);
        }
        let now = text::now_ms();
        let host = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
        let record = RecordFields {
            topic: self.topic.as_deref().unwrap_or(topic),
            queue_id: self.origin.queue_id.unwrap_or(0),
            flag: self.flag,
            queue_offset: self.queue_offset,
            physical_offset: 0,
            sys_flag: 0,
            born_timestamp: now,
            born_host: host,
            store_timestamp: now,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body_crc: body_crc(&self.body),
            body: &self.body,
            properties: &encoded_properties,
            appended_properties: &[],
        };
        let bytes = record.encode().map_err(|error| error.to_string())?;
        MessageView::parse(bytes).map_err(|error| error.to_string())
    }
}

fn string_field(field: &str, value: &Value) -> Result<String, String> {
    let text = value.as_str().map(str::to_owned);
    text.ok_or_else(|| format!("{field} must be a string, in quotes"))
}

fn integer_field<T: TryFrom<i64>>(field: &str, value: Option<i64>) -> Result<T, String> {
    let number = value.and_then(|number| T::try_from(number).ok());
    number.ok_or_else(|| format!("{field} must be a whole number"))
}

fn keys_field(field: &str, value: &Value) -> Result<Vec<String>, String> {
    let keys = match value {
        Value::String(text) => Some(words(text)),
        Value::Array(keys) => keys
            .iter()
            .map(|key| key.as_str().map(str::to_owned))
            .collect(),
        _ => None,
    };
    keys.ok_or_else(|| format!("{field} must be a string or a list of strings"))
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_becomes_a_record_that_a_filter_can_read() {
        let line = concat!(
            r#"{"body":"hé","tags":"TagA","keys":["k1","k2"],"#,
            r#""properties":{"price":7,"UNIQ_KEY":"X"},"queueOffset":3}"#,
        );
        let read = MessageSpec::parse_json(line.as_bytes()).unwrap();
        let record = read.to_record("Orders").unwrap();
        assert_eq!(
            (record.topic(), record.tags(), record.keys()),
            ("Orders", Some("TagA"), Some("k1 k2"))
        );
        assert_eq!(record.properties().get("price"), Some("7"));
        assert_eq!(record.properties().get("UNIQ_KEY"), None);
        assert_eq!((record.body(), record.queue_offset()), ("hé".as_bytes(), 3));
    }

    #[test]
    fn lines_have_their_numbers_whatever_ends_them() {
        let folder = minimq_common::temporary::TemporaryFolder::new().unwrap();
        let path = folder.path().join("lines");
        for text in [
            "a\n\nb \n",
            "a\r\n \r\nb \r\n",
            "a\r\rb ",
            "\u{feff}a\n\nb ",
        ] {
            std::fs::write(&path, text).unwrap();
            let mut lines = Lines::open(path.to_str().unwrap()).unwrap();
            let mut next = || lines.next().unwrap();
            assert_eq!(next(), Some((1, b"a".to_vec())), "{text:?}");
            assert_eq!(next(), Some((3, b"b ".to_vec())), "{text:?}");
            assert_eq!(next(), None, "{text:?}");
        }
    }

    #[test]
    fn tag_and_key_mean_tags_and_keys() {
        for line in [
            r#"{"body":"x","tag":"A","key":"k1 k2"}"#,
            r#"{"body":"x","tags":"A","keys":["k1","k2"]}"#,
            r#"{"body":"x","properties":{"TAGS":"A","KEYS":"k1 k2"}}"#,
        ] {
            let read = MessageSpec::parse_json(line.as_bytes()).unwrap();
            assert_eq!(read.tags.as_deref(), Some("A"), "{line}");
            assert_eq!(read.keys, ["k1", "k2"], "{line}");
            assert!(read.properties.is_empty(), "{line}");
        }
    }

    #[test]
    fn lines_that_are_no_message_say_why() {
        for (line, why) in [
            ("nonsense", "no JSON at byte 2"),
            ("{", "one object on one line"),
            ("[1]", "not a JSON object"),
            (
                r#"{"body":"x","born":"today"}"#,
                "born must be a whole number",
            ),
            (r#"{"body":"x","id":7}"#, "id must be a string"),
            ("{}", "neither body nor bodyHex"),
            (r#"{"body":5}"#, "body must be a string"),
            (r#"{"body":"x","tagz":"A"}"#, "no field tagz"),
            (r#"{"body":"x","tags":["A"]}"#, "tags must be a string"),
            (
                r#"{"body":"x","keys":[1]}"#,
                "keys must be a string or a list",
            ),
            (r#"{"body":"x","flag":"7"}"#, "flag must be a whole number"),
            (
                r#"{"body":"x","flag":3000000000}"#,
                "flag must be a whole number",
            ),
            (
                r#"{"body":"x","properties":"a=b"}"#,
                "properties must be an object",
            ),
            (
                r#"{"body":"x","properties":{"DELAY":"soon"}}"#,
                "DELAY must be a whole number",
            ),
            (r#"{"bodyHex":"0g"}"#, "not hexadecimal"),
            (r#"{"bodyHex":"012"}"#, "not hexadecimal"),
            (
                "{\"body\":\"\",\"properties\":{\"a\":\"\\u0001\"}}",
                "separator",
            ),
        ] {
            let error = MessageSpec::parse_json(line.as_bytes()).unwrap_err();
            assert!(error.contains(why), "{line}: {error}");
        }
        let error = MessageSpec::parse_json(b"{\"body\":\"caf\xe9\"}").unwrap_err();
        assert!(error.contains("UTF-8"), "{error}");
        assert_eq!(
            MessageSpec::parse_json(br#"{"bodyHex":"00ff"}"#)
                .unwrap()
                .body,
            [0, 255]
        );
    }
}
