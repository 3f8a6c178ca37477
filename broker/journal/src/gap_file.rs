//! The file `config/journal-gaps`, which remembers gaps across restarts. The file is removed once the journal has a
//! new, intact snapshot. Its lines are:
//!
//! * `lost FROM TO`: crash recovery has truncated the journal's last record, which had this log range. The log shows no
//!   trace of the record, so later starts would not notice the loss without this line.
//! * `accepted OFFSET`: an operator has accepted the loss of the record at this log offset.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};

use minimq_common::atomic_file;
use minimq_store::StoreError;

use crate::gap::Gap;

#[derive(Debug)]
pub struct GapFile {
    path: PathBuf,
    lost_tail: Option<Range<i64>>,
    accepted: BTreeSet<i64>,
}

impl GapFile {
    pub fn open(root: &Path) -> Result<Self, StoreError> {
        let mut file = Self {
            path: root.join("config").join("journal-gaps"),
            lost_tail: None,
            accepted: BTreeSet::new(),
        };
        let text = match std::fs::read_to_string(&file.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(file),
            read => read.map_err(|error| StoreError::io(&file.path, "read", error))?,
        };
        for (word, numbers) in text.lines().filter_map(|line| line.split_once(' ')) {
            let numbers: Vec<i64> = numbers.split(' ').flat_map(str::parse).collect();
            match (word, numbers.as_slice()) {
                ("lost", &[from, to]) => file.lost_tail = Some(from..to),
                ("accepted", &[at]) => _ = file.accepted.insert(at),
                _ => {}
            }
        }
        Ok(file)
    }

    pub fn lost_tail(&self) -> Option<Range<i64>> {
        self.lost_tail.clone()
    }

    /// Records the range of a truncated last record, unless one at the same or a later offset is already recorded.
    pub fn record_lost_tail(&mut self, range: Range<i64>) -> Result<(), StoreError> {
        if self
            .lost_tail
            .as_ref()
            .is_some_and(|known| known.start >= range.start)
        {
            return Ok(());
        }
        self.lost_tail = Some(range);
        self.save()
    }

    pub fn are_accepted(&self, gaps: &[Gap]) -> bool {
        gaps.iter().all(|gap| self.accepted.contains(&gap.at))
    }

    pub fn accept(&mut self, gaps: &[Gap]) -> Result<(), StoreError> {
        self.accepted.extend(gaps.iter().map(|gap| gap.at));
        self.save()
    }

    pub fn clear(&mut self) -> Result<(), StoreError> {
        if self.lost_tail.is_some() || !self.accepted.is_empty() {
            std::fs::remove_file(&self.path)
                .map_err(|error| StoreError::io(&self.path, "remove", error))?;
            // The backup copy of the file exists only if the file was written more than once.
            let _ = std::fs::remove_file(atomic_file::backup_path(&self.path));
            self.lost_tail = None;
            self.accepted = BTreeSet::new();
        }
        Ok(())
    }

    fn save(&self) -> Result<(), StoreError> {
        let lost = self
            .lost_tail
            .iter()
            .map(|range| format!("lost {} {}\n", range.start, range.end));
        let accepted = self.accepted.iter().map(|at| format!("accepted {at}\n"));
        let text: String = lost.chain(accepted).collect();
        atomic_file::write_with_backup(&self.path, text.as_bytes())
            .map_err(|error| StoreError::io(&self.path, "write", std::io::Error::other(error)))
    }
}
