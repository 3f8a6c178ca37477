//! Object storage for archives and backups. Writes are atomic: an object appears whole or not at all.

pub mod folder;
mod folder_listing;
mod location;
#[cfg(feature = "s3")]
mod s3;
#[cfg(feature = "s3")]
mod s3_client;
#[cfg(feature = "s3")]
mod s3_error;
mod simulated;
mod threads;
mod upload;

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, TryStreamExt, stream};

use self::folder::Folder;
pub use self::location::Location;
use self::location::invalid_location;
pub use self::simulated::{Condition, Simulated};
use self::threads::ArchiveRuntime;
pub use self::upload::Upload;

const MAX_SMALL_OBJECT_BYTES: u64 = 1 << 20;
/// The number of objects in a page of `Storage::objects`. The folder backend walks its folder once for each page.
const PAGE_LENGTH: usize = 4096;

/// The error kind for a bucket that does not exist. It is deliberately not `NotFound`, from which callers would
/// conclude that an object was deleted.
pub const MISSING_BUCKET: io::ErrorKind = io::ErrorKind::AddrNotAvailable;

type IoFuture<'a, T> = BoxFuture<'a, io::Result<T>>;

/// A backend must return the error kind `NotFound` only for a missing object.
trait Backend: Send + Sync {
    /// Returns fewer bytes if the object ends before the range does.
    fn read(&self, name: String, range: Range<u64>) -> IoFuture<'_, Bytes>;
    fn read_whole(&self, name: String, lengths: RangeInclusive<u64>) -> IoFuture<'_, ObjectLookup>;
    fn write(&self, name: String, bytes: Bytes, if_exists: IfExists) -> IoFuture<'_, ()>;
    fn start_multipart(&self, name: String) -> IoFuture<'_, Box<dyn MultipartUpload>>;
    fn delete(&self, name: String) -> IoFuture<'_, ()>;
    fn list(&self, request: PageRequest) -> IoFuture<'_, Page>;

    /// Creates a folder and its ancestors. Does nothing unless the backend is a file system.
    fn create_folder(&self, _name: &str) -> IoFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// As `create_folder`, but fails if the folder above is missing.
    fn create_subfolder(&self, _name: &str) -> IoFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// The time that the user allows for one request, if they have set one.
    fn timeout(&self) -> Option<Duration> {
        None
    }
}

/// Asks for one page of the objects below a folder, in name order.
struct PageRequest {
    /// Empty, or ends with a slash.
    folder: String,
    /// The previous page's `next`.
    token: Option<String>,
    /// Only the folder backend applies this limit. S3 has a limit of its own.
    max_objects: usize,
}

struct Page {
    objects: Vec<Object>,
    /// `None` on the last page.
    next: Option<String>,
}

/// An object that is being written. Dropping it discards the parts.
trait MultipartUpload: Send + Sync {
    fn add(&mut self, part: Vec<Bytes>) -> IoFuture<'_, ()>;
    fn finish(&mut self) -> IoFuture<'_, ()>;
}

#[derive(Clone, PartialEq, Eq)]
enum IfExists {
    Replace,
    /// The write fails with `AlreadyExists`.
    Fail,
    /// Replaces the object if it has this ETag, and otherwise fails with `AlreadyExists`. Only S3 checks the ETag.
    ReplaceVersion(Option<String>),
}

/// What the storage is used for. This decides the advice in error messages, and which layer retries a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A broker's archive. The broker reports a failure at once, and tries again by itself.
    Archive,
    /// A backup or a restore. The backend retries requests during a short outage of S3.
    Backup,
    /// A tool reads an archive. Requests are retried as for a backup.
    Export,
}

/// The result of reading a whole object by name.
pub enum ObjectLookup {
    /// No object.
    Missing,
    /// The object exists, but its length is outside the expected range, so it was not read.
    UnexpectedLength(u64),
    /// The object.
    Whole(StoredObject),
}

/// One version of an object.
pub struct StoredObject {
    /// Its content.
    pub bytes: Bytes,
    e_tag: Option<String>,
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    /// The object's name, relative to the storage's root.
    pub name: String,
    /// In bytes.
    pub length: u64,
}

/// A handle to a folder or to a path in an S3 bucket. A call waits for as long as the backend stalls, but the caller
/// may cancel it. A cancelled write may still take effect.
#[derive(Clone)]
pub struct Storage {
    backend: Arc<dyn Backend>,
    /// `None` for simulated storage, so that a simulation stays deterministic.
    threads: Option<Arc<ArchiveRuntime>>,
    display_name: Arc<str>,
    /// Empty, or ends with a slash.
    prefix: Arc<str>,
}

