//! A message to append to the commit log, and the work that is done before the append lock is taken: validation, record
//! length and body checksum.

use std::net::SocketAddr;
use std::sync::LazyLock;

use memchr::memmem::Finder;
use minimq_protocol::message::crc::BodyHash;
use minimq_protocol::message::properties::{
    MAX_PROPERTIES_LEN, Properties, PropertiesBuf, joined_len, name,
};
use minimq_protocol::message::{BLANK_LEN, MAX_TOPIC_LEN, RecordFields};

use crate::damage::is_torn;
use crate::error::AppendError;
use crate::offset::{PhysicalOffset, QueueOffset};
use crate::recent_records::PropertiesDigest;

static SEAL_PROPERTY_FINDER: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(name::SEAL));

/// A message to append. Topic, queue, flags and properties must be final; the broker has already handled delays and
/// transactions.
#[derive(Clone, Copy, Debug)]
pub struct AppendMessage<'a> {
    /// Topic it is stored under, 1 to 127 bytes.
    pub topic: &'a str,
    pub queue_id: i32,
    /// The producer's own flag.
    pub flag: i32,
    /// `sysFlag`. The store sets the bits for IPv6 hosts. A record with the transaction bits *prepared* or *rollback*
    /// gets queue offset 0 and no entry in the queue.
    pub sys_flag: i32,
    /// The producer's clock, ms.
    pub born_timestamp: i64,
    pub born_host: SocketAddr,
    pub store_host: SocketAddr,
    /// Failed deliveries so far.
    pub reconsume_times: i32,
    /// In a committed message, the log offset of its half message. The broker's other copies, op messages and journal
    /// records keep their encoded origin here. Otherwise 0.
    pub prepared_transaction_offset: i64,
    pub body: &'a [u8],
    /// Properties text. The store removes `__CRC32#` from it, and adds its own.
    pub properties: &'a [u8],
    /// More properties, which are stored after `properties`. In a batch, these are the properties of the whole request.
    pub appended_properties: &'a [u8],
    /// Whether this message belongs to the same client batch as the previous one. The messages of a batch are stored in
    /// one file, one after the other, with the same store time and consecutive queue offsets. If one is refused, all
    /// are.
    pub joins_previous: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendResult {
    pub physical_offset: PhysicalOffset,
    pub queue_offset: QueueOffset,
    pub size: i32,
    /// The broker's clock when it was stored, ms.
    pub store_timestamp: i64,
}

impl AppendResult {
    /// The first byte after the record. A flush or a slave must reach it to have the whole record.
    #[must_use]
    pub fn end(&self) -> PhysicalOffset {
        self.physical_offset.plus(i64::from(self.size))
    }
}

pub type AppendOutcome = Result<AppendResult, AppendError>;

#[derive(Debug, Default)]
pub(crate) struct PreparedMessage {
    /// Length of the record; 0 if the message was refused.
    pub(crate) len: usize,
    /// The part of `len` that the seal takes.
    pub(crate) checksum_len: usize,
    pub(crate) body_hash: BodyHash,
    /// The properties to store instead of the message's own, if the message still has another record's seal.
    pub(crate) cleaned_properties: Option<PropertiesBuf>,
    /// What the dispatcher needs from the properties, so that it need not parse the record. `None` if the message was
    /// refused, or if the dispatcher has to parse the record anyway (delayed messages).
    pub(crate) digest: Option<PropertiesDigest>,
    pub(crate) refused: Option<AppendError>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) max_message_size: usize,
    pub(crate) file_size: usize,
}

impl AppendMessage<'_> {
    pub(crate) fn prepare(&self, limits: Limits) -> PreparedMessage {
        let cleaned_properties = self.properties_without_seal();
        let message = self.with_properties(cleaned_properties.as_ref());
        match message.validated_len(limits) {
            Err(refused) => PreparedMessage {
                refused: Some(refused),
                ..PreparedMessage::default()
            },
            Ok(len) => {
                // The body CRC does not affect lengths, so 0 stands in for it. The seal must leave room for the file's
                // end mark.
                let checksum_len = message.fields(0).seal_len(limits.file_size - BLANK_LEN);
                PreparedMessage {
                    len: len + checksum_len,
                    checksum_len,
                    body_hash: BodyHash::of(self.body),
                    digest: PropertiesDigest::of(
                        message.topic,
                        message.properties,
                        message.appended_properties,
                    ),
                    cleaned_properties,
                    refused: None,
                }
            }
        }
    }

    /// Returns the properties without the seal. A message arrives with a seal if an application has consumed the
    /// message, and sends it on. Returns `None` if there is no seal. Invalid properties also give `None`, so that
    /// `validated_len` sees them unchanged and refuses the message.
    fn properties_without_seal(&self) -> Option<PropertiesBuf> {
        let texts = [self.properties, self.appended_properties];
        let has_seal = texts
            .iter()
            .any(|text| SEAL_PROPERTY_FINDER.find(text).is_some());
        if !has_seal || texts.into_iter().any(is_torn) {
            return None;
        }
        let mut cleaned_properties = PropertiesBuf::new();
        for text in texts {
            // Iterating over properties skips the seal.
            cleaned_properties.extend(Properties::from_bytes(text), |_| true);
        }
        Some(cleaned_properties)
    }

    pub(crate) fn with_properties<'m>(
        &'m self,
        replacement: Option<&'m PropertiesBuf>,
    ) -> AppendMessage<'m> {
        replacement.map_or(*self, |replacement| AppendMessage {
            properties: replacement.as_str().as_bytes(),
            appended_properties: &[],
            ..*self
        })
    }

    /// Returns the length of the record without the seal.
    fn validated_len(&self, limits: Limits) -> Result<usize, AppendError> {
        let (body_len, topic_len) = (self.body.len(), self.topic.len());
        if body_len > limits.max_message_size {
            return Err(AppendError::BodyTooLong {
                len: body_len,
                max: limits.max_message_size,
            });
        }
        if topic_len == 0
            || topic_len > MAX_TOPIC_LEN
            || memchr::memchr(0, self.topic.as_bytes()).is_some()
        {
            return Err(AppendError::TopicIllegal { len: topic_len });
        }
        let properties_len = joined_len(self.properties, self.appended_properties);
        if properties_len > MAX_PROPERTIES_LEN {
            return Err(AppendError::PropertiesTooLong {
                len: properties_len,
            });
        }
        // Recovery would mistake a record with such properties for a half-written one.
        if is_torn(self.properties)
            || (!self.appended_properties.is_empty() && is_torn(self.appended_properties))
        {
            let reason = "not UTF-8, or zero bytes at the border or in a row, as in a torn record";
            return Err(AppendError::PropertiesIllegal { reason });
        }
        let len = self.fields(0).encoded_len();
        if len + BLANK_LEN > limits.file_size {
            return Err(AppendError::LargerThanFile {
                len: len as u64,
                file_size: limits.file_size as u64,
            });
        }
        Ok(len)
    }

    /// Offsets and store time are set later, under the lock.
    pub(crate) fn fields(&self, body_crc: i32) -> RecordFields<'_> {
        RecordFields {
            topic: self.topic,
            queue_id: self.queue_id,
            flag: self.flag,
            queue_offset: 0,
            physical_offset: 0,
            sys_flag: self.sys_flag,
            born_timestamp: self.born_timestamp,
            born_host: self.born_host,
            store_timestamp: 0,
            store_host: self.store_host,
            reconsume_times: self.reconsume_times,
            prepared_transaction_offset: self.prepared_transaction_offset,
            body_crc,
            body: self.body,
            properties: self.properties,
            appended_properties: self.appended_properties,
        }
    }
}
