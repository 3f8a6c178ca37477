//! The file `abort`, which exists while the store is open. A clean shutdown removes it. If recovery finds the file, its
//! content shows what kind of crash happened, and so which writes to the commit log may be lost.
//!
//! The file records `flushDiskType` and the machine's boot id, separated by a tab and protected by a checksum. RocketMQ
//! and earlier releases of mini-MQ check only whether the file exists.

use crate::config::{FlushDiskType, StoreConfig};
use crate::error::StoreError;
use crate::io::Disk;
use crate::small_file::{ChecksumStatus, read_text, split_checksum, with_checksum};

const ABORT_FILE: &str = "abort";
const SYNC_FLUSH: &str = "SYNC_FLUSH";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopKind {
    Clean,
    /// Only the process died. The machine kept running, so the page cache survived.
    Kill,
    /// The machine has rebooted, so unflushed pages may be lost.
    PowerCut,
    /// A crash of unknown kind: `Kill` or `PowerCut`.
    Crash,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct LastRun {
    pub(crate) stop: StopKind,
    pub(crate) had_sync_flush: bool,
}

impl LastRun {
    /// Whether records that readers have seen may be gone. This is also true of a store restored from a backup, whose
    /// stop counts as `Crash`.
    pub(crate) fn may_have_lost_end(self) -> bool {
        match self.stop {
            StopKind::Clean | StopKind::Kill => false,
            StopKind::PowerCut => !self.had_sync_flush,
            StopKind::Crash => true,
        }
    }

    pub(crate) fn read(disk: &dyn Disk, config: &StoreConfig) -> Self {
        // If the file does not give the last run's flush mode, assume the one that is configured now.
        let with_configured_flush = |stop| Self {
            stop,
            had_sync_flush: config.flush_disk_type == FlushDiskType::SyncFlush,
        };
        match read_text(disk, &config.store_path_root_dir.join(ABORT_FILE)) {
            Ok(None) => with_configured_flush(StopKind::Clean),
            Ok(Some(text)) => Self::parse(&text, &disk.boot_id())
                .unwrap_or(with_configured_flush(StopKind::Crash)),
            Err(_) => with_configured_flush(StopKind::Crash),
        }
    }

    fn parse(text: &str, current_boot: &str) -> Option<Self> {
        let (line, ChecksumStatus::Valid) = split_checksum(text) else {
            return None;
        };
        let (flush, boot) = line.lines().next()?.split_once('\t')?;
        let stop = match boot {
            // Only Linux provides a boot id.
            "" => StopKind::Crash,
            _ if boot == current_boot => StopKind::Kill,
            _ => StopKind::PowerCut,
        };
        Some(Self {
            stop,
            had_sync_flush: flush == SYNC_FLUSH,
        })
    }
}

/// Creates the file `abort`.
pub(crate) fn mark_running(disk: &dyn Disk, config: &StoreConfig) -> Result<(), StoreError> {
    let root = &config.store_path_root_dir;
    let path = root.join(ABORT_FILE);
    let file = disk
        .create(&path)
        .map_err(|error| StoreError::io(&path, "create", error))?;
    let flush = match config.flush_disk_type {
        FlushDiskType::SyncFlush => SYNC_FLUSH,
        FlushDiskType::AsyncFlush => "ASYNC_FLUSH",
    };
    let text = with_checksum(&format!("{flush}\t{}\n", disk.boot_id()));
    let written = file
        .set_len(0)
        .and_then(|()| file.write_all_at(text.as_bytes(), 0))
        .and_then(|()| file.sync_data());
    // A full disk must not stop the startup. The next recovery then knows only that there was a crash.
    if let Err(error) = written {
        tracing::warn!(%error, path = %path.display(), "the file stays empty");
    }
    disk.sync_folder(root)
        .map_err(|error| StoreError::io(root, "sync", error))
}
