//! Overwrites the HTTP/2 header `:authority` in incoming gRPC requests. RocketMQ's Go and Python SDKs put their whole
//! list of endpoints there, and the crate `h2` rejects such a value by resetting the stream. Only clients of SQS sign the
//! value, and for them the connection's first one is kept aside.
//!
//! Each byte of the value becomes the letter `x`, so frames keep their lengths and nothing is buffered.
//!
//! If the value was Huffman-coded, its Huffman flag is cleared. The server then does not expand the value, and sees a
//! shorter one than the client meant. That is harmless for HPACK's dynamic table. The smaller entry only makes the
//! server evict old entries later than the client does. Indexes count from the newest entry, so both sides still agree
//! on them.

use std::sync::{Arc, OnceLock};

use httlib_huffman::DecoderSpeed;

// RFC 9113, sections 3.4, 4.1, 6.2 and 6.10.
const PREFACE_LEN: usize = 24;
const FRAME_HEADER_LEN: usize = 9;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const PRIORITY_LEN: usize = 5;

// RFC 7541, section 5.2 and the appendices.
const HUFFMAN: u8 = 0x80;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;
const AUTHORITY: &[u8] = b":authority";
const AUTHORITY_IN_HUFFMAN: &[u8] = b"\xB8\x3B\x53\x39\xEC\x32\x7D\x7F";

/// A longer value is no host with a port, and is not kept.
const MAX_KEPT_LEN: usize = 300;

/// Collects the first `:authority` of a connection before it is overwritten.
#[derive(Default)]
struct FirstAuthority {
    is_huffman_coded: bool,
    bytes: Vec<u8>,
    text: Arc<OnceLock<String>>,
}

impl FirstAuthority {
    /// `state` says what `byte` is.
    fn observe(&mut self, state: HpackState, byte: u8) {
        match state {
            HpackState::ValueLength { is_authority: true } => {
                self.is_huffman_coded = byte & HUFFMAN != 0;
                self.bytes.clear();
            }
            HpackState::Value {
                is_authority: true,
                left,
            } if self.bytes.len() < MAX_KEPT_LEN => {
                self.bytes.push(byte);
                if left == 1 {
                    self.text.get_or_init(|| self.decoded().unwrap_or_default());
                }
            }
            _ => {}
        }
    }

    fn decoded(&self) -> Option<String> {
        let mut plain = Vec::new();
        if self.is_huffman_coded {
            httlib_huffman::decode(&self.bytes, &mut plain, DecoderSpeed::FourBits).ok()?;
        } else {
            plain.clone_from(&self.bytes);
        }
        String::from_utf8(plain).ok()
    }
}

/// Finds the header blocks among the bytes of a connection. Malformed input is left for `h2` to refuse.
#[derive(Default)]
pub(super) struct AuthorityRewriter {
    /// The bytes received so far of the next frame's header. For a padded HEADERS frame, this includes the pad length
    /// byte that follows the header.
    header: Vec<u8>,
    /// How many bytes of the current frame are still to come before its header block, in the block, and after it.
    left_before_block: usize,
    left_in_block: usize,
    left_after_block: usize,
    hpack: HpackState,
    first: FirstAuthority,
}

/// Splits up to `left` bytes off the front of `bytes`, and subtracts their number from `left`.
fn take<'a>(bytes: &mut &'a mut [u8], left: &mut usize) -> &'a mut [u8] {
    let len = bytes.len().min(*left);
    *left -= len;
    bytes.split_off_mut(..len).unwrap_or_default()
}

impl AuthorityRewriter {
    /// `first` gets the connection's first `:authority`.
    pub(super) fn new(first: Arc<OnceLock<String>>) -> Self {
        Self {
            left_before_block: PREFACE_LEN,
            first: FirstAuthority {
                text: first,
                ..FirstAuthority::default()
            },
            ..Self::default()
        }
    }

