//! The record of a stored message, which is the same on the wire and on disk (`MessageDecoder` of RocketMQ 4.9.8).
//!
//! [`MessageView`] reads a record in place, in [`Bytes`] or in a slice ([`RecordRef`]). [`RecordFields`] writes a
//! record. The messages of a batch have another form: [`crate::message::batch`].
//!
//! A record has up to two checksums: RocketMQ's CRC of the body, and the seal that a mini-MQ broker appends.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;

use crate::message::id::OffsetId;
use crate::message::properties::Properties;

pub mod batch;
mod check;
mod checksum;
pub mod compression;
pub mod crc;
pub mod dedup;
pub mod delay_level;
mod encode;
pub mod group;
pub mod hash;
pub mod id;
mod layout;
pub mod properties;
pub mod sys_flag;
pub mod timer;
pub mod unique_key;

pub use check::{Damage, Verdict, VerifyBody, check};
pub use checksum::SEAL_LEN;
pub use encode::{EncodeError, RecordFields};
pub use layout::*;

/// A record that was checked once, so that reading its fields cannot fail.
///
/// The topic is valid UTF-8, and the ports are valid. The checksums and the properties are not checked: see
/// `check` and [`Properties`].
#[derive(Clone)]
pub struct MessageView<B = Bytes> {
    raw: B,
    layout: Layout,
}

/// A record in borrowed memory.
pub type RecordRef<'a> = MessageView<&'a [u8]>;

impl MessageView<Bytes> {
    /// Reads the record at the start of `raw`. Ignores what follows.
    pub fn parse(mut raw: Bytes) -> Result<Self, MessageError> {
        let layout = Layout::of_message(&raw)?;
        raw.truncate(layout.size());
        Ok(Self { raw, layout })
    }

    /// The record's bytes.
    #[must_use]
    pub fn into_raw(self) -> Bytes {
        self.raw
    }

    /// The body as stored, sharing the record's memory.
    #[must_use]
    pub fn body_bytes(&self) -> Bytes {
        let range = self.layout.body();
        // Parsing has verified that `raw` holds the whole record, so the `else` branch is never taken.
        if range.end <= self.raw.len() {
            self.raw.slice(range)
        } else {
            Bytes::new()
        }
    }
}

impl<'a> RecordRef<'a> {
    /// Reads the record at the start of `raw`. Ignores what follows.
    pub fn parse_slice(raw: &'a [u8]) -> Result<Self, MessageError> {
        let layout = Layout::of_message(raw)?;
        Ok(Self {
            raw: raw.get(..layout.size()).unwrap_or_default(),
            layout,
        })
    }
}

impl<B: AsRef<[u8]>> MessageView<B> {
    fn bytes(&self) -> &[u8] {
        self.raw.as_ref()
    }

    /// The record's bytes.
    #[must_use]
    pub fn raw(&self) -> &[u8] {
        self.bytes()
    }

