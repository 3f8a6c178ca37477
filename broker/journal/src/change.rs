//! The changes of the broker's metadata tables, and their binary encoding.
//!
//! An encoded change is one byte for its kind, followed by its fields. Integers are varints, and strings and lists have
//! a length prefix. `broker/store/README.md` has the format.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use minimq_archive::LowWatermark;
use minimq_protocol::body::{
    Attributes, DataVersion, FilterAttachment, FilterVersion, MessageQueue, SubscriptionData,
    SubscriptionGroupConfig, TopicConfig,
};

use crate::archive_change::{ArchiveEdit, ArchiveOwner};
use crate::catalog_change::CatalogCopyEdit;
use crate::compat_encoding::{from_compat_form, to_compat_form};
use crate::expiry_change::ExpiryEdit;
use crate::group_change::{DroppedTopic, Fork, Jumps, LateStart, PendingQueues};
use crate::in_flight_change::{PendingRun, Step};

/// Timers are grouped by queue offset into *blocks*. Each timer of a block has one bit of a `u128`; the first timer has
/// the lowest bit.
pub const TIMERS_PER_BLOCK: i64 = u128::BITS as i64;

/// One change of one table. Changes are idempotent.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// A topic is created or changed. In all variants, the `DataVersion` is the table's version after the change.
    Topic(DataVersion, Arc<TopicConfig>),
    /// A topic is deleted, together with all groups' offsets in it and all of its messages before this record.
    TopicDeleted(DataVersion, String),
    /// Raises a topic's low watermark. A watermark at log offset 0 instead removes the watermark of a deleted topic.
    LowWatermarkRaised(String, LowWatermark),
    /// Changes the retention periods, or the corrections for a wrong clock.
    Expiry(ExpiryEdit),
    /// Brings expired messages back: sets the low watermark of a topic, and of the listed queues, to these values.
    LowWatermarkLowered(String, LowWatermark),
    /// The table of archived segments changes for one topic.
    Archive {
        topic: String,
        edit: ArchiveEdit,
    },
    /// Records which archive this broker uses, and whether it owns it.
    ArchiveOwner(ArchiveOwner),
    /// Raises only the version of the topic table, so that name servers read the table again.
    TopicsVersion(DataVersion),
    Group(DataVersion, Arc<SubscriptionGroupConfig>),
    GroupDeleted(DataVersion, String),
    /// Replaces all quotas of an account.
    AccountQuota {
        account: String,
        attributes: Attributes,
    },
    /// Sets the offsets of some queues, by queue id.
    Offsets {
        group: Arc<str>,
        topic: String,
        queues: Vec<(i32, i64)>,
    },
    /// Forgets a group's offsets of one topic, or of all.
    OffsetsDeleted {
        group: String,
        topic: Option<String>,
    },
    /// Adds, updates or removes the note that a group seemed new, and so was allowed to skip a topic's oldest messages.
    LateStart(LateStart),
    /// A group no longer subscribes to a topic for which it has offsets, or subscribes to it again.
    DroppedTopic(DroppedTopic),
    /// An operator has moved a group's offsets, or the group's consumers have begun to use the moved offsets.
    Seek(PendingQueues),
    /// A group had offsets in a topic that was deleted, or has begun to read the next topic with that name.
    FormerReader(PendingQueues),
    /// Records which messages a group has skipped.
    Jumps(Jumps),
    /// The log has lost its end, and a master has continued it from what was left.
    Fork(Fork),
    /// A queue gets a lock holder, or loses it.
    Lock {
        group: String,
        queue: MessageQueue,
        holder: Option<String>,
        at_ms: i64,
    },
    /// A group registers an SQL filter.
    Filter {
        group: String,
        subscription: Box<SubscriptionData>,
    },
    /// The delayed messages of a level are delivered below the queue offset `next`.
    Delivered {
        level: i32,
        next: i64,
    },
    /// These transactions have ended. Each is identified by the queue offset at which its half message was first
    /// stored.
    TransactionsEnded(Range<i64>),
    /// A delayed or transactional message is delivered by appending a copy of it to the log, and the journal records
    /// the delivery only later. This change says that such unrecorded copies may follow. A new master must scan the log
    /// for them, so that it does not deliver the messages again.
    CopiesFollow,
    /// Cancels `CopiesFollow`: the journal now records the delivery of all earlier copies.
    CopiesRecorded,
    /// In a snapshot: the messages of a topic below this log offset are deleted.
    MessagesDeleted {
        topic: String,
        below: i64,
    },
    /// In a snapshot: the next offsets of a topic's queues, by queue id.
    QueueEnds {
        topic: String,
        ends: Vec<(i32, i64)>,
    },
    /// Marks timer messages as done. `bits` has one bit for each of the 128 timers of a block, and applies to every
    /// block in `blocks`.
    TimersDone {
        blocks: Range<i64>,
        bits: u128,
    },
    /// A part of a message filter's WebAssembly module, starting at byte offset `at`.
    ModulePart {
        at: usize,
        bytes: Bytes,
    },
    /// The preceding `ModulePart`s form this version of a filter.
    FilterDeployed(FilterVersion),
    /// Deletes one version of a filter: its name and its version number.
    FilterDeleted(String, i32),
    FilterAttached(Box<FilterAttachment>),
    FilterDetached {
        group: String,
        topic: String,
    },
    /// A group in receive mode has received, acknowledged or postponed messages. Each step comes with its queue id.
    Received {
        group: Arc<str>,
        topic: Arc<str>,
        steps: Vec<(i32, Step)>,
    },
    /// Sets how a group's stock consumers read a topic. `None` is pull mode. `Some(n)` is receive mode, in which a
    /// member also receives from the queues of `n` other members, or of all if `n` is 0.
    Mode {
        group: Arc<str>,
        topic: Arc<str>,
        share: Option<i32>,
    },
    ModeRemoved {
        group: Arc<str>,
        topic: String,
    },
    /// Changes this broker's copy of the catalog.
    Catalog(CatalogCopyEdit),
    /// A change written by a later release, which a reader may ignore and omit from its snapshots. This release writes
    /// none, because release 0.1.4 cannot read past one.
    Optional {
        kind: i64,
        content: Bytes,
    },
}

