//! Writes the output of `mqadmin archive export`: one line of JSON for each archived message.
//! `mqadmin topic consume --each json` prints the same format, and `mqadmin topic produce --each json` reads it.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use minimq_common::escape::escape_line;
use minimq_ops::failure::{Failure, cannot};
use minimq_ops::process;
use minimq_protocol::MessageView;

use crate::views::formats::{MAX_PLAIN_BODY_BYTES, record_json};

#[derive(Clone, Copy)]
pub(super) enum Destination<'a> {
    Discard,
    StandardOutput,
    File(&'a str),
}

pub(super) enum WriteOutcome {
    Written,
    /// The record could not be decoded.
    Skipped(String),
}

pub(super) struct Export {
    out: BufWriter<Box<dyn Write>>,
    /// The range of store times to export, in Unix milliseconds. `write` does not check it: the caller selects records
    /// with `overlaps_period`.
    period: Range<i64>,
    pub(super) written: u64,
    pub(super) skipped: u64,
}

impl Export {
    pub(super) fn open(destination: Destination<'_>, period: Range<i64>) -> Result<Self, Failure> {
        let out: Box<dyn Write> = match destination {
            Destination::Discard => Box::new(io::sink()),
            Destination::StandardOutput => Box::new(process::StandardOutput),
            Destination::File(path) => Box::new(File::create(path).map_err(cannot("write", path))?),
        };
        Ok(Self {
            out: BufWriter::new(out),
            period,
            written: 0,
            skipped: 0,
        })
    }

    pub(super) fn overlaps_period(&self, stored_ms: &RangeInclusive<i64>) -> bool {
        *stored_ms.start() < self.period.end && *stored_ms.end() >= self.period.start
    }

    pub(super) fn write(&mut self, broker: &str, record: Bytes) -> Result<WriteOutcome, Failure> {
        match json_line(broker, record) {
            Ok(line) => {
                writeln!(self.out, "{}", escape_line(&line)).map_err(write_failure)?;
                self.written += 1;
                Ok(WriteOutcome::Written)
            }
            Err(why) => {
                self.skipped += 1;
                Ok(WriteOutcome::Skipped(why))
            }
        }
    }

    pub(super) fn finish(&mut self) -> Result<(), Failure> {
        self.out.flush().map_err(write_failure)
    }
}

fn json_line(broker: &str, record: Bytes) -> Result<String, String> {
    let record = MessageView::parse(record).map_err(|error| error.to_string())?;
    let body = record.plain_body(MAX_PLAIN_BODY_BYTES).map_err(|error| {
        format!(
            "the body at offset {} of queue {} cannot be unpacked: {error}",
            record.queue_offset(),
            record.queue_id()
        )
    })?;
    Ok(record_json(&record, broker, &body).to_string())
}

fn write_failure(error: io::Error) -> Failure {
    Failure::of_output("cannot write the messages", error)
}