    pub(super) fn rewrite(&mut self, mut bytes: &mut [u8]) {
        loop {
            take(&mut bytes, &mut self.left_before_block);
            self.hpack
                .rewrite(take(&mut bytes, &mut self.left_in_block), &mut self.first);
            take(&mut bytes, &mut self.left_after_block);
            let Some(byte) = bytes.split_off_first_mut() else {
                return;
            };
            self.header.push(*byte);
            self.begin_frame_if_header_complete();
        }
    }

    fn begin_frame_if_header_complete(&mut self) {
        let Some((&[high, middle, low, kind, flags, ..], pad_length_byte)) =
            self.header.split_first_chunk::<FRAME_HEADER_LEN>()
        else {
            return;
        };
        let len = u32::from_be_bytes([0, high, middle, low]) as usize;
        match kind {
            // Wait for one more byte, the length of the padding.
            HEADERS if flags & PADDED != 0 && pad_length_byte.is_empty() => return,
            HEADERS => {
                self.left_before_block = if flags & PRIORITY == 0 {
                    0
                } else {
                    PRIORITY_LEN
                };
                self.left_after_block = pad_length_byte.first().map_or(0, |len| usize::from(*len));
                self.left_in_block = len.saturating_sub(
                    pad_length_byte.len() + self.left_before_block + self.left_after_block,
                );
            }
            CONTINUATION => self.left_in_block = len,
            _ => self.left_after_block = len,
        }
        self.header.clear();
    }
}

/// What the next byte of a header block is (RFC 7541, section 6).
#[derive(Clone, Copy, Default)]
enum HpackState {
    #[default]
    Start,
    /// A further byte of an integer.
    Integer {
        meaning: IntegerKind,
        value: usize,
        shift: u32,
    },
    NameLength,
    /// A byte of a literal header name. `expected` holds the bytes of `:authority` that are still to match, or `None`
    /// after a mismatch.
    Name {
        left: usize,
        expected: Option<&'static [u8]>,
    },
    ValueLength {
        is_authority: bool,
    },
    Value {
        left: usize,
        is_authority: bool,
    },
}

#[derive(Clone, Copy)]
enum IntegerKind {
    /// An integer that is not followed by a name or value: the index of a whole field, or a table size update.
    Standalone,
    NameIndex,
    NameLength {
        expected: &'static [u8],
    },
    ValueLength {
        is_authority: bool,
    },
}

impl IntegerKind {
    /// Reads an integer's first byte. `mask` selects the bits that belong to the integer.
    fn read_first_byte(self, byte: u8, mask: u8) -> HpackState {
        let value = usize::from(byte & mask);
        if byte & mask == mask {
            HpackState::Integer {
                meaning: self,
                value,
                shift: 0,
            }
        } else {
            self.state_after(value)
        }
    }

    /// The state that follows a complete integer. A name index of 0 means that a literal name follows.
    fn state_after(self, value: usize) -> HpackState {
        match (self, value) {
            (Self::Standalone, _) | (Self::ValueLength { .. }, 0) => HpackState::Start,
            (Self::NameIndex, 0) => HpackState::NameLength,
            (Self::NameIndex, index) => HpackState::ValueLength {
                is_authority: index == AUTHORITY_INDEX,
            },
            (Self::NameLength { .. }, 0) => HpackState::ValueLength {
                is_authority: false,
            },
            (Self::NameLength { expected }, left) => HpackState::Name {
                left,
                expected: Some(expected),
            },
            (Self::ValueLength { is_authority }, left) => HpackState::Value { left, is_authority },
        }
    }
}

impl HpackState {
    fn rewrite(&mut self, mut block: &mut [u8], first: &mut FirstAuthority) {
        while let Some(byte) = block.split_off_first_mut() {
            first.observe(*self, *byte);
            *self = self.next(byte);
            // Skip to the last byte of another header's name or value, because only that byte changes the state.
            if let Self::Name {
                left,
                expected: None,
            }
            | Self::Value {
                left,
                is_authority: false,
            } = self
            {
                let skipped = block.len().min(*left - 1);
                *left -= skipped;
                block = &mut block[skipped..];
            }
        }
    }

