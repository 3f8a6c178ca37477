//! Encodes a commit log record, in the V1 format of RocketMQ 4.x.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;

use super::layout::{BORN_HOST_AT, MAGIC_V1, MAX_TOPIC_LEN, MIN_RECORD_LEN, body_at};
use crate::message::properties::{MAX_PROPERTIES_LEN, PAIR_SEPARATOR, joined_len, needs_separator};
use crate::message::sys_flag::message::{BORN_HOST_V6, STORE_HOST_V6};

/// The length of a record's head (everything before the body), if both hosts have IPv6 addresses.
const MAX_HEAD_LEN: usize = body_at(BORN_HOST_V6 | STORE_HOST_V6);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordFields<'a> {
    /// Topic, at most 127 bytes.
    pub topic: &'a str,
    pub queue_id: i32,
    /// A number that the producing application may set for its own use.
    pub flag: i32,
    /// Offset in the queue. [`super::patch`] can set it later.
    pub queue_offset: i64,
    /// Offset in the commit log. [`super::patch`] can set it later.
    pub physical_offset: i64,
    /// The system flags. The encoder sets and clears the bits for IPv6 hosts.
    pub sys_flag: i32,
    /// When the producer created the message, ms since 1970.
    pub born_timestamp: i64,
    /// Address of the producer. An IPv4-mapped IPv6 address is not converted to IPv4, so it takes 20 bytes.
    pub born_host: SocketAddr,
    /// Time of storing, ms since 1970. [`super::patch`] can set it later.
    pub store_timestamp: i64,
    /// Address of the broker.
    pub store_host: SocketAddr,
    /// Failed deliveries so far.
    pub reconsume_times: i32,
    /// For commit and rollback records, the commit-log offset of the half message; otherwise 0.
    pub prepared_transaction_offset: i64,
    /// Checksum of `body`, see [`crate::message::crc::body_crc`]. The caller computes it in advance, before it takes a lock.
    pub body_crc: i32,
    /// Body as it is to be stored.
    pub body: &'a [u8],
    pub properties: &'a [u8],
    /// Properties to append to `properties`, after one separator. They come from the header of a batch send, or from
    /// the broker itself.
    pub appended_properties: &'a [u8],
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The topic is too long for its length field.
    #[error("the topic has {len} bytes, the most is {MAX_TOPIC_LEN}")]
    TopicTooLong {
        /// Its length in bytes.
        len: usize,
    },
    /// `properties` and `appended_properties` together are too long for their length field.
    #[error("the properties have {len} bytes, the most is {MAX_PROPERTIES_LEN}")]
    PropertiesTooLong {
        /// Their length in bytes, joined.
        len: usize,
    },
    /// The record is too long for its size field.
    #[error("the record would have {len} bytes, more than a signed 32-bit number")]
    RecordTooLong {
        /// Its length in bytes.
        len: usize,
    },
    /// `out` is shorter than the record.
    #[error("the record needs {need} bytes, the memory given has {have}")]
    Room {
        /// Bytes needed.
        need: usize,
        /// Bytes given.
        have: usize,
    },
}

