//! [`ExtFields`]: how the ext fields of a command are stored.
//!
//! Reading a frame copies nothing: a field consists of two ranges of the header bytes. Only text that is not in the
//! frame literally (JSON escapes, invalid UTF-8, fields that the program adds) is stored in the arena.
//! Each thread reuses the memory of its arenas. [`crate::header`] has typed access.

use std::cell::RefCell;
use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::header::FieldSink;

/// Limit of the fields in a header. A frame with more is refused. Official clients send at most about 30.
pub const MAX_EXT_FIELDS: usize = 65_536;

/// A signed `SEND_MESSAGE_V2` request has up to 18 fields, and parsing it must not allocate.
const INLINE_FIELDS: usize = 20;

/// The ext fields of a command in the order of the frame. If a name occurs twice, both are kept and the last one
/// counts.
#[derive(Clone, Default)]
pub struct ExtFields {
    /// The header bytes of the received frame.
    head: Bytes,
    arena: Arena,
    fields: SmallVec<[Field; INLINE_FIELDS]>,
    empty_is_absent: bool,
    /// Whether the peer's JSON header had an `extFields` object, even an empty one.
    present: bool,
}

#[derive(Clone, Copy)]
struct Field {
    key: Span,
    value: Span,
}

/// A range of the header bytes or of the arena. Both are shorter than 2³¹ bytes, which leaves a bit for `IN_ARENA`.
#[derive(Clone, Copy)]
pub(crate) struct Span {
    start: u32,
    len: u32,
}

/// Set in `Span::start` if the span refers to the arena.
const IN_ARENA: u32 = 1 << 31;

#[derive(Clone, Copy)]
struct SpanBuffers<'a> {
    head: &'a [u8],
    arena: &'a str,
}

impl<'a> SpanBuffers<'a> {
    #[inline]
    fn resolve(self, span: Span) -> Text<'a> {
        if span.is_in_head() {
            Text::Head(self.head.get(span.range()).unwrap_or_default())
        } else {
            Text::Arena(self.arena.get(span.range()).unwrap_or_default())
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Text<'a> {
    /// UTF-8, checked when the header was read.
    Head(&'a [u8]),
    Arena(&'a str),
}

impl<'a> Text<'a> {
    pub(crate) fn as_bytes(self) -> &'a [u8] {
        match self {
            Self::Head(bytes) => bytes,
            Self::Arena(text) => text.as_bytes(),
        }
    }

    pub(crate) fn as_str(self) -> &'a str {
        match self {
            Self::Head(bytes) => simdutf8::basic::from_utf8(bytes).unwrap_or_default(),
            Self::Arena(text) => text,
        }
    }
}

impl Span {
    pub(crate) fn in_head(range: Range<usize>) -> Self {
        Self {
            start: range.start as u32,
            len: (range.end - range.start) as u32,
        }
    }

    fn in_arena(range: Range<usize>) -> Self {
        let mut span = Self::in_head(range);
        span.start |= IN_ARENA;
        span
    }

    pub(crate) fn is_in_head(self) -> bool {
        self.start & IN_ARENA == 0
    }

    pub(crate) fn is_empty(self) -> bool {
        self.len == 0
    }

    pub(crate) fn range(self) -> Range<usize> {
        let start = (self.start & !IN_ARENA) as usize;
        start..start + self.len as usize
    }
}

impl ExtFields {
    /// No fields.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes an empty value count as a missing field, as binary headers require.
    pub(crate) fn treat_empty_as_absent(&mut self) {
        self.empty_is_absent = true;
    }

    /// Sets the header bytes that the spans refer to. Call this after adding all fields, because the bytes are not kept
    /// if there are no fields.
    pub(crate) fn attach_head(&mut self, head: Bytes) {
        if !self.fields.is_empty() {
            self.head = head;
        }
    }

    /// Removes the fields read so far, so that the last `extFields` member wins if a JSON header has several. `present`
    /// is false if the member is null. The arena is kept, so existing spans stay valid.
    pub(crate) fn reset(&mut self, present: bool) {
        self.fields.clear();
        self.present = present;
    }

