//! An index into a message's encoded properties (`name\x01value\x02…`). It is built when a filter first asks for a
//! property, so that later lookups only compare names.

use minimq_protocol::message::properties::{NAME_SEPARATOR, PAIR_SEPARATOR};

/// The largest capacity, in properties, that the index keeps for the next message.
const MAX_RETAINED_CAPACITY: usize = 256;

/// The byte ranges of a property's name and value in the encoded text, which is shorter than 64 KiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PropertySpan {
    name: (u32, u32),
    value: (u32, u32),
}

fn slice_of(text: &[u8], (begin, end): (u32, u32)) -> Option<&[u8]> {
    text.get(begin as usize..end as usize)
}

#[derive(Debug, Default)]
pub(crate) struct PropertyIndex {
    spans: Vec<PropertySpan>,
    is_built: bool,
}

impl PropertyIndex {
    /// Called after each message.
    pub(crate) fn reset(&mut self) {
        self.is_built = false;
        if self.spans.capacity() > MAX_RETAINED_CAPACITY {
            self.spans = Vec::new();
        }
    }

    fn spans(&mut self, text: &[u8]) -> &[PropertySpan] {
        if !self.is_built {
            self.is_built = true;
            build_index(text, &mut self.spans);
        }
        &self.spans
    }

    /// The number of properties, including duplicates.
    pub(crate) fn count(&mut self, text: &[u8]) -> usize {
        self.spans(text).len()
    }

    pub(crate) fn name<'t>(&mut self, text: &'t [u8], index: usize) -> Option<&'t [u8]> {
        slice_of(text, self.spans(text).get(index)?.name)
    }

    /// If several properties have this name, the last one counts.
    pub(crate) fn value<'t>(&mut self, text: &'t [u8], name: &[u8]) -> Option<&'t [u8]> {
        let found = self
            .spans(text)
            .iter()
            .rev()
            .find(|span| slice_of(text, span.name) == Some(name));
        slice_of(text, found?.value)
    }
}

/// Reads the text with the rules of [`minimq_protocol::message::properties::Properties`], in one pass.
fn build_index(text: &[u8], spans: &mut Vec<PropertySpan>) {
    spans.clear();
    let mut begin = 0;
    let mut name_end = None;
    let mut finish_pair = |begin: u32, name_end: Option<u32>, end: u32| {
        if let Some(name_end) = name_end
            && begin < name_end
            && name_end + 1 < end
        {
            spans.push(PropertySpan {
                name: (begin, name_end),
                value: (name_end + 1, end),
            });
        }
    };
    for_each_separator(text, |at, byte| {
        let at = at as u32;
        if byte == PAIR_SEPARATOR {
            finish_pair(begin, name_end.take(), at);
            begin = at + 1;
        } else if name_end.is_none() {
            name_end = Some(at);
        }
    });
    finish_pair(begin, name_end, text.len() as u32);
}

/// Calls `visit` with the position and byte of each separator. It tests the bytes in blocks of up to 64, because
/// separators are so close together that a `memchr` search for each would be slower.
fn for_each_separator(text: &[u8], mut visit: impl FnMut(usize, u8)) {
    let mut visit_if_separator = |at: usize| {
        if let Some(byte @ (NAME_SEPARATOR | PAIR_SEPARATOR)) = text.get(at).copied() {
            visit(at, byte);
        }
    };
    let (words, rest) = text.as_chunks::<8>();
    let mut begin = 0;
    for block in words.chunks(8) {
        // Bit N is set if byte N of the block may be a separator.
        let mut candidates = block
            .iter()
            .rev()
            .fold(0, |bits, word| bits << 8 | separator_candidate_mask(*word));
        while candidates != 0 {
            visit_if_separator(begin + candidates.trailing_zeros() as usize);
            candidates &= candidates - 1;
        }
        begin += 8 * block.len();
    }
    for at in begin..begin + rest.len() {
        visit_if_separator(at);
    }
}

/// Returns a mask whose bit N is set if byte N is at most 2. That includes both separators, which are the bytes 1
/// and 2.
fn separator_candidate_mask(word: [u8; 8]) -> u64 {
    const ONE_IN_EACH_BYTE: u64 = u64::MAX / 255;
    const HIGH_BITS: u64 = ONE_IN_EACH_BYTE << 7;
    let word = u64::from_le_bytes(word);
    // Adding 125 to the lower seven bits sets the high bit of each byte that is 3 or more, without a carry into the
    // next byte.
    let above_two = ((word & !HIGH_BITS) + ONE_IN_EACH_BYTE * (128 - 3)) | word;
    // Move each byte's inverted high bit to its lowest bit. The multiplication then gathers these eight bits in the top
    // byte.
    ((!above_two & HIGH_BITS) >> 7).wrapping_mul(0x0102_0408_1020_4080) >> 56
}

#[cfg(test)]
mod tests {
    use minimq_protocol::message::properties::Properties;

    use super::*;

    fn assert_index_agrees_with_protocol(text: &[u8]) {
        let mut index = PropertyIndex::default();
        let properties = Properties::from_bytes(text);
        let names: Vec<&[u8]> = properties.iter_bytes().map(|(name, _)| name).collect();
        assert_eq!(index.count(text), names.len(), "{text:?}");
        for (at, name) in names.iter().enumerate() {
            assert_eq!(index.name(text, at), Some(*name), "{text:?}");
            let same_name = properties.iter_bytes().filter(|(other, _)| other == name);
            assert_eq!(
                index.value(text, name),
                same_name.last().map(|(_, value)| value),
                "{text:?}"
            );
        }
        assert_eq!(index.name(text, names.len()), None);
        assert_eq!(index.value(text, b"nobody has this name"), None);
        assert_eq!(index.value(text, b""), None);
    }

    #[test]
    fn texts_of_all_forms_are_read_as_the_protocol_reads_them() {
        for text in [
            &b""[..],
            b"a\x01b",
            b"a\x01b\x02",
            b"\x02\x02a\x01b\x02\x02c\x01d\x02",
            b"a\x01\x02\x01b\x02c\x02d\x01e\x01f",
            b"same\x01first\x02same\x01second",
            b"KEYS\x01order-1000017\x02UNIQ_KEY\x017F0000013B2A5FFD2B279541C3240016\x02WAIT\x01true",
        ] {
            assert_index_agrees_with_protocol(text);
        }
    }

    #[test]
    fn random_texts_are_read_as_the_protocol_reads_them() {
        let mut state = 7_u64;
        let mut random = move || {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize
        };
        for _ in 0..5000 {
            let length = random() % 200;
            // The last of the 12 bytes below gets a random extra weight, so that some texts have few separators.
            let extra_weight = random() % 3 * 20;
            let text: Vec<u8> = (0..length)
                .map(|_| {
                    b"\x00\x01\x01\x01\x02\x02\x03ab\x7f\x80\xff"
                        [(random() % (12 + extra_weight)).min(11)]
                })
                .collect();
            assert_index_agrees_with_protocol(&text);
        }
    }

    #[test]
    fn each_message_is_read_anew() {
        let mut index = PropertyIndex::default();
        assert_eq!(index.value(b"a\x01one", b"a"), Some(&b"one"[..]));
        index.reset();
        assert_eq!(index.value(b"b\x01two", b"a"), None);
        assert_eq!(index.value(b"b\x01two", b"b"), Some(&b"two"[..]));
    }
}
