//! Reads and validates the records of the commit log one after the other, for recovery and dispatch.
//!
//! The scanner only reports damage; the module `recovery` decides what to do about it.

use std::sync::Arc;

use minimq_protocol::message::properties::Soundness;
use minimq_protocol::message::{
    BLANK_LEN, Damage, MAGIC_AT, MAGIC_BLANK, MIN_RECORD_LEN, MessageError, RecordRef,
    TOTAL_SIZE_AT, Verdict, VerifyBody, check,
};

use super::CommitLog;
use super::file::LogFile;
use crate::damage::is_torn;
use crate::error::StoreError;
use crate::region::PublishedBytes;

/// No record is longer than this.
pub const LONGEST_RECORD: usize = 20 << 20;
/// Upper bound for the bytes of a record other than its body: header, topic and properties.
pub const MOST_BESIDE_BODY: usize = 128 << 10;
/// Bytes read from a file at a time: large enough for the disk, small enough for a processor's cache.
const READ_LEN: usize = 1 << 20;

#[derive(Debug)]
pub enum Step<'a> {
    /// An intact record whose header states this offset. The scanner moves past it.
    Record(RecordRef<'a>),
    /// The end mark of a file. The scanner moves to the start of the next file.
    EndOfFile,
    /// There are no more bytes below the limit. The scanner does not move.
    CaughtUp,
    /// A record with correct lengths and the correct offset, but with a damaged body or damaged properties. The scanner
    /// does not move; continue with [`LogScanner::seek`].
    Damaged {
        size: usize,
        /// The fields that can be read.
        record: Option<RecordRef<'a>>,
        reason: String,
    },
    /// No record for this offset starts here. The scanner does not move.
    Nothing {
        reason: String,
        /// The length in the header, if the header's offset and magic number are correct.
        size: Option<usize>,
    },
}

#[derive(Debug)]
pub struct LogScanner {
    source: Source,
    at: i64,
    verify: VerifyBody,
    /// Set while the caller rereads records that it has just validated. Hot records are then only parsed.
    already_checked: bool,
    window: Window,
}

#[derive(Debug)]
enum Source {
    /// The open log, up to its published end.
    Log(Arc<CommitLog>),
    /// The files of a log whose store need not be open. Bytes that cannot be read count as zeros.
    Files(Arc<Vec<Arc<LogFile>>>),
}

/// The loaded bytes, which start at log offset `at`.
#[derive(Debug, Default)]
struct Window {
    at: i64,
    bytes: WindowBytes,
    /// End of the file that contains these bytes.
    file_end: i64,
}

#[derive(Debug)]
enum WindowBytes {
    Hot(PublishedBytes),
    Read(Vec<u8>),
}

impl Default for WindowBytes {
    fn default() -> Self {
        Self::Read(Vec::new())
    }
}

impl Window {
    fn bytes(&self) -> &[u8] {
        match &self.bytes {
            WindowBytes::Hot(bytes) => bytes.as_ref(),
            WindowBytes::Read(bytes) => bytes,
        }
    }

    fn end(&self) -> i64 {
        self.at + self.bytes().len() as i64
    }

    fn slice(&self, at: i64, limit: i64) -> &[u8] {
        let bytes = self.bytes();
        let start = usize::try_from(at - self.at).unwrap_or(usize::MAX);
        let end = usize::try_from(limit - self.at)
            .unwrap_or(0)
            .min(bytes.len());
        bytes.get(start..end).unwrap_or_default()
    }
}

impl LogScanner {
    /// Reads the open log from `at` on. Verifies the checksums of cold records only.
    #[must_use]
    pub fn over(log: Arc<CommitLog>, at: i64) -> Self {
        Self {
            source: Source::Log(log),
            at,
            verify: VerifyBody::Crc,
            already_checked: false,
            window: Window::default(),
        }
    }

    pub(crate) fn over_files(files: Arc<Vec<Arc<LogFile>>>, at: i64, verify: VerifyBody) -> Self {
        Self {
            source: Source::Files(files),
            at,
            verify,
            already_checked: false,
            window: Window::default(),
        }
    }

    #[must_use]
    pub fn position(&self) -> i64 {
        self.at
    }

    pub fn seek(&mut self, at: i64) {
        self.at = at;
    }

    pub(crate) fn set_already_checked(&mut self, already_checked: bool) {
        self.already_checked = already_checked;
    }

