//! The framing of RocketMQ's remoting protocol (`RemotingCommand` of RocketMQ 4.9.8). [`check`] finds out whether a
//! frame is complete and within the limits, and [`parse`] then makes a [`Command`] from it. Neither panics on any
//! input.
//!
//! A frame consists of:
//! - the length field ("length word" in error texts): 4 bytes that count the rest of the frame;
//! - the header word: one byte for the header's encoding, and three for its length;
//! - the header, which [`crate::wire::command`] reads and writes;
//! - the body.

use bytes::{Buf, Bytes};

use crate::wire::command::{Command, SerializeType, binary, json};

/// The largest frame, including the length field. No peer may send more, and every peer must accept this much: the
/// length field is at most 16,777,212.
pub const MAX_FRAME_LEN: usize = 16_777_216;

/// Length of the length field and the header word.
pub const PREFIX_LEN: usize = 8;

/// The largest header: its length has 24 bits.
pub const MAX_HEADER_LEN: usize = 0xFF_FFFF;

/// What [`check`] found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// The frame is not complete.
    Incomplete {
        /// Length of the whole frame, including the length field; 8 if the length field is not complete.
        need: usize,
    },
    /// The buffer starts with a complete frame.
    Whole {
        /// Length of that frame, including the length field.
        len: usize,
    },
}

/// Why bytes are not a frame. The connection must be closed, because the start of the next frame is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The length field announces a frame above the receiver's limit.
    #[error("a frame of {len} bytes is over the limit of {max}")]
    TooLarge {
        /// Length of the frame, including the length field.
        len: usize,
        /// The limit it was checked against.
        max: usize,
    },
    /// The length is negative, or too short for the header word.
    #[error("the length word {length} is below 4")]
    BadLength {
        /// The value of the length field.
        length: i32,
    },
    /// The header would be longer than the frame.
    #[error("a header of {header_len} bytes does not fit the length word {length}")]
    HeaderTooLong {
        /// The header length that the header word states.
        header_len: usize,
        /// The value of the length field.
        length: usize,
    },
    /// The encoding, in the highest byte of the header word, is unknown.
    #[error("serialize type {0} is neither 0 (JSON) nor 1 (ROCKETMQ)")]
    SerializeType(u8),
    /// `parse` was given more or less than one frame.
    #[error("{len} bytes are not one whole frame")]
    NotOneFrame {
        /// Bytes given.
        len: usize,
    },
    /// The JSON header cannot be read.
    #[error("bad JSON header at byte {at}: {what}")]
    Json {
        /// Offset in the header.
        at: usize,
        /// What is wrong there.
        what: &'static str,
    },
    /// The binary header cannot be read.
    #[error("bad binary header at byte {at}: {what}")]
    Binary {
        /// Offset in the header.
        at: usize,
        /// What is wrong there.
        what: &'static str,
    },
}

/// Whether `buf` starts with a complete frame of at most `max_frame_len` bytes, including the length field. Reads
/// only the first eight bytes, so it can be called after each read, and a frame that is too long is refused before
/// its data arrives.
pub fn check(buf: &[u8], max_frame_len: usize) -> Result<Check, FrameError> {
    let Some(length_field) = buf.first_chunk::<4>() else {
        return Ok(Check::Incomplete { need: PREFIX_LEN });
    };
    let length_field = i32::from_be_bytes(*length_field);
    let remaining_len = match usize::try_from(length_field) {
        Ok(length) if length >= 4 => length,
        _ => {
            return Err(FrameError::BadLength {
                length: length_field,
            });
        }
    };
    let frame_len = remaining_len + 4;
    if frame_len > max_frame_len {
        return Err(FrameError::TooLarge {
            len: frame_len,
            max: max_frame_len,
        });
    }
    let Some(prefix) = buf.first_chunk::<PREFIX_LEN>() else {
        return Ok(Check::Incomplete { need: frame_len });
    };
    let [.., encoding, len_high, len_middle, len_low] = *prefix;
    if SerializeType::from_byte(encoding).is_none() {
        return Err(FrameError::SerializeType(encoding));
    }
    let header_len = u32::from_be_bytes([0, len_high, len_middle, len_low]) as usize;
    if header_len > remaining_len - 4 {
        return Err(FrameError::HeaderTooLong {
            header_len,
            length: remaining_len,
        });
    }
    Ok(if buf.len() < frame_len {
        Check::Incomplete { need: frame_len }
    } else {
        Check::Whole { len: frame_len }
    })
}

/// Reads a complete frame, including its length field. Ext fields, remark and body of the result are slices of
/// `frame`.
pub fn parse(mut frame: Bytes) -> Result<Command, FrameError> {
    match check(&frame, usize::MAX)? {
        Check::Whole { len } if len == frame.len() => {}
        _ => return Err(FrameError::NotOneFrame { len: frame.len() }),
    }
    frame.advance(4);
    let header_word = frame.get_u32();
    // `check` has verified that the header ends inside of the frame.
    let body = frame.split_off((header_word & 0xFF_FFFF) as usize);
    let mut command = Command {
        body,
        ..Command::default()
    };
    match SerializeType::from_byte((header_word >> 24) as u8) {
        Some(SerializeType::Rocketmq) => binary::read(frame, &mut command)?,
        _ => json::read(frame, &mut command)?,
    }
    Ok(command)
}
