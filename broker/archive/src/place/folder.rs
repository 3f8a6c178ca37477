//! Objects as the files of a folder.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::threads::Threads;
use super::{Answer, Existing, Found, Objects, Page, PageRequest, Parts, Stored, folder_listing};

/// Makes a folder and those above it, durably. Only their owner may read the messages.
pub fn create(folder: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let missing: Vec<_> = folder.ancestors().take_while(is_missing).collect();
    match DirBuilder::new().recursive(true).mode(0o700).create(folder) {
        // A file has the folder's name.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Err(io::ErrorKind::NotADirectory.into())
        }
        Err(error) => Err(error),
        Ok(()) => missing.into_iter().try_for_each(sync_name),
    }
}

/// Makes a folder durably, but none above it.
fn create_subfolder(folder: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        made => made
            .and_then(|()| sync_name(folder))
            .map_err(explain_missing_folder),
    }
}

/// With the kind `NotFound`, a missing folder would pass for a lost object.
fn explain_missing_folder(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::NotFound => {
            io::Error::other("its folder is gone. Mount it again, or move it back")
        }
        _ => error,
    }
}

fn folder_of(path: &Path) -> &Path {
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

fn sync_name(path: &Path) -> io::Result<()> {
    File::open(folder_of(path))?.sync_all()
}

/// A file that does not have its name yet.
struct Unfinished {
    path: PathBuf,
    temporary: PathBuf,
    file: File,
}

impl Unfinished {
    /// The temporary name is random: the members of a broker set share the folder, and may write the same object at once.
    fn create(path: PathBuf) -> io::Result<Self> {
        let temporary = path.with_added_extension(format!("{:016x}.tmp", fastrand::u64(..)));
        let file = File::create(&temporary).map_err(explain_missing_folder)?;
        Ok(Self {
            path,
            temporary,
            file,
        })
    }

    /// Flushes each part, because the flush of a whole segment would hold up that of a log on the same disk.
    fn append(&mut self, part: &[impl AsRef<[u8]>]) -> io::Result<()> {
        for bytes in part {
            self.file.write_all(bytes.as_ref())?;
        }
        self.file.sync_data()
    }

    fn finish(self, existing: Existing) -> io::Result<()> {
        self.take_name(existing)
            .and_then(|()| sync_name(&self.path))
            .map_err(explain_missing_folder)
    }

    fn take_name(&self, existing: Existing) -> io::Result<()> {
        if existing == Existing::Keep {
            match fs::hard_link(&self.temporary, &self.path) {
                Ok(()) => return Ok(()),
                Err(_) if self.path.try_exists()? => {
                    return Err(io::ErrorKind::AlreadyExists.into());
                }
                // Some network file systems have no links.
                Err(_) => {}
            }
        }
        fs::rename(&self.temporary, &self.path)
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.temporary);
    }
}

pub(super) struct Folder {
    root: PathBuf,
    threads: Arc<Threads>,
}

impl Folder {
    pub(super) fn new(root: PathBuf, threads: Arc<Threads>) -> Self {
        Self { root, threads }
    }
}

impl Objects for Folder {
    fn create_folder(&self, name: &str) -> Answer<'_, ()> {
        let path = self.root.join(name);
        Box::pin(self.threads.run_blocking(move || create(&path)))
    }

    fn create_subfolder(&self, name: &str) -> Answer<'_, ()> {
        let path = self.root.join(name);
        Box::pin(self.threads.run_blocking(move || create_subfolder(&path)))
    }

    fn read(&self, name: String, range: Range<u64>) -> Answer<'_, Bytes> {
        let path = self.root.join(name);
        Box::pin(self.threads.run_blocking(move || read(&path, range)))
    }

    fn read_whole(&self, name: String, lengths: RangeInclusive<u64>) -> Answer<'_, Found> {
        let path = self.root.join(name);
        Box::pin(self.threads.run_blocking(move || {
            let length = file_length(&path)?;
            if !lengths.contains(&length) {
                return Ok(Found::OtherLength(length));
            }
            let bytes = read(&path, 0..*lengths.end())?;
            Ok(Found::Whole(Stored { bytes, e_tag: None }))
        }))
    }

    fn write(&self, name: String, bytes: Bytes, existing: Existing) -> Answer<'_, ()> {
        let path = self.root.join(name);
        Box::pin(self.threads.run_blocking(move || {
            let mut unfinished = Unfinished::create(path)?;
            unfinished.append(&[bytes])?;
            unfinished.finish(existing)
        }))
    }

    fn write_in_parts(&self, name: String) -> Answer<'_, Box<dyn Parts>> {
        let path = self.root.join(name);
        let threads = self.threads.clone();
        Box::pin(self.threads.run_blocking(move || {
            let file = Some(Unfinished::create(path)?);
            Ok(Box::new(FileParts { file, threads }) as Box<dyn Parts>)
        }))
    }

    fn delete(&self, name: String) -> Answer<'_, ()> {
        let path = self.root.join(name);
        Box::pin(self.threads.run_blocking(move || fs::remove_file(path)))
    }

    fn list(&self, request: PageRequest) -> Answer<'_, Page> {
        let root = self.root.clone();
        Box::pin(
            self.threads
                .run_blocking(move || folder_listing::page(&root, &request)),
        )
    }
}

fn file_length(path: &Path) -> io::Result<u64> {
    let metadata = fs::metadata(path)?;
    // A pipe would never open.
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

struct FileParts {
    /// `None` while another thread has it, and after a failure.
    file: Option<Unfinished>,
    threads: Arc<Threads>,
}

impl Parts for FileParts {
    fn add(&mut self, part: Vec<Bytes>) -> Answer<'_, ()> {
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

    fn finish(&mut self) -> Answer<'_, ()> {
        let mut taken = self.take();
        Box::pin(self.threads.run_blocking(move || {
            let file = taken.file.take().ok_or(io::ErrorKind::BrokenPipe)?;
            file.finish(Existing::Replace)
        }))
    }
}

impl FileParts {
    fn take(&mut self) -> Self {
        Self {
            file: self.file.take(),
            threads: self.threads.clone(),
        }
    }
}

impl Drop for FileParts {
    /// An upload is often given up because the folder hangs, and then removing its file hangs too.
    fn drop(&mut self) {
        if let Some(file) = self.file.take()
            && let Ok(handle) = self.threads.handle()
        {
            handle.spawn_blocking(move || drop(file));
        }
    }
}