    /// Reads what is at the present offset, up to `limit`.
    ///
    /// # Errors
    /// When the disk of the open log cannot be read.
    pub fn step(&mut self, limit: i64) -> Result<Step<'_>, StoreError> {
        if self.at >= limit || !self.load(limit, BLANK_LEN)? {
            return Ok(Step::CaughtUp);
        }
        let head = self.window.slice(self.at, limit);
        let left_in_file = self.window.file_end - self.at;
        // Load the whole record, unless its stated size does not fit into the file and so must be damaged.
        if let (Some(size), Some(magic)) = (read_i32(head, TOTAL_SIZE_AT), read_i32(head, MAGIC_AT))
            && magic != MAGIC_BLANK
            && let Ok(size) = usize::try_from(size)
            && size > head.len()
            && size as i64 + BLANK_LEN as i64 <= left_in_file
        {
            self.load(limit, size)?;
        }
        let (at, file_end) = (self.at, self.window.file_end);
        let bytes = self.window.slice(at, limit.min(file_end));
        // This process has just appended the hot bytes, so their checksums are not verified.
        let is_hot = matches!(self.window.bytes, WindowBytes::Hot(_));
        let parsed = (self.already_checked && is_hot).then(|| RecordRef::parse_slice(bytes));
        let step = match parsed {
            Some(Ok(record)) => check_offset(record, at),
            _ if is_hot => classify(bytes, at, file_end, VerifyBody::Skip),
            _ => classify(bytes, at, file_end, self.verify),
        };
        match &step {
            Step::Record(record) => self.at = at + record.size() as i64,
            Step::EndOfFile => self.at = file_end,
            _ => {}
        }
        Ok(step)
    }

    /// Calls `visit` for each intact record up to `limit`. Skips damaged records. Where no record starts, skips the
    /// rest of the file.
    ///
    /// # Errors
    /// When the disk of the open log cannot be read, or `visit` fails.
    pub fn each(
        &mut self,
        limit: i64,
        mut visit: impl FnMut(&RecordRef<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        loop {
            match self.step(limit)? {
                Step::Record(record) => visit(&record)?,
                Step::EndOfFile => {}
                Step::Damaged { size, .. } => self.at += size as i64,
                Step::Nothing { .. } => self.at = self.window.file_end.max(self.at + 1),
                Step::CaughtUp => return Ok(()),
            }
        }
    }

    /// Returns `len` bytes at log offset `at` without moving, or fewer at the end of the file.
    pub(crate) fn peek(&mut self, at: i64, len: usize) -> Result<&[u8], StoreError> {
        let old_position = std::mem::replace(&mut self.at, at);
        let loaded = self.load(i64::MAX, len);
        self.at = old_position;
        loaded?;
        let bytes = self.window.slice(at, i64::MAX);
        Ok(bytes.get(..len).unwrap_or(bytes))
    }

    /// The bytes of a range of the log, as far as the scanner has them in memory.
    pub(crate) fn loaded(&self, range: std::ops::Range<i64>) -> &[u8] {
        self.window.slice(range.start, range.end)
    }

    /// Loads at least `min_len` bytes from the present offset on, or all up to `limit` or the end of the file. Returns
    /// false if there are none.
    fn load(&mut self, limit: i64, min_len: usize) -> Result<bool, StoreError> {
        let at = self.at;
        let has_enough = |window: &Window| {
            let loaded_len = window.end().min(limit) - at;
            window.at <= at
                && at < window.end()
                && (loaded_len >= min_len as i64 || window.end() >= limit.min(window.file_end))
        };
        if has_enough(&self.window) {
            return Ok(true);
        }
        match &self.source {
            Source::Log(log) => {
                let Some(file) = log.file_at(at) else {
                    return Ok(false);
                };
                let hot = log.hot_bytes(crate::offset::PhysicalOffset(at));
                self.window.file_end = file.end();
                self.window.at = at;
                if let Some(bytes) = hot {
                    self.window.bytes = WindowBytes::Hot(bytes);
                } else {
                    let mut buffer = self.window.take_buffer(min_len.max(READ_LEN));
                    let may_wait = true;
                    let read =
                        log.read_cold(crate::offset::PhysicalOffset(at), &mut buffer, may_wait);
                    // After a failed read, leave the window empty before returning the error.
                    buffer.truncate(read.as_ref().ok().copied().flatten().unwrap_or(0));
                    self.window.bytes = WindowBytes::Read(buffer);
                    read?;
                }
            }
            Source::Files(files) => {
                let index = files.partition_point(|file| file.end() <= at);
                let Some(file) = files.get(index).filter(|file| file.base <= at) else {
                    return Ok(false);
                };
                let len_to_end = (file.end().min(limit) - at) as usize;
                let mut buffer = self
                    .window
                    .take_buffer(min_len.max(READ_LEN).min(len_to_end));
                let (len, skipped_block) = file.read_or_zeros(at, &mut buffer)?;
                if skipped_block {
                    tracing::warn!(path = %file.path.display(), at, "part of the commit log cannot be read");
                }
                buffer.truncate(len);
                self.window = Window {
                    at,
                    bytes: WindowBytes::Read(buffer),
                    file_end: file.end(),
                };
            }
        }
        Ok(!self.window.bytes().is_empty())
    }
}