impl Change {
    /// The journal changes that raise a topic's low watermark, each with at most `max_queues` queues.
    pub fn raise_low_watermark(
        watermark: &LowWatermark,
        topic: &str,
        max_queues: usize,
    ) -> Vec<Self> {
        let parts = watermark.split(max_queues).into_iter();
        parts
            .map(|part| Self::LowWatermarkRaised(topic.to_owned(), part))
            .collect()
    }

    /// The change that marks the timer message at this queue offset as done.
    pub fn timer_done(offset: i64) -> Self {
        let block = offset / TIMERS_PER_BLOCK;
        Self::TimersDone {
            blocks: block..block + 1,
            bits: 1 << (offset % TIMERS_PER_BLOCK),
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        if let Some(stored) = to_compat_form(self) {
            return stored.encode(out);
        }
        let mut out = Encoder(out);
        match self {
            Self::Expiry(_)
            | Self::LateStart(_)
            | Self::DroppedTopic(_)
            | Self::Seek(_)
            | Self::FormerReader(_)
            | Self::Jumps(_)
            | Self::Fork(_)
            | Self::QueueEnds { .. } => {
                // `to_compat_form` has converted these kinds above.
                unreachable!("it is stored in disguise")
            }
            Self::Topic(version, topic) => out.kind(1).version(version).bytes(&topic.to_wire()),
            Self::TopicDeleted(version, topic) => out.kind(2).version(version).text(topic),
            Self::Archive { topic, edit } => edit.encode(out.kind(24).text(topic)),
            Self::ArchiveOwner(owner) => owner.encode(out.kind(25)),
            Self::LowWatermarkRaised(topic, watermark) => out.kind(23).watermark(topic, watermark),
            Self::LowWatermarkLowered(topic, watermark) => out.kind(26).watermark(topic, watermark),
            Self::TopicsVersion(version) => out.kind(3).version(version),
            Self::Group(version, group) => out.kind(4).version(version).bytes(&group.to_wire()),
            Self::GroupDeleted(version, group) => out.kind(5).version(version).text(group),
            Self::AccountQuota {
                account,
                attributes,
            } => out
                .kind(30)
                .text(account)
                .list(attributes.iter(), |out, (key, value)| {
                    out.text(key).text(value)
                }),
            Self::Offsets {
                group,
                topic,
                queues,
            } => out.offsets(group, topic, queues),
            Self::OffsetsDeleted { group, topic } => out.kind(7).text(group).optional_text(topic),
            Self::Lock {
                group,
                queue,
                holder,
                at_ms,
            } => {
                out.kind(8)
                    .text(group)
                    .text(&queue.topic)
                    .text(&queue.broker_name);
                out.number(queue.queue_id.into())
                    .optional_text(holder)
                    .number(*at_ms)
            }
            Self::Filter {
                group,
                subscription,
            } => out.kind(9).text(group).bytes(&subscription.to_wire()),
            Self::Delivered { level, next } => out.kind(10).number((*level).into()).number(*next),
            Self::TransactionsEnded(range) => out.kind(11).number(range.start).number(range.end),
            Self::CopiesFollow => out.kind(12),
            Self::CopiesRecorded => out.kind(13),
            Self::MessagesDeleted { topic, below } => out.kind(14).text(topic).number(*below),
            Self::TimersDone { blocks, bits } => out
                .kind(15)
                .number(blocks.start)
                .number(blocks.end)
                .number(*bits as i64)
                .number((bits >> 64) as i64),
            Self::ModulePart { at, bytes } => out.kind(16).number(*at as i64).bytes(bytes),
            Self::FilterDeployed(version) => out.kind(17).bytes(&version.to_wire()),
            Self::FilterDeleted(name, version) => out.kind(18).text(name).number((*version).into()),
            Self::FilterAttached(attachment) => out.kind(19).bytes(&attachment.to_wire()),
            Self::FilterDetached { group, topic } => out.kind(20).text(group).text(topic),
            Self::Received {
                group,
                topic,
                steps,
            } => {
                out.kind(21).text(group).text(topic);
                out.list(steps.iter(), |out, (id, step)| {
                    out.number((*id).into()).step(step)
                })
            }
            Self::Mode {
                group,
                topic,
                share,
            } => out
                .kind(22)
                .text(group)
                .text(topic)
                .number(share.map_or(0, |share| i64::from(share) + 1)),
            Self::Catalog(edit) => edit.encode(out.kind(40)),
            Self::ModeRemoved { group, topic } => out.kind(41).text(group).text(topic),
            Self::Optional { kind, content } => out.kind(42).number(*kind).bytes(content),
        };
    }

    /// Decodes one change and advances `bytes` past it. Returns `None` if the input is not a valid change.
    pub fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let stored = Self::decode_stored(bytes)?;
        Some(from_compat_form(&stored).unwrap_or(stored))
    }

