//! A disk in memory whose power can be cut, for tests. A broker never uses it.
//!
//! Each file has a live image, which programs read, and a durable one, which is left after a power cut. They differ in
//! the 512-byte sectors written since the last sync. A cut keeps any subset of these sectors.
//!
//! A sector that was never written is a hole, and so is a sector that has only zeros after a power cut. Holes count as
//! used space.
//!
//! Directory entries behave as on a journalling file system: files are created, renamed and removed in order, and a
//! power cut keeps some prefix of the changes since the last [`Disk::sync_folder`]. The length of a file becomes
//! durable with its data.
//!
//! The disk can also be full, fail, hang, or lose its power in the middle of an operation: see [`SimulatedDisk::fail`],
//! [`SimulatedDisk::set_capacity`], [`SimulatedDisk::hold_syncs`], [`SimulatedDisk::fail_power_before`].

mod faults;
mod file;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use self::faults::Faults;
pub use self::faults::Operation;
use self::file::{OpenFile, SimulatedFile};
use super::open_files::{FileCaches, FileLimit};
use super::{Disk, DiskFile, FolderEntry, Space};

/// The limit of open files. Each disk has its own, so that a test depends neither on other tests nor on the machine.
const FILE_LIMIT: usize = 4096;

/// A simulated disk. Clones are handles to the same disk.
#[derive(Clone)]
pub struct SimulatedDisk {
    state: Arc<Mutex<State>>,
    faults: Arc<Faults>,
    power_cuts: u64,
    is_without_threads: bool,
    file_caches: FileCaches,
}

#[derive(Default)]
struct State {
    live: Namespace,
    durable: Namespace,
    /// Changes of names since the last sync of a folder, oldest first.
    pending: Vec<NameChange>,
    locked: BTreeSet<PathBuf>,
}

#[derive(Clone, Default)]
struct Namespace {
    folders: BTreeSet<PathBuf>,
    files: BTreeMap<PathBuf, Arc<SimulatedFile>>,
}

#[derive(Clone)]
enum NameChange {
    AddFolder(PathBuf),
    RemoveFolder(PathBuf),
    Add(PathBuf, Arc<SimulatedFile>),
    Remove(PathBuf),
    Rename(PathBuf, PathBuf),
}

impl Namespace {
    fn apply(&mut self, change: &NameChange) {
        match change {
            NameChange::AddFolder(path) => {
                self.folders.insert(path.clone());
            }
            NameChange::RemoveFolder(path) => {
                self.folders.remove(path);
            }
            NameChange::Add(path, file) => {
                self.files.insert(path.clone(), Arc::clone(file));
            }
            NameChange::Remove(path) => {
                self.files.remove(path);
            }
            NameChange::Rename(from, to) => {
                if let Some(file) = self.files.remove(from) {
                    self.files.insert(to.clone(), file);
                }
            }
        }
    }
}

impl Default for SimulatedDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for SimulatedDisk {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_list()
            .entries(self.state.lock().live.files.keys())
            .finish()
    }
}

impl SimulatedDisk {
    /// An empty disk without limits.
    #[must_use]
    pub fn new() -> Self {
        Self {
            state: Arc::default(),
            faults: Arc::default(),
            power_cuts: 0,
            is_without_threads: false,
            file_caches: FileCaches::new(FileLimit::Fixed(FILE_LIMIT)),
        }
    }

    /// Makes `operation` fail with the system error `errno` on files whose path contains `path_part`.
    pub fn fail(&self, operation: Operation, path_part: &str, errno: i32) {
        self.faults
            .rules
            .lock()
            .failing
            .push((operation, path_part.into(), errno));
    }

    /// Removes all injected errors, a scheduled power cut, and the hooks set with `before_change`.
    pub fn heal(&self) {
        let mut rules = self.faults.rules.lock();
        rules.failing.clear();
        rules.powerless_from = None;
        let hooks = std::mem::take(&mut rules.hooks);
        drop(rules);
        drop(hooks);
    }

