//! Scans an archive, with a progress bar and a line for each fault.

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::pin::pin;

use bytes::Bytes;
use futures_util::TryStreamExt;
use indicatif::ProgressBar;
use minimq_archive::scan::{self, Fault, Summary, TopicFolder, Visitor};
use minimq_archive::{Place, Purpose};
use percent_encoding::percent_decode;

use super::export::{Export, Written};
use crate::commands::minimq::store_files;
use crate::failure::Failure;
use crate::output::report::{Report, warn};
use crate::output::text;

pub(super) struct BrokerSet {
    pub(super) cluster: String,
    pub(super) broker: String,
}

impl BrokerSet {
    /// Of a folder that ends with `CLUSTER/BROKER`.
    fn of(place: &Place, folder: &str) -> Self {
        let path = Path::new(&place.to_string()).join(folder);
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

/// The segments of one topic or of all.
pub(super) struct Archive<'a> {
    place: Place,
    topic: Option<&'a str>,
    clusters: BTreeSet<String>,
    bytes: u64,
}

impl<'a> Archive<'a> {
    /// Lists the segments. It is an error if there are none.
    pub(super) async fn open(given: &str, topic: Option<&'a str>) -> Result<Self, Failure> {
        let place = Place::open_for(given, Purpose::Export).map_err(Failure::of_place)?;
        let mut archive = Self {
            place: place.clone(),
            topic,
            clusters: BTreeSet::new(),
            bytes: 0,
        };
        let bar = crate::output::terminal::bar("{human_pos} segments found");
        let mut segments = pin!(scan::segments(&place, topic));
        while let Some(listed) = segments.try_next().await.map_err(Failure::of_place)? {
            archive
                .clusters
                .insert(archive.set_of(&listed.folder).cluster);
            archive.bytes += listed.segment.length;
            bar.inc(1);
        }
        if archive.clusters.is_empty() {
            return Err(Failure::NotFound(match topic {
                Some(topic) => format!(
                    "{place} has no segments of {topic}: `mqadmin archive list` shows its topics"
                ),
                None => format!("{place} has no segments: give the broker's archiveLocation"),
            }));
        }
        Ok(archive)
    }

    pub(super) fn set_of(&self, folder: &TopicFolder) -> BrokerSet {
        BrokerSet::of(&self.place, &folder.set)
    }

    /// Topics of different clusters have only their name in common.
    pub(super) fn check_single_cluster(&self) -> Result<(), Failure> {
        if self.clusters.len() == 1 {
            return Ok(());
        }
        let clusters = Vec::from_iter(self.clusters.iter().map(String::as_str)).join(", ");
        Err(Failure::Usage(format!(
            "several clusters have this topic ({clusters}): give {}/CLUSTER",
            self.place
        )))
    }

    pub(super) async fn read(&self, export: Option<&mut Export>) -> Result<Vec<Summary>, Failure> {
        let mut reading = Reading {
            archive: self,
            export,
            bar: store_files::bar(),
        };
        reading.bar.set_length(self.bytes);
        let scanned = scan::scan(&self.place, self.topic, &mut reading).await;
        reading.bar.finish_and_clear();
        scanned.map_err(|error| error.downcast().unwrap_or_else(Failure::of_place))
    }

    pub(super) fn with_faults(&self, mut report: Report, summaries: &[Summary]) -> Report {
        for summary in summaries {
            let topic = self.describe(&summary.folder);
            if summary.missing > 0 || summary.unreadable > 0 {
                report = report.partly(format!(
                    "{topic}: {} known to be missing, {} unreadable",
                    text::count(summary.missing, "message"),
                    text::count_as(summary.unreadable, "object or block", "objects or blocks")
                ));
            }
            if summary.repeats_offsets {
                report = report.with_warnings([format!(
                    "{topic}: different messages have the same offsets, as after a restore or the deletion of a topic. All are included"
                )]);
            }
        }
        report
    }

    fn describe(&self, folder: &TopicFolder) -> String {
        format!("{} at {}", folder.topic, self.set_of(folder).broker)
    }
}

struct Reading<'a> {
    archive: &'a Archive<'a>,
    export: Option<&'a mut Export>,
    bar: ProgressBar,
}

impl Reading<'_> {
    /// At once, because a list of faults would grow with the archive.
    fn warn(&self, folder: &TopicFolder, text: &str) {
        let topic = self.archive.describe(folder);
        self.bar
            .suspend(|| warn(&format!("mqadmin: {topic}: {text}")));
    }
}

impl Visitor for Reading<'_> {
    fn wants(&self, stored_ms: RangeInclusive<i64>) -> bool {
        self.export
            .as_ref()
            .is_some_and(|export| export.wants(&stored_ms))
    }

    fn message(&mut self, folder: &TopicFolder, record: Bytes) -> io::Result<()> {
        let Some(export) = &mut self.export else {
            return Ok(());
        };
        let written = export.write(&self.archive.set_of(folder).broker, record);
        if let Written::LeftOut(why) = written.map_err(io::Error::other)? {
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
