//! The file `epochs` in the store's root folder: which masters wrote which parts of the log, and the rest of the
//! store's replication state. A store that was never replicated has no such file; RocketMQ ignores it.
//!
//! An epoch begins whenever a master starts or is elected. It has a number and a random `mark`. Comparing the epochs of
//! two logs shows how far the logs are equal ([`common_point`]).
//!
//! Epoch numbers are grouped into *generations* of `EPOCHS_PER_GENERATION`. When an operator *promotes* a slave to
//! master, a new generation starts, numbered with the promotion's time in ms. A restart of a master adds only 1 to the
//! epoch number, so the old master's epochs never catch up with those of the promoted slave.
//!
//! The file is text, and always replaced as a whole. The fields of a line are separated by tabs:
//!
//! | line | meaning |
//! |---|---|
//! | `store` ID | identifies this store: 32 random hex digits |
//! | `boot` ID | the machine's boot id when the store was last opened, or `synced` if it used `SYNC_FLUSH` |
//! | `seen` NUMBER | the newest epoch that this store knows |
//! | `lost` | a power cut may have removed acknowledged messages from the end of the log |
//! | `epoch` NUMBER OFFSET MARK | the epoch of the log from OFFSET to the OFFSET of the next line, or to the end |
//! | `member` BROKERID ID | a member of the in-sync set and its store; only if no name server keeps the set |
//! | `cut` OFFSET | the next startup truncates the log at OFFSET |
//! | `shown` OFFSET | messages from OFFSET on stay hidden from consumers after a restart, until slaves have them |
//! | `sum` CRC | CRC-32 of all lines before, 8 hex digits |

use std::fmt::Write;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_protocol::replication::epoch::{EPOCHS_PER_GENERATION, begins_generation, generation};
use parking_lot::Mutex;

use crate::append::whole_len;
use crate::checkpoint::CheckpointContent;
use crate::error::StoreError;
use crate::io::Disk;
use crate::offset::PhysicalOffset;
use crate::small_file::{
    ChecksumStatus, read_text, replace_file, reserve_room, split_checksum, with_checksum,
};

const FILE_NAME: &str = "epochs";

/// Maximum number of epochs that are kept. A slave that has missed more compares the bytes of both logs instead.
pub const MOST_EPOCHS: usize = 1024;

/// Disk space is reserved for the file to grow by this many bytes, which is about twenty epochs.
const RESERVED_GROWTH_BYTES: usize = 1024;

/// Replaces the boot id under `SYNC_FLUSH`, where every acknowledged message is on disk, so a power cut cannot lose
/// any.
const SYNCED: &str = "synced";

/// A range of the log that one master wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Epoch {
    /// Rises from epoch to epoch among the brokers with one `brokerName`.
    pub number: i64,
    /// Offset of its first byte.
    pub start: PhysicalOffset,
    /// Random, to distinguish epochs of two masters that used the same number.
    pub mark: u64,
}

impl Epoch {
    /// Whether a log that ends at `end` has reached this epoch, which normally takes one byte of it.
    ///
    /// The first epoch of a generation is reached at its start. Its master may confirm inherited records before it
    /// writes any, and those must outrank what a master of an earlier generation wrote at the same offsets.
    fn is_reached_at(&self, end: PhysicalOffset) -> bool {
        self.start < end || begins_generation(self.number) && self.start == end
    }
}

/// The last of `epochs` that a log which ends at `end` has reached.
pub fn last_reached_epoch(epochs: &[Epoch], end: PhysicalOffset) -> Option<&Epoch> {
    epochs.iter().rfind(|epoch| epoch.is_reached_at(end))
}

/// Why a new epoch begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// A master has started, and was the master before.
    Start,
    /// An operator promoted a slave to master at this time, ms since 1970. The time orders the promotions of brokers
    /// that do not know of each other.
    Promotion(i64),
    /// The name servers elected this broker, and gave the new epoch this number.
    Elected(i64),
}

