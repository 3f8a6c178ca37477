//! The frames of the replication protocol between two mini-MQ brokers.
//!
//! The slave first requests offset −1. A RocketMQ 4.9.8 master ignores that and waits for another offset; a mini-MQ
//! master answers with a [`Greeting`], and both continue with frames. Normally:
//!
//! 1. The slave identifies itself with `Join`.
//! 2. The master describes its log with `MasterLog`.
//! 3. The slave compares that with its own log, and requests an offset with `StartAt`.
//! 4. The master streams `Data`, and the slave reports its progress with `Ack`.
//!
//! A frame is a header and a payload. The second table gives the meaning of a, b and c. All numbers are big-endian:
//!
//! | at | bytes | header |
//! |---|---|---|
//! | 0 | 4 | length of the payload, at most 1 MiB |
//! | 4 | 4 | kind |
//! | 8 | 24 | three numbers, a, b and c |
//! | 32 | 4 | CRC-32 of the payload |
//! | 36 | 4 | CRC-32 of the first 36 bytes |
//!
//! | kind | from | a | b | c | payload |
//! |---|---|---|---|---|---|
//! | 1 [`Join`] | slave | 1 if it needs a snapshot | 1 if it wants the users | size of its log files | its name, account and signature |
//! | 2 [`MasterLog`] | master | first offset of the log | its end | bits 0 and 1: role; bits 2 to 4: `MasterFeatures` | epochs |
//! | 3 [`Frame::StartAt`] | slave | first offset that it wants | 1 if it runs 0.2.0 or later | | |
//! | 4 [`Data`] | master | offset | confirmed offset | time | a part of the log; empty: a heartbeat |
//! | 5 [`Frame::Ack`] | slave | end of its log | offset below which it would delete its log, or 0 | time of the last data | |
//! | 6 [`Frame::Refuse`] | master | | | | why the slave is refused |
//! | 7 [`Frame::StepDown`] | master | | | | |
//! | 8 [`Frame::Restore`] | master | | | | |
//! | 9 [`Frame::Leave`] | slave | | | | |
//! | 10 [`UsersPart`] | master | revision | hash of the last change | 1 in the last part | a part of `users.json` |
//! | 11 [`Frame::LacksConfirmed`] | slave | offset at which the logs diverge | | | |
//!
//! A broker ignores the bits of c that it does not know.
//!
//! The time in `Data` is in ms since the master's machine started. The slave echoes it in `Ack`, and an elected master
//! counts its lease from the echoed time, on its own clock.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use minimq_protocol::wire::signature::Proof;
use minimq_store::{Epoch, MOST_EPOCHS, Member, PhysicalOffset};

use crate::config::BrokerRole;

pub(super) const MAX_PAYLOAD_LEN: usize = 1 << 20;
/// Maximum payload length of a frame from a slave. A [`Join`] with the longest strings fits.
pub(super) const MAX_JOIN_LEN: usize = 4096;
const MAX_TEXT_LEN: usize = 1024;
const HEADER_LEN: usize = 40;

/// Random bytes that the slave signs, so that a recorded signature is useless.
pub(super) type Challenge = [u8; 32];

/// The answer of a mini-MQ master to the offset −1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Greeting {
    pub(super) challenge: Challenge,
}

impl Greeting {
    pub(super) const LEN: usize = 42;
    pub(super) const MAGIC: [u8; 10] = *b"MINIMQHA\0\x01";

    pub(super) fn encode(&self) -> [u8; Self::LEN] {
        let mut bytes = [0; Self::LEN];
        let (magic, challenge) = bytes.split_at_mut(Self::MAGIC.len());
        magic.copy_from_slice(&Self::MAGIC);
        challenge.copy_from_slice(&self.challenge);
        bytes
    }