impl Window {
    fn take_buffer(&mut self, len: usize) -> Vec<u8> {
        let mut buffer = match std::mem::take(&mut self.bytes) {
            WindowBytes::Read(buffer) => buffer,
            WindowBytes::Hot(_) => Vec::new(),
        };
        if len > buffer.len() {
            // Allocate anew: in a debug build, `resize` would zero each byte in a loop, which takes longer than the
            // read.
            return vec![0; len];
        }
        buffer.truncate(len);
        buffer
    }
}

/// Determines what `bytes` begin with. They start at log offset `at`, in a file that ends at `file_end`.
pub(crate) fn classify(bytes: &[u8], at: i64, file_end: i64, verify: VerifyBody) -> Step<'_> {
    match check(bytes, verify) {
        Verdict::Blank { size } if i64::from(size) == file_end - at => Step::EndOfFile,
        Verdict::Blank { size } => {
            let reason = format!(
                "an end mark for {size} bytes, but the file has {} left",
                file_end - at
            );
            Step::Nothing { reason, size: None }
        }
        Verdict::Whole(record) => check_offset(record, at),
        // Accept the record although the parser objects to its properties. They do not look like a torn write, and a
        // producer may have put NUL bytes in them.
        Verdict::Damaged {
            record: Some(record),
            damage: Damage::Properties(soundness),
            ..
        } if soundness != Soundness::Sound && !is_torn(record.properties().as_bytes()) => {
            check_offset(record, at)
        }
        Verdict::Damaged {
            size,
            record,
            damage,
        } => match physical_offset(bytes) {
            Some(stated_offset) if stated_offset == at => Step::Damaged {
                size,
                record,
                reason: damage.to_string(),
            },
            stated_offset => Step::Nothing {
                reason: offset_mismatch_reason(stated_offset),
                size: None,
            },
        },
        Verdict::NotARecord(error) => {
            let header_matches =
                physical_offset(bytes) == Some(at) && !matches!(error, MessageError::Magic { .. });
            let size = read_i32(bytes, TOTAL_SIZE_AT).and_then(|size| usize::try_from(size).ok());
            Step::Nothing {
                reason: error.to_string(),
                size: size.filter(|size| header_matches && *size >= MIN_RECORD_LEN),
            }
        }
    }
}

/// What is wrong with bytes that should be the record at `at`; `None` if the record is intact.
pub(crate) fn damage_reason(bytes: &[u8], at: i64) -> Option<String> {
    match classify(bytes, at, at + bytes.len() as i64, VerifyBody::Crc) {
        Step::Record(_) => None,
        Step::EndOfFile | Step::CaughtUp => Some("an end mark".into()),
        Step::Damaged { reason, .. } | Step::Nothing { reason, .. } => Some(reason),
    }
}

fn check_offset(record: RecordRef<'_>, at: i64) -> Step<'_> {
    if record.physical_offset() != at {
        return Step::Nothing {
            reason: offset_mismatch_reason(Some(record.physical_offset())),
            size: None,
        };
    }
    Step::Record(record)
}

fn offset_mismatch_reason(stated_offset: Option<i64>) -> String {
    match stated_offset {
        Some(stated_offset) => {
            format!("a record of another offset: it states physical offset {stated_offset}")
        }
        None => "a record cut short".into(),
    }
}

pub(crate) fn read_i32(bytes: &[u8], at: usize) -> Option<i32> {
    bytes
        .get(at..)?
        .first_chunk()
        .map(|bytes| i32::from_be_bytes(*bytes))
}

fn physical_offset(bytes: &[u8]) -> Option<i64> {
    let at = minimq_protocol::message::PHYSICAL_OFFSET_AT;
    bytes
        .get(at..)?
        .first_chunk()
        .map(|bytes| i64::from_be_bytes(*bytes))
}
