//! Scans an archive, and warns of each fault: missing offsets or unreadable data.

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::pin::pin;

use bytes::Bytes;
use futures_util::TryStreamExt;
use indicatif::ProgressBar;
use minimq_archive::scan::{self, Fault, Summary, TopicFolder, Visitor};
use minimq_archive::{Purpose, Storage};
use minimq_ops::failure::Failure;
use minimq_ops::output::report::{Report, warn};
use minimq_ops::output::text;
use percent_encoding::percent_decode;

use super::export::{Export, WriteOutcome};
use crate::store_files;

pub(super) struct BrokerSet {
    pub(super) cluster: String,
    pub(super) broker: String,
}

impl BrokerSet {
    /// Takes the names from a folder whose path ends with `CLUSTER/BROKER`.
    fn from_folder(storage: &Storage, folder: &str) -> Self {
        let path = Path::new(&storage.to_string()).join(folder);
        let path = std::path::absolute(&path).unwrap_or(path);
        let mut names = path
            .iter()
            .rev()
            .map(|name| percent_decode(name.as_encoded_bytes()).decode_utf8_lossy());
        let broker = names.next().unwrap_or_default().into_owned();
        let cluster = names.next().unwrap_or_default().into_owned();
        Self { cluster, broker }
    }
}

pub(super) struct Archive<'a> {
    storage: Storage,
    topic: Option<&'a str>,
    clusters: BTreeSet<String>,
    total_bytes: u64,
}

impl<'a> Archive<'a> {
    /// Lists the archive's segments (the objects that hold its messages), and fails if there are none.
    pub(super) async fn open(location: &str, topic: Option<&'a str>) -> Result<Self, Failure> {
        let storage =
            Storage::open_for(location, Purpose::Export).map_err(Failure::from_storage_error)?;
        let mut archive = Self {
            storage: storage.clone(),
            topic,
            clusters: BTreeSet::new(),
            total_bytes: 0,
        };
        let bar = minimq_ops::output::terminal::bar("{human_pos} segments found");
        let mut segments = pin!(scan::segments(&storage, topic));
        while let Some(listed) = segments
            .try_next()
            .await
            .map_err(Failure::from_storage_error)?
        {
            archive
                .clusters
                .insert(archive.set_of(&listed.folder).cluster);
            archive.total_bytes += listed.segment.length;
            bar.inc(1);
        }
        if archive.clusters.is_empty() {
            return Err(Failure::NotFound(match topic {
                Some(topic) => format!(
                    "{storage} has no segments of {topic}: `mqadmin archive list` shows its topics"
                ),
                None => format!("{storage} has no segments: give the broker's archiveLocation"),
            }));
        }
        Ok(archive)
    }

    pub(super) fn set_of(&self, folder: &TopicFolder) -> BrokerSet {
        BrokerSet::from_folder(&self.storage, &folder.set)
    }

    /// Fails if the segments come from several clusters, whose topics are unrelated even if they share a name.
    pub(super) fn check_single_cluster(&self) -> Result<(), Failure> {
        if self.clusters.len() == 1 {
            return Ok(());
        }
        let clusters = Vec::from_iter(self.clusters.iter().map(String::as_str)).join(", ");
        Err(Failure::Usage(format!(
            "several clusters have this topic ({clusters}): give {}/CLUSTER",
            self.storage
        )))
    }

    /// Passes the messages to `export`, if given, and returns a summary for each topic of each set.
    pub(super) async fn read(&self, export: Option<&mut Export>) -> Result<Vec<Summary>, Failure> {
        let mut visitor = ScanVisitor {
            archive: self,
            export,
            bar: store_files::byte_progress_bar(),
        };
        visitor.bar.set_length(self.total_bytes);
        let scanned = scan::scan(&self.storage, self.topic, &mut visitor).await;
        visitor.bar.finish_and_clear();
        // Recover the `Failure` that `ScanVisitor::message` has wrapped in an `io::Error`. Other errors come from the
        // storage.
        scanned.map_err(|error| error.downcast().unwrap_or_else(Failure::from_storage_error))
    }

    pub(super) fn with_faults(&self, mut report: Report, summaries: &[Summary]) -> Report {
        for summary in summaries {
            let topic = self.describe(&summary.folder);
            if summary.missing > 0 || summary.unreadable > 0 {
                report = report.with_failure(format!(
                    "{topic}: {} known to be missing, {} unreadable",
                    text::count(summary.missing, "message"),
                    text::count_as(summary.unreadable, "object or block", "objects or blocks")
                ));
            }
            if summary.repeats_offsets {
                report = report.with_warnings([format!(
                    "{topic}: different messages have the same offsets, as after a restore or the deletion of a topic. \
                     All are included"
                )]);
            }
        }
        report
    }

    fn describe(&self, folder: &TopicFolder) -> String {
        format!("{} at {}", folder.topic, self.set_of(folder).broker)
    }
}

struct ScanVisitor<'a> {
    archive: &'a Archive<'a>,
    export: Option<&'a mut Export>,
    bar: ProgressBar,
}

impl ScanVisitor<'_> {
    /// Prints the warning immediately, because a large archive may have too many faults to collect.
    fn warn(&self, folder: &TopicFolder, text: &str) {
        let topic = self.archive.describe(folder);
        self.bar
            .suspend(|| warn(&format!("mqadmin: {topic}: {text}")));
    }
}

impl Visitor for ScanVisitor<'_> {
    fn wants(&self, stored_ms: RangeInclusive<i64>) -> bool {
        self.export
            .as_ref()
            .is_some_and(|export| export.overlaps_period(&stored_ms))
    }

    fn message(&mut self, folder: &TopicFolder, record: Bytes) -> io::Result<()> {
        let Some(export) = &mut self.export else {
            return Ok(());
        };
        let written = export.write(&self.archive.set_of(folder).broker, record);
        if let WriteOutcome::Skipped(why) = written.map_err(io::Error::other)? {
            self.warn(folder, &why);
        }
        Ok(())
    }

    fn fault(&mut self, folder: &TopicFolder, fault: Fault) {
        let text = match fault {
            Fault::Hole { queue_id, offsets } => format!(
                "queue {queue_id} lacks the offsets {} to {}",
                offsets.start,
                offsets.end - 1
            ),
            Fault::Unreadable(error) => error.to_string(),
        };
        self.warn(folder, &text);
    }

    fn advance(&mut self, bytes: u64) {
        self.bar.inc(bytes);
    }
}