    /// Cuts the power after `count` more changes. Every operation that creates, writes, syncs, renames or removes
    /// something is a change. All later changes have no effect and fail with EIO. [`SimulatedDisk::cut`] returns what
    /// is left.
    pub fn fail_power_before(&self, count: u64) {
        let mut rules = self.faults.rules.lock();
        rules.powerless_from = Some(rules.changes + count);
    }

    /// Whether a change was attempted after the power cut.
    #[must_use]
    pub fn has_power_failed(&self) -> bool {
        let rules = self.faults.rules.lock();
        rules
            .powerless_from
            .is_some_and(|from| from < rules.changes)
    }

    /// Runs `act` after `count` more changes, just before the next one, on the thread that makes that change. This
    /// thread may hold locks.
    pub fn before_change(&self, count: u64, act: impl FnOnce() + Send + 'static) {
        let mut rules = self.faults.rules.lock();
        let change = rules.changes + count;
        rules.hooks.push((change, Box::new(act)));
    }

    /// Sets the size of the disk. A full disk returns ENOSPC.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.faults.rules.lock().capacity = bytes;
    }

    /// Sets how many of the free bytes are reserved for root.
    pub fn set_reserved(&self, bytes: u64) {
        self.faults.rules.lock().reserved = bytes;
    }

    /// From now on, mapping a file gives a private copy whose changes are saved with explicit writes. The store works
    /// that way on copy-on-write file systems.
    pub fn map_copies(&self) {
        self.faults.rules.lock().maps_copies = true;
    }

    /// How many allocations have failed for lack of space.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.faults.rules.lock().refused_allocations
    }

    /// While `hold` is set, syncs hang.
    pub fn hold_syncs(&self, hold: bool) {
        self.faults.rules.lock().blocks_syncs = hold;
        self.faults.syncs_unblocked.notify_all();
    }

    /// Number of syncs that hang at present.
    #[must_use]
    pub fn held_syncs(&self) -> usize {
        self.faults.rules.lock().blocked_syncs
    }

    /// Returns a new disk with what is left after a power cut. `keep` decides, in a fixed order, whether each unsynced
    /// sector, length and change of names is kept. No store may be using this disk.
    #[must_use]
    pub fn cut(&self, mut keep: impl FnMut() -> bool) -> Self {
        let state = self.state.lock();
        let mut names = state.durable.clone();
        for change in &state.pending {
            if !keep() {
                break;
            }
            names.apply(change);
        }
        let after = Self {
            power_cuts: self.power_cuts + 1,
            is_without_threads: self.is_without_threads,
            ..Self::new()
        };
        after.faults.rules.lock().maps_copies = self.faults.rules.lock().maps_copies;
        for file in names.files.values_mut() {
            let content = file.content_after_power_cut(&mut keep);
            *file = Arc::new(SimulatedFile::with_content(
                content,
                Arc::clone(&after.faults),
            ));
        }
        {
            let mut state = after.state.lock();
            state.live = names.clone();
            state.durable = names;
        }
        after
    }

    /// The live content of a file.
    #[must_use]
    pub fn content(&self, path: &Path) -> Option<Vec<u8>> {
        Some(self.state.lock().live.files.get(path)?.live_content())
    }

    /// Creates a file that is durable at once, for example a damaged one.
    pub fn put(&self, path: &Path, content: Vec<u8>) {
        let file = Arc::new(SimulatedFile::with_content(
            content,
            Arc::clone(&self.faults),
        ));
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let folders: Vec<_> = path.ancestors().skip(1).map(Path::to_owned).collect();
        for names in [&mut state.live, &mut state.durable] {
            names.folders.extend(folders.iter().cloned());
        }
        state.live.files.insert(path.to_owned(), Arc::clone(&file));
        state.durable.files.insert(path.to_owned(), file);
    }

    /// Paths of all files, sorted.
    #[must_use]
    pub fn paths(&self) -> Vec<PathBuf> {
        self.state.lock().live.files.keys().cloned().collect()
    }

    fn apply_name_change(state: &mut State, change: NameChange) {
        state.live.apply(&change);
        state.pending.push(change);
    }
}

