//! The file `config/journal-gaps`: what a start knows of gaps beside the log. It is removed when the journal has a sound snapshot again.
//!
//! * `lost FROM TO`: the journal's last record was there. Recovery has dropped it, so no later start would notice.
//! * `accepted OFFSET`: an operator has accepted the loss of the record there.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};

use minimq_common::atomic_file;
use minimq_store::StoreError;

use super::gap::Gap;

#[derive(Debug)]
pub(super) struct GapNotes {
    path: PathBuf,
    lost_end: Option<Range<i64>>,
    accepted: BTreeSet<i64>,
}

impl GapNotes {
    pub(super) fn open(root: &Path) -> Result<Self, StoreError> {
        let mut notes = Self {
            path: root.join("config").join("journal-gaps"),
            lost_end: None,
            accepted: BTreeSet::new(),
        };
        let text = match std::fs::read_to_string(&notes.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(notes),
            read => read.map_err(|error| StoreError::io(&notes.path, "read", error))?,
        };
        for (word, numbers) in text.lines().filter_map(|line| line.split_once(' ')) {
            let numbers: Vec<i64> = numbers.split(' ').flat_map(str::parse).collect();
            match (word, numbers.as_slice()) {
                ("lost", &[from, to]) => notes.lost_end = Some(from..to),
                ("accepted", &[at]) => _ = notes.accepted.insert(at),
                _ => {}
            }
        }
        Ok(notes)
    }

    pub(super) fn lost_end(&self) -> Option<Range<i64>> {
        self.lost_end.clone()
    }

    pub(super) fn note_lost_end(&mut self, place: Range<i64>) -> Result<(), StoreError> {
        if self
            .lost_end
            .as_ref()
            .is_some_and(|known| known.start >= place.start)
        {
            return Ok(());
        }
        self.lost_end = Some(place);
        self.save()
    }

    pub(super) fn are_accepted(&self, gaps: &[Gap]) -> bool {
        gaps.iter().all(|gap| self.accepted.contains(&gap.at))
    }

    pub(super) fn accept(&mut self, gaps: &[Gap]) -> Result<(), StoreError> {
        self.accepted.extend(gaps.iter().map(|gap| gap.at));
        self.save()
    }

    pub(super) fn clear(&mut self) -> Result<(), StoreError> {
        if self.lost_end.is_some() || !self.accepted.is_empty() {
            std::fs::remove_file(&self.path)
                .map_err(|error| StoreError::io(&self.path, "remove", error))?;
            // Only a second write makes this file.
            let _ = std::fs::remove_file(atomic_file::backup_path(&self.path));
            self.lost_end = None;
            self.accepted = BTreeSet::new();
        }
        Ok(())
    }

    fn save(&self) -> Result<(), StoreError> {
        let lost = self
            .lost_end
            .iter()
            .map(|place| format!("lost {} {}\n", place.start, place.end));
        let accepted = self.accepted.iter().map(|at| format!("accepted {at}\n"));
        let text: String = lost.chain(accepted).collect();
        atomic_file::write_with_backup(&self.path, text.as_bytes())
            .map_err(|error| StoreError::io(&self.path, "write", std::io::Error::other(error)))
    }
}
