//! Messages for unit tests, on targets other than WebAssembly.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::RefCell;

use crate::{
    BORN_HOST, CLASS_NAME, Error, GROUP, KEYS, Level, MESSAGE_ID, OFFSET_MESSAGE_ID, STORE_HOST,
    TAGS, TOPIC, Texts,
};

/// A message for a unit test. Start with [`Message::new`] and add what the filter reads.
#[derive(Debug, Default)]
pub struct Message {
    topic: String,
    group: String,
    class_name: String,
    properties: Vec<(String, String)>,
    parameters: BTreeMap<String, String>,
    body: Vec<u8>,
    numbers: [i64; 13],
    logged: RefCell<Vec<(Level, String)>>,
    pub(crate) texts: Texts,
}

impl Message {
    /// A message of a topic, without properties and body.
    pub fn new(topic: &str) -> Self {
        Self {
            topic: topic.to_string(),
            ..Self::default()
        }
    }

    /// Adds a property. `TAGS`, `KEYS` and `UNIQ_KEY` set the message's tags, keys and id.
    #[must_use]
    pub fn with_property(mut self, name: &str, value: &str) -> Self {
        self.properties.push((name.to_string(), value.to_string()));
        self
    }

    /// Sets a parameter of the filter.
    #[must_use]
    pub fn with_parameter(mut self, name: &str, value: &str) -> Self {
        self.parameters.insert(name.to_string(), value.to_string());
        self
    }

    /// Sets the body, as if stored uncompressed.
    #[must_use]
    pub fn with_body(mut self, body: impl AsRef<[u8]>) -> Self {
        self.body = body.as_ref().to_vec();
        self
    }

    /// Sets the consumer group.
    #[must_use]
    pub fn with_group(mut self, group: &str) -> Self {
        self.group = group.to_string();
        self
    }

    /// Sets the class name of the subscription.
    #[must_use]
    pub fn with_class_name(mut self, name: &str) -> Self {
        self.class_name = name.to_string();
        self
    }

    /// Sets the numeric field that `which` selects (0 queue id, 1 queue offset, 2 physical offset, 3 born ms, 4 stored
    /// ms, 5 flag, 6 sys flag, 7 reconsume times, 10 body CRC, 11 prepared offset, 12 record size).
    ///
    /// # Panics
    /// If `which` is greater than 12.
    #[must_use]
    pub fn with_number(mut self, which: usize, value: i64) -> Self {
        self.numbers[which] = value;
        self
    }

    /// The lines the filter has logged.
    pub fn logged(&self) -> Vec<(Level, String)> {
        self.logged.borrow().clone()
    }

    /// If there are several with this name, the last one counts.
    pub(crate) fn property_text(&self, name: &str) -> Option<String> {
        self.properties
            .iter()
            .rev()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.clone())
    }

    /// A property as a whole number.
    pub fn property_i64(&self, name: &str) -> Result<i64, Error> {
        parsed(self.property_text(name))
    }

    /// A property as a number.
    pub fn property_f64(&self, name: &str) -> Result<f64, Error> {
        parsed(self.property_text(name))
    }

    pub(crate) fn parameter_text(&self, name: &str) -> Option<String> {
        self.parameters.get(name).cloned()
    }

    /// A parameter as a whole number.
    pub fn parameter_i64(&self, name: &str) -> Result<i64, Error> {
        parsed(self.parameter_text(name))
    }

    /// A parameter as a number.
    pub fn parameter_f64(&self, name: &str) -> Result<f64, Error> {
        parsed(self.parameter_text(name))
    }

    pub(crate) fn property_name(&self, index: i32) -> Option<String> {
        self.properties
            .get(index as usize)
            .map(|(name, _)| name.clone())
    }

    pub(crate) fn text(&self, which: i32) -> Result<String, Error> {
        // The store host 127.0.0.1:10911 and the physical offset, in hexadecimal.
        let offset_id = || {
            let physical_offset = self.numbers[2];
            Ok(format!(
                "{:0>16}{:016X}",
                "7F00000100002A9F", physical_offset
            ))
        };
        match which {
            TOPIC => Ok(self.topic.clone()),
            GROUP => Ok(self.group.clone()),
            CLASS_NAME => Ok(self.class_name.clone()),
            TAGS => self.property_text("TAGS").ok_or(Error::Absent),
            KEYS => self.property_text("KEYS").ok_or(Error::Absent),
            MESSAGE_ID => self.property_text("UNIQ_KEY").map_or_else(offset_id, Ok),
            OFFSET_MESSAGE_ID => offset_id(),
            BORN_HOST | STORE_HOST => Ok("127.0.0.1:10911".to_string()),
            _ => Err(Error::Unsupported),
        }
    }

    pub(crate) fn number(&self, which: i32) -> Result<i64, Error> {
        match which {
            // The body's length, decompressed and as stored.
            8 | 9 => Ok(self.body.len() as i64),
            _ => self
                .numbers
                .get(which as usize)
                .copied()
                .ok_or(Error::Unsupported),
        }
    }

    /// Copies the body, starting at byte `from`, into `out`. Returns the number of copied bytes.
    pub fn read_body(&self, from: usize, out: &mut [u8]) -> Result<usize, Error> {
        let rest = self.body.get(from..).unwrap_or_default();
        let length = rest.len().min(out.len());
        out[..length].copy_from_slice(&rest[..length]);
        Ok(length)
    }

    /// Keeps the line; [`Message::logged`] returns it.
    pub fn log(&self, level: Level, line: &str) {
        self.logged.borrow_mut().push((level, line.to_string()));
    }
}

/// There is no server to tell: a test gets the error itself from the filter function.
pub(crate) fn report_error(_text: &str) {}

fn parsed<T: core::str::FromStr>(text: Option<String>) -> Result<T, Error> {
    let text = text.ok_or(Error::Absent)?;
    text.trim().parse().map_err(|_| Error::NotANumber)
}