/// An empty disk on which a store starts no threads, so that a run can be repeated exactly.
#[must_use]
pub fn disk_without_threads() -> SimulatedDisk {
    SimulatedDisk {
        is_without_threads: true,
        ..SimulatedDisk::new()
    }
}

/// A handle to the same disk, for a process that may open at most `limit` files.
#[must_use]
pub fn disk_with_file_limit(disk: &SimulatedDisk, limit: usize) -> SimulatedDisk {
    SimulatedDisk {
        file_caches: FileCaches::new(FileLimit::Fixed(limit)),
        ..disk.clone()
    }
}

/// The disk after its process was killed: all written data survives, and the boot id stays the same.
#[must_use]
pub fn disk_after_kill(disk: &SimulatedDisk) -> SimulatedDisk {
    SimulatedDisk {
        power_cuts: disk.power_cuts,
        ..disk.cut(|| true)
    }
}

impl Disk for SimulatedDisk {
    fn file_caches(&self) -> FileCaches {
        self.file_caches.clone()
    }

    fn is_without_threads(&self) -> bool {
        self.is_without_threads
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self
            .state
            .lock()
            .live
            .files
            .get(path)
            .cloned()
            .ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(OpenFile {
            path: path.to_owned(),
            file,
        }))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.faults.begin_operation(Operation::Allocate, path)?;
        let mut state = self.state.lock();
        if let Some(file) = state.live.files.get(path) {
            return Ok(Arc::new(OpenFile {
                path: path.to_owned(),
                file: Arc::clone(file),
            }));
        }
        if !path
            .parent()
            .is_some_and(|folder| state.live.folders.contains(folder))
        {
            return Err(io::ErrorKind::NotFound.into());
        }
        let file = Arc::new(SimulatedFile::with_content(
            Vec::new(),
            Arc::clone(&self.faults),
        ));
        Self::apply_name_change(
            &mut state,
            NameChange::Add(path.to_owned(), Arc::clone(&file)),
        );
        Ok(Arc::new(OpenFile {
            path: path.to_owned(),
            file,
        }))
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<FolderEntry>> {
        let state = self.state.lock();
        let name = |path: &Path| {
            path.file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned()
        };
        let files = state
            .live
            .files
            .iter()
            .filter(|(path, _)| path.parent() == Some(folder));
        let folders = state
            .live
            .folders
            .iter()
            .filter(|path| path.parent() == Some(folder));
        let mut list: Vec<_> = files
            .map(|(path, file)| FolderEntry {
                name: name(path),
                len: file.len() as u64,
                is_folder: false,
            })
            .chain(folders.map(|path| FolderEntry {
                name: name(path),
                len: 0,
                is_folder: true,
            }))
            .collect();
        list.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(list)
    }

    fn exists(&self, path: &Path) -> bool {
        let state = self.state.lock();
        state.live.files.contains_key(path) || state.live.folders.contains(path)
    }

    fn create_folder(&self, folder: &Path) -> io::Result<()> {
        self.faults.begin_change()?;
        let mut state = self.state.lock();
        let missing: Vec<_> = folder
            .ancestors()
            .filter(|path| !state.live.folders.contains(*path))
            .collect();
        for path in missing.into_iter().rev() {
            Self::apply_name_change(&mut state, NameChange::AddFolder(path.to_owned()));
        }
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.faults.begin_operation(Operation::Remove, path)?;
        let mut state = self.state.lock();
        if let Some(file) = state.live.files.get(path) {
            self.faults.release_space(file.len() as u64);
            Self::apply_name_change(&mut state, NameChange::Remove(path.to_owned()));
        }
        Ok(())
    }

