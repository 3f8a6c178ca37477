//! Writes a long object part by part.

use std::{io, mem};

use bytes::Bytes;

use super::{Parts, Place};

/// S3 wants at least 5 MiB, and some providers want all parts but the last to be equally long.
const PART_LENGTH: usize = 8 << 20;

/// An object that appears when it is finished. Dropping it discards what was written.
pub struct Upload {
    place: Place,
    name: String,
    /// `None` until the first part is full: a short object takes a single request.
    parts: Option<Box<dyn Parts>>,
    waiting: Vec<Bytes>,
    waiting_length: usize,
    /// A part has failed or was cancelled, so the object would have a hole.
    is_broken: bool,
}

impl Upload {
    pub(super) fn new(place: Place, name: &str) -> Self {
        Self {
            place,
            name: name.to_owned(),
            parts: None,
            waiting: Vec::new(),
            waiting_length: 0,
            is_broken: false,
        }
    }

    /// Appends bytes.
    pub async fn write(&mut self, mut bytes: Bytes) -> io::Result<()> {
        self.check_unbroken()?;
        while !bytes.is_empty() {
            if self.waiting_length == PART_LENGTH {
                self.send_part()
                    .await
                    .map_err(|error| self.failed(&error))?;
            }
            let length = bytes.len().min(PART_LENGTH - self.waiting_length);
            self.waiting.push(bytes.split_to(length));
            self.waiting_length += length;
        }
        Ok(())
    }

    /// Returns when the object is durable.
    pub async fn finish(mut self) -> io::Result<()> {
        self.check_unbroken()?;
        let last = mem::take(&mut self.waiting);
        let Some(mut parts) = self.parts.take() else {
            let whole = self.place.compute(move || last.concat()).await?;
            return self.place.put(&self.name, whole.into()).await;
        };
        parts.add(last).await.map_err(|error| self.failed(&error))?;
        parts.finish().await.map_err(|error| self.failed(&error))
    }

    async fn send_part(&mut self) -> io::Result<()> {
        self.is_broken = true;
        let mut parts = match self.parts.take() {
            Some(parts) => parts,
            None => {
                let name = self.place.whole_name(&self.name)?;
                self.place.create_subfolder_for(&self.name).await?;
                self.place.objects.write_in_parts(name).await?
            }
        };
        parts.add(mem::take(&mut self.waiting)).await?;
        self.parts = Some(parts);
        self.waiting_length = 0;
        self.is_broken = false;
        Ok(())
    }

    fn check_unbroken(&self) -> io::Result<()> {
        if self.is_broken {
            return Err(self.failed(&io::Error::other("an earlier part has failed")));
        }
        Ok(())
    }

    fn failed(&self, error: &io::Error) -> io::Error {
        self.place.failed("write", &self.name, error)
    }
}