/// A member of the in-sync set: a broker that has every acknowledged message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    pub broker_id: i64,
    /// [`EpochsContent::store_id`] of its store.
    pub store_id: u128,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EpochsContent {
    pub store_id: u128,
    /// The newest epoch that this store knows.
    pub newest_seen: i64,
    /// Whether the log has every acknowledged message. `false` after a power cut with `ASYNC_FLUSH`, until the store
    /// has caught up with a master.
    pub intact: bool,
    /// The epochs of the log, in ascending order.
    pub epochs: Vec<Epoch>,
    /// The in-sync set, if no name server keeps it.
    pub in_sync: Vec<Member>,
    /// The next startup truncates the log at this offset: see [`crate::LogStore::cut`].
    pub cut: Option<PhysicalOffset>,
    /// The high watermark before a restart. Later messages must stay hidden until they are confirmed, but recovery adds
    /// them to the consume queues, so the offset has to be saved here.
    pub shown: Option<PhysicalOffset>,
    boot_id: String,
}

impl EpochsContent {
    /// Begins the next epoch at the `end` of the log; if the log has no epoch yet, at its `first` byte.
    pub fn begin_next(
        &mut self,
        beginning: Beginning,
        (first, end): (PhysicalOffset, PhysicalOffset),
    ) {
        let number = match beginning {
            Beginning::Start => self.newest_seen + 1,
            Beginning::Promotion(promoted_ms) => self
                .promotion_time(promoted_ms)
                .saturating_mul(EPOCHS_PER_GENERATION),
            Beginning::Elected(number) => {
                // The elected master's log is authoritative, even if it has lost messages.
                self.intact = true;
                number
            }
        };
        let start = if self.epochs.is_empty() { first } else { end };
        // The first offset of a log without files is -1, hence the lower bound of 0.
        self.begin(number, start.max(PhysicalOffset(0)));
    }

    /// The time to record for a promotion at `now_ms`. It is later than every promotion that this store knows, even if
    /// the clock of an earlier master was ahead.
    #[must_use]
    pub fn promotion_time(&self, now_ms: i64) -> i64 {
        now_ms.max(generation(self.newest_seen) + 1)
    }

    /// Whether `epoch`, the newest that another broker knows, shows that a slave was promoted without this store's
    /// knowledge.
    #[must_use]
    pub fn is_outdated_by(&self, epoch: i64) -> bool {
        generation(epoch) > generation(self.newest_seen)
    }

    /// Begins the epoch `number` at offset `start`.
    pub fn begin(&mut self, number: i64, start: PhysicalOffset) {
        // Remove only the epochs that begin after `start`. An empty epoch that begins at `start` stays.
        self.epochs.retain(|epoch| epoch.start <= start);
        let mark = random();
        self.epochs.push(Epoch {
            number,
            start,
            mark,
        });
        let excess = self.epochs.len().saturating_sub(MOST_EPOCHS);
        self.epochs.drain(..excess);
        self.newest_seen = self.newest_seen.max(number);
    }

    /// Records the high watermark `shown`, after recovery has filled the queues up to the log's `end`. A lower value
    /// that is already recorded stays. A value at or beyond `end` is cleared, because consumers may then have read the
    /// whole log.
    pub fn note_shown(&mut self, shown: PhysicalOffset, end: PhysicalOffset) {
        let shown = self.shown.map_or(shown, |before| before.min(shown));
        self.shown = Some(shown).filter(|shown| *shown < end);
    }

    /// Replaces the epochs with those of the master whose log is copied. `newest_seen` is the newest epoch that the
    /// master knows.
    pub fn adopt(&mut self, newest_seen: i64, epochs: &[Epoch]) {
        self.epochs = epochs.to_vec();
        self.newest_seen = self.newest_seen.max(newest_seen);
    }

    /// Number of the epoch that contains the last byte before `end`, or of a generation's first epoch that begins at
    /// `end`; 0 if there is neither. Of two logs, the one with the higher last epoch has more of the acknowledged
    /// messages, even if it is shorter. If their last epochs are equal, the longer log has more.
    #[must_use]
    pub fn last_epoch(&self, end: PhysicalOffset) -> i64 {
        last_reached_epoch(&self.epochs, end).map_or(0, |epoch| epoch.number)
    }