    /// The record's length in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.layout.size()
    }

    /// `MAGIC_V1` or `MAGIC_V2`.
    #[must_use]
    pub fn magic(&self) -> i32 {
        read_i32(self.bytes(), MAGIC_AT)
    }

    /// The checksum of the stored body, as written in the record. See `crc`.
    #[must_use]
    pub fn body_crc(&self) -> i32 {
        read_i32(self.bytes(), BODY_CRC_AT)
    }

    /// Queue of the topic.
    #[must_use]
    pub fn queue_id(&self) -> i32 {
        read_i32(self.bytes(), QUEUE_ID_AT)
    }

    /// A number that the producing application may set for its own use.
    #[must_use]
    pub fn flag(&self) -> i32 {
        read_i32(self.bytes(), FLAG_AT)
    }

    /// Position in the queue, in messages.
    #[must_use]
    pub fn queue_offset(&self) -> i64 {
        read_i64(self.bytes(), QUEUE_OFFSET_AT)
    }

    /// Position in the commit log, in bytes.
    #[must_use]
    pub fn physical_offset(&self) -> i64 {
        read_i64(self.bytes(), PHYSICAL_OFFSET_AT)
    }

    /// The system flags: compression, transaction state and address families. See `sys_flag::message`.
    #[must_use]
    pub fn sys_flag(&self) -> i32 {
        read_i32(self.bytes(), SYS_FLAG_AT)
    }

    /// When the producer created the message, ms since 1970.
    #[must_use]
    pub fn born_timestamp(&self) -> i64 {
        read_i64(self.bytes(), BORN_TIMESTAMP_AT)
    }

    /// Address of the producer.
    #[must_use]
    pub fn born_host(&self) -> SocketAddr {
        self.read_address(BORN_HOST_AT, sys_flag::message::BORN_HOST_V6)
    }

    /// When the broker stored the message, ms since 1970.
    #[must_use]
    pub fn store_timestamp(&self) -> i64 {
        read_i64(self.bytes(), store_timestamp_at(self.sys_flag()))
    }

    /// Address of the broker that stored the message.
    #[must_use]
    pub fn store_host(&self) -> SocketAddr {
        self.read_address(
            store_host_at(self.sys_flag()),
            sys_flag::message::STORE_HOST_V6,
        )
    }

    /// Failed deliveries so far.
    #[must_use]
    pub fn reconsume_times(&self) -> i32 {
        read_i32(self.bytes(), reconsume_times_at(self.sys_flag()))
    }

    /// The failed deliveries that count against the retry limit of a group that reads this record. A dead letter has
    /// none: its count tells why it became one.
    #[must_use]
    pub fn attempts_used(&self) -> i32 {
        match self.reconsume_times() {
            1.. if self.topic().starts_with(crate::name::DLQ_PREFIX) => 0,
            failures => failures,
        }
    }

    /// For a commit or rollback record: the commit-log offset of the transaction's half message.
    #[must_use]
    pub fn prepared_transaction_offset(&self) -> i64 {
        read_i64(
            self.bytes(),
            prepared_transaction_offset_at(self.sys_flag()),
        )
    }

    /// The body as stored: compressed if `sys_flag` says so.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        self.bytes().get(self.layout.body()).unwrap_or_default()
    }

    /// The topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        // Parsing has validated the UTF-8, but skipping this second validation would need `unsafe`.
        std::str::from_utf8(self.bytes().get(self.layout.topic()).unwrap_or_default())
            .unwrap_or_default()
    }

    /// The properties text, without the seal at its end.
    #[must_use]
    pub fn properties(&self) -> Properties<'_> {
        Properties::from_bytes(checksum::strip_checksum(self.stored_properties()))
    }

    /// The properties text as stored, including the seal at its end.
    #[must_use]
    pub fn stored_properties(&self) -> &[u8] {
        self.bytes()
            .get(self.layout.properties())
            .unwrap_or_default()
    }

    /// Property `TAGS`.
    #[must_use]
    pub fn tags(&self) -> Option<&str> {
        self.properties().get(properties::name::TAGS)
    }

    /// Property `KEYS`.
    #[must_use]
    pub fn keys(&self) -> Option<&str> {
        self.properties().get(properties::name::KEYS)
    }

    /// Property `UNIQ_KEY`. If it exists, clients show it as the message id.
    #[must_use]
    pub fn unique_key(&self) -> Option<&str> {
        self.properties().get(properties::name::UNIQ_KEY)
    }

    /// The id that the broker assigned: store host and commit-log offset.
    #[must_use]
    pub fn message_id(&self) -> OffsetId {
        OffsetId {
            host: self.store_host(),
            physical_offset: self.physical_offset(),
        }
    }

    /// Whether the body matches its stored CRC. Like RocketMQ, accepts any CRC if the body is empty.
    #[must_use]
    pub fn body_crc_holds(&self) -> bool {
        let body = self.body();
        body.is_empty() || crate::message::crc::body_crc(body) == self.body_crc()
    }

    /// All fields except the seal, for writing the record again or with changes.
    #[must_use]
    pub fn fields(&self) -> RecordFields<'_> {
        RecordFields {
            topic: self.topic(),
            queue_id: self.queue_id(),
            flag: self.flag(),
            queue_offset: self.queue_offset(),
            physical_offset: self.physical_offset(),
            sys_flag: self.sys_flag(),
            born_timestamp: self.born_timestamp(),
            born_host: self.born_host(),
            store_timestamp: self.store_timestamp(),
            store_host: self.store_host(),
            reconsume_times: self.reconsume_times(),
            prepared_transaction_offset: self.prepared_transaction_offset(),
            body_crc: self.body_crc(),
            body: self.body(),
            properties: self.properties().as_bytes(),
            appended_properties: &[],
        }
    }

    /// Reads the IP address and port at `at`. `v6_flag` is the bit of `sys_flag` that marks this address as IPv6. The
    /// port takes 4 bytes.
    fn read_address(&self, at: usize, v6_flag: i32) -> SocketAddr {
        let (bytes, is_v6) = (self.bytes(), self.sys_flag() & v6_flag != 0);
        let ip = if is_v6 {
            IpAddr::from(read::<16>(bytes, at))
        } else {
            IpAddr::from(read::<4>(bytes, at))
        };
        let port = read_i32(bytes, at + host_len(is_v6) - 4);
        // Parsing has checked the port.
        SocketAddr::new(ip, u16::try_from(port).unwrap_or_default())
    }
}

impl<B: AsRef<[u8]>> std::fmt::Debug for MessageView<B> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("MessageView")
            .field("topic", &self.topic())
            .field("queue_id", &self.queue_id())
            .field("queue_offset", &self.queue_offset())
            .field("physical_offset", &self.physical_offset())
            .field("size", &self.size())
            .field("sys_flag", &self.sys_flag())
            .field("body_len", &self.body().len())
            .field("properties", &self.properties())
            .finish_non_exhaustive()
    }
}

/// The records in an answer to a pull or query. They follow each other without count or separator.
///
/// If a record is malformed but its size is known, the iterator yields its error and continues after it. Any other
/// error ends the iteration. (RocketMQ ignores everything after the first malformed record.)
#[must_use]
pub fn split_records(raw: Bytes) -> Records {
    Records { rest: raw }
}

/// Iterator of [`split_records`].
#[derive(Clone, Debug)]
pub struct Records {
    rest: Bytes,
}

impl Iterator for Records {
    type Item = Result<MessageView, MessageError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let parsed = MessageView::parse(self.rest.clone());
        let consumed_len = match &parsed {
            Ok(view) => view.size(),
            Err(error) => error.size().unwrap_or(self.rest.len()),
        };
        self.rest = self.rest.split_off(consumed_len.min(self.rest.len()));
        Some(parsed)
    }
}
