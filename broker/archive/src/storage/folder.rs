//! The file system backend: each object is a file below a root folder. A write goes to a temporary file, which is
//! fsynced and then linked or renamed to its final name, so an object appears atomically.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::threads::ArchiveRuntime;
use super::{
    Backend, IfExists, IoFuture, MultipartUpload, ObjectLookup, Page, PageRequest, StoredObject,
    folder_listing,
};

/// Creates a folder and its missing ancestors durably, with mode 0700 so that only the owner can read the messages.
pub fn create(folder: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let missing: Vec<_> = folder.ancestors().take_while(is_missing).collect();
    match DirBuilder::new().recursive(true).mode(0o700).create(folder) {
        // A regular file already exists at this path.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Err(io::ErrorKind::NotADirectory.into())
        }
        Err(error) => Err(error),
        Ok(()) => missing.into_iter().try_for_each(sync_parent_folder),
    }
}

/// Creates a folder durably, but not its parent.
fn create_subfolder(folder: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result
            .and_then(|()| sync_parent_folder(folder))
            .map_err(explain_missing_folder),
    }
}

/// Replaces a `NotFound` error, from which callers would conclude that one object is lost. In fact the whole folder is
/// gone, or perhaps only unmounted.
fn explain_missing_folder(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::NotFound => {
            io::Error::other("its folder is gone. Mount it again, or move it back")
        }
        _ => error,
    }
}

fn parent_folder(path: &Path) -> &Path {
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

fn sync_parent_folder(path: &Path) -> io::Result<()> {
    File::open(parent_folder(path))?.sync_all()
}

struct TemporaryFile {
    /// The object's final path.
    path: PathBuf,
    temporary: PathBuf,
    file: File,
}

impl TemporaryFile {
    /// The temporary name is random, because a master and its slaves share the folder and may write the same object at
    /// once.
    fn create(path: PathBuf) -> io::Result<Self> {
        let temporary = path.with_added_extension(format!("{:016x}.tmp", fastrand::u64(..)));
        let file = File::create(&temporary).map_err(explain_missing_folder)?;
        Ok(Self {
            path,
            temporary,
            file,
        })
    }

    /// Appends a part and fsyncs it at once. A single fsync of a large object at the end would stall the fsyncs of a
    /// commit log on the same disk.
    fn append(&mut self, part: &[impl AsRef<[u8]>]) -> io::Result<()> {
        for bytes in part {
            self.file.write_all(bytes.as_ref())?;
        }
        self.file.sync_data()
    }

    fn finish(self, if_exists: IfExists) -> io::Result<()> {
        self.publish(if_exists)
            .and_then(|()| sync_parent_folder(&self.path))
            .map_err(explain_missing_folder)
    }

    /// Gives the file its final name. `IfExists::Fail` uses a hard link, which, unlike a rename, fails if that name
    /// exists.
    fn publish(&self, if_exists: IfExists) -> io::Result<()> {
        if if_exists == IfExists::Fail {
            match fs::hard_link(&self.temporary, &self.path) {
                Ok(()) => return Ok(()),
                Err(_) if self.path.try_exists()? => {
                    return Err(io::ErrorKind::AlreadyExists.into());
                }
                // Some network file systems have no hard links. Fall back to a rename.
                Err(_) => {}
            }
        }
        fs::rename(&self.temporary, &self.path)
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.temporary);
    }
}

pub(super) struct Folder {
    root: PathBuf,
    threads: Arc<ArchiveRuntime>,
}

impl Folder {
    pub(super) fn new(root: PathBuf, threads: Arc<ArchiveRuntime>) -> Self {
        Self { root, threads }
    }
}