    fn decode_stored(bytes: &mut &[u8]) -> Option<Self> {
        let kind = bytes.try_get_u8().ok()?;
        let mut decoder = Decoder(bytes);
        Some(match kind {
            1 => Self::Topic(
                decoder.version()?,
                Arc::new(TopicConfig::from_json(decoder.bytes()?).ok()?),
            ),
            2 => Self::TopicDeleted(decoder.version()?, decoder.text()?),
            3 => Self::TopicsVersion(decoder.version()?),
            4 => Self::Group(
                decoder.version()?,
                Arc::new(SubscriptionGroupConfig::from_json(decoder.bytes()?).ok()?),
            ),
            5 => Self::GroupDeleted(decoder.version()?, decoder.text()?),
            6 => Self::Offsets {
                group: decoder.text()?.into(),
                topic: decoder.text()?,
                queues: decoder.list(|read| read.number_i32().zip(read.number()))?,
            },
            7 => Self::OffsetsDeleted {
                group: decoder.text()?,
                topic: decoder.optional_text()?,
            },
            8 => Self::Lock {
                group: decoder.text()?,
                queue: MessageQueue::new(decoder.text()?, decoder.text()?, decoder.number_i32()?),
                holder: decoder.optional_text()?,
                at_ms: decoder.number()?,
            },
            9 => Self::Filter {
                group: decoder.text()?,
                subscription: SubscriptionData::from_json(decoder.bytes()?).ok()?.into(),
            },
            10 => Self::Delivered {
                level: decoder.number_i32()?,
                next: decoder.number()?,
            },
            11 => Self::TransactionsEnded(decoder.number()?..decoder.number()?),
            12 => Self::CopiesFollow,
            13 => Self::CopiesRecorded,
            14 => Self::MessagesDeleted {
                topic: decoder.text()?,
                below: decoder.number()?,
            },
            15 => {
                let blocks = decoder.number()?..decoder.number()?;
                let bits = u128::from(decoder.number()? as u64)
                    | u128::from(decoder.number()? as u64) << 64;
                let is_valid = 0 <= blocks.start
                    && blocks.start < blocks.end
                    && blocks.end < i64::MAX / TIMERS_PER_BLOCK;
                // A range may have several blocks only if all their timers are done.
                let is_valid = is_valid && (bits == u128::MAX || blocks.end == blocks.start + 1);
                is_valid.then_some(Self::TimersDone { blocks, bits })?
            }
            16 => Self::ModulePart {
                at: decoder.number()?.try_into().ok()?,
                bytes: Bytes::copy_from_slice(decoder.bytes()?),
            },
            17 => Self::FilterDeployed(FilterVersion::from_json(decoder.bytes()?).ok()?),
            18 => Self::FilterDeleted(decoder.text()?, decoder.number_i32()?),
            19 => Self::FilterAttached(FilterAttachment::from_json(decoder.bytes()?).ok()?.into()),
            20 => Self::FilterDetached {
                group: decoder.text()?,
                topic: decoder.text()?,
            },
            21 => Self::Received {
                group: decoder.text()?.into(),
                topic: decoder.text()?.into(),
                steps: decoder.list(|read| read.number_i32().zip(read.step()))?,
            },
            22 => Self::Mode {
                group: decoder.text()?.into(),
                topic: decoder.text()?.into(),
                // 0 stands for `None`, and n + 1 for `Some(n)`.
                share: decoder
                    .number()?
                    .checked_sub(1)
                    .and_then(|share| share.try_into().ok())
                    .filter(|share| *share >= 0),
            },
            23 => Self::LowWatermarkRaised(decoder.text()?, decoder.watermark()?),
            26 => Self::LowWatermarkLowered(decoder.text()?, decoder.watermark()?),
            30 => Self::AccountQuota {
                account: decoder.text()?,
                attributes: decoder.list(|read| read.text().zip(read.text()))?,
            },
            24 => Self::Archive {
                topic: decoder.text()?,
                edit: ArchiveEdit::decode(&mut decoder)?,
            },
            25 => Self::ArchiveOwner(ArchiveOwner::decode(&mut decoder)?),
            40 => Self::Catalog(CatalogCopyEdit::decode(&mut decoder)?),
            41 => Self::ModeRemoved {
                group: decoder.text()?.into(),
                topic: decoder.text()?,
            },
            42 => Self::Optional {
                kind: decoder.number()?,
                content: Bytes::copy_from_slice(decoder.bytes()?),
            },
            _ => return None,
        })
    }
}

