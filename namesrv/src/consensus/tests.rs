//! The log on a simulated disk: openraft's own suite, power cuts at any moment, damage, size.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_protocol::catalog::map::MAX_CATALOG_BYTES;
use minimq_store::io::{Disk, DiskFile, SimulatedDisk};
use openraft::storage::{LogFlushed, LogState, RaftLogStorage};
use openraft::testing::{StoreBuilder, Suite};
use openraft::{
    CommittedLeaderId, Entry, EntryPayload, LogId, OptionalSend, RaftLogReader, StorageError, Vote,
};
use parking_lot::Mutex;
use serde_json::json;

use super::Types;
use super::compaction::{Compaction, CompactionPlanner};
use super::disk::{Folder, LogFile};
use super::log::{Conflict, Content, IfDamaged, Log, LogError, Record};
use super::payload::{AnyCommand, CommittedState};
use super::storage::{StateMachine, Storage};

#[derive(Debug)]
struct SimulatedFolder(SimulatedDisk);

fn path(name: &str) -> PathBuf {
    Path::new("/n0").join(name)
}

impl Folder for SimulatedFolder {
    fn open(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        Ok(Box::new(self.0.create(&path(name))?))
    }

    fn create_private(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        self.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(&path(from), &path(to))
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_folder(&path(""))
    }
}

impl LogFile for Arc<dyn DiskFile> {
    fn read(&self) -> io::Result<Vec<u8>> {
        let mut content = vec![0; usize::try_from(self.len()?).unwrap()];
        self.read_at(&mut content, 0)?;
        Ok(content)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

fn disk() -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    disk.create_folder(&path("")).unwrap();
    disk.sync_folder(&path("")).unwrap();
    disk
}

fn open(disk: &SimulatedDisk) -> Result<Log, LogError> {
    Log::open(
        Arc::new(SimulatedFolder(disk.clone())),
        path(""),
        0,
        IfDamaged::Refuse,
    )
}

fn storage(log: Arc<Log>) -> Storage {
    Storage {
        log,
        awaits_snapshots: false,
        forgets_victory_of: None,
    }
}

struct Plain;

impl StoreBuilder<Types, Storage, StateMachine> for Plain {
    async fn build(&self) -> Result<((), Storage, StateMachine), StorageError<u64>> {
        let log = Arc::new(open(&disk()).unwrap());
        Ok(((), storage(log.clone()), StateMachine::new(log)))
    }
}

#[test]
#[ignore = "the suite of openraft sleeps for 9 s; .ci/run runs it"]
fn the_log_passes_the_suite_of_openraft() {
    Suite::test_all(Plain).unwrap();
}

/// A storage that has a power cut before each call, and so loses all that was not synced.
#[derive(Clone)]
struct Rebooting(Arc<Mutex<SimulatedDisk>>);

impl Rebooting {
    fn reboot(&self) -> Storage {
        let mut disk = self.0.lock();
        *disk = disk.cut(|| false);
        storage(Arc::new(open(&disk).unwrap()))
    }
}

impl RaftLogReader<Types> for Rebooting {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry<Types>>, StorageError<u64>> {
        self.reboot().try_get_log_entries(range).await
    }
}

impl RaftLogStorage<Types> for Rebooting {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError<u64>> {
        self.reboot().get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), StorageError<u64>> {
        self.reboot().save_vote(vote).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, StorageError<u64>> {
        self.reboot().read_vote().await
    }

    async fn append<I>(&mut self, all: I, done: LogFlushed<Types>) -> Result<(), StorageError<u64>>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.reboot().append(all, done).await
    }

    async fn truncate(&mut self, from: LogId<u64>) -> Result<(), StorageError<u64>> {
        self.reboot().truncate(from).await
    }

    async fn purge(&mut self, to: LogId<u64>) -> Result<(), StorageError<u64>> {
        self.reboot().purge(to).await
    }
}

struct WithCuts;

impl StoreBuilder<Types, Rebooting, StateMachine> for WithCuts {
    async fn build(&self) -> Result<((), Rebooting, StateMachine), StorageError<u64>> {
        let machine = StateMachine::new(Arc::new(open(&disk()).unwrap()));
        Ok(((), Rebooting(Arc::new(Mutex::new(disk()))), machine))
    }
}

#[test]
#[ignore = "the suite of openraft sleeps for 9 s; .ci/run runs it"]
fn the_log_passes_the_suite_of_openraft_though_the_power_is_cut_all_the_time() {
    Suite::test_all(WithCuts).unwrap();
}

fn log_id(index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(1, 0), index)
}

fn entry(index: u64) -> Record {
    Record::Entry(Entry {
        log_id: log_id(index),
        payload: EntryPayload::Blank,
    })
}