    /// Consumes one byte, rewrites it if it is part of the value of `:authority`, and returns the next state.
    fn next(self, byte: &mut u8) -> Self {
        match self {
            // The high bits select, in this order: an indexed field, a literal that is added to the table, a table size
            // update, and a literal that is not added.
            Self::Start => match *byte {
                0x80.. => IntegerKind::Standalone.read_first_byte(*byte, 0x7F),
                0x40..0x80 => IntegerKind::NameIndex.read_first_byte(*byte, 0x3F),
                0x20..0x40 => IntegerKind::Standalone.read_first_byte(*byte, 0x1F),
                ..0x20 => IntegerKind::NameIndex.read_first_byte(*byte, 0x0F),
            },
            Self::Integer {
                meaning,
                value,
                shift,
            } => {
                let value = value.saturating_add(usize::from(*byte & 0x7F).unbounded_shl(shift));
                if *byte & 0x80 == 0 {
                    return meaning.state_after(value);
                }
                Self::Integer {
                    meaning,
                    value,
                    shift: shift.saturating_add(7),
                }
            }
            Self::NameLength => {
                let expected = if *byte & HUFFMAN == 0 {
                    AUTHORITY
                } else {
                    AUTHORITY_IN_HUFFMAN
                };
                IntegerKind::NameLength { expected }.read_first_byte(*byte, !HUFFMAN)
            }
            Self::Name { left: 1, expected } => Self::ValueLength {
                is_authority: expected == Some(&[*byte]),
            },
            Self::Name { left, expected } => Self::Name {
                left: left - 1,
                expected: expected.and_then(|rest| rest.strip_prefix(&[*byte])),
            },
            Self::ValueLength { is_authority } => {
                if is_authority {
                    *byte &= !HUFFMAN;
                }
                IntegerKind::ValueLength { is_authority }.read_first_byte(*byte, !HUFFMAN)
            }
            Self::Value { left, is_authority } => {
                if is_authority {
                    *byte = b'x';
                }
                IntegerKind::ValueLength { is_authority }.state_after(left - 1)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::mutation::mutate;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let len = (payload.len() as u32).to_be_bytes();
        [&len[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// A connection's bytes, with a header block that has the encoded field `name` and `value` among others that look
    /// like `:authority`. The block is sent twice: first divided at `cut` into two frames, and then whole.
    fn connection(name: &[u8], value: &[u8], cut: usize) -> Vec<u8> {
        let others = b"\x3F\xE1\x1F\x83\x0F\x10\x03\x01\x01;\0\x09:authorit\x01;\0\x0B:authorityy\x01;\x44\0";
        let block = [others, name, value, others].concat();
        let (first, second) = block.split_at(cut);
        let (data, settings, end_headers) = (0, 4, 4);
        // The pad length, five bytes of priority, the block's first part, and the padding.
        let padded = [&[2, 1, 1, 1, 1, 1], first, &[0, 0]].concat();
        [
            vec![1; PREFACE_LEN],
            frame(settings, 0, b""),
            frame(HEADERS, PADDED | PRIORITY, &padded),
            frame(CONTINUATION, end_headers, second),
            frame(data, PADDED, b"\x01\x01;\0"),
            frame(HEADERS, end_headers, &block),
        ]
        .concat()
    }

    #[test]
    fn only_the_authority_changes_however_it_is_encoded_and_divided() {
        let in_huffman = [b"\0\x88", AUTHORITY_IN_HUFFMAN].concat();
        let long = |letter| [&[0x7F, 0x80, 1][..], &[letter; 255]].concat();
        // Each value as sent and as rewritten: a plain one, a Huffman-coded one, and one whose length takes 3 bytes.
        let values = [
            (b"\x03:;:".to_vec(), b"\x03xxx".to_vec()),
            (b"\x81\xFB".to_vec(), b"\x01x".to_vec()),
            (long(b':'), long(b'x')),
        ];
        // The name as an index in each of the three kinds of literal field, as plain text, and Huffman-coded.
        for name in [
            &b"\x41"[..],
            b"\x01",
            b"\x11",
            b"\x40\x0A:authority",
            &in_huffman,
        ] {
            for (sent, read) in &values {
                for cut in 1..70 {
                    let mut bytes = connection(name, sent, cut);
                    let mut rewriter = AuthorityRewriter::new(Arc::default());
                    bytes
                        .chunks_mut(cut)
                        .for_each(|part| rewriter.rewrite(part));
                    assert_eq!(bytes, connection(name, read, cut));
                }
            }
        }
    }

    #[test]
    fn the_first_authority_is_kept_as_it_was_sent() {
        // The second form is that of RFC 7541, appendix C.4.1.
        for value in [
            &b"\x0Fwww.example.com"[..],
            b"\x8C\xF1\xE3\xC2\xE5\xF2\x3A\x6B\xA0\xAB\x90\xF4\xFF",
        ] {
            for cut in 1..70 {
                let first = Arc::<OnceLock<String>>::default();
                let mut rewriter = AuthorityRewriter::new(first.clone());
                connection(b"\x41", value, cut)
                    .chunks_mut(cut)
                    .for_each(|part| rewriter.rewrite(part));
                assert_eq!(first.get().unwrap(), "www.example.com");
            }
        }
    }

    fn rewritten_in_parts(sent: &[u8], mut next_len: impl FnMut() -> usize) -> Vec<u8> {
        let mut bytes = sent.to_vec();
        let mut rest = &mut bytes[..];
        let mut rewriter = AuthorityRewriter::new(Arc::default());
        while !rest.is_empty() {
            rewriter.rewrite(take(&mut rest, &mut next_len()));
            assert!(rewriter.header.len() <= FRAME_HEADER_LEN);
        }
        bytes
    }

    #[test]
    fn fuzzed_connections_are_rewritten_alike_however_they_arrive() {
        for seed in 0..5000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let name = random
                .choice([&b"\x41"[..], b"\x40\x0A:authority"])
                .unwrap();
            let mut sent = connection(name, b"\x83:;:", random.usize(..70));
            mutate(&mut sent, &mut random);
            let whole = rewritten_in_parts(&sent, || usize::MAX);
            assert_eq!(
                rewritten_in_parts(&sent, || random.usize(1..20)),
                whole,
                "seed {seed}"
            );
            // A second pass finds the same fields only if the first has changed no length.
            assert_eq!(rewritten_in_parts(&whole, || 1), whole, "seed {seed}");
            for (sent, read) in sent.into_iter().zip(whole) {
                assert!([sent, sent & !HUFFMAN, b'x'].contains(&read), "seed {seed}");
            }
        }
    }

    #[test]
    fn a_fuzzed_header_block_never_changes_the_data_after_it() {
        for seed in 0..5000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut block = b"\x41\x03:;:\x40\x0A:authority\x7F\x01:".to_vec();
            mutate(&mut block, &mut random);
            let data = frame(0, random.u8(..), &block);
            let sent = [&[0; PREFACE_LEN][..], &frame(HEADERS, 0, &block), &data].concat();
            let read = rewritten_in_parts(&sent, || random.usize(1..20));
            assert!(read.ends_with(&data), "seed {seed}");
        }
    }

    #[test]
    fn damaged_blocks_cause_no_panic() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let min_byte = random.u8(..);
            let block: Vec<u8> = (0..random.u8(..)).map(|_| random.u8(min_byte..)).collect();
            AuthorityRewriter::default()
                .rewrite(&mut frame(HEADERS, random.u8(..), &block).repeat(2));
        }
    }
}
