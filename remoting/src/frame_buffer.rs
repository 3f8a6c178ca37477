//! A queue of outgoing frames for vectored writes. The *heads* of the frames (length prefix and header) are encoded one
//! after another into a buffer, and large bodies are referenced without copying.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Bytes, BytesMut};
use minimq_protocol::{
    Command, Header, RequestId, SerializeType, encode_answer_head, encode_request_head,
};

use crate::buffer_pool;

/// Bodies shorter than this are copied after their head, which is cheaper than one more slice to write.
const COPY_BELOW: usize = 2048;
pub(crate) const MAX_SLICES: usize = 128;

/// When `FrameBuffer::heads` runs out of room, it grows only if it holds at most this many bytes, because growing
/// copies them.
const MAX_GROWABLE_LEN: usize = buffer_pool::size_of_class(buffer_pool::SMALLEST_CLASS) / 2;
const TYPICAL_HEAD_LEN: usize = 768;

/// One slice of a vectored write.
enum Piece {
    /// `Heads(n)` stands for the next `n` bytes of `FrameBuffer::heads`.
    Heads(usize),
    /// Bytes of an earlier `heads` buffer, which has been replaced and is no longer appended to.
    Detached(BytesMut),
    Body(Bytes),
}

/// Frames to be written, in order.
#[derive(Default)]
pub struct FrameBuffer {
    /// The buffer into which heads are encoded and short bodies are copied. Its length is the sum of all
    /// [`Piece::Heads`]. In `pieces`, every `Heads` comes after every [`Piece::Detached`].
    heads: BytesMut,
    pieces: VecDeque<Piece>,
    len: usize,
}

impl FrameBuffer {
    /// An empty buffer; allocates nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// The length of all frames in bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends a command. Copies its body if it is short, shares it otherwise. Returns the frame's length.
    pub fn push(&mut self, command: &Command) -> usize {
        let head_len = self.push_head(command.body.len(), |out| command.encode_head(out));
        self.push_body(&command.body);
        head_len + command.body.len()
    }

    /// Appends a command whose body continues with the slices in `body`. Returns the frame's length.
    pub fn push_with_slices(&mut self, command: &Command, body: &[Bytes]) -> usize {
        let body_len = command.body.len() + body.iter().map(Bytes::len).sum::<usize>();
        let head_len = self.push_head(body_len, |out| command.encode_head_for(out, body_len));
        self.push_body(&command.body);
        for slice in body {
            self.push_body(slice);
        }
        head_len + body_len
    }

