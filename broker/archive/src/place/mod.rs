//! Where an archive or a backup is. An object appears there whole or not at all.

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
use self::location::invalid;
pub use self::simulated::{Condition, Simulated};
use self::threads::Threads;
pub use self::upload::Upload;

/// The longest object that is read without knowing its length.
const LONGEST_SMALL_OBJECT: u64 = 1 << 20;
/// The length of a page of [`Place::objects`]. A folder is read once for each page.
const PAGE_LENGTH: usize = 4096;

/// The kind of the error for a bucket that does not exist. With `NotFound`, its objects would pass for deleted.
pub const MISSING_BUCKET: io::ErrorKind = io::ErrorKind::AddrNotAvailable;

type Answer<'a, T> = BoxFuture<'a, io::Result<T>>;

/// A kind of place. Only a missing object is an error of the kind `NotFound`.
trait Objects: Send + Sync {
    /// Fewer bytes if the object ends before the range does.
    fn read(&self, name: String, range: Range<u64>) -> Answer<'_, Bytes>;
    fn read_whole(&self, name: String, lengths: RangeInclusive<u64>) -> Answer<'_, Found>;
    fn write(&self, name: String, bytes: Bytes, existing: Existing) -> Answer<'_, ()>;
    fn write_in_parts(&self, name: String) -> Answer<'_, Box<dyn Parts>>;
    fn delete(&self, name: String) -> Answer<'_, ()>;
    fn list(&self, request: PageRequest) -> Answer<'_, Page>;

    /// Only a file system has folders.
    fn create_folder(&self, _name: &str) -> Answer<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// As `create_folder`, but fails if the folder above is missing.
    fn create_subfolder(&self, _name: &str) -> Answer<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// The time that the user allows for one request, if they have set one.
    fn timeout(&self) -> Option<Duration> {
        None
    }
}

/// Asks for the next objects below a folder, by name.
struct PageRequest {
    /// Empty, or ends with a slash.
    folder: String,
    /// The `next` of the page before.
    token: Option<String>,
    /// S3 has its own, lower limit.
    max_objects: usize,
}

struct Page {
    objects: Vec<Object>,
    /// `None` on the last page.
    next: Option<String>,
}

/// An object that is being written. Dropping it discards the parts.
trait Parts: Send + Sync {
    fn add(&mut self, part: Vec<Bytes>) -> Answer<'_, ()>;
    fn finish(&mut self) -> Answer<'_, ()>;
}

/// What a write does to an object that has its name.
#[derive(Clone, PartialEq, Eq)]
enum Existing {
    Replace,
    /// The write fails with `AlreadyExists`.
    Keep,
    /// As `Keep`, unless the object has this ETag. Only S3 checks that.
    ReplaceVersion(Option<String>),
}

/// What a place is opened for. That decides the advice in errors, and who repeats a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A broker's archive. The broker reports a failure at once, and tries again by itself.
    Archive,
    /// A backup or a restore. The place waits out a short outage of S3.
    Backup,
    /// A tool reads an archive. The place waits as for a backup.
    Export,
}

/// What a place has under a name.
pub enum Found {
    /// No object.
    Nothing,
    /// An object of a length that was not asked for. It was not read.
    OtherLength(u64),
    /// The object.
    Whole(Stored),
}

/// One version of an object.
pub struct Stored {
    /// Its content.
    pub bytes: Bytes,
    e_tag: Option<String>,
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    /// Relative to the place.
    pub name: String,
    /// In bytes.
    pub length: u64,
}

/// A folder, or a path in a bucket. A call waits as long as the place stalls, and may be cancelled. A cancelled write may still happen.
#[derive(Clone)]
pub struct Place {
    objects: Arc<dyn Objects>,
    /// A simulated place has none, so that a seed repeats exactly.
    threads: Option<Arc<Threads>>,
    shown: Arc<str>,
    /// Empty, or ends with a slash.
    prefix: Arc<str>,
}

impl fmt::Display for Place {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.shown)
    }
}

impl fmt::Debug for Place {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Place").field(&self.shown).finish()
    }
}