    /// Removes the epochs after the [last one](Self::last_epoch) of a log that is truncated at `end`.
    pub fn end_at(&mut self, end: PhysicalOffset) {
        self.epochs.retain(|epoch| epoch.is_reached_at(end));
    }

    /// Checks the epochs after a change, in debug builds. Before it, `seen_before` was the newest known epoch.
    fn assert_follows(&self, seen_before: i64) {
        let (epochs, seen) = (&self.epochs, self.newest_seen);
        debug_assert!(seen >= seen_before, "epoch {seen_before} is forgotten");
        debug_assert!(
            epochs.iter().all(|epoch| epoch.number <= seen),
            "the newest known epoch is {seen}, but the log has {epochs:?}"
        );
        debug_assert!(
            epochs.is_sorted_by_key(|epoch| epoch.start),
            "epochs must follow each other in the log: {epochs:?}"
        );
    }

    /// `None` if the store has no such file.
    pub(crate) fn read(disk: &dyn Disk, root: &Path) -> Result<Option<Self>, StoreError> {
        let path = root.join(FILE_NAME);
        let Some(text) = read_text(disk, &path)? else {
            return Ok(None);
        };
        Self::parse(&text).map(Some).ok_or(StoreError::StrayFile {
            path,
            reason: "its checksum is wrong; without this file the store is replicated as a new one",
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let (lines, ChecksumStatus::Valid) = split_checksum(text) else {
            return None;
        };
        let mut content = Self::new(0);
        for line in lines.lines() {
            let mut fields = line.split('\t');
            let keyword = fields.next()?;
            let mut number = || fields.next()?.parse::<i64>().ok();
            match keyword {
                "store" => content.store_id = u128::from_str_radix(fields.next()?, 16).ok()?,
                "boot" => content.boot_id = fields.next()?.into(),
                "seen" => content.newest_seen = number()?,
                "lost" => content.intact = false,
                "epoch" => content.epochs.push(Epoch {
                    number: number()?,
                    start: PhysicalOffset(number()?),
                    mark: u64::from_str_radix(fields.next()?, 16).ok()?,
                }),
                "member" => content.in_sync.push(Member {
                    broker_id: number()?,
                    store_id: u128::from_str_radix(fields.next()?, 16).ok()?,
                }),
                "cut" => content.cut = Some(PhysicalOffset(number()?)),
                "shown" => content.shown = Some(PhysicalOffset(number()?)),
                _ => {}
            }
        }
        Some(content)
    }

    fn to_text(&self) -> String {
        let mut text = format!(
            "store\t{:032x}\nboot\t{}\nseen\t{}\n",
            self.store_id, self.boot_id, self.newest_seen
        );
        let mut line = |line: std::fmt::Arguments<'_>| {
            let _ = writeln!(text, "{line}");
        };
        if !self.intact {
            line(format_args!("lost"));
        }
        for epoch in &self.epochs {
            let (number, start, mark) = (epoch.number, epoch.start, epoch.mark);
            line(format_args!("epoch\t{number}\t{start}\t{mark:016x}"));
        }
        for member in &self.in_sync {
            line(format_args!(
                "member\t{}\t{:032x}",
                member.broker_id, member.store_id
            ));
        }
        if let Some(cut) = self.cut {
            line(format_args!("cut\t{cut}"));
        }
        if let Some(shown) = self.shown {
            line(format_args!("shown\t{shown}"));
        }
        with_checksum(&text)
    }

    /// The content for a store that is replicated for the first time.
    #[must_use]
    pub fn new(store_id: u128) -> Self {
        Self {
            store_id,
            newest_seen: 0,
            intact: true,
            epochs: Vec::new(),
            in_sync: Vec::new(),
            cut: None,
            shown: None,
            boot_id: String::new(),
        }
    }
}

/// Random, because the standard library takes the keys of its hash tables from the system's random number generator.
fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

#[derive(Debug)]
pub(crate) struct Epochs {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The value that this run of the store writes in the file's `boot` line.
    boot_id: String,
    content: Mutex<Option<EpochsContent>>,
    /// Serializes updates. It is separate from `content`, so that readers never wait for the disk. A slow disk would
    /// otherwise stall the broker's heartbeats.
    writing: Mutex<()>,
}

impl Epochs {
    /// Reads the file, if it exists, and records in it whether messages may have been lost since the store was last
    /// opened. `clean` says whether the last shutdown was clean.
    pub(crate) fn load(
        disk: &Arc<dyn Disk>,
        root: &Path,
        clean: bool,
        sync_flush: bool,
        checkpoint: &CheckpointContent,
    ) -> Result<Self, StoreError> {
        let path = root.join(FILE_NAME);
        let boot_id = match sync_flush {
            true => SYNCED.into(),
            false => disk.boot_id(),
        };
        let content = EpochsContent::read(&**disk, root)?;
        let epochs = Self {
            boot_id,
            path,
            disk: Arc::clone(disk),
            content: Mutex::new(content),
            writing: Mutex::new(()),
        };
        epochs.record_startup(clean, checkpoint)?;
        Ok(epochs)
    }