    fn remove_folder(&self, folder: &Path) -> io::Result<()> {
        self.faults.begin_change()?;
        let mut state = self.state.lock();
        let has_children = state
            .live
            .files
            .keys()
            .chain(&state.live.folders)
            .any(|path| path.parent() == Some(folder));
        if has_children {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        if state.live.folders.contains(folder) {
            Self::apply_name_change(&mut state, NameChange::RemoveFolder(folder.to_owned()));
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.faults.begin_change()?;
        let mut state = self.state.lock();
        if !state.live.files.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Self::apply_name_change(
            &mut state,
            NameChange::Rename(from.to_owned(), to.to_owned()),
        );
        Ok(())
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        self.faults.begin_operation(Operation::Sync, folder)?;
        let mut state = self.state.lock();
        for change in std::mem::take(&mut state.pending) {
            state.durable.apply(&change);
        }
        Ok(())
    }

    fn sync_all(&self, folder: &Path) -> io::Result<()> {
        for path in self.paths().iter().filter(|path| path.starts_with(folder)) {
            self.open(path)?.sync_data()?;
        }
        self.sync_folder(folder)
    }

    fn space(&self, _path: &Path) -> io::Result<Space> {
        let rules = self.faults.rules.lock();
        let total = rules.capacity.unwrap_or(1 << 40);
        let free = total.saturating_sub(rules.used);
        Ok(Space {
            total,
            free,
            usable: free.saturating_sub(rules.reserved),
        })
    }

    fn boot_id(&self) -> String {
        format!("boot {}", self.power_cuts)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        if !self.state.lock().locked.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimulatedLock {
            disk: self.clone(),
            path: path.to_owned(),
        }))
    }
}

struct SimulatedLock {
    disk: SimulatedDisk,
    path: PathBuf,
}

