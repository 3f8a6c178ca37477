//! RocketMQ 4.9.8's replication protocol (`HAConnection` and `HAService`), without I/O. A slave sends only 8-byte
//! offsets, each the end of its commit log. Its master sends *blocks*: a head with a log offset (8 bytes) and a length
//! (4 bytes), followed by that many bytes of the log. An empty block is a heartbeat. Numbers are big-endian.

use bytes::{Buf, Bytes, BytesMut};

use super::frame::Greeting;

pub(super) const HEAD_LEN: usize = 12;

/// The maximum payload of a block. With its head it has to fit the 4 MiB receive buffer of a Java slave.
pub(super) const MAX_BLOCK_LEN: usize = (4 << 20) - HEAD_LEN;

pub(super) fn encode_head(at: i64, len: usize) -> [u8; HEAD_LEN] {
    let mut head = [0; HEAD_LEN];
    let (offset, length) = head.split_at_mut(8);
    offset.copy_from_slice(&at.to_be_bytes());
    length.copy_from_slice(&u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());
    head
}

#[derive(Debug, Default)]
pub(super) struct OffsetDecoder {
    partial: Vec<u8>,
}

impl OffsetDecoder {
    /// Returns the last offset that `bytes` complete, if any. Earlier offsets are outdated.
    pub(super) fn decode_latest(&mut self, bytes: &[u8]) -> Option<i64> {
        self.partial.extend_from_slice(bytes);
        let complete_len = self.partial.len() - self.partial.len() % 8;
        let newest = self.partial.get(..complete_len)?.last_chunk();
        let newest = newest.map(|bytes| i64::from_be_bytes(*bytes));
        self.partial.drain(..complete_len);
        newest
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct LogState {
    /// Offset of the first byte that is not deleted.
    pub(super) first: i64,
    /// Where the last file begins.
    pub(super) last_file: i64,
    pub(super) end: i64,
    /// Where the log ended when this broker started.
    pub(super) end_at_start: i64,
    /// How far this broker has sent its log to the slave's address since it started.
    pub(super) sent_before: i64,
}

/// Why the master refuses the offset that a RocketMQ 4.9.8 slave requests. In the messages, "it" is the slave.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadOffset {
    #[error("it requests offset {0}; only offsets from 0 on exist, so it is not a slave")]
    Negative(i64),
    #[error(
        "it has the log up to {requested}, this broker only up to {end}: it has messages that this broker lost, or \
         messages of another master. Keep its store folder if you need them, and start it with an empty one"
    )]
    Beyond { requested: i64, end: i64 },
    #[error(
        "it has the log up to {requested}, but this broker has deleted its log up to {first}: the slave was away for \
         longer than messages are kept. Start it with an empty store folder"
    )]
    Deleted { requested: i64, first: i64 },
    #[error(
        "it has the log up to {requested}, but this broker's log ended at {end_at_start} when the broker started, and \
         since then it has not sent that much to this address: the slave may have messages that this broker lost. \
         Start the slave with an empty store folder; or, if only its address has changed, restart this broker"
    )]
    MayHaveDiverged { requested: i64, end_at_start: i64 },
}

pub(super) fn start_offset(requested: i64, log: LogState) -> Result<i64, BadOffset> {
    let LogState {
        first,
        last_file,
        end,
        end_at_start,
        sent_before,
    } = log;
    match requested {
        // A slave without a log gets only the last file, as from a RocketMQ master.
        0 => Ok(last_file.max(first)),
        _ if requested < 0 => Err(BadOffset::Negative(requested)),
        _ if requested > end => Err(BadOffset::Beyond { requested, end }),
        _ if requested < first => Err(BadOffset::Deleted { requested, first }),
        // This broker did not have the slave's last bytes at startup, and has not sent them since, so they may be
        // messages that it lost in a crash. Offset 1 is exempt, because an empty mini-MQ slave requests it to get the
        // whole log. That slave needs no copy of the log's first byte, which is always 0.
        _ if requested > end_at_start.max(sent_before).max(1) => Err(BadOffset::MayHaveDiverged {
            requested,
            end_at_start,
        }),
        _ => Ok(requested),
    }
}

#[derive(Debug, Default)]
pub(super) struct BlockDecoder {
    /// Offset of the next byte of the current block, and how many bytes of it are missing.
    at: i64,
    remaining: usize,
}

/// Bytes of the log from offset `at` on. Without bytes it is a heartbeat.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LogChunk {
    pub(super) at: i64,
    pub(super) bytes: Bytes,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadBlock {
    #[error("what answers there is not a master: it announces {len} bytes of a log at offset {at}")]
    Head { at: i64, len: i32 },
    #[error("it greeted so late that this slave took it for a RocketMQ master")]
    LateGreeting,
}

