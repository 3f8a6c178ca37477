//! Streams a large object to the storage as a multipart upload, buffering one part at a time.

use std::{io, mem};

use bytes::Bytes;

use super::{MultipartUpload, Storage};

/// S3 wants parts of at least 5 MiB, and some providers want all parts but the last to be equally long.
const PART_LENGTH: usize = 8 << 20;

/// An upload in progress. The object becomes visible only after `finish`; dropping the upload discards what was
/// written.
pub struct Upload {
    storage: Storage,
    name: String,
    /// `None` until the first part is full, so that a short object takes a single request.
    multipart: Option<Box<dyn MultipartUpload>>,
    buffered: Vec<Bytes>,
    buffered_length: usize,
    /// A part has failed or was cancelled, so the object would have a hole.
    is_broken: bool,
}

impl Upload {
    pub(super) fn new(storage: Storage, name: &str) -> Self {
        Self {
            storage,
            name: name.to_owned(),
            multipart: None,
            buffered: Vec::new(),
            buffered_length: 0,
            is_broken: false,
        }
    }

    /// Appends bytes.
    pub async fn write(&mut self, mut bytes: Bytes) -> io::Result<()> {
        self.check_unbroken()?;
        while !bytes.is_empty() {
            if self.buffered_length == PART_LENGTH {
                self.send_part()
                    .await
                    .map_err(|error| self.write_error(&error))?;
            }
            let length = bytes.len().min(PART_LENGTH - self.buffered_length);
            self.buffered.push(bytes.split_to(length));
            self.buffered_length += length;
        }
        Ok(())
    }

    /// Sends the buffered bytes and completes the upload. Returns when the object is durable.
    pub async fn finish(mut self) -> io::Result<()> {
        self.check_unbroken()?;
        let last_part = mem::take(&mut self.buffered);
        let Some(mut multipart) = self.multipart.take() else {
            let whole = self.storage.compute(move || last_part.concat()).await?;
            return self.storage.put(&self.name, whole.into()).await;
        };
        multipart
            .add(last_part)
            .await
            .map_err(|error| self.write_error(&error))?;
        multipart
            .finish()
            .await
            .map_err(|error| self.write_error(&error))
    }

    async fn send_part(&mut self) -> io::Result<()> {
        // The flag stays set if this call fails or is cancelled.
        self.is_broken = true;
        let mut multipart = match self.multipart.take() {
            Some(multipart) => multipart,
            None => {
                let name = self.storage.full_name(&self.name)?;
                self.storage.create_subfolder_for(&self.name).await?;
                self.storage.backend.start_multipart(name).await?
            }
        };
        multipart.add(mem::take(&mut self.buffered)).await?;
        self.multipart = Some(multipart);
        self.buffered_length = 0;
        self.is_broken = false;
        Ok(())
    }

    fn check_unbroken(&self) -> io::Result<()> {
        if self.is_broken {
            return Err(self.write_error(&io::Error::other("an earlier part has failed")));
        }
        Ok(())
    }

    fn write_error(&self, error: &io::Error) -> io::Error {
        self.storage.operation_error("write", &self.name, error)
    }
}