impl Backend for Folder {
    fn create_folder(&self, name: &str) -> IoFuture<'_, ()> {
        let path = self.root.join(name);
        Box::pin(self.threads.run_blocking(move || create(&path)))
    }

    fn create_subfolder(&self, name: &str) -> IoFuture<'_, ()> {
        let path = self.root.join(name);
        Box::pin(self.threads.run_blocking(move || create_subfolder(&path)))
    }

    fn read(&self, name: String, range: Range<u64>) -> IoFuture<'_, Bytes> {
        let path = self.root.join(name);
        Box::pin(self.threads.run_blocking(move || read(&path, range)))
    }

    fn read_whole(&self, name: String, lengths: RangeInclusive<u64>) -> IoFuture<'_, ObjectLookup> {
        let path = self.root.join(name);
        Box::pin(self.threads.run_blocking(move || {
            let length = file_length(&path)?;
            if !lengths.contains(&length) {
                return Ok(ObjectLookup::UnexpectedLength(length));
            }
            let bytes = read(&path, 0..*lengths.end())?;
            Ok(ObjectLookup::Whole(StoredObject { bytes, e_tag: None }))
        }))
    }

    fn write(&self, name: String, bytes: Bytes, if_exists: IfExists) -> IoFuture<'_, ()> {
        let path = self.root.join(name);
        Box::pin(self.threads.run_blocking(move || {
            let mut temporary_file = TemporaryFile::create(path)?;
            temporary_file.append(&[bytes])?;
            temporary_file.finish(if_exists)
        }))
    }

    fn start_multipart(&self, name: String) -> IoFuture<'_, Box<dyn MultipartUpload>> {
        let path = self.root.join(name);
        let threads = self.threads.clone();
        Box::pin(self.threads.run_blocking(move || {
            let file = Some(TemporaryFile::create(path)?);
            Ok(Box::new(FileUpload { file, threads }) as Box<dyn MultipartUpload>)
        }))
    }

    fn delete(&self, name: String) -> IoFuture<'_, ()> {
        let path = self.root.join(name);
        Box::pin(self.threads.run_blocking(move || fs::remove_file(path)))
    }

    fn list(&self, request: PageRequest) -> IoFuture<'_, Page> {
        let root = self.root.clone();
        Box::pin(
            self.threads
                .run_blocking(move || folder_listing::list_page(&root, &request)),
        )
    }
}

fn file_length(path: &Path) -> io::Result<u64> {
    let metadata = fs::metadata(path)?;
    // Opening a named pipe would block forever.
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    Ok(metadata.len())
}

fn read(path: &Path, range: Range<u64>) -> io::Result<Bytes> {
    let length = range
        .end
        .min(file_length(path)?)
        .saturating_sub(range.start);
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(range.start))?;
    let mut bytes = Vec::with_capacity(length as usize);
    file.take(length).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

struct FileUpload {
    /// `None` while a blocking thread is writing the file, and after a failure.
    file: Option<TemporaryFile>,
    threads: Arc<ArchiveRuntime>,
}

impl MultipartUpload for FileUpload {
    fn add(&mut self, part: Vec<Bytes>) -> IoFuture<'_, ()> {
        Box::pin(async move {
            let mut taken = self.take();
            let append = move || {
                let file = taken.file.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
                file.append(&part)?;
                Ok(taken)
            };
            *self = self.threads.run_blocking(append).await?;
            Ok(())
        })
    }

    fn finish(&mut self) -> IoFuture<'_, ()> {
        let mut taken = self.take();
        Box::pin(self.threads.run_blocking(move || {
            let file = taken.file.take().ok_or(io::ErrorKind::BrokenPipe)?;
            file.finish(IfExists::Replace)
        }))
    }
}

impl FileUpload {
    /// Moves the file into a new upload that can be sent to a blocking thread.
    fn take(&mut self) -> Self {
        Self {
            file: self.file.take(),
            threads: self.threads.clone(),
        }
    }
}

impl Drop for FileUpload {
    /// Removes the temporary file on a blocking thread. An upload is often cancelled because the file system hangs, and
    /// then the removal would hang the caller too.
    fn drop(&mut self) {
        if let Some(file) = self.file.take()
            && let Ok(handle) = self.threads.handle()
        {
            handle.spawn_blocking(move || drop(file));
        }
    }
}
