//! An in-memory object store that fails and stalls on demand, for tests and the broker's simulation.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, mem};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{
    Backend, IfExists, IoFuture, MultipartUpload, Object, ObjectLookup, Page, PageRequest,
    StoredObject,
};

/// How the simulated storage treats requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// Requests succeed at once.
    #[default]
    Working,
    /// Requests fail, and change nothing.
    Failing,
    /// Requests wait until the condition changes.
    Stalled,
    /// Each request takes this long, by tokio's clock.
    Slow(Duration),
    /// Writes and deletions happen, but report a failure. Reads succeed.
    LosingAnswers,
    /// Deletions and range reads fail with `PermissionDenied`. Other requests succeed.
    Denied,
}

/// The simulated backend. Clones share the same objects.
#[derive(Clone, Default)]
pub struct Simulated {
    state: Arc<Mutex<State>>,
    changed: Arc<Notify>,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Bytes>,
    condition: Condition,
    object_conditions: BTreeMap<String, Condition>,
    reads: u64,
    has_stalled: bool,
}

impl fmt::Debug for Simulated {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Simulated")
            .field(&self.condition())
            .finish()
    }
}

impl Simulated {
    /// Sets the default condition. It also applies to requests that are currently stalled.
    pub fn set(&self, condition: Condition) {
        self.state.lock().condition = condition;
        self.changed.notify_waiters();
    }

    /// Overrides the condition for the objects whose names contain `substring`.
    pub fn set_for(&self, substring: &str, condition: Condition) {
        self.state
            .lock()
            .object_conditions
            .insert(substring.to_owned(), condition);
        self.changed.notify_waiters();
    }

    fn condition_of(&self, name: &str) -> Condition {
        let state = self.state.lock();
        let overridden = state
            .object_conditions
            .iter()
            .find(|(substring, _)| name.contains(*substring));
        overridden.map_or(state.condition, |(_, condition)| *condition)
    }

    fn check_permission(&self, name: &str) -> io::Result<()> {
        match self.condition_of(name) {
            Condition::Denied => Err(io::ErrorKind::PermissionDenied.into()),
            _ => Ok(()),
        }
    }

    /// The current default condition.
    #[must_use]
    pub fn condition(&self) -> Condition {
        self.state.lock().condition
    }

    /// The names of all objects, sorted.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.state.lock().objects.keys().cloned().collect()
    }

    /// Reads an object directly, ignoring the condition.
    #[must_use]
    pub fn object(&self, name: &str) -> Option<Bytes> {
        self.state.lock().objects.get(name).cloned()
    }

    /// Writes an object directly, ignoring the condition. `None` deletes it.
    pub fn replace(&self, name: &str, bytes: Option<Bytes>) {
        let objects = &mut self.state.lock().objects;
        match bytes {
            Some(bytes) => objects.insert(name.to_owned(), bytes),
            None => objects.remove(name),
        };
    }

    /// How many range reads were started.
    #[must_use]
    pub fn reads(&self) -> u64 {
        self.state.lock().reads
    }

    /// Whether a request has met [`Condition::Stalled`].
    #[must_use]
    pub fn has_stalled(&self) -> bool {
        self.state.lock().has_stalled
    }

    async fn apply_condition(&self, name: &str) -> io::Result<()> {
        loop {
            let changed = self.changed.notified();
            match self.condition_of(name) {
                Condition::Working | Condition::LosingAnswers | Condition::Denied => return Ok(()),
                Condition::Failing => {
                    return Err(io::Error::new(
                        io::ErrorKind::NotConnected,
                        "a simulated outage",
                    ));
                }
                Condition::Stalled => {
                    self.state.lock().has_stalled = true;
                    changed.await;
                }
                Condition::Slow(time) => {
                    tokio::time::sleep(time).await;
                    return Ok(());
                }
            }
        }
    }

    async fn write_or_delete(
        &self,
        name: String,
        bytes: Option<Bytes>,
        if_exists: IfExists,
    ) -> io::Result<()> {
        self.apply_condition(&name).await?;
        let mut state = self.state.lock();
        if if_exists == IfExists::Fail && state.objects.contains_key(&name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        match bytes {
            Some(bytes) => state.objects.insert(name, bytes),
            None => state.objects.remove(&name),
        };
        if state.condition == Condition::LosingAnswers {
            return Err(io::Error::other("a simulated loss of the answer"));
        }
        Ok(())
    }
}

impl Backend for Simulated {
    fn read(&self, name: String, range: Range<u64>) -> IoFuture<'_, Bytes> {
        self.state.lock().reads += 1;
        Box::pin(async move {
            self.apply_condition(&name).await?;
            self.check_permission(&name)?;
            let bytes = self.object(&name).ok_or(io::ErrorKind::NotFound)?;
            let length = bytes.len() as u64;
            Ok(bytes.slice(range.start.min(length) as usize..range.end.min(length) as usize))
        })
    }

    fn read_whole(
        &self,
        name: String,
        expected_lengths: RangeInclusive<u64>,
    ) -> IoFuture<'_, ObjectLookup> {
        Box::pin(async move {
            self.apply_condition(&name).await?;
            let bytes = self.object(&name).ok_or(io::ErrorKind::NotFound)?;
            let length = bytes.len() as u64;
            if !expected_lengths.contains(&length) {
                return Ok(ObjectLookup::UnexpectedLength(length));
            }
            Ok(ObjectLookup::Whole(StoredObject { bytes, e_tag: None }))
        })
    }

    fn write(&self, name: String, bytes: Bytes, if_exists: IfExists) -> IoFuture<'_, ()> {
        Box::pin(self.write_or_delete(name, Some(bytes), if_exists))
    }

    fn start_multipart(&self, name: String) -> IoFuture<'_, Box<dyn MultipartUpload>> {
        Box::pin(async move {
            self.apply_condition(&name).await?;
            let upload = SimulatedUpload {
                storage: self.clone(),
                name,
                pieces: Vec::new(),
            };
            Ok(Box::new(upload) as Box<dyn MultipartUpload>)
        })
    }

    fn delete(&self, name: String) -> IoFuture<'_, ()> {
        Box::pin(async move {
            self.check_permission(&name)?;
            self.write_or_delete(name, None, IfExists::Replace).await
        })
    }

    fn list(&self, request: PageRequest) -> IoFuture<'_, Page> {
        Box::pin(async move {
            self.apply_condition(&request.folder).await?;
            let state = self.state.lock();
            let in_folder = state
                .objects
                .iter()
                .filter(|(name, _)| name.starts_with(&request.folder));
            let objects = in_folder.map(|(name, bytes)| Object {
                name: name.clone(),
                length: bytes.len() as u64,
            });
            Ok(Page {
                objects: objects.collect(),
                next: None,
            })
        })
    }
}

struct SimulatedUpload {
    storage: Simulated,
    name: String,
    pieces: Vec<Bytes>,
}

impl MultipartUpload for SimulatedUpload {
    fn add(&mut self, part: Vec<Bytes>) -> IoFuture<'_, ()> {
        self.pieces.extend(part);
        Box::pin(self.storage.apply_condition(&self.name))
    }

    fn finish(&mut self) -> IoFuture<'_, ()> {
        let bytes = mem::take(&mut self.pieces).concat().into();
        self.storage
            .write(self.name.clone(), bytes, IfExists::Replace)
    }
}