    /// Appends an answer from its parts, without building a [`Command`]. Returns the frame's length.
    pub fn push_answer<'h>(
        &mut self,
        to: RequestId,
        code: i32,
        remark: Option<&str>,
        header: Option<&impl Header<'h>>,
        body: &[Bytes],
    ) -> usize {
        let body_len = body.iter().map(Bytes::len).sum();
        let head_len = self.push_head(body_len, |out| {
            encode_answer_head(out, to.serialize, to.opaque, code, remark, header, body_len);
        });
        for slice in body {
            self.push_body(slice);
        }
        head_len + body_len
    }

    /// Appends a request from its parts, without building a [`Command`]. Copies its body if it is short, shares it
    /// otherwise. Returns the frame's length.
    pub fn push_request<'h>(
        &mut self,
        serialize: SerializeType,
        code: i32,
        opaque: i32,
        header: &impl Header<'h>,
        body: &Bytes,
    ) -> usize {
        let head_len = self.push_head(body.len(), |out| {
            encode_request_head(out, serialize, code, opaque, header, body.len());
        });
        self.push_body(body);
        head_len + body.len()
    }

    /// Appends frames that are already encoded.
    pub fn push_encoded(&mut self, frames: &Bytes) {
        self.push_body(frames);
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        while self.len > len {
            let excess = self.len - len;
            let (removed, is_piece_empty) = match self.pieces.back_mut() {
                None => return,
                Some(Piece::Heads(n)) => {
                    let removed = excess.min(*n);
                    self.heads.truncate(self.heads.len() - removed);
                    *n -= removed;
                    (removed, *n == 0)
                }
                Some(Piece::Detached(buffer)) => {
                    let removed = excess.min(buffer.len());
                    buffer.truncate(buffer.len() - removed);
                    (removed, buffer.is_empty())
                }
                Some(Piece::Body(body)) => {
                    let removed = excess.min(body.len());
                    body.truncate(body.len() - removed);
                    (removed, body.is_empty())
                }
            };
            self.len -= removed;
            if is_piece_empty {
                self.pieces.pop_back();
            }
        }
    }

    /// Moves all frames of `other` to the end of this buffer. Only short pieces are copied.
    pub fn append(&mut self, other: &mut FrameBuffer) {
        if other.is_empty() {
            return;
        }
        if self.is_empty() {
            std::mem::swap(self, other);
            return;
        }
        // If `other` has many head bytes or detached pieces, take over its buffers instead of copying them.
        let is_detached = |piece: &Piece| matches!(piece, Piece::Detached(_));
        if other.pieces.iter().any(is_detached) || other.heads.len() > MAX_GROWABLE_LEN {
            self.detach_heads();
            self.pieces.append(&mut other.pieces);
            std::mem::swap(&mut self.heads, &mut other.heads);
            self.len += other.len;
            other.clear();
            return;
        }
        self.heads_with_room(other.heads.len())
            .extend_from_slice(&other.heads);
        for piece in other.pieces.drain(..) {
            match (piece, self.pieces.back_mut()) {
                (Piece::Heads(more), Some(Piece::Heads(n))) => *n += more,
                (piece, _) => self.pieces.push_back(piece),
            }
        }
        self.len += other.len;
        other.clear();
    }

    /// Removes everything and frees the memory.
    pub fn clear(&mut self) {
        self.len = 0;
        for piece in self.pieces.drain(..) {
            if let Piece::Detached(buffer) = piece {
                buffer_pool::recycle(buffer);
            }
        }
        if self.pieces.capacity() > 2 * MAX_SLICES {
            self.pieces = VecDeque::new();
        }
        if self.heads.capacity() > 0 {
            buffer_pool::recycle(std::mem::take(&mut self.heads));
        }
    }

    /// Points `slices` at the first pieces, for a vectored write. Returns how many slices it has filled.
    pub(crate) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>; MAX_SLICES]) -> usize {
        let mut heads = &self.heads[..];
        let mut used = 0;
        for (slot, piece) in slices.iter_mut().zip(&self.pieces) {
            *slot = match piece {
                Piece::Heads(n) => {
                    let (piece_bytes, rest) = heads.split_at(*n);
                    heads = rest;
                    IoSlice::new(piece_bytes)
                }
                Piece::Detached(buffer) => IoSlice::new(buffer),
                Piece::Body(body) => IoSlice::new(body),
            };
            used += 1;
        }
        used
    }

    /// Removes the first `written` bytes.
    pub(crate) fn advance(&mut self, mut written: usize) {
        debug_assert!(written <= self.len);
        self.len -= written;
        if self.len == 0 {
            self.clear();
            return;
        }
        while written > 0 {
            let is_piece_empty = match self.pieces.front_mut() {
                None => return,
                Some(Piece::Heads(n)) => {
                    let part = written.min(*n);
                    bytes::Buf::advance(&mut self.heads, part);
                    *n -= part;
                    written -= part;
                    *n == 0
                }
                Some(Piece::Detached(buffer)) => {
                    let part = written.min(buffer.len());
                    bytes::Buf::advance(buffer, part);
                    written -= part;
                    if buffer.is_empty() {
                        buffer_pool::recycle(std::mem::take(buffer));
                        true
                    } else {
                        false
                    }
                }
                Some(Piece::Body(body)) => {
                    let part = written.min(body.len());
                    bytes::Buf::advance(body, part);
                    written -= part;
                    body.is_empty()
                }
            };
            if is_piece_empty {
                self.pieces.pop_front();
            }
        }
    }

    /// Returns the buffer to append about `more` bytes to. If the current buffer lacks the room and is too large to
    /// reallocate cheaply, a pooled buffer of the next size class replaces it. The room is not guaranteed, but the
    /// buffer grows on demand.
    fn heads_with_room(&mut self, more: usize) -> &mut BytesMut {
        let capacity = self.heads.capacity();
        if capacity == 0 {
            self.heads = buffer_pool::take(buffer_pool::SMALLEST_CLASS);
        } else if capacity - self.heads.len() < more && self.heads.len() > MAX_GROWABLE_LEN {
            self.detach_heads();
            self.heads = buffer_pool::take(buffer_pool::class_above(capacity));
        }
        &mut self.heads
    }

    /// Moves the content of `heads` into `Piece::Detached` pieces, so that `heads` can be replaced.
    fn detach_heads(&mut self) {
        let mut rest = std::mem::take(&mut self.heads);
        for piece in &mut self.pieces {
            if let Piece::Heads(n) = piece {
                let part = if *n == rest.len() {
                    std::mem::take(&mut rest)
                } else {
                    rest.split_to(*n)
                };
                *piece = Piece::Detached(part);
            }
        }
    }

    /// Returns the head's length. `body_len` serves only to reserve room for a short body.
    fn push_head(&mut self, body_len: usize, encode: impl FnOnce(&mut BytesMut)) -> usize {
        let copied = if body_len < COPY_BELOW { body_len } else { 0 };
        let heads = self.heads_with_room(TYPICAL_HEAD_LEN + copied);
        let before = heads.len();
        encode(heads);
        let added = heads.len() - before;
        self.record_head_bytes(added);
        added
    }

    fn push_body(&mut self, body: &Bytes) {
        if body.is_empty() {
            return;
        }
        if body.len() < COPY_BELOW {
            self.heads_with_room(body.len()).extend_from_slice(body);
            self.record_head_bytes(body.len());
        } else {
            self.pieces.push_back(Piece::Body(body.clone()));
            self.len += body.len();
        }
    }

    fn record_head_bytes(&mut self, added: usize) {
        self.len += added;
        match self.pieces.back_mut() {
            Some(Piece::Heads(n)) => *n += added,
            _ => self.pieces.push_back(Piece::Heads(added)),
        }
    }
}

impl std::fmt::Debug for FrameBuffer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FrameBuffer")
            .field("len", &self.len)
            .field("pieces", &self.pieces.len())
            .finish()
    }
}