/// Some change that openraft could ask for, and whether it must be on disk.
fn any_records(rng: &mut fastrand::Rng, content: &Content) -> (Vec<Record>, bool) {
    let first = content.purged.map_or(0, |to| to.index + 1);
    let next = content.entries.keys().last().map_or(first, |last| last + 1);
    let records = match rng.u8(..8) {
        0 => vec![Record::Vote(Vote::new(rng.u64(..), 0))],
        1 => return (vec![Record::Committed(Some(log_id(next)))], false),
        2 if next > first => vec![Record::Truncate(rng.u64(first..next))],
        3 if next > first => vec![Record::Purge(log_id(rng.u64(first..next)))],
        _ => (next..next + rng.u64(1..9)).map(entry).collect(),
    };
    (records, true)
}

#[test]
fn a_power_cut_at_any_moment_loses_nothing_that_was_synced() {
    let mut replaced = 0;
    for seed in 0..400 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let disk = disk();
        let log = open(&disk).unwrap();
        disk.fail_power_before(rng.u64(1..300));
        // The content after each record. The cut may leave any of them from the index `synced` on.
        let mut contents = vec![log.read(Content::clone)];
        let mut synced = 0;
        while !disk.has_power_failed() {
            let (records, sync) = any_records(&mut rng, contents.last().unwrap());
            for record in &records {
                let mut content = contents.last().unwrap().clone();
                content.apply(record.clone());
                contents.push(content);
            }
            let written = log.write(records, sync);
            if written.is_ok() {
                assert_eq!(&log.read(Content::clone), contents.last().unwrap());
                if sync {
                    synced = contents.len() - 1;
                }
            }
        }
        assert!(
            log.write(vec![entry(0)], true).is_err(),
            "it goes on without power"
        );
        // `log.next` exists only while the file is being compacted.
        replaced += usize::from(disk.content(&path("log.next")).is_some());
        let after = open(&disk.cut(|| rng.bool())).unwrap().read(Content::clone);
        assert!(contents[synced..].contains(&after), "seed {seed}");
    }
    assert!(
        replaced > 5,
        "{replaced} cuts came while a file was replaced"
    );
}

#[test]
fn damage_that_no_power_cut_explains_is_refused() {
    let disk = disk();
    let log = open(&disk).unwrap();
    for index in 0..5 {
        log.write(vec![entry(index)], true).unwrap();
    }
    let content = disk.content(&path("log")).unwrap();
    let in_first_record = 30;
    for at in [in_first_record, content.len() / 2] {
        let mut damaged = content.clone();
        damaged[at] ^= 1;
        disk.put(&path("log"), damaged);
        let error = open(&disk).unwrap_err().to_string();
        assert!(
            error.contains("/n0/log is damaged") && error.contains("Move the file away"),
            "{error}"
        );
    }
}

#[test]
fn the_file_stays_small() {
    let disk = disk();
    let log = open(&disk).unwrap();
    for term in 0..2_000 {
        log.write(vec![Record::Vote(Vote::new(term, 0))], true)
            .unwrap();
    }
    let len = disk.content(&path("log")).unwrap().len();
    assert!(len < 6_000, "{len}");
}