    fn record_startup(
        &self,
        clean: bool,
        checkpoint: &CheckpointContent,
    ) -> Result<(), StoreError> {
        let Some(before) = self.content() else {
            return Ok(());
        };
        // Without a reboot the page cache has survived, so even unflushed messages are still there.
        let same_boot = !before.boot_id.is_empty() && before.boot_id == self.disk.boot_id();
        let kept_all_messages = clean || same_boot || before.boot_id == SYNCED;
        // A checkpoint without a flushed offset means that RocketMQ has run on the store since. It does not maintain
        // this file, so the epochs are no longer valid.
        let used_by_rocketmq = checkpoint.flushed_offset.is_none();
        if kept_all_messages && !used_by_rocketmq && before.boot_id == self.boot_id {
            return Ok(());
        }
        self.update(|content| {
            content.intact &= kept_all_messages && !used_by_rocketmq;
            if used_by_rocketmq {
                content.epochs.clear();
                content.cut = None;
            }
        })
    }

    pub(crate) fn content(&self) -> Option<EpochsContent> {
        self.content.lock().clone()
    }

    /// Persists the high watermark (see [`EpochsContent::note_shown`]). A full disk must not stop the startup, so the
    /// value then stays in memory until the next change writes it.
    pub(crate) fn record_high_watermark(
        &self,
        high_watermark: PhysicalOffset,
        end: PhysicalOffset,
    ) -> Result<(), StoreError> {
        match self.update(|content| content.note_shown(high_watermark, end)) {
            Err(error) if error.lacks_space() => {
                if let Some(content) = &mut *self.content.lock() {
                    content.note_shown(high_watermark, end);
                }
                Ok(())
            }
            result => result,
        }
    }

    /// Changes the file, or creates it. The change is on disk when this returns; after an error nothing has changed.
    pub(crate) fn update(&self, change: impl FnOnce(&mut EpochsContent)) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        let mut new = self.content().unwrap_or_else(|| {
            EpochsContent::new((u128::from(random()) << 64) | u128::from(random()))
        });
        let seen_before = new.newest_seen;
        change(&mut new);
        new.assert_follows(seen_before);
        new.boot_id.clone_from(&self.boot_id);
        let text = new.to_text();
        replace_file(&*self.disk, &self.path, text.as_bytes())?;
        // Reserve disk space for the next update. Even with a full disk, a slave must be able to record a new master's
        // epoch. Otherwise it could not copy that master's next journal snapshot, which it needs before it can delete
        // old log files.
        reserve_room(&*self.disk, &self.path, text.len() + RESERVED_GROWTH_BYTES);
        *self.content.lock() = Some(new);
        Ok(())
    }
}