impl Drop for SimulatedLock {
    fn drop(&mut self) {
        self.disk.state.lock().locked.remove(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use minimq_testkit::errno::EIO;

    use super::*;

    const FOLDER: &str = "/s";

    fn disk_with_synced_file(content: &[u8]) -> (SimulatedDisk, Arc<dyn DiskFile>) {
        let disk = SimulatedDisk::new();
        disk.create_folder(Path::new(FOLDER)).unwrap();
        let file = disk.create(&Path::new(FOLDER).join("f")).unwrap();
        file.write_all_at(content, 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_folder(Path::new(FOLDER)).unwrap();
        (disk, file)
    }

    fn content(disk: &SimulatedDisk) -> Option<Vec<u8>> {
        disk.content(&Path::new(FOLDER).join("f"))
    }

    #[test]
    fn a_cut_loses_what_was_not_synced_and_nothing_else() {
        let (disk, file) = disk_with_synced_file(&[1; 1024]);
        file.write_all_at(&[2; 1024], 0).unwrap();
        assert_eq!(content(&disk.cut(|| false)), Some(vec![1; 1024]));
        assert_eq!(content(&disk.cut(|| true)), Some(vec![2; 1024]));
    }

    #[test]
    fn a_cut_keeps_any_subset_of_sectors() {
        let (disk, file) = disk_with_synced_file(&[1; 1024]);
        file.write_all_at(&[2; 1024], 0).unwrap();
        let mut keeps_sector = [false, true].into_iter();
        let expected = [[1; 512], [2; 512]].concat();
        assert_eq!(
            content(&disk.cut(|| keeps_sector.next().unwrap())),
            Some(expected)
        );
    }

    #[test]
    fn unwritten_sectors_at_the_end_of_a_file_are_a_hole() {
        let (_disk, file) = disk_with_synced_file(&[1; 600]);
        assert_eq!(file.trailing_hole(), None);
        file.set_len(2000).unwrap();
        assert_eq!(file.trailing_hole(), Some(1024));
        file.write_all_at(&[1], 1999).unwrap();
        assert_eq!(file.trailing_hole(), None);
    }

    #[test]
    fn written_zeros_are_no_hole_until_the_file_is_shortened() {
        let (_disk, file) = disk_with_synced_file(&[0; 1500]);
        file.set_len(4000).unwrap();
        assert_eq!(file.trailing_hole(), Some(1536));
        file.set_len(100).unwrap();
        file.set_len(4000).unwrap();
        assert_eq!(file.trailing_hole(), Some(512));
    }

    #[test]
    fn a_lost_sector_leaves_a_hole_that_hides_the_trailing_one() {
        let (disk, file) = disk_with_synced_file(&[1; 512]);
        file.set_len(4000).unwrap();
        file.sync_data().unwrap();
        file.write_all_at(&[2; 1024], 512).unwrap();
        let trailing_hole_if_kept = |sectors: [bool; 2]| {
            let mut keeps_sector = sectors.into_iter();
            let left = disk.cut(|| keeps_sector.next().unwrap());
            left.open(Path::new("/s/f")).unwrap().trailing_hole()
        };
        assert_eq!(trailing_hole_if_kept([true, false]), Some(1024));
        assert_eq!(trailing_hole_if_kept([false, true]), None);
    }

    #[test]
    fn a_name_is_lost_unless_its_folder_was_synced() {
        let (disk, _file) = disk_with_synced_file(b"x");
        let other = disk.create(Path::new("/s/g")).unwrap();
        other.write_all_at(b"y", 0).unwrap();
        other.sync_data().unwrap();
        disk.remove_file(Path::new("/s/f")).unwrap();
        assert_eq!(disk.cut(|| false).paths(), [PathBuf::from("/s/f")]);
        assert_eq!(disk.cut(|| true).paths(), [PathBuf::from("/s/g")]);
    }

    #[test]
    fn a_sync_saves_what_a_region_published() {
        let (disk, file) = disk_with_synced_file(&[0; 1024]);
        let mut writer = file.map(0).unwrap().writer().unwrap();
        writer.next(600).unwrap().fill(5);
        writer.advance(600);
        writer.publish();
        file.sync_data().unwrap();
        writer.next(10).unwrap().fill(6);
        writer.advance(10);
        drop(writer);
        let left = content(&disk.cut(|| false)).unwrap();
        assert_eq!(left[..600], [5; 600]);
        assert_eq!(left[600..], [0; 424]);
    }

    #[test]
    fn the_power_fails_before_a_change_and_nothing_changes_after() {
        let (disk, file) = disk_with_synced_file(&[1; 1024]);
        let hook_calls = Arc::new(Mutex::new(0));
        let counter = Arc::clone(&hook_calls);
        disk.before_change(1, move || *counter.lock() += 1);
        disk.fail_power_before(2);
        file.write_all_at(&[2; 512], 0).unwrap();
        assert_eq!((*hook_calls.lock(), disk.has_power_failed()), (0, false));
        file.sync_data().unwrap();
        assert_eq!((*hook_calls.lock(), disk.has_power_failed()), (1, false));
        let failed = [
            file.write_all_at(&[3; 512], 512),
            file.sync_data(),
            disk.remove_file(Path::new("/s/f")),
            disk.rename(Path::new("/s/f"), Path::new("/s/g")),
            disk.create_folder(Path::new("/t")),
            disk.remove_folder(Path::new("/t")),
            disk.create(Path::new("/s/g")).map(drop),
        ];
        assert!(failed.iter().all(Result::is_err) && disk.has_power_failed());
        let left = disk.cut(|| true);
        assert_eq!(left.paths(), [PathBuf::from("/s/f")]);
        assert_eq!(content(&left), Some([[2; 512], [1; 512]].concat()));
        left.create(Path::new("/s/g")).unwrap();
        assert_eq!(*hook_calls.lock(), 1);
    }

    #[test]
    fn a_full_disk_and_a_failing_one_return_their_errors() {
        let (disk, file) = disk_with_synced_file(b"x");
        disk.set_capacity(Some(100));
        assert_eq!(
            file.allocate(0, 200).unwrap_err().kind(),
            io::ErrorKind::StorageFull
        );
        disk.fail(Operation::Sync, "f", EIO);
        assert_eq!(file.sync_data().unwrap_err().raw_os_error(), Some(EIO));
        disk.heal();
        file.sync_data().unwrap();
    }
}
