//! Finds messages by key (`IndexFile` of RocketMQ 4.9.8).

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::Reader;
use crate::consume_queue::{Blocking, ReadError};
use crate::error::StoreError;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueryResult {
    /// Records whose topic and key have the requested hash, oldest first. The client must compare the keys.
    pub records: Vec<Bytes>,
    /// Their offsets in the log.
    pub physical_offsets: Vec<i64>,
    /// Store time of the newest record in the index; 0 if nothing was found.
    pub index_last_update_timestamp: i64,
    /// Log offset of the newest record in the index.
    pub index_last_update_physical_offset: i64,
}

impl Reader {
    /// Finds the newest `max` messages (at most `maxMsgsNumBatch`) of `topic` that have `key` and were stored between
    /// `begin` and `end`. Both times are in ms since 1970, but the index resolves only seconds. Blocks on disk I/O.
    pub fn query(
        &self,
        topic: &str,
        key: &str,
        max: usize,
        begin: i64,
        end: i64,
    ) -> Result<QueryResult, StoreError> {
        self.query_unlimited(
            topic,
            key,
            max.min(self.limits().max_query_results),
            begin,
            end,
        )
    }

    pub fn offsets_with_key(
        &self,
        topic: &str,
        key: &str,
        store_times: RangeInclusive<i64>,
        max: usize,
    ) -> Result<Vec<i64>, StoreError> {
        let (begin, end) = store_times.into_inner();
        let found = self.index.query(topic, key, max, begin, end)?;
        Ok(found.physical_offsets)
    }

    /// As [`Reader::query`], but `max` is not capped by the setting `maxMsgsNumBatch`.
    pub fn query_unlimited(
        &self,
        topic: &str,
        key: &str,
        max: usize,
        begin: i64,
        end: i64,
    ) -> Result<QueryResult, StoreError> {
        let mut result = QueryResult::default();
        let mut found = self.index.query(topic, key, max, begin, end)?;
        if found.physical_offsets.is_empty() {
            return Ok(result);
        }
        found.physical_offsets.sort_unstable();
        // A record may be in the index twice, because RocketMQ 4.9.8 indexes some again after a crash.
        found.physical_offsets.dedup();
        result.index_last_update_timestamp = found.last_update_timestamp;
        result.index_last_update_physical_offset = found.last_update_physical;
        for log_offset in &found.physical_offsets {
            let Some(record) = self
                .record_at(*log_offset, Blocking::Allowed)
                .map_err(ReadError::into_store_error)?
            else {
                // Report the offset, so that the log is checked for damage there. Do not wait for a repair, because the
                // fault may be in the index entry.
                let _ = self.report_missing_record(*log_offset);
                continue;
            };
            result.records.push(record);
            result.physical_offsets.push(*log_offset);
        }
        Ok(result)
    }
}
