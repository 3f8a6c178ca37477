//! A place in memory that fails and stalls on demand, for tests and the broker's simulation.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, mem};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Answer, Existing, Found, Object, Objects, Page, PageRequest, Parts, Stored};

/// How a simulated place treats requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// They succeed at once.
    #[default]
    Working,
    /// They fail, and change nothing.
    Failing,
    /// They wait until the condition changes.
    Stalled,
    /// Each takes this long, by tokio's clock.
    Slow(Duration),
    /// Writes and deletions happen, but report a failure. Reads succeed.
    LosingAnswers,
    /// Deletions, and reads of segments, lack the permission.
    Denied,
}

/// The objects of a simulated place. Clones share them.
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
    /// Also applies to the requests that are stalled.
    pub fn set(&self, condition: Condition) {
        self.state.lock().condition = condition;
        self.changed.notify_waiters();
    }

    /// Gives the objects whose names contain a text a condition of their own.
    pub fn set_for(&self, part: &str, condition: Condition) {
        self.state
            .lock()
            .object_conditions
            .insert(part.to_owned(), condition);
        self.changed.notify_waiters();
    }

    fn condition_of(&self, name: &str) -> Condition {
        let state = self.state.lock();
        let own = state
            .object_conditions
            .iter()
            .find(|(part, _)| name.contains(*part));
        own.map_or(state.condition, |(_, condition)| *condition)
    }

    fn check_right(&self, name: &str) -> io::Result<()> {
        match self.condition_of(name) {
            Condition::Denied => Err(io::ErrorKind::PermissionDenied.into()),
            _ => Ok(()),
        }
    }

    /// The present condition.
    #[must_use]
    pub fn condition(&self) -> Condition {
        self.state.lock().condition
    }

    /// The names of all objects, sorted.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.state.lock().objects.keys().cloned().collect()
    }

    /// An object, whatever the condition is.
    #[must_use]
    pub fn object(&self, name: &str) -> Option<Bytes> {
        self.state.lock().objects.get(name).cloned()
    }

    /// Writes or deletes an object, whatever the condition is.
    pub fn replace(&self, name: &str, bytes: Option<Bytes>) {
        let objects = &mut self.state.lock().objects;
        match bytes {
            Some(bytes) => objects.insert(name.to_owned(), bytes),
            None => objects.remove(name),
        };
    }

    /// How many reads of segments have begun.
    #[must_use]
    pub fn reads(&self) -> u64 {
        self.state.lock().reads
    }

    /// Whether a request has met [`Condition::Stalled`].
    #[must_use]
    pub fn has_stalled(&self) -> bool {
        self.state.lock().has_stalled
    }

    async fn request(&self, name: &str) -> io::Result<()> {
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

    async fn change(
        &self,
        name: String,
        bytes: Option<Bytes>,
        existing: Existing,
    ) -> io::Result<()> {
        self.request(&name).await?;
        let mut state = self.state.lock();
        if existing == Existing::Keep && state.objects.contains_key(&name) {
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

impl Objects for Simulated {
    fn read(&self, name: String, range: Range<u64>) -> Answer<'_, Bytes> {
        self.state.lock().reads += 1;
        Box::pin(async move {
            self.request(&name).await?;
            self.check_right(&name)?;
            let bytes = self.object(&name).ok_or(io::ErrorKind::NotFound)?;
            let length = bytes.len() as u64;
            Ok(bytes.slice(range.start.min(length) as usize..range.end.min(length) as usize))
        })
    }

    fn read_whole(&self, name: String, lengths: RangeInclusive<u64>) -> Answer<'_, Found> {
        Box::pin(async move {
            self.request(&name).await?;
            let bytes = self.object(&name).ok_or(io::ErrorKind::NotFound)?;
            let length = bytes.len() as u64;
            if !lengths.contains(&length) {
                return Ok(Found::OtherLength(length));
            }
            Ok(Found::Whole(Stored { bytes, e_tag: None }))
        })
    }

    fn write(&self, name: String, bytes: Bytes, existing: Existing) -> Answer<'_, ()> {
        Box::pin(self.change(name, Some(bytes), existing))
    }

    fn write_in_parts(&self, name: String) -> Answer<'_, Box<dyn Parts>> {
        Box::pin(async move {
            self.request(&name).await?;
            let parts = SimulatedParts {
                place: self.clone(),
                name,
                pieces: Vec::new(),
            };
            Ok(Box::new(parts) as Box<dyn Parts>)
        })
    }

    fn delete(&self, name: String) -> Answer<'_, ()> {
        Box::pin(async move {
            self.check_right(&name)?;
            self.change(name, None, Existing::Replace).await
        })
    }

    fn list(&self, request: PageRequest) -> Answer<'_, Page> {
        Box::pin(async move {
            self.request(&request.folder).await?;
            let state = self.state.lock();
            let within = state
                .objects
                .iter()
                .filter(|(name, _)| name.starts_with(&request.folder));
            let objects = within.map(|(name, bytes)| Object {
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

struct SimulatedParts {
    place: Simulated,
    name: String,
    pieces: Vec<Bytes>,
}

impl Parts for SimulatedParts {
    fn add(&mut self, part: Vec<Bytes>) -> Answer<'_, ()> {
        self.pieces.extend(part);
        Box::pin(self.place.request(&self.name))
    }

    fn finish(&mut self) -> Answer<'_, ()> {
        let bytes = mem::take(&mut self.pieces).concat().into();
        self.place
            .write(self.name.clone(), bytes, Existing::Replace)
    }
}
