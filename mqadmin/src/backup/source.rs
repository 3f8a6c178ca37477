//! Reads the commit log of the broker that is being copied.

use std::ops::Range;

use bytes::Bytes;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::broker_of_only_set;
use minimq_ops::failure::Failure;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{DAMAGED_FIELD, LONGEST_LOG_READ, ReadLogRequest};

/// The size of one read. Larger reads would not make copying faster.
const PART_BYTES: i64 = LONGEST_LOG_READ / 2;

/// A part has at most `PART_BYTES`, and lies within one log file.
pub(super) fn end_of_first_part(range: Range<i64>, file_size: i64) -> i64 {
    let file_end = range.start - range.start % file_size + file_size;
    (range.start + PART_BYTES).min(file_end).min(range.end)
}

pub(super) struct Source<'a> {
    pub(super) cx: &'a Context,
    pub(super) addr: String,
}

impl<'a> Source<'a> {
    /// `broker` is a set's name or an address. Without it, the cluster must have a single set.
    pub(super) async fn find(cx: &'a Context, broker: Option<&str>) -> Result<Self, Failure> {
        let addr = match broker {
            Some(broker) => cx.broker_addr(broker).await?,
            None => broker_of_only_set(cx).await?,
        };
        Ok(Self { cx, addr })
    }

    pub(super) async fn ask(&self, request: Command) -> Result<Command, Failure> {
        let (addr, code) = (&self.addr, request.code);
        let answer = self.cx.admin.read_for_backup(addr, request).await;
        answer.map_err(|error| match error.code() {
            Some(response::REQUEST_CODE_NOT_SUPPORTED) => Failure::Refused(match code {
                request::FOLLOW_LOG => format!(
                    "{addr} serves no standby: it must be a broker of mini-MQ 0.1.7 or later"
                ),
                _ => format!("{addr} makes no backups: it must be a broker of mini-MQ"),
            }),
            _ => error.into(),
        })
    }

    pub(super) async fn read_log(&self, range: Range<i64>) -> Result<Bytes, Failure> {
        let (offset, length) = (range.start, range.end - range.start);
        let request = Command::request_with(request::READ_LOG, &ReadLogRequest { offset, length });
        let bytes = self.ask(request).await?.body;
        if bytes.len() as i64 != length {
            return Err(Failure::Refused(format!(
                "{} has sent {} bytes of its log in place of {length}",
                self.addr,
                bytes.len()
            )));
        }
        Ok(bytes)
    }

    /// If the broker may still repair one of the damaged ranges, asks it to do so and fails the run. Parts are never
    /// copied twice, so the backup would otherwise keep the damaged bytes forever. Ranges that the broker itself lists
    /// as damaged are beyond repair, and are copied as they are.
    pub(super) async fn fail_if_repairable(
        &self,
        damaged_ranges: &[Range<i64>],
    ) -> Result<(), Failure> {
        if damaged_ranges.is_empty() {
            return Ok(());
        }
        let unrepairable = self.cx.admin.damaged_records(&self.addr).await?.records;
        let may_be_repairable = |at: &i64| {
            !unrepairable
                .iter()
                .any(|range| (range.from..range.to).contains(at))
        };
        let Some(offset) = damaged_ranges
            .iter()
            .map(|range| range.start)
            .find(may_be_repairable)
        else {
            return Ok(());
        };
        // `DAMAGED_FIELD` turns this one-byte read into a report of the damage.
        let request =
            Command::request_with(request::READ_LOG, &ReadLogRequest { offset, length: 1 });
        self.ask(request.with_ext(DAMAGED_FIELD, "true")).await?;
        Err(Failure::Refused(format!(
            "the log of {} is damaged at offset {offset}, so this run does not count. The broker was asked to repair \
             the record, or else to give it up: run the command again in a few seconds, or back up another member of \
             the set",
            self.addr
        )))
    }
}