impl BlockDecoder {
    /// `None` if more bytes have to arrive first. A long block is returned in several parts.
    pub(super) fn next(&mut self, received: &mut BytesMut) -> Result<Option<LogChunk>, BadBlock> {
        let is_at_block_start = self.remaining == 0;
        if is_at_block_start {
            if received.len() < HEAD_LEN {
                return Ok(None);
            }
            // If a mini-MQ master's `Greeting` comes too late, this slave has already fallen back to RocketMQ's
            // protocol. The greeting would parse as a block head, and an empty slave would accept its bogus offset.
            if received.starts_with(&Greeting::MAGIC) {
                return Err(BadBlock::LateGreeting);
            }
            let at = received.get_i64();
            let len = received.get_i32();
            self.at = at;
            self.remaining = usize::try_from(len)
                .ok()
                .filter(|len| at >= 0 && *len <= MAX_BLOCK_LEN)
                .ok_or(BadBlock::Head { at, len })?;
        }
        let bytes = received
            .split_to(self.remaining.min(received.len()))
            .freeze();
        if bytes.is_empty() && self.remaining > 0 {
            return Ok(None);
        }
        let at = self.at;
        self.at += bytes.len() as i64;
        self.remaining -= bytes.len();
        Ok(Some(LogChunk { at, bytes }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: LogState = LogState {
        first: 100,
        last_file: 900,
        end: 950,
        end_at_start: 500,
        sent_before: 0,
    };

    #[test]
    fn a_slave_continues_at_its_end_and_one_without_a_log_begins_with_the_last_file() {
        assert_eq!(start_offset(0, LOG), Ok(900));
        assert_eq!(start_offset(100, LOG), Ok(100));
        assert_eq!(start_offset(500, LOG), Ok(500));
        let fully_sent = LogState {
            sent_before: 950,
            ..LOG
        };
        assert_eq!(start_offset(950, fully_sent), Ok(950));
        let empty_at_start = LogState {
            first: 0,
            end_at_start: 0,
            ..LOG
        };
        assert_eq!(start_offset(1, empty_at_start), Ok(1));
    }

    #[test]
    fn a_slave_whose_log_may_differ_is_refused_with_a_remedy() {
        for (requested, expected_error) in [
            (-2, BadOffset::Negative(-2)),
            (1 << 40, {
                let requested = 1 << 40;
                let end = 950;
                BadOffset::Beyond { requested, end }
            }),
            (99, {
                let requested = 99;
                let first = 100;
                BadOffset::Deleted { requested, first }
            }),
            (501, {
                let requested = 501;
                let end_at_start = 500;
                BadOffset::MayHaveDiverged {
                    requested,
                    end_at_start,
                }
            }),
        ] {
            assert_eq!(start_offset(requested, LOG), Err(expected_error));
        }
    }

    #[test]
    fn offsets_that_arrive_in_pieces_give_the_newest_complete_one() {
        let mut offsets = OffsetDecoder::default();
        let sent: Vec<u8> = [7_i64, 8, 9].iter().flat_map(|n| n.to_be_bytes()).collect();
        assert_eq!(offsets.decode_latest(&sent[..3]), None);
        assert_eq!(offsets.decode_latest(&sent[3..17]), Some(8));
        assert_eq!(offsets.decode_latest(&sent[17..]), Some(9));
        assert_eq!(offsets.decode_latest(&[]), None);
    }

    #[test]
    fn blocks_that_arrive_in_pieces_give_the_log_and_heartbeats() {
        let mut sent = Vec::new();
        for (at, bytes) in [(5, &b"abc"[..]), (8, b""), (8, b"defg")] {
            sent.extend(encode_head(at, bytes.len()));
            sent.extend(bytes);
        }
        for piece_len in 1..=sent.len() {
            let mut blocks = BlockDecoder::default();
            let mut received = BytesMut::new();
            let mut log = Vec::new();
            let mut heartbeats = 0;
            for bytes in sent.chunks(piece_len) {
                received.extend_from_slice(bytes);
                while let Some(part) = blocks.next(&mut received).unwrap() {
                    assert_eq!(part.at, 5 + log.len() as i64);
                    heartbeats += usize::from(part.bytes.is_empty());
                    log.extend(&part.bytes);
                }
            }
            assert_eq!(
                (log.as_slice(), heartbeats),
                (&b"abcdefg"[..], 1),
                "pieces of {piece_len} bytes"
            );
        }
    }

    #[test]
    fn an_answer_that_is_not_a_block_is_an_error() {
        let mut received = BytesMut::from(&b"HTTP/1.1 400 Bad Request"[..]);
        let error = BlockDecoder::default().next(&mut received).unwrap_err();
        assert!(error.to_string().contains("not a master"), "{error}");
    }

    #[test]
    fn a_late_greeting_is_not_a_block() {
        let challenge = Default::default();
        let mut received = BytesMut::from(&Greeting { challenge }.encode()[..]);
        let next = BlockDecoder::default().next(&mut received);
        assert_eq!(next, Err(BadBlock::LateGreeting));
    }
}