    /// Adds a field. Returns false if there are too many fields.
    #[must_use]
    #[inline]
    pub(crate) fn push_spans(&mut self, key: Span, value: Span) -> bool {
        if self.fields.len() >= MAX_EXT_FIELDS {
            return false;
        }
        self.fields.push(Field { key, value });
        true
    }

    /// Stores text that is not literally in the header: `write` appends it to the arena.
    pub(crate) fn store(&mut self, write: impl FnOnce(&mut String)) -> Span {
        let arena = self.arena.text_mut();
        let start = arena.len();
        write(arena);
        Span::in_arena(start..arena.len())
    }

    #[inline]
    fn buffers(&self) -> SpanBuffers<'_> {
        SpanBuffers {
            head: &self.head,
            arena: self.arena.text(),
        }
    }

    pub(crate) fn bytes(&self, span: Span) -> &[u8] {
        self.buffers().resolve(span).as_bytes()
    }

    fn str(&self, span: Span) -> &str {
        self.buffers().resolve(span).as_str()
    }

    /// Keys and values in the order of the frame. An empty value in a binary header means a missing field, and is
    /// returned as `None`.
    #[inline]
    pub(crate) fn raw(&self) -> impl Iterator<Item = (&[u8], Option<Text<'_>>)> {
        let (buffers, empty_is_absent) = (self.buffers(), self.empty_is_absent);
        self.fields.iter().map(move |field| {
            let absent = empty_is_absent && field.value.is_empty();
            (
                buffers.resolve(field.key).as_bytes(),
                (!absent).then(|| buffers.resolve(field.value)),
            )
        })
    }

    /// The value of `key`; if there are several, the last one. `None` if the key is missing. In a binary header, an
    /// empty value also counts as missing, as in Java.
    pub fn get(&self, key: &str) -> Option<&str> {
        let field = self
            .fields
            .iter()
            .rev()
            .find(|field| self.bytes(field.key) == key.as_bytes())?;
        let value = self.str(field.value);
        (!(self.empty_is_absent && value.is_empty())).then_some(value)
    }

    /// Whether [`get`](Self::get) finds a value.
    pub fn contains(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// All fields in the order of the frame, including repeated keys and empty values. A request's signature is
    /// computed from this full list.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&str, &str)> + ExactSizeIterator {
        self.fields
            .iter()
            .map(|field| (self.str(field.key), self.str(field.value)))
    }

    /// The number of fields, including repeated names.
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    /// Whether there are no fields.
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// Whether a JSON header has an `extFields` member. It does if there are fields, or the peer sent an empty object.
    pub fn is_present(&self) -> bool {
        self.present || !self.fields.is_empty()
    }

    /// Adds a field at the end. An earlier field with this name remains but no longer counts.
    pub fn push(&mut self, key: &str, value: &str) {
        let key = self.store(|arena| arena.push_str(key));
        let value = self.store(|arena| arena.push_str(value));
        self.fields.push(Field { key, value });
    }

    /// Adds a field, and removes all earlier fields with this name.
    pub fn set(&mut self, key: &str, value: &str) {
        self.remove(key);
        self.push(key, value);
    }

    /// Removes all fields with this name. Returns whether there were any.
    pub fn remove(&mut self, key: &str) -> bool {
        let before = self.fields.len();
        let Self {
            head,
            arena,
            fields,
            ..
        } = self;
        let buffers = SpanBuffers {
            head,
            arena: arena.text(),
        };
        fields.retain(|field| buffers.resolve(field.key).as_bytes() != key.as_bytes());
        fields.len() != before
    }
}

impl FieldSink for ExtFields {
    fn put(&mut self, key: &str, value: &str) {
        self.push(key, value);
    }
}

impl<K: AsRef<str>, V: AsRef<str>> Extend<(K, V)> for ExtFields {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, fields: I) {
        for (key, value) in fields {
            self.push(key.as_ref(), value.as_ref());
        }
    }
}