impl fmt::Display for Storage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.display_name)
    }
}

impl fmt::Debug for Storage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Place").field(&self.display_name).finish()
    }
}

impl Storage {
    /// Opens a broker's archive: a folder, or `s3://BUCKET/PATH` configured by the `AWS_…` environment variables.
    /// Checks the settings, but sends no request.
    pub fn open(location: &str) -> io::Result<Self> {
        Self::open_for(location, Purpose::Archive)
    }

    /// Like [`Self::open`], for any purpose.
    #[cfg_attr(not(feature = "s3"), expect(unused_variables))]
    pub fn open_for(location: &str, purpose: Purpose) -> io::Result<Self> {
        let threads = Arc::new(ArchiveRuntime::default());
        let backend: Arc<dyn Backend> = match Location::parse(location)? {
            Location::Folder(root) => Arc::new(Folder::new(root.into(), threads.clone())),
            #[cfg(feature = "s3")]
            Location::S3 { bucket, path } => {
                let bucket = s3::Bucket::open(bucket, path, purpose, threads.clone());
                Arc::new(bucket.map_err(|why| invalid_location(location, &why))?)
            }
            #[cfg(not(feature = "s3"))]
            Location::S3 { .. } => {
                return Err(invalid_location(
                    location,
                    "this program was built without its feature `s3`",
                ));
            }
        };
        Ok(Self {
            backend,
            threads: Some(threads),
            display_name: location.trim_end_matches('/').into(),
            prefix: "".into(),
        })
    }

    /// Creates in-memory storage for tests.
    #[must_use]
    pub fn simulated(objects: &Simulated) -> Self {
        Self {
            backend: Arc::new(objects.clone()),
            threads: None,
            display_name: "simulated".into(),
            prefix: "".into(),
        }
    }

    /// Returns a handle whose root is a subfolder of this storage.
    #[must_use]
    pub fn within(&self, folder: &str) -> Self {
        Self {
            display_name: format!("{self}/{folder}").into(),
            prefix: format!("{}{folder}/", self.prefix).into(),
            ..self.clone()
        }
    }

    /// Creates the root folder. Call this before the first write. A write never creates the root, so that it fails
    /// instead of silently starting a second archive if the root was moved or unmounted.
    pub async fn create(&self) -> io::Result<()> {
        let created = self.backend.create_folder(&self.prefix).await;
        let root_name = "";
        created.map_err(|error| self.operation_error("write", root_name, &error))
    }

    /// The timeout that a caller should apply to a call: `usual`, plus `AWS_TIMEOUT` if the user has set it.
    #[must_use]
    pub fn time_limit(&self, usual: Duration) -> Duration {
        usual.saturating_add(self.backend.timeout().unwrap_or_default())
    }

