//! Java's string hash and the two values made from it: the tags code and the hash of an index key.

/// Java's string hash, computed piece by piece: `h = 31 * h + c` over UTF-16 code units, wrapping at 32 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JavaHash(i32);

impl JavaHash {
    /// Returns the hash with `text` appended to the input.
    #[must_use]
    pub fn update(self, text: &str) -> Self {
        let mut hash = self.0;
        if text.is_ascii() {
            // The same formula, unrolled for speed: only one multiplication per four bytes depends on the previous
            // `hash`, so the CPU can overlap the others.
            let (chunks, rest) = text.as_bytes().as_chunks::<4>();
            for chunk in chunks {
                let [a, b, c, d] = chunk.map(i32::from);
                let chunk_hash = ((a * 31 + b) * 31 + c) * 31 + d;
                hash = hash.wrapping_mul(31_i32.pow(4)).wrapping_add(chunk_hash);
            }
            for &byte in rest {
                hash = hash.wrapping_mul(31).wrapping_add(i32::from(byte));
            }
        } else {
            for unit in text.encode_utf16() {
                hash = hash.wrapping_mul(31).wrapping_add(i32::from(unit));
            }
        }
        Self(hash)
    }

    /// The hash of all text so far.
    #[must_use]
    pub fn finish(self) -> i32 {
        self.0
    }

    /// The hash as stored in the index file: the absolute value, or 0 for `i32::MIN`.
    #[must_use]
    pub fn index_hash(self) -> i32 {
        self.0.checked_abs().unwrap_or(0)
    }
}

/// `String.hashCode()`.
#[must_use]
pub fn java_string_hash(text: &str) -> i32 {
    JavaHash::default().update(text).finish()
}

/// The *tags code*, which a consume queue entry stores for filtering: the sign-extended hash of the whole `TAGS` value,
/// 0 without tags.
#[must_use]
pub fn tags_code(tags: Option<&str>) -> i64 {
    tags.map_or(0, |tags| i64::from(java_string_hash(tags)))
}

/// The hash of `topic#key` in the index file, see [`JavaHash::index_hash`].
#[must_use]
pub fn index_key_hash(topic: &str, key: &str) -> i32 {
    JavaHash::default()
        .update(topic)
        .update("#")
        .update(key)
        .index_hash()
}