pub(crate) struct Encoder<'o>(&'o mut Vec<u8>);

impl Encoder<'_> {
    pub(crate) fn kind(&mut self, kind: u8) -> &mut Self {
        self.0.put_u8(kind);
        self
    }

    /// Writes a varint: seven bits a byte, the lowest first. This saves space, since there may be millions of small
    /// offsets.
    pub(crate) fn number(&mut self, number: i64) -> &mut Self {
        let mut rest = number as u64;
        while rest >= 0x80 {
            self.0.put_u8(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.0.put_u8(rest as u8);
        self
    }

    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as i64).0.put_slice(bytes);
        self
    }

    pub(crate) fn text(&mut self, text: &str) -> &mut Self {
        self.bytes(text.as_bytes())
    }

    pub(crate) fn list<T>(
        &mut self,
        items: impl ExactSizeIterator<Item = T>,
        item: impl Fn(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        let count = items.len() as i64;
        items.fold(self.number(count), item)
    }

    fn optional_text(&mut self, text: &Option<String>) -> &mut Self {
        match text {
            Some(text) => self.number(1).text(text),
            None => self.number(0),
        }
    }

    fn offsets(&mut self, group: &str, topic: &str, queues: &[(i32, i64)]) -> &mut Self {
        self.kind(6).text(group).text(topic);
        self.list(queues.iter(), |out, (id, offset)| {
            out.number((*id).into()).number(*offset)
        })
    }

    pub(crate) fn watermark(&mut self, topic: &str, watermark: &LowWatermark) -> &mut Self {
        self.text(topic)
            .number(watermark.below)
            .number(watermark.before_ms);
        self.list(watermark.first_offsets.iter(), |out, (id, first)| {
            out.number((*id).into()).number(*first)
        })
    }

    /// A step's `holder` and `blame` are not stored, and are decoded as their defaults.
    fn step(&mut self, step: &Step) -> &mut Self {
        match step {
            Step::Reset(offset) => self.kind(0).number(*offset),
            Step::Advance(offset) => self.kind(1).number(*offset),
            Step::AddPending(offset, run) => {
                self.kind(2)
                    .number(*offset)
                    .number(run.len.into())
                    .number(run.attempts.into());
                self.number(run.group_hash.into())
                    .number(run.delivered_ms)
                    .number(run.due_ms.wrapping_sub(run.delivered_ms))
            }
            Step::Delay {
                offsets,
                due_ms,
                attempts,
                ..
            } => self
                .kind(3)
                .number(offsets.start)
                .number(offsets.end - offsets.start)
                .number((*attempts).into())
                .number(*due_ms),
            Step::End(offsets) => self
                .kind(4)
                .number(offsets.start)
                .number(offsets.end - offsets.start),
        }
    }

    fn version(&mut self, version: &DataVersion) -> &mut Self {
        self.number(version.counter).number(version.timestamp)
    }
}