impl RecordFields<'_> {
    /// `sys_flag` as it will be written, with the correct bits for IPv6 hosts.
    #[must_use]
    pub fn written_sys_flag(&self) -> i32 {
        let bit = |host: &SocketAddr, mask: i32| if host.is_ipv6() { mask } else { 0 };
        self.sys_flag & !(BORN_HOST_V6 | STORE_HOST_V6)
            | bit(&self.born_host, BORN_HOST_V6)
            | bit(&self.store_host, STORE_HOST_V6)
    }

    /// The length of the encoded record in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        // `MIN_RECORD_LEN` includes the shortest head, `body_at(0)`. Replace it with this record's head.
        let fixed = MIN_RECORD_LEN - body_at(0) + body_at(self.written_sys_flag());
        fixed
            + self.body.len()
            + self.topic.len()
            + joined_len(self.properties, self.appended_properties)
    }

    /// Checks whether the record can be written, and returns its length.
    pub fn validate(&self) -> Result<usize, EncodeError> {
        if self.topic.len() > MAX_TOPIC_LEN {
            return Err(EncodeError::TopicTooLong {
                len: self.topic.len(),
            });
        }
        let properties_len = joined_len(self.properties, self.appended_properties);
        if properties_len > MAX_PROPERTIES_LEN {
            return Err(EncodeError::PropertiesTooLong {
                len: properties_len,
            });
        }
        let len = self.encoded_len();
        if i32::try_from(len).is_err() {
            return Err(EncodeError::RecordTooLong { len });
        }
        Ok(len)
    }

    /// Writes the record to the start of `out` and returns its length. If it fails, nothing is written.
    pub fn encode_into(&self, out: &mut [u8]) -> Result<usize, EncodeError> {
        self.encode_with_gap(out, 0)
    }

    /// Writes the record, and leaves `gap` more bytes at the end of its properties for the caller to fill.
    pub(super) fn encode_with_gap(&self, out: &mut [u8], gap: usize) -> Result<usize, EncodeError> {
        let len = self.validate()? + gap;
        let have = out.len();
        let Some(out) = out.get_mut(..len) else {
            return Err(EncodeError::Room { need: len, have });
        };
        let (head, head_len) = self.encode_head(len);
        let has_separator = needs_separator(self.properties, self.appended_properties);
        let properties_len = joined_len(self.properties, self.appended_properties) + gap;

        // `validate` has checked the lengths, and all parts together have `len` bytes, so the cursor never runs out
        // of space.
        let mut out = Cursor(out);
        out.put(head.get(..head_len).unwrap_or_default());
        out.put(self.body);
        out.put(&[self.topic.len() as u8]);
        out.put(self.topic.as_bytes());
        out.put(&(properties_len as u16).to_be_bytes());
        out.put(self.properties);
        if has_separator {
            out.put(&[PAIR_SEPARATOR]);
        }
        out.put(self.appended_properties);
        debug_assert_eq!(out.0.len(), gap);
        Ok(len)
    }

    /// The record in newly allocated memory.
    pub fn encode(&self) -> Result<Bytes, EncodeError> {
        let mut out = vec![0; self.validate()?];
        self.encode_into(&mut out)?;
        Ok(out.into())
    }

    /// Encodes everything before the body, for a record of `len` bytes. Returns the buffer and how much of it is used.
    fn encode_head(&self, len: usize) -> ([u8; MAX_HEAD_LEN], usize) {
        let mut head = [0; MAX_HEAD_LEN];
        // From the born host on, positions vary with the size of the addresses.
        let (fixed, variable) = head.split_at_mut(BORN_HOST_AT);
        let mut fixed = Cursor(fixed);
        fixed.put(&(len as u32).to_be_bytes());
        fixed.put(&MAGIC_V1.to_be_bytes());
        fixed.put(&self.body_crc.to_be_bytes());
        fixed.put(&self.queue_id.to_be_bytes());
        fixed.put(&self.flag.to_be_bytes());
        fixed.put(&self.queue_offset.to_be_bytes());
        fixed.put(&self.physical_offset.to_be_bytes());
        fixed.put(&self.written_sys_flag().to_be_bytes());
        fixed.put(&self.born_timestamp.to_be_bytes());
        let mut variable = Cursor(variable);
        variable.put_host(&self.born_host);
        variable.put(&self.store_timestamp.to_be_bytes());
        variable.put_host(&self.store_host);
        variable.put(&self.reconsume_times.to_be_bytes());
        variable.put(&self.prepared_transaction_offset.to_be_bytes());
        variable.put(&(self.body.len() as u32).to_be_bytes());
        let head_len = MAX_HEAD_LEN - variable.0.len();
        (head, head_len)
    }
}

/// The part of a buffer that is not written yet.
struct Cursor<'a>(&'a mut [u8]);

impl Cursor<'_> {
    fn put(&mut self, bytes: &[u8]) {
        if let Some((front, rest)) = std::mem::take(&mut self.0).split_at_mut_checked(bytes.len()) {
            front.copy_from_slice(bytes);
            self.0 = rest;
        }
    }

    fn put_host(&mut self, host: &SocketAddr) {
        match host.ip() {
            IpAddr::V4(ip) => self.put(&ip.octets()),
            IpAddr::V6(ip) => self.put(&ip.octets()),
        }
        self.put(&u32::from(host.port()).to_be_bytes());
    }
}