/// The offset up to which two logs are equal, found by comparing their epochs. Each log is given by its epochs and its
/// end.
///
/// They are equal up to the start of their newest common epoch, and within that epoch as far as both have it. `None` if
/// they have no common epoch.
#[must_use]
pub fn common_point(
    (ours, our_end): (&[Epoch], PhysicalOffset),
    (theirs, their_end): (&[Epoch], PhysicalOffset),
) -> Option<PhysicalOffset> {
    let epoch_end = |epochs: &[Epoch], index: usize, log_end: PhysicalOffset| {
        let next = epochs.get(index + 1);
        next.map_or(log_end, |next| next.start.min(log_end))
    };
    ours.iter().enumerate().rev().find_map(|(index, epoch)| {
        let their_index = theirs.iter().rposition(|other| other == epoch)?;
        Some(epoch_end(ours, index, our_end).min(epoch_end(theirs, their_index, their_end)))
    })
}

/// Compares two pieces of logs that start at the same record. Returns how many leading bytes are equal, counting only
/// whole records.
#[must_use]
pub fn common_len(ours: &[u8], theirs: &[u8]) -> usize {
    let equal_len = ours.iter().zip(theirs).take_while(|(a, b)| a == b).count();
    whole_len(ours.get(..equal_len).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::io::SimulatedDisk;

    /// A checkpoint that mini-MQ has written: unlike RocketMQ's, it has a flushed offset.
    const OUR_CHECKPOINT: CheckpointContent = CheckpointContent {
        physic_timestamp: 0,
        logics_timestamp: 0,
        index_timestamp: 0,
        flushed_offset: Some(0),
        dispatched_offset: None,
        entered_offset: None,
    };

    const CLEAN_STOP: bool = true;
    const CRASH: bool = false;
    const SYNC_FLUSH: bool = true;
    const ASYNC_FLUSH: bool = false;

    /// `clean` describes how the previous run ended, and `sync_flush` the run that begins.
    fn load(disk: &SimulatedDisk, clean: bool, sync_flush: bool) -> Epochs {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        Epochs::load(&disk, Path::new("/s"), clean, sync_flush, &OUR_CHECKPOINT).unwrap()
    }

    fn new_disk() -> SimulatedDisk {
        let disk = SimulatedDisk::new();
        disk.create_folder(Path::new("/s")).unwrap();
        disk
    }

    fn epochs(list: &[(i64, i64, u64)]) -> Vec<Epoch> {
        let epoch = |(number, start, mark): &(i64, i64, u64)| Epoch {
            number: *number,
            start: PhysicalOffset(*start),
            mark: *mark,
        };
        list.iter().map(epoch).collect()
    }

    #[test]
    fn a_store_has_no_file_until_it_is_replicated_and_then_reads_back_what_it_wrote() {
        let disk = new_disk();
        let file = load(&disk, CLEAN_STOP, ASYNC_FLUSH);
        assert_eq!(file.content(), None);
        assert_eq!(disk.paths(), [] as [PathBuf; 0]);
        file.update(|content| {
            content.begin(3, PhysicalOffset(0));
            content.begin(5, PhysicalOffset(700));
            content.newest_seen = 9;
            content.in_sync = vec![Member {
                broker_id: 2,
                store_id: 77,
            }];
            content.cut = Some(PhysicalOffset(650));
            content.note_shown(PhysicalOffset(600), PhysicalOffset(650));
        })
        .unwrap();
        let content = file.content().unwrap();
        assert!(content.store_id != 0 && content.epochs[0].mark != content.epochs[1].mark);
        assert_eq!(
            load(&disk, CLEAN_STOP, ASYNC_FLUSH).content(),
            Some(content)
        );
    }

    #[test]
    fn only_a_power_cut_with_async_flush_makes_a_store_incomplete() {
        let intact = |disk: &SimulatedDisk, clean, sync_flush| {
            load(disk, clean, sync_flush).content().unwrap().intact
        };
        let cut_power = |disk: &SimulatedDisk| disk.cut(|| true);
        let disk = new_disk();
        load(&disk, CLEAN_STOP, ASYNC_FLUSH).update(|_| {}).unwrap();
        assert!(
            intact(&disk, CRASH, ASYNC_FLUSH),
            "a killed process loses nothing"
        );
        let disk = cut_power(&disk);
        assert!(
            intact(&disk, CLEAN_STOP, ASYNC_FLUSH),
            "neither does a clean stop"
        );
        let disk = cut_power(&disk);
        assert!(!intact(&disk, CRASH, SYNC_FLUSH));
        assert!(
            !intact(&disk, CLEAN_STOP, SYNC_FLUSH),
            "the messages are still missing"
        );
        load(&disk, CLEAN_STOP, SYNC_FLUSH)
            .update(|content| content.intact = true)
            .unwrap();
        let disk = cut_power(&disk);
        assert!(
            intact(&disk, CRASH, ASYNC_FLUSH),
            "the previous run used SYNC_FLUSH"
        );
        let disk = cut_power(&disk);
        assert!(!intact(&disk, CRASH, ASYNC_FLUSH));
    }

    #[test]
    fn epochs_are_dropped_after_another_broker_has_used_the_store() {
        let disk = new_disk();
        load(&disk, CLEAN_STOP, ASYNC_FLUSH)
            .update(|content| content.begin(1, PhysicalOffset(0)))
            .unwrap();
        let disk: Arc<dyn Disk> = Arc::new(disk);
        let rocketmq_checkpoint = CheckpointContent::default();
        let file = Epochs::load(
            &disk,
            Path::new("/s"),
            CLEAN_STOP,
            ASYNC_FLUSH,
            &rocketmq_checkpoint,
        )
        .unwrap();
        let content = file.content().unwrap();
        assert_eq!((content.epochs.len(), content.intact), (0, false));
        assert_eq!(content.newest_seen, 1);
    }

    #[test]
    fn a_damaged_file_is_an_error_that_says_what_to_do() {
        let disk = new_disk();
        load(&disk, CLEAN_STOP, ASYNC_FLUSH).update(|_| {}).unwrap();
        let path = Path::new("/s/epochs");
        let mut bytes = disk.content(path).unwrap();
        bytes[8] ^= 1;
        disk.put(path, bytes);
        let disk: Arc<dyn Disk> = Arc::new(disk);
        let error = Epochs::load(
            &disk,
            Path::new("/s"),
            CLEAN_STOP,
            ASYNC_FLUSH,
            &OUR_CHECKPOINT,
        )
        .unwrap_err();
        assert!(error.to_string().contains("move it away"), "{error}");
    }

    #[test]
    fn the_number_of_epochs_is_limited_and_none_begins_after_the_end_of_the_log() {
        let mut content = EpochsContent::new(1);
        for number in 0..2_000 {
            content.begin(number, PhysicalOffset(number * 10));
        }
        assert_eq!(content.epochs.len(), MOST_EPOCHS);
        content.begin(3_000, PhysicalOffset(19_900));
        let last_two: Vec<_> = content.epochs.iter().rev().take(2).collect();
        assert_eq!(last_two[0].number, 3_000);
        assert_eq!(last_two[1].number, 1_990);
        let last = |end| content.last_epoch(PhysicalOffset(end));
        assert_eq!([last(0), last(19_900), last(19_901)], [0, 1_989, 3_000]);
    }

    #[test]
    fn a_log_that_ends_where_a_promotion_began_is_in_its_epoch() {
        let (first, end) = (PhysicalOffset(0), PhysicalOffset(500));
        let mut content = EpochsContent::new(1);
        content.begin_next(Beginning::Start, (first, first));
        content.begin_next(Beginning::Promotion(5_000), (first, end));
        let promoted = content.newest_seen;
        content.begin_next(Beginning::Start, (first, end));
        assert_eq!(content.last_epoch(PhysicalOffset(400)), 1);
        assert_eq!(content.last_epoch(end), promoted);
        assert_eq!(content.last_epoch(PhysicalOffset(600)), promoted + 1);

        content.end_at(end);
        assert_eq!(content.last_epoch(end), promoted);
        content.end_at(PhysicalOffset(400));
        assert_eq!(content.last_epoch(end), 1);
    }

    #[test]
    fn a_promotion_is_later_than_the_last_one_whatever_the_clock_says() {
        let mut content = EpochsContent::new(1);
        let log = (PhysicalOffset(0), PhysicalOffset(0));
        content.begin_next(Beginning::Promotion(5_000), log);
        content.begin_next(Beginning::Start, log);
        assert_eq!(content.promotion_time(1_000), 5_001);
        assert_eq!(content.promotion_time(9_000), 9_000);
    }

    #[test]
    fn two_logs_have_only_whole_records_in_common() {
        let magic = minimq_protocol::message::MAGIC_V1.to_be_bytes();
        let record = |last: u8| [[0, 0, 0, 12], magic, [0, 0, 0, last]].concat();
        let log = |last: u8| [record(1), record(last)].concat();
        assert_eq!(common_len(&log(2), &log(2)), 24);
        assert_eq!(common_len(&log(2), &log(3)), 12);
    }

    #[test]
    fn the_common_point_lies_in_the_newest_common_epoch() {
        let point = |ours: &[_], our_end, theirs: &[_], their_end| {
            let (ours, theirs) = (epochs(ours), epochs(theirs));
            let (our_end, their_end) = (PhysicalOffset(our_end), PhysicalOffset(their_end));
            let point = common_point((&ours, our_end), (&theirs, their_end));
            assert_eq!(point, common_point((&theirs, their_end), (&ours, our_end)));
            point.map(PhysicalOffset::get)
        };
        // Each epoch is (number, start, mark).
        let first = (1, 0, 7);
        assert_eq!(point(&[first], 500, &[first], 900), Some(500));
        assert_eq!(point(&[first, (2, 400, 8)], 500, &[first], 900), Some(400));
        // Both masters used the number 2.
        let (ours, theirs) = ([first, (2, 400, 8)], [first, (2, 300, 9), (3, 350, 1)]);
        assert_eq!(point(&ours, 500, &theirs, 900), Some(300));
        assert_eq!(point(&[(1, 0, 8)], 500, &[first], 900), None);
        assert_eq!(point(&[], 0, &[first], 900), None);
        // A slave has adopted its master's epochs, but has not copied the log up to the newest one.
        let list = [first, (2, 400, 8)];
        assert_eq!(point(&list, 100, &list, 900), Some(100));
    }

    proptest! {
        /// Three brokers take turns as master. Each step appends to one log, and copies it to another broker.
        #[test]
        fn logs_are_equal_up_to_their_common_point(
            steps in proptest::collection::vec((0..3_usize, 0..3_usize, 0..30_usize, 0..30_usize), 1..20),
        ) {
            // A log is its epochs and its bytes. Each byte is modelled as the mark of the epoch that wrote it.
            type Log = (Vec<Epoch>, Vec<u64>);
            let mut logs: [Log; 3] = Default::default();
            for (number, (master, slave, written, copied)) in (1..).zip(steps) {
                let (epochs, bytes) = &mut logs[master];
                let (start, mark) = (PhysicalOffset(bytes.len() as i64), number as u64);
                epochs.retain(|epoch| epoch.start <= start);
                epochs.push(Epoch { number, start, mark });
                bytes.resize(bytes.len() + written, mark);
                if master != slave {
                    let (epochs, bytes) = logs[master].clone();
                    let (slave_epochs, slave_bytes) = &mut logs[slave];
                    let end = |bytes: &[u64]| PhysicalOffset(bytes.len() as i64);
                    let point = common_point((&slave_epochs[..], end(&slave_bytes[..])), (&epochs, end(&bytes)));
                    let point = point.map_or(0, |point| point.get() as usize);
                    prop_assert_eq!(&slave_bytes[..point], &bytes[..point]);
                    let equal_len = slave_bytes.iter().zip(&bytes).take_while(|(a, b)| a == b).count();
                    prop_assert_eq!(point, equal_len, "the common point is the last equal byte");
                    slave_bytes.truncate(point);
                    let to = (point + copied).min(bytes.len());
                    slave_bytes.extend_from_slice(&bytes[point..to]);
                    *slave_epochs = epochs;
                }
            }
        }
    }
}