pub(crate) struct Decoder<'r, 'b>(&'r mut &'b [u8]);

impl<'b> Decoder<'_, 'b> {
    pub(crate) fn number(&mut self) -> Option<i64> {
        let mut number = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.0.try_get_u8().ok()?;
            number |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Some(number as i64);
            }
        }
        None
    }

    pub(crate) fn number_i32(&mut self) -> Option<i32> {
        self.number()?.try_into().ok()
    }

    fn bytes(&mut self) -> Option<&'b [u8]> {
        let len = usize::try_from(self.number()?).ok()?;
        self.0.split_off(..len)
    }

    pub(crate) fn text(&mut self) -> Option<String> {
        String::from_utf8(self.bytes()?.to_vec()).ok()
    }

    pub(crate) fn list<T, C: FromIterator<T>>(
        &mut self,
        item: fn(&mut Self) -> Option<T>,
    ) -> Option<C> {
        (0..self.number()?).map(|_| item(self)).collect()
    }

    /// The outer `None` means invalid input.
    fn optional_text(&mut self) -> Option<Option<String>> {
        match self.number()? {
            0 => Some(None),
            _ => self.text().map(Some),
        }
    }

    fn watermark(&mut self) -> Option<LowWatermark> {
        Some(LowWatermark {
            below: self.number()?,
            before_ms: self.number()?,
            first_offsets: self.list(|read| read.number_i32().zip(read.number()))?,
        })
    }

    fn step(&mut self) -> Option<Step> {
        let kind = self.0.try_get_u8().ok()?;
        // Bound the queue offset, so that adding a length cannot overflow.
        let start = self.number().filter(|start| (0..1 << 62).contains(start))?;
        let mut read_u32 = || u32::try_from(self.number()?).ok();
        Some(match kind {
            0 => Step::Reset(start),
            1 => Step::Advance(start),
            2 => {
                let len = read_u32()?;
                let attempts = read_u32()?;
                let group_hash = read_u32()?;
                let delivered_ms = self.number()?;
                let due_ms = delivered_ms.wrapping_add(self.number()?);
                // A run is never empty. In ordered consumption (`group_hash != 0`), it has exactly one message.
                (len == 1 || len > 1 && group_hash == 0).then_some(Step::AddPending(
                    start,
                    PendingRun {
                        len,
                        attempts,
                        group_hash,
                        holder: 0,
                        recipient: 0,
                        blame: crate::in_flight_change::Blame::default(),
                        delivered_ms,
                        due_ms,
                    },
                ))?
            }
            3 => Step::Delay {
                offsets: start..start + i64::from(read_u32()?),
                attempts: read_u32()?,
                due_ms: self.number()?,
                holder: 0,
            },
            4 => Step::End(start..start + i64::from(read_u32()?)),
            _ => return None,
        })
    }

    fn version(&mut self) -> Option<DataVersion> {
        Some(DataVersion {
            counter: self.number()?,
            timestamp: self.number()?,
        })
    }
}