impl Place {
    /// A folder, or `s3://BUCKET/PATH` with the settings of the variables `AWS_…`. Checks the settings, but sends no request.
    pub fn open(given: &str) -> io::Result<Self> {
        Self::open_for(given, Purpose::Archive)
    }

    /// As [`Self::open`], which is for a broker.
    #[cfg_attr(not(feature = "s3"), expect(unused_variables))]
    pub fn open_for(given: &str, purpose: Purpose) -> io::Result<Self> {
        let threads = Arc::new(Threads::default());
        let objects: Arc<dyn Objects> = match Location::parse(given)? {
            Location::Folder(root) => Arc::new(Folder::new(root.into(), threads.clone())),
            #[cfg(feature = "s3")]
            Location::S3 { bucket, path } => {
                let bucket = s3::Bucket::open(bucket, path, purpose, threads.clone());
                Arc::new(bucket.map_err(|why| invalid(given, &why))?)
            }
            #[cfg(not(feature = "s3"))]
            Location::S3 { .. } => {
                return Err(invalid(
                    given,
                    "this program was built without its feature `s3`",
                ));
            }
        };
        Ok(Self {
            objects,
            threads: Some(threads),
            shown: given.trim_end_matches('/').into(),
            prefix: "".into(),
        })
    }

    /// A place in memory.
    #[must_use]
    pub fn simulated(objects: &Simulated) -> Self {
        Self {
            objects: Arc::new(objects.clone()),
            threads: None,
            shown: "simulated".into(),
            prefix: "".into(),
        }
    }

    /// One folder of this place.
    #[must_use]
    pub fn within(&self, folder: &str) -> Self {
        Self {
            shown: format!("{self}/{folder}").into(),
            prefix: format!("{}{folder}/", self.prefix).into(),
            ..self.clone()
        }
    }

    /// Prepares the place for its first object. A write makes at most the object's own subfolder. So it fails if the place has been
    /// moved or unmounted, and does not begin a second one.
    pub async fn create(&self) -> io::Result<()> {
        let created = self.objects.create_folder(&self.prefix).await;
        created.map_err(|error| self.failed("write", "", &error))
    }

    /// How long to wait for a call that usually ends within `usual`. A request gets all the time that `AWS_TIMEOUT` allows.
    #[must_use]
    pub fn time_limit(&self, usual: Duration) -> Duration {
        usual.saturating_add(self.objects.timeout().unwrap_or_default())
    }