    /// `None` if the bytes are not a greeting of a known version.
    pub(super) fn decode(bytes: &[u8; Self::LEN]) -> Option<Self> {
        let challenge = bytes.strip_prefix(&Self::MAGIC)?.try_into().ok()?;
        Some(Self { challenge })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Join {
    pub(super) member: Member,
    pub(super) newest_epoch: i64,
    /// `brokerName`, which must be the master's.
    pub(super) broker_name: String,
    /// The slave's account; empty without access control.
    pub(super) access_key: String,
    /// The slave's log is not empty, but has no snapshot of the metadata tables.
    pub(super) needs_snapshot: bool,
    /// The slave has ACL 2.0 on.
    pub(super) wants_users: bool,
    /// `mappedFileSizeCommitLog`, which must be the master's. 0 from a slave that is too old.
    pub(super) log_file_size: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MasterLog {
    pub(super) first: i64,
    pub(super) end: i64,
    /// The highest epoch number that the master has seen.
    pub(super) newest_epoch: i64,
    pub(super) epochs: Vec<Epoch>,
    /// The master's `brokerRole`. `None` if a slave describes its log, for a master that restores from it.
    pub(super) journaling_role: Option<BrokerRole>,
    pub(super) features: MasterFeatures,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct MasterFeatures {
    /// The master checks the original client's permissions on a request that a slave forwards. A master that
    /// does not is too old.
    pub(super) checks_forwarded: bool,
    /// The master runs 0.2.0 or later, so the slave need not ask for its release.
    pub(super) is_recent: bool,
    /// The master uses the shorter lease of `quickFailover`.
    pub(super) has_short_lease: bool,
}

const ROLE_BITS: i64 = 3;
const CHECKS_FORWARDED: i64 = 4;
const HAS_SHORT_LEASE: i64 = 8;
const IS_RECENT: i64 = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Data {
    pub(super) at: i64,
    pub(super) confirmed: i64,
    pub(super) time: i64,
    pub(super) bytes: Bytes,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct UsersPart {
    pub(super) revision: i64,
    /// The hash of the request that last changed the users.
    pub(super) last_request: i64,
    pub(super) is_last: bool,
    pub(super) bytes: Bytes,
}

impl std::fmt::Debug for UsersPart {
    /// Leaves out the passwords.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("UsersPart")
            .field("revision", &self.revision)
            .finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    /// A `Join`, with the signature of the slave's account over the challenge and the `Join`.
    Join(Join, Proof),
    MasterLog(MasterLog),
    StartAt {
        offset: i64,
        /// The slave runs 0.2.0 or later, so the master need not ask for its release.
        is_recent: bool,
    },
    Data(Data),
    Ack {
        end: i64,
        /// The offset below which the slave's log files have expired, or 0 if it keeps no expired file. The slave keeps
        /// such files while an undelivered delayed message, an open transaction or the snapshot pins them.
        wants_to_delete: i64,
        time: i64,
    },
    Refuse(String),
    /// The master accepts no more messages, and has sent its whole log: the slave may become master at once.
    StepDown,
    /// Answers [`Join`] if the master may have lost the end of its log in a power cut. The roles are then reversed: the
    /// slave describes its log, sends what the master asks for, and ends with [`Frame::StepDown`].
    Restore,
    /// The slave is about to stop. The master closes the connection once producers' sends no longer wait for this
    /// slave's acknowledgements.
    Leave,
    Users(UsersPart),
    /// Answers [`MasterLog`]: the master lacks confirmed records that the slave has from this offset on.
    LacksConfirmed(i64),
}

/// The received bytes are not a frame. Where the next frame begins is unknown, so the connection has to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadFrame {
    #[error("the network changed bytes: the checksum of a frame's {0} is wrong")]
    Checksum(&'static str),
    #[error("a frame announces {0} bytes, more than are allowed")]
    Length(usize),
    #[error("a frame of kind {0} has an invalid payload, or the kind is unknown")]
    Content(u32),
}

impl Join {
    pub(super) fn bytes_to_sign(&self, challenge: &Challenge) -> Vec<u8> {
        [&challenge[..], &self.encode()].concat()
    }

    fn encode(&self) -> BytesMut {
        let mut payload = BytesMut::new();
        payload.put_u128(self.member.store_id);
        payload.put_i64(self.member.broker_id);
        payload.put_i64(self.newest_epoch);
        put_text(&mut payload, &self.broker_name);
        put_text(&mut payload, &self.access_key);
        payload
    }

    fn decode(payload: &mut &[u8], [a, b, c]: [i64; 3]) -> Option<Self> {
        Some(Self {
            member: Member {
                store_id: payload.try_get_u128().ok()?,
                broker_id: payload.try_get_i64().ok()?,
            },
            newest_epoch: payload.try_get_i64().ok()?,
            broker_name: get_text(payload)?,
            access_key: get_text(payload)?,
            needs_snapshot: a == 1,
            wants_users: b == 1,
            log_file_size: c,
        })
    }
}

impl Frame {
    pub(super) fn start_at(offset: i64) -> Self {
        Self::StartAt {
            offset,
            is_recent: true,
        }
    }

    pub(super) fn encode(&self) -> ([u8; HEADER_LEN], Bytes) {
        let (kind, a, b, c, payload) = match self {
            Self::Join(join, proof) => {
                let mut payload = join.encode();
                payload.put_slice(proof);
                (
                    1,
                    join.needs_snapshot.into(),
                    join.wants_users.into(),
                    join.log_file_size,
                    payload.freeze(),
                )
            }
            Self::MasterLog(log) => {
                let mut payload = BytesMut::new();
                payload.put_i64(log.newest_epoch);
                for epoch in &log.epochs {
                    payload.put_i64(epoch.number);
                    payload.put_i64(epoch.start.get());
                    // `mark` is a random nonce that distinguishes epochs with the same number.
                    payload.put_u64(epoch.mark);
                }
                // Bits 0 and 1 of c are the role: 0 for no journal, 1 for `ASYNC_MASTER` and 2 for `SYNC_MASTER`.
                let role = log
                    .journaling_role
                    .map_or(0, |role| 1 + i64::from(role == BrokerRole::SyncMaster));
                let features = i64::from(log.features.checks_forwarded) * CHECKS_FORWARDED
                    + i64::from(log.features.has_short_lease) * HAS_SHORT_LEASE
                    + i64::from(log.features.is_recent) * IS_RECENT;
                (2, log.first, log.end, role + features, payload.freeze())
            }
            Self::StartAt { offset, is_recent } => {
                (3, *offset, (*is_recent).into(), 0, Bytes::new())
            }
            Self::Data(data) => (4, data.at, data.confirmed, data.time, data.bytes.clone()),
            Self::Ack {
                end,
                wants_to_delete,
                time,
            } => (5, *end, *wants_to_delete, *time, Bytes::new()),
            Self::Refuse(reason) => (
                6,
                0,
                0,
                0,
                Bytes::copy_from_slice(truncate_text(reason).as_bytes()),
            ),
            Self::StepDown => (7, 0, 0, 0, Bytes::new()),
            Self::Restore => (8, 0, 0, 0, Bytes::new()),
            Self::Leave => (9, 0, 0, 0, Bytes::new()),
            Self::LacksConfirmed(at) => (11, *at, 0, 0, Bytes::new()),
            Self::Users(part) => (
                10,
                part.revision,
                part.last_request,
                part.is_last.into(),
                part.bytes.clone(),
            ),
        };
        (encode_header(kind, [a, b, c], &payload), payload)
    }

    /// `None` until the first frame has arrived completely.
    pub(super) fn decode(received: &mut BytesMut) -> Result<Option<Self>, BadFrame> {
        Self::decode_with_limit(received, MAX_PAYLOAD_LEN)
    }

    pub(super) fn decode_with_limit(
        received: &mut BytesMut,
        max_payload_len: usize,
    ) -> Result<Option<Self>, BadFrame> {
        let Some(head) = received.first_chunk::<HEADER_LEN>() else {
            return Ok(None);
        };
        let mut fields = &head[..];
        let len = fields.get_u32() as usize;
        let kind = fields.get_u32();
        let numbers = [(); 3].map(|()| fields.get_i64());
        let payload_crc = fields.get_u32();
        let header_crc = fields.get_u32();
        if header_crc != crc32fast::hash(&head[..HEADER_LEN - 4]) {
            return Err(BadFrame::Checksum("header"));
        }
        if len > max_payload_len {
            return Err(BadFrame::Length(len));
        }
        if received.len() < HEADER_LEN + len {
            received.reserve(HEADER_LEN + len - received.len());
            return Ok(None);
        }
        received.advance(HEADER_LEN);
        let payload = received.split_to(len).freeze();
        if payload_crc != crc32fast::hash(&payload) {
            return Err(BadFrame::Checksum("payload"));
        }
        Self::from_parts(kind, numbers, payload)
            .map(Some)
            .ok_or(BadFrame::Content(kind))
    }

    fn from_parts(kind: u32, [a, b, c]: [i64; 3], payload: Bytes) -> Option<Self> {
        let mut rest = &payload[..];
        Some(match kind {
            1 => {
                let join = Join::decode(&mut rest, [a, b, c])?;
                let signature = rest.try_into().ok()?;
                Self::Join(join, signature)
            }
            2 => Self::MasterLog(MasterLog {
                first: a,
                end: b,
                newest_epoch: rest.try_get_i64().ok()?,
                epochs: get_epochs(rest)?,
                features: MasterFeatures {
                    checks_forwarded: c & CHECKS_FORWARDED != 0,
                    is_recent: c & IS_RECENT != 0,
                    has_short_lease: c & HAS_SHORT_LEASE != 0,
                },
                journaling_role: match c & ROLE_BITS {
                    0 => None,
                    2 => Some(BrokerRole::SyncMaster),
                    _ => Some(BrokerRole::AsyncMaster),
                },
            }),
            3 => Self::StartAt {
                offset: a,
                is_recent: b == 1,
            },
            4 => Self::Data(Data {
                at: a,
                confirmed: b,
                time: c,
                bytes: payload,
            }),
            5 => Self::Ack {
                end: a,
                wants_to_delete: b,
                time: c,
            },
            6 => Self::Refuse(truncate_text(&String::from_utf8_lossy(rest)).to_owned()),
            7 => Self::StepDown,
            8 => Self::Restore,
            9 => Self::Leave,
            10 => Self::Users(UsersPart {
                revision: a,
                last_request: b,
                is_last: c == 1,
                bytes: payload,
            }),
            11 => Self::LacksConfirmed(a),
            _ => return None,
        })
    }
}

fn encode_header(kind: u32, numbers: [i64; 3], payload: &[u8]) -> [u8; HEADER_LEN] {
    let mut bytes = [0; HEADER_LEN];
    let mut out = &mut bytes[..];
    out.put_u32(u32::try_from(payload.len()).unwrap_or(u32::MAX));
    out.put_u32(kind);
    numbers.into_iter().for_each(|number| out.put_i64(number));
    out.put_u32(crc32fast::hash(payload));
    let header_crc = crc32fast::hash(&bytes[..HEADER_LEN - 4]);
    bytes[HEADER_LEN - 4..].copy_from_slice(&header_crc.to_be_bytes());
    bytes
}

fn truncate_text(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_LEN)]
}

fn put_text(out: &mut BytesMut, text: &str) {
    let text = truncate_text(text);
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

fn get_text(bytes: &mut &[u8]) -> Option<String> {
    let len = usize::from(bytes.try_get_u16().ok()?);
    let (text, rest) = bytes.split_at_checked(len)?;
    *bytes = rest;
    String::from_utf8(text.to_vec()).ok()
}

/// Whether a log can have these epochs: their numbers rise, their offsets do not fall, and there are no more than a
/// store keeps.
pub(crate) fn is_epoch_history(epochs: &[Epoch]) -> bool {
    epochs.len() <= MOST_EPOCHS
        && epochs.is_sorted_by(|earlier, later| {
            earlier.number < later.number && earlier.start <= later.start
        })
}

fn get_epochs(mut bytes: &[u8]) -> Option<Vec<Epoch>> {
    let mut epochs: Vec<Epoch> = Vec::new();
    while bytes.has_remaining() {
        epochs.push(Epoch {
            number: bytes.try_get_i64().ok()?,
            start: PhysicalOffset(bytes.try_get_i64().ok()?),
            mark: bytes.try_get_u64().ok()?,
        });
    }
    is_epoch_history(&epochs).then_some(epochs)
}

#[cfg(test)]
mod tests;
