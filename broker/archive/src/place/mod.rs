//! Where an archive is. An object appears there whole or not at all.

pub mod folder;
#[cfg(feature = "s3")]
mod s3;
#[cfg(feature = "s3")]
pub mod s3_client;
mod simulated;
mod threads;
mod upload;

use std::ops::Range;
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use self::folder::Folder;
pub use self::simulated::{Condition, Simulated};
use self::threads::Threads;
pub use self::upload::Upload;

/// The longest object that is read without knowing its length.
const LONGEST_SMALL_OBJECT: u64 = 1 << 20;

type Answer<'a, T> = BoxFuture<'a, io::Result<T>>;

/// A kind of place. Only a missing object is an error of the kind `NotFound`.
trait Objects: Send + Sync {
    /// The bytes of a range, or those of a whole small object.
    fn read(&self, name: String, range: Option<Range<u64>>) -> Answer<'_, Bytes>;
    fn write(&self, name: String, bytes: Bytes, existing: Existing) -> Answer<'_, ()>;
    fn write_in_parts(&self, name: String) -> Answer<'_, Box<dyn Parts>>;
    fn delete(&self, name: String) -> Answer<'_, ()>;
    /// The objects below a folder, whose name is empty or ends with a slash.
    fn list(&self, folder: String) -> Answer<'_, Vec<Object>>;
}

/// An object that is being written. Dropping it discards the parts.
trait Parts: Send + Sync {
    fn add(&mut self, part: Vec<Bytes>) -> Answer<'_, ()>;
    fn finish(&mut self) -> Answer<'_, ()>;
}

/// What a write does to an object that has its name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    Replace,
    /// The write fails with `AlreadyExists`.
    Keep,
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
        let wrong =
            |why: &str| io::Error::new(io::ErrorKind::InvalidInput, format!("{given}: {why}"));
        let threads = Arc::new(Threads::default());
        let objects: Arc<dyn Objects> = match given.split_once("://") {
            None if !given.is_empty() => Arc::new(Folder::new(given.into(), threads.clone())),
            #[cfg(feature = "s3")]
            Some(("s3", rest)) => {
                Arc::new(s3::Bucket::open(rest, threads.clone()).map_err(|why| wrong(&why))?)
            }
            #[cfg(not(feature = "s3"))]
            Some(("s3", _)) => {
                return Err(wrong("this program was built without its feature `s3`"));
            }
            _ => return Err(wrong("it is neither a folder nor s3://BUCKET/PATH")),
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

    /// Reads an object of at most 1 MiB.
    pub async fn get(&self, name: &str) -> io::Result<Option<Bytes>> {
        match self.objects.read(self.whole_name(name)?, None).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.failed("read", name, &error)),
        }
    }

    /// Reads exactly these bytes of an object that must exist.
    pub async fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let length = range.end - range.start;
        match self.objects.read(self.whole_name(name)?, Some(range)).await {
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
        let written = self
            .objects
            .write(self.whole_name(name)?, bytes, Existing::Replace);
        written
            .await
            .map_err(|error| self.failed("write", name, &error))
    }

    /// As [`Self::put`], unless the object exists. Returns whether it was written.
    pub async fn put_new(&self, name: &str, bytes: Bytes) -> io::Result<bool> {
        match self
            .objects
            .write(self.whole_name(name)?, bytes, Existing::Keep)
            .await
        {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(self.failed("write", name, &error)),
        }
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
        let whole = if folder.is_empty() {
            self.prefix.to_string()
        } else {
            self.whole_name(folder)? + "/"
        };
        let listed = self.objects.list(whole).await;
        let listed = listed.map_err(|error| self.failed("list", folder, &error))?;
        let relative = |object: Object| {
            let name = object.name.strip_prefix(&*self.prefix)?.to_owned();
            Some(Object { name, ..object })
        };
        let mut objects: Vec<_> = listed.into_iter().filter_map(relative).collect();
        objects.sort();
        Ok(objects)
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

/// The range of a whole small object.
fn whole_range(length: u64) -> io::Result<Range<u64>> {
    if length > LONGEST_SMALL_OBJECT {
        let text = format!("it has {length} bytes, more than {LONGEST_SMALL_OBJECT}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(0..length)
}