impl<K: AsRef<str>, V: AsRef<str>> FromIterator<(K, V)> for ExtFields {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(fields: I) -> Self {
        let mut ext = Self::new();
        ext.extend(fields);
        ext
    }
}

/// Equal if both have the same fields in the same order.
impl PartialEq for ExtFields {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len()
            && self.fields.iter().zip(&other.fields).all(|(a, b)| {
                self.bytes(a.key) == other.bytes(b.key)
                    && self.bytes(a.value) == other.bytes(b.value)
            })
    }
}

impl Eq for ExtFields {}

impl fmt::Debug for ExtFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// The arena's memory is reused through a thread-local pool. That saves an allocation for every send with a JSON
/// header, whose message properties always contain escapes.
#[derive(Debug, Default)]
pub(crate) struct Arena(String);

/// Limits of a thread's pool: the number of buffers (usually enough for the commands of one read), the size of each,
/// and their total size.
const MAX_POOLED_BUFFERS: usize = 512;
const MAX_POOLED_BUFFER_LEN: usize = 32 * 1024;
const MAX_POOLED_BYTES: usize = 256 * 1024;

struct BufferPool {
    buffers: Vec<String>,
    bytes: usize,
}

impl BufferPool {
    fn take(&mut self) -> Option<String> {
        let text = self.buffers.pop()?;
        self.bytes -= text.capacity();
        Some(text)
    }

    fn put(&mut self, mut text: String) {
        let bytes = self.bytes + text.capacity();
        if self.buffers.len() < MAX_POOLED_BUFFERS && bytes <= MAX_POOLED_BYTES {
            text.clear();
            self.bytes = bytes;
            self.buffers.push(text);
        }
    }
}

thread_local! {
    static POOL: RefCell<BufferPool> = const { RefCell::new(BufferPool { buffers: Vec::new(), bytes: 0 }) };
}

impl Arena {
    pub(crate) fn text(&self) -> &str {
        &self.0
    }

    pub(crate) fn text_mut(&mut self) -> &mut String {
        if self.0.capacity() == 0 {
            let pooled_buffer = POOL.try_with(|pool| pool.borrow_mut().take());
            self.0 = pooled_buffer.ok().flatten().unwrap_or_default();
        }
        &mut self.0
    }
}

impl Clone for Arena {
    fn clone(&self) -> Self {
        let mut copy = Self::default();
        if !self.0.is_empty() {
            copy.text_mut().push_str(&self.0);
        }
        copy
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        if self.0.capacity() == 0 || self.0.capacity() > MAX_POOLED_BUFFER_LEN {
            return;
        }
        let text = std::mem::take(&mut self.0);
        // While the thread is ending, this fails and the buffer is freed.
        let _ = POOL.try_with(|pool| pool.borrow_mut().put(text));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(pairs: &[(&str, &str)]) -> ExtFields {
        pairs.iter().copied().collect()
    }

    #[test]
    fn the_last_of_a_doubled_key_counts_and_both_are_listed() {
        let ext = fields(&[("topic", "T1"), ("queueId", "0"), ("topic", "T2")]);
        assert_eq!(ext.get("topic"), Some("T2"));
        assert_eq!(ext.len(), 3);
        assert_eq!(ext.iter().next(), Some(("topic", "T1")));
        assert_eq!(ext.get("Topic"), None);
    }

    #[test]
    fn set_leaves_one_and_remove_leaves_none() {
        let mut ext = fields(&[("a", "1"), ("b", "2"), ("a", "3")]);
        ext.set("a", "4");
        assert_eq!(ext.iter().collect::<Vec<_>>(), [("b", "2"), ("a", "4")]);
        assert!(ext.remove("b"));
        assert!(!ext.remove("b"));
        assert_eq!(ext.len(), 1);
    }

    #[test]
    fn a_clone_is_independent() {
        let mut ext = fields(&[("a", "1")]);
        let copy = ext.clone();
        ext.set("a", "2");
        assert_eq!(copy.get("a"), Some("1"));
        assert_ne!(copy, ext);
    }
}