#[test]
fn a_log_is_used_by_one_name_server_at_a_time_and_under_its_own_id() {
    let folder = tempfile::tempdir().unwrap();
    let open = |id| {
        let real = super::disk::RealFolder::open(folder.path())?;
        let log = Log::open(Arc::new(real), folder.path().into(), id, IfDamaged::Refuse);
        log.map_err(io::Error::other)
    };
    let log = open(1).unwrap();
    log.write(vec![entry(0)], true).unwrap();
    assert_eq!(open(1).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    let content = log.read(Content::clone);
    drop(log);
    assert_eq!(open(1).unwrap().read(Content::clone), content);
    let error = open(2).unwrap_err().to_string();
    assert!(error.contains("n1, not of n2"), "{error}");
}

fn snapshot(index: u64) -> Record {
    let meta = openraft::SnapshotMeta {
        last_log_id: Some(log_id(index)),
        ..Default::default()
    };
    Record::Snapshot(meta, CommittedState::default())
}

#[test]
fn only_another_entry_at_a_committed_index_is_a_conflict() {
    let mut content = Content::default();
    let committed = Record::Committed(Some(log_id(3)));
    for record in [snapshot(2), entry(3), entry(4), committed] {
        content.apply(record);
    }
    for (index, conflict) in [
        (1, Some(Conflict::InSnapshot)),
        (2, Some(Conflict::InSnapshot)),
        (3, Some(Conflict::InEntries)),
        (4, None),
        (5, None),
    ] {
        assert_eq!(content.conflict_with(log_id(index)), None);
        let of_later_leader = LogId::new(CommittedLeaderId::new(2, 0), index);
        assert_eq!(content.conflict_with(of_later_leader), conflict);
    }
}

#[tokio::test]
async fn entries_are_purged_only_when_a_snapshot_on_disk_replaces_them() {
    let disk = disk();
    let log = Arc::new(open(&disk).unwrap());
    log.write(vec![entry(0)], true).unwrap();
    let mut storage = Storage {
        awaits_snapshots: true,
        ..storage(log.clone())
    };
    let mut purge = std::pin::pin!(storage.purge(log_id(9)));
    let early = tokio::time::timeout(std::time::Duration::from_millis(100), &mut purge).await;
    assert!(early.is_err() && log.read(|content| content.purged.is_none()));
    // An older snapshot that is written later does not count.
    log.write(vec![snapshot(9), snapshot(0)], true).unwrap();
    purge.await.unwrap();
    let after = open(&disk.cut(|| false)).unwrap().read(Content::clone);
    assert_eq!(after.purged, Some(log_id(9)));
    assert_eq!(after.snapshot_end(), after.purged);
}

/// A command that edits a catalog, as the log stores it.
fn catalog_entry(index: u64, bytes: usize) -> Record {
    let change = json!({ "Edit": { "key": { "r": 2, "v": "x".repeat(bytes) } } });
    let command = json!({ "sequence": index, "cluster": "C", "change": change });
    Record::Entry(Entry {
        log_id: log_id(index),
        payload: EntryPayload::Normal(serde_json::from_value(command).unwrap()),
    })
}

#[test]
fn the_log_is_measured_again_only_after_a_change_or_while_it_is_too_large() {
    let (mut planner, mut content) = (CompactionPlanner::default(), Content::default());
    content.apply(catalog_entry(0, 1));
    content.apply(Record::Committed(Some(log_id(0))));
    assert_eq!(planner.plan(&content), Compaction::default());
    // Raft never replaces a committed entry. Doing so here reveals whether the planner reads the entry again.
    content.apply(catalog_entry(0, MAX_CATALOG_BYTES));
    assert_eq!(planner.plan(&content), Compaction::default());

    content.apply(entry(1));
    content.apply(Record::Committed(Some(log_id(1))));
    assert!(planner.plan(&content).makes_snapshot);
    assert!(planner.plan(&content).makes_snapshot, "none was made yet");
    content.apply(snapshot(1));
    assert_eq!(planner.plan(&content).purges_up_to, Some(0));
    content.apply(Record::Purge(log_id(0)));
    assert_eq!(planner.plan(&content), Compaction::default());
}

#[test]
fn commands_and_snapshots_have_their_released_bytes_until_there_is_a_catalog() {
    const COMMAND: &str = r#"{"set":"a","epoch":0,"version":0,"change":{"Member":{"id":1,"member":{"store":"s","addr":"a","ha_addr":"h"}}}}"#;
    const SETS: &str = r#"{"a":{"epoch":1,"master":1,"version":1,"in_sync":[1],"members":{"1":{"store":"s","addr":"a","ha_addr":"h"}}}}"#;
    const CATALOGS: &str = r#"{"sequence":3,"by_cluster":{"C":{"id":"i","revision":1,"entries":{"k":{"r":1,"v":"x"}},"bytes":34}},"draft":null}"#;
    let command: AnyCommand = serde_json::from_str(COMMAND).unwrap();
    assert_eq!(serde_json::to_string(&command).unwrap(), COMMAND);
    for text in [
        "{}",
        SETS,
        &format!("[{{}},{CATALOGS}]"),
        &format!("[{SETS},{CATALOGS}]"),
    ] {
        let agreed: CommittedState = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&agreed).unwrap(), text);
        let earlier_release = serde_json::from_str::<super::state::Sets>(text);
        assert_eq!(earlier_release.is_err(), agreed.catalogs.is_used());
    }
}

#[tokio::test]
async fn an_append_is_bounded_by_bytes_and_a_snapshot_delays_no_election() {
    let log = Arc::new(open(&disk()).unwrap());
    // Two of these exceed `FULL_APPEND_BYTES`, after which an append takes no further entry.
    let large = (0..3).map(|index| catalog_entry(index, 40_000));
    log.write(large.chain((3..9).map(entry)).collect(), true)
        .unwrap();
    let mut storage = storage(log.clone());
    assert_eq!(
        storage.limited_get_log_entries(0, 9).await.unwrap().len(),
        2
    );
    assert_eq!(
        storage.limited_get_log_entries(2, 9).await.unwrap().len(),
        7
    );
    // `sync_time` estimates how long storing a vote takes, so the write of a snapshot must not count.
    let before = log.sync_time();
    log.write(vec![snapshot(8)], true).unwrap();
    assert_eq!(log.sync_time(), before);
}