    /// Reads an object of at most 1 MiB.
    pub async fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        match self.find(name, 0..=LONGEST_SMALL_OBJECT).await? {
            Found::Nothing => Ok(None),
            Found::Whole(stored) => Ok(Some(stored.bytes)),
            Found::OtherLength(length) => {
                let how = format!("it has {length} bytes, more than {LONGEST_SMALL_OBJECT}");
                Err(self.damaged(name, &how))
            }
        }
    }

    /// Reads an object if it has one of these lengths.
    pub async fn find(&self, name: &str, lengths: RangeInclusive<u64>) -> io::Result<Found> {
        match self
            .objects
            .read_whole(self.whole_name(name)?, lengths)
            .await
        {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Found::Nothing),
            found => found.map_err(|error| self.failed("read", name, &error)),
        }
    }

    /// Reads exactly these bytes of an object that must exist.
    pub async fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let length = range.end - range.start;
        match self.objects.read(self.whole_name(name)?, range).await {
            Ok(bytes) if bytes.len() as u64 == length => Ok(bytes),
            Ok(_) => Err(self.damaged(name, "it is too short")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(io::Error::new(
                error.kind(),
                format!(
                    "{self}/{name} is missing. Check that this is the archive's place, or put the object back from a copy"
                ),
            )),
            Err(error) => Err(self.failed("read", name, &error)),
        }
    }

    /// Returns when the object is durable.
    pub async fn put(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.write(name, bytes, Existing::Replace).await
    }

    /// As [`Self::put`], unless the object exists. Returns whether it was written.
    pub async fn put_new(&self, name: &str, bytes: Bytes) -> io::Result<bool> {
        self.put_if(name, bytes, None).await
    }

    /// As [`Self::put`], if the object is still as `before`, or still missing. Returns whether it was written. A folder has no
    /// versions, so writers that replace a file there need a lock.
    pub async fn put_if(
        &self,
        name: &str,
        bytes: Bytes,
        before: Option<&Stored>,
    ) -> io::Result<bool> {
        let existing = before.map_or(Existing::Keep, |before| {
            Existing::ReplaceVersion(before.e_tag.clone())
        });
        match self.write(name, bytes, existing).await {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn write(&self, name: &str, bytes: Bytes, existing: Existing) -> io::Result<()> {
        let whole = self.whole_name(name)?;
        let failed = |error| self.failed("write", name, &error);
        self.create_subfolder_for(name).await.map_err(failed)?;
        self.objects
            .write(whole, bytes, existing)
            .await
            .map_err(failed)
    }

    async fn create_subfolder_for(&self, object: &str) -> io::Result<()> {
        let Some((subfolder, _)) = object.rsplit_once('/') else {
            return Ok(());
        };
        self.objects
            .create_subfolder(&self.whole_name(subfolder)?)
            .await
    }

    /// Begins an object that may be too long to keep in memory.
    #[must_use]
    pub fn upload(&self, name: &str) -> Upload {
        Upload::new(self.clone(), name)
    }

    /// Deletes an object if it exists.
    pub async fn delete(&self, name: &str) -> io::Result<()> {
        match self.objects.delete(self.whole_name(name)?).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(self.failed("delete", name, &error))
            }
            _ => Ok(()),
        }
    }

    /// All objects below a folder, sorted by name. The empty name stands for the whole place.
    pub async fn list(&self, folder: &str) -> io::Result<Vec<Object>> {
        let mut page = self.page(folder, None, usize::MAX).await?;
        let mut objects = page.objects;
        while page.next.is_some() {
            page = self.page(folder, page.next, usize::MAX).await?;
            objects.append(&mut page.objects);
        }
        objects.sort();
        Ok(objects)
    }

    /// All objects by name, with one page of them in memory.
    pub fn objects(&self) -> impl Stream<Item = io::Result<Object>> {
        // The first page needs no token, and the state is `None` after the last.
        let pages = stream::try_unfold(Some(None), move |state| async move {
            let Some(token) = state else {
                return io::Result::Ok(None);
            };
            let page = self.page("", token, PAGE_LENGTH).await?;
            let objects = stream::iter(page.objects.into_iter().map(Ok));
            Ok(Some((objects, page.next.map(Some))))
        });
        pages.try_flatten()
    }

    async fn page(
        &self,
        folder: &str,
        token: Option<String>,
        max_objects: usize,
    ) -> io::Result<Page> {
        let whole = if folder.is_empty() {
            self.prefix.to_string()
        } else {
            self.whole_name(folder)? + "/"
        };
        let request = PageRequest {
            folder: whole,
            token,
            max_objects,
        };
        let listed = self.objects.list(request).await;
        let page = listed.map_err(|error| self.failed("list", folder, &error))?;
        let relative = |object: Object| {
            let name = object.name.strip_prefix(&*self.prefix)?.to_owned();
            Some(Object { name, ..object })
        };
        let objects = page.objects.into_iter().filter_map(relative).collect();
        Ok(Page { objects, ..page })
    }

    /// Runs work that needs the processor for long, away from the caller's runtime.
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

    /// Refuses a name that would lead out of the place.
    fn whole_name(&self, name: &str) -> io::Result<String> {
        let whole = format!("{}{name}", self.prefix);
        if whole.split('/').any(|part| matches!(part, "" | "." | "..")) {
            let text = format!("{self}/{name}: no part of a name may be empty, `.` or `..`");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        Ok(whole)
    }

    pub(crate) fn damaged(&self, name: &str, how: &str) -> io::Error {
        let text = format!("{self}/{name} is damaged: {how}. Put the object back from a copy");
        io::Error::new(io::ErrorKind::InvalidData, text)
    }

    fn failed(&self, verb: &str, name: &str, error: &io::Error) -> io::Error {
        io::Error::new(
            error.kind(),
            format!("cannot {verb} {self}/{name}: {error}"),
        )
    }
}
