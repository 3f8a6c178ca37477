//! The last file of the commit log, to which messages are appended.

use std::sync::Arc;

use minimq_protocol::message::{BLANK_LEN, MAGIC_BLANK};

use crate::commit_log::file::LogFile;
use crate::commit_log::preallocator::{PreallocatedFile, refusal_of};
use crate::error::{Refusal, StoreError};
use crate::region::RegionWriter;

#[derive(Debug)]
pub(super) struct ActiveFile {
    pub(super) file: Arc<LogFile>,
    pub(super) writer: RegionWriter,
}

impl ActiveFile {
    pub(super) fn of(preallocated: PreallocatedFile) -> Self {
        Self {
            file: preallocated.file,
            writer: preallocated.writer,
        }
    }

    pub(super) fn next_offset(&self) -> i64 {
        self.file.base + self.writer.position() as i64
    }

    /// If the writer's memory is a private copy of the file, the written bytes are first saved to the file. If saving
    /// fails, as on a full disk, the bytes are discarded.
    pub(super) fn publish(&mut self) -> Result<(), Arc<Refusal>> {
        if let Err(error) = self.writer.save() {
            self.writer.rewind(self.writer.region().published());
            let error = StoreError::io(&self.file.path, "write", error);
            return Err(Arc::new(refusal_of(error)));
        }
        self.writer.publish();
        Ok(())
    }

    /// Writes an end mark if it fits, and moves the write position to the end of the file without overwriting the bytes
    /// in between.
    pub(super) fn end_file(&mut self) -> Result<(), Arc<Refusal>> {
        let remaining_len = self.writer.room();
        if let Some(end_mark) = self.writer.next(BLANK_LEN) {
            let (size, magic) = end_mark.split_at_mut(BLANK_LEN / 2);
            size.copy_from_slice(&(remaining_len as i32).to_be_bytes());
            magic.copy_from_slice(&MAGIC_BLANK.to_be_bytes());
            self.writer.advance(BLANK_LEN);
            self.publish()?;
        }
        self.writer.advance(self.writer.room());
        self.writer.publish();
        Ok(())
    }
}
