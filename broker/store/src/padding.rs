//! Advances the end of the commit log with padding records. A broker that is restored from its archive needs this,
//! because the archived messages have log offsets beyond the end of the local log. A message id contains its log
//! offset, so reusing such an offset would give two messages the same id.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use minimq_protocol::message::crc::BodyHash;
use minimq_protocol::message::sys_flag::message::TRANSACTION_ROLLBACK;

use crate::append::message::AppendMessage;
use crate::append::{Appended, Author};
use crate::error::StoreError;
use crate::offset::PhysicalOffset;
use crate::store::Store;

/// The topic of padding records.
pub const PADDING_TOPIC: &str = "rmq_sys_PADDING";
const MAX_BODY: i64 = 1 << 20;
/// An upper bound for the length of a padding record without a body.
const MAX_EMPTY_RECORD_LEN: usize = 256;

/// The message is flagged as rolled back, so that it gets neither a queue entry nor an index entry.
fn padding_message(body: &[u8]) -> AppendMessage<'_> {
    let no_host = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
    AppendMessage {
        topic: PADDING_TOPIC,
        queue_id: 0,
        flag: 0,
        sys_flag: TRANSACTION_ROLLBACK,
        born_timestamp: 0,
        born_host: no_host,
        store_host: no_host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body,
        properties: &[],
        appended_properties: &[],
        joins_previous: false,
    }
}

fn extend_error(error: impl std::fmt::Display) -> StoreError {
    StoreError::io(
        "the commit log",
        "extend",
        io::Error::other(error.to_string()),
    )
}

/// Makes the empty log of a slave start at the first file boundary above `offset`, by writing one empty padding record
/// there.
///
/// # Errors
/// When the log has a file, or the disk fails.
pub fn begin_log_above(store: &Store, offset: i64, now_ms: i64) -> Result<(), StoreError> {
    let start = store.log().next_file_start(PhysicalOffset(offset));
    let message = padding_message(&[]);
    let empty_body_crc = 0;
    let mut fields = message.fields(empty_body_crc);
    fields.physical_offset = start.get();
    fields.store_timestamp = now_ms;
    let mut record = [0; MAX_EMPTY_RECORD_LEN];
    let len = fields
        .encode_sealed_into(
            &mut record,
            fields.seal_len(MAX_EMPTY_RECORD_LEN),
            BodyHash::default(),
        )
        .map_err(extend_error)?;
    while let Appended::Waiting(ticket) = store
        .log_store()
        .append_records(start, &record[..len])
        .map_err(extend_error)?
    {
        store
            .log_store()
            .wait_room(ticket, Instant::now() + Duration::from_secs(1));
    }
    Ok(())
}

/// Appends padding until the log of a master ends at or above `end`.
///
/// # Errors
/// When the disk fails or is full.
pub fn pad_log(store: &Store, end: i64) -> Result<(), StoreError> {
    let zeros = vec![0; MAX_BODY.min(store.log().file_size() / 4) as usize];
    let mut outcomes = Vec::new();
    while let Ok(missing_bytes @ 1..) = usize::try_from(end - store.log().max_offset().get()) {
        let message = padding_message(&zeros[..missing_bytes.min(zeros.len())]);
        // `Author::Timer` exempts the append from the limits on message size and disk usage.
        store
            .log_store()
            .append_blocking_as(Author::Timer, &[message], &mut outcomes);
        outcomes.pop().transpose().map_err(extend_error)?;
    }
    Ok(())
}