    /// Reads an object of at most 1 MiB.
    pub async fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        match self.find(name, 0..=MAX_SMALL_OBJECT_BYTES).await? {
            ObjectLookup::Missing => Ok(None),
            ObjectLookup::Whole(stored) => Ok(Some(stored.bytes)),
            ObjectLookup::UnexpectedLength(length) => {
                let reason = format!("it has {length} bytes, more than {MAX_SMALL_OBJECT_BYTES}");
                Err(self.damage_error(name, &reason))
            }
        }
    }

    /// Reads a whole object, but only if its length is within `lengths`.
    pub async fn find(&self, name: &str, lengths: RangeInclusive<u64>) -> io::Result<ObjectLookup> {
        match self
            .backend
            .read_whole(self.full_name(name)?, lengths)
            .await
        {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(ObjectLookup::Missing),
            found => found.map_err(|error| self.operation_error("read", name, &error)),
        }
    }

    /// Reads exactly these bytes of an object that must exist.
    pub async fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let length = range.end - range.start;
        match self.backend.read(self.full_name(name)?, range).await {
            Ok(bytes) if bytes.len() as u64 == length => Ok(bytes),
            Ok(_) => Err(self.damage_error(name, "it is too short")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(io::Error::new(
                error.kind(),
                format!(
                    "{self}/{name} is missing. Check that this is the archive's place, or put the object back from a \
                     copy"
                ),
            )),
            Err(error) => Err(self.operation_error("read", name, &error)),
        }
    }

    /// Writes an object, replacing any existing one. Returns when the object is durable.
    pub async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.write(name, bytes, IfExists::Replace).await
    }

    /// As [`Self::put`], unless the object exists. Returns whether it was written.
    pub async fn put_new(&self, name: &str, bytes: Bytes) -> io::Result<bool> {
        self.put_if(name, bytes, None).await
    }

    /// Compare-and-swap: writes only if the object is still the version `before`, or is still missing if `before` is
    /// `None`. Returns whether it was written. The folder backend cannot compare versions, so writers that replace a
    /// file there need a lock.
    pub async fn put_if(
        &self,
        name: &str,
        bytes: Bytes,
        before: Option<&StoredObject>,
    ) -> io::Result<bool> {
        let if_exists = before.map_or(IfExists::Fail, |before| {
            IfExists::ReplaceVersion(before.e_tag.clone())
        });
        match self.write(name, bytes, if_exists).await {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn write(&self, name: &str, bytes: Bytes, if_exists: IfExists) -> io::Result<()> {
        let full_name = self.full_name(name)?;
        let failed = |error| self.operation_error("write", name, &error);
        self.create_subfolder_for(name).await.map_err(failed)?;
        self.backend
            .write(full_name, bytes, if_exists)
            .await
            .map_err(failed)
    }

    async fn create_subfolder_for(&self, object: &str) -> io::Result<()> {
        let Some((subfolder, _)) = object.rsplit_once('/') else {
            return Ok(());
        };
        self.backend
            .create_subfolder(&self.full_name(subfolder)?)
            .await
    }

    /// Begins an object that may be too long to keep in memory.
    #[must_use]
    pub fn upload(&self, name: &str) -> Upload {
        Upload::new(self.clone(), name)
    }

    /// Deletes an object if it exists.
    pub async fn delete(&self, name: &str) -> io::Result<()> {
        match self.backend.delete(self.full_name(name)?).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(self.operation_error("delete", name, &error))
            }
            _ => Ok(()),
        }
    }

    /// Lists all objects below a folder, sorted by name. An empty `folder` lists the whole storage.
    pub async fn list(&self, folder: &str) -> io::Result<Vec<Object>> {
        let mut page = self.list_page(folder, None, usize::MAX).await?;
        let mut objects = page.objects;
        while page.next.is_some() {
            page = self.list_page(folder, page.next, usize::MAX).await?;
            objects.append(&mut page.objects);
        }
        objects.sort();
        Ok(objects)
    }

    /// Streams all objects in name order, keeping one page in memory.
    pub fn objects(&self) -> impl Stream<Item = io::Result<Object>> {
        // The state is `Some(None)` for the first page, `Some(Some(token))` for later pages, and `None` after the last.
        let pages = stream::try_unfold(Some(None), move |state| async move {
            let Some(token) = state else {
                return io::Result::Ok(None);
            };
            let root_folder = "";
            let page = self.list_page(root_folder, token, PAGE_LENGTH).await?;
            let objects = stream::iter(page.objects.into_iter().map(Ok));
            Ok(Some((objects, page.next.map(Some))))
        });
        pages.try_flatten()
    }

    async fn list_page(
        &self,
        folder: &str,
        token: Option<String>,
        max_objects: usize,
    ) -> io::Result<Page> {
        let full_name = if folder.is_empty() {
            self.prefix.to_string()
        } else {
            self.full_name(folder)? + "/"
        };
        let request = PageRequest {
            folder: full_name,
            token,
            max_objects,
        };
        let listed = self.backend.list(request).await;
        let page = listed.map_err(|error| self.operation_error("list", folder, &error))?;
        let relative = |object: Object| {
            let name = object.name.strip_prefix(&*self.prefix)?.to_owned();
            Some(Object { name, ..object })
        };
        let objects = page.objects.into_iter().filter_map(relative).collect();
        Ok(Page { objects, ..page })
    }

    /// Runs CPU-heavy work on the storage's own threads, off the caller's runtime.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        match &self.threads {
            Some(threads) => threads.run(async { work() }).await,
            None => Ok(work()),
        }
    }

    /// As [`Self::compute`], for work that waits for a disk.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        match &self.threads {
            Some(threads) => threads.run_blocking(|| Ok(work())).await,
            None => Ok(work()),
        }
    }

    /// Refuses a name that could escape from the storage's root.
    fn full_name(&self, name: &str) -> io::Result<String> {
        let full_name = format!("{}{name}", self.prefix);
        if full_name
            .split('/')
            .any(|part| matches!(part, "" | "." | ".."))
        {
            let text = format!("{self}/{name}: no part of a name may be empty, `.` or `..`");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        Ok(full_name)
    }

    pub(crate) fn damage_error(&self, name: &str, reason: &str) -> io::Error {
        let text = format!("{self}/{name} is damaged: {reason}. Put the object back from a copy");
        io::Error::new(io::ErrorKind::InvalidData, text)
    }

    fn operation_error(&self, verb: &str, name: &str, error: &io::Error) -> io::Error {
        io::Error::new(
            error.kind(),
            format!("cannot {verb} {self}/{name}: {error}"),
        )
    }
}
