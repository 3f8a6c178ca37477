//! The changes that the journal records, and their bytes. `broker/store/README.md` has the format.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use minimq_protocol::body::{
    Attributes, DataVersion, FilterAttachment, FilterVersion, FullGroup, FullTopic, MessageQueue,
    SubscriptionData,
};

use super::archive_change::{ArchiveEdit, Owner};
use super::catalog_copy::CopyEdit;
use super::disguised::{disguise, reveal};
use super::dropped_topics::DroppedTopic;
use super::expiry_terms::ExpiryEdit;
use super::finished_timers::BLOCK;
use super::floors::LowWatermark;
use super::in_flight_queue::{Run, Step};
use super::late_starts::LateStart;

/// One change of one table. Applying it twice does no harm.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    /// A topic is created or changed. The version is that of the table after the change, here and below.
    Topic(DataVersion, FullTopic),
    /// A topic is deleted, with the offsets of all groups and the messages before this record.
    TopicDeleted(DataVersion, String),
    /// A topic's floor rises. The log offset 0 forgets the floor of a deleted topic.
    Floor(String, LowWatermark),
    Expiry(ExpiryEdit),
    /// Expired messages come back: a topic's floor, and those of the named queues, are set to these values.
    FloorLowered(String, LowWatermark),
    /// The archive's list changes for one topic.
    Archive {
        topic: String,
        edit: ArchiveEdit,
    },
    ArchiveOwner(Owner),
    /// The table of topics counts as changed, so that name servers read it again.
    TopicsVersion(DataVersion),
    Group(DataVersion, FullGroup),
    GroupDeleted(DataVersion, String),
    /// All quotas that an account has from now on.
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
    LateStart(LateStart),
    DroppedTopic(DroppedTopic),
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
    /// The delayed messages of a level are delivered up to this queue offset.
    Delivered {
        level: i32,
        next: i64,
    },
    /// No transaction that began with one of these half messages is open.
    Ended(Range<i64>),
    /// Copies of waiting messages may follow whose progress no record names yet. See `origin`.
    CopiesFollow,
    /// The records so far name the progress of all copies before this one.
    CopiesNoted,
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
    /// In each of these blocks of timers, those with these bits no longer wait.
    TimersDone {
        blocks: Range<i64>,
        bits: u128,
    },
    /// The bytes of a module from this place on.
    ModulePart {
        at: usize,
        bytes: Bytes,
    },
    /// The parts before this change are a version of a filter.
    FilterDeployed(FilterVersion),
    FilterDeleted(String, i32),
    FilterAttached(Box<FilterAttachment>),
    FilterDetached {
        group: String,
        topic: String,
    },
    /// A group has received, acknowledged or put off messages. The steps are by queue id.
    Received {
        group: Arc<str>,
        topic: Arc<str>,
        steps: Vec<(i32, Step)>,
    },
    /// Stock consumers pull, or they receive and share their queues with so many other members.
    Mode {
        group: Arc<str>,
        topic: Arc<str>,
        share: Option<i32>,
    },
    ModeRemoved {
        group: Arc<str>,
        topic: String,
    },
    /// The copy of the cluster's catalog changes.
    Catalog(CopyEdit),
    /// A change of a later release, which a reader may ignore. Its snapshots then lack it. This release writes none, because 0.1.4
    /// would give up the journal.
    Optional {
        kind: i64,
        content: Bytes,
    },
}

impl Change {
    /// The timer with this queue offset no longer waits.
    pub(crate) fn timer_done(offset: i64) -> Self {
        let block = offset / BLOCK;
        Self::TimersDone {
            blocks: block..block + 1,
            bits: 1 << (offset % BLOCK),
        }
    }

    /// Appends the change's bytes.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        if let Some(stored) = disguise(self) {
            return stored.encode(out);
        }
        let mut out = Out(out);
        match self {
            Self::Expiry(_)
            | Self::LateStart(_)
            | Self::DroppedTopic(_)
            | Self::QueueEnds { .. } => {
                unreachable!("it is stored in disguise")
            }
            Self::Topic(version, topic) => out.kind(1).version(version).bytes(&topic.to_wire()),
            Self::TopicDeleted(version, topic) => out.kind(2).version(version).text(topic),
            Self::Archive { topic, edit } => edit.encode(out.kind(24).text(topic)),
            Self::ArchiveOwner(owner) => owner.encode(out.kind(25)),
            Self::Floor(topic, floor) => out.kind(23).floor(topic, floor),
            Self::FloorLowered(topic, floor) => out.kind(26).floor(topic, floor),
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
            Self::OffsetsDeleted { group, topic } => out.kind(7).text(group).optional(topic),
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
                    .optional(holder)
                    .number(*at_ms)
            }
            Self::Filter {
                group,
                subscription,
            } => out.kind(9).text(group).bytes(&subscription.to_wire()),
            Self::Delivered { level, next } => out.kind(10).number((*level).into()).number(*next),
            Self::Ended(range) => out.kind(11).number(range.start).number(range.end),
            Self::CopiesFollow => out.kind(12),
            Self::CopiesNoted => out.kind(13),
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

    /// Takes the first change out of `bytes`. `None`: they do not begin with one.
    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let stored = Self::decode_stored(bytes)?;
        Some(reveal(&stored).unwrap_or(stored))
    }

    fn decode_stored(bytes: &mut &[u8]) -> Option<Self> {
        let kind = bytes.try_get_u8().ok()?;
        let mut read = In(bytes);
        Some(match kind {
            1 => Self::Topic(read.version()?, FullTopic::from_json(read.bytes()?).ok()?),
            2 => Self::TopicDeleted(read.version()?, read.text()?),
            3 => Self::TopicsVersion(read.version()?),
            4 => Self::Group(read.version()?, FullGroup::from_json(read.bytes()?).ok()?),
            5 => Self::GroupDeleted(read.version()?, read.text()?),
            6 => Self::Offsets {
                group: read.text()?.into(),
                topic: read.text()?,
                queues: read.list(|read| read.small().zip(read.number()))?,
            },
            7 => Self::OffsetsDeleted {
                group: read.text()?,
                topic: read.optional()?,
            },
            8 => Self::Lock {
                group: read.text()?,
                queue: MessageQueue::new(read.text()?, read.text()?, read.small()?),
                holder: read.optional()?,
                at_ms: read.number()?,
            },
            9 => Self::Filter {
                group: read.text()?,
                subscription: SubscriptionData::from_json(read.bytes()?).ok()?.into(),
            },
            10 => Self::Delivered {
                level: read.small()?,
                next: read.number()?,
            },
            11 => Self::Ended(read.number()?..read.number()?),
            12 => Self::CopiesFollow,
            13 => Self::CopiesNoted,
            14 => Self::MessagesDeleted {
                topic: read.text()?,
                below: read.number()?,
            },
            15 => {
                let blocks = read.number()?..read.number()?;
                let bits =
                    u128::from(read.number()? as u64) | u128::from(read.number()? as u64) << 64;
                let is_sane =
                    0 <= blocks.start && blocks.start < blocks.end && blocks.end < i64::MAX / BLOCK;
                let is_sane = is_sane && (bits == u128::MAX || blocks.end == blocks.start + 1);
                is_sane.then_some(Self::TimersDone { blocks, bits })?
            }
            16 => Self::ModulePart {
                at: read.number()?.try_into().ok()?,
                bytes: Bytes::copy_from_slice(read.bytes()?),
            },
            17 => Self::FilterDeployed(FilterVersion::from_json(read.bytes()?).ok()?),
            18 => Self::FilterDeleted(read.text()?, read.small()?),
            19 => Self::FilterAttached(FilterAttachment::from_json(read.bytes()?).ok()?.into()),
            20 => Self::FilterDetached {
                group: read.text()?,
                topic: read.text()?,
            },
            21 => Self::Received {
                group: read.text()?.into(),
                topic: read.text()?.into(),
                steps: read.list(|read| read.small().zip(read.step()))?,
            },
            22 => Self::Mode {
                group: read.text()?.into(),
                topic: read.text()?.into(),
                share: read
                    .number()?
                    .checked_sub(1)
                    .and_then(|share| share.try_into().ok())
                    .filter(|share| *share >= 0),
            },
            23 => Self::Floor(read.text()?, read.floor()?),
            26 => Self::FloorLowered(read.text()?, read.floor()?),
            30 => Self::AccountQuota {
                account: read.text()?,
                attributes: read.list(|read| read.text().zip(read.text()))?,
            },
            24 => Self::Archive {
                topic: read.text()?,
                edit: ArchiveEdit::decode(&mut read)?,
            },
            25 => Self::ArchiveOwner(Owner::decode(&mut read)?),
            40 => Self::Catalog(CopyEdit::decode(&mut read)?),
            41 => Self::ModeRemoved {
                group: read.text()?.into(),
                topic: read.text()?,
            },
            42 => Self::Optional {
                kind: read.number()?,
                content: Bytes::copy_from_slice(read.bytes()?),
            },
            _ => return None,
        })
    }
}

pub(super) struct Out<'o>(&'o mut Vec<u8>);

impl Out<'_> {
    pub(super) fn kind(&mut self, kind: u8) -> &mut Self {
        self.0.put_u8(kind);
        self
    }

    /// Seven bits a byte, the lowest first. Offsets are small, and there may be millions.
    pub(super) fn number(&mut self, number: i64) -> &mut Self {
        let mut rest = number as u64;
        while rest >= 0x80 {
            self.0.put_u8(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.kind(rest as u8)
    }

    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as i64).0.put_slice(bytes);
        self
    }

    pub(super) fn text(&mut self, text: &str) -> &mut Self {
        self.bytes(text.as_bytes())
    }

    /// Their number, and then each of them.
    pub(super) fn list<T>(
        &mut self,
        items: impl ExactSizeIterator<Item = T>,
        item: impl Fn(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        let count = items.len() as i64;
        items.fold(self.number(count), item)
    }

    fn optional(&mut self, text: &Option<String>) -> &mut Self {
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

    pub(super) fn floor(&mut self, topic: &str, floor: &LowWatermark) -> &mut Self {
        self.text(topic).number(floor.below).number(floor.before_ms);
        self.list(floor.first_offsets.iter(), |out, (id, first)| {
            out.number((*id).into()).number(*first)
        })
    }

    fn step(&mut self, step: &Step) -> &mut Self {
        match step {
            Step::Begin(offset) => self.kind(0).number(*offset),
            Step::Pass(offset) => self.kind(1).number(*offset),
            Step::Take(offset, run) => {
                self.kind(2)
                    .number(*offset)
                    .number(run.len.into())
                    .number(run.attempts.into());
                self.number(run.key.into())
                    .number(run.taken_ms)
                    .number(run.due_ms.wrapping_sub(run.taken_ms))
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

pub(super) struct In<'r, 'b>(&'r mut &'b [u8]);

impl<'b> In<'_, 'b> {
    pub(super) fn number(&mut self) -> Option<i64> {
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

    pub(super) fn small(&mut self) -> Option<i32> {
        self.number()?.try_into().ok()
    }

    fn bytes(&mut self) -> Option<&'b [u8]> {
        let len = usize::try_from(self.number()?).ok()?;
        self.0.split_off(..len)
    }

    pub(super) fn text(&mut self) -> Option<String> {
        String::from_utf8(self.bytes()?.to_vec()).ok()
    }

    pub(super) fn list<T, C: FromIterator<T>>(
        &mut self,
        item: fn(&mut Self) -> Option<T>,
    ) -> Option<C> {
        (0..self.number()?).map(|_| item(self)).collect()
    }

    fn optional(&mut self) -> Option<Option<String>> {
        match self.number()? {
            0 => Some(None),
            _ => self.text().map(Some),
        }
    }

    fn floor(&mut self) -> Option<LowWatermark> {
        Some(LowWatermark {
            below: self.number()?,
            before_ms: self.number()?,
            first_offsets: self.list(|read| read.small().zip(read.number()))?,
        })
    }

    fn step(&mut self) -> Option<Step> {
        let kind = self.0.try_get_u8().ok()?;
        let start = self.number().filter(|start| (0..1 << 62).contains(start))?;
        let mut count = || u32::try_from(self.number()?).ok();
        Some(match kind {
            0 => Step::Begin(start),
            1 => Step::Pass(start),
            2 => {
                let len = count()?;
                let attempts = count()?;
                let key = count()?;
                let taken_ms = self.number()?;
                let due_ms = taken_ms.wrapping_add(self.number()?);
                (len == 1 || len > 1 && key == 0).then_some(Step::Take(
                    start,
                    Run {
                        len,
                        attempts,
                        key,
                        holder: 0,
                        taken_ms,
                        due_ms,
                    },
                ))?
            }
            3 => Step::Delay {
                offsets: start..start + i64::from(count()?),
                attempts: count()?,
                due_ms: self.number()?,
                holder: 0,
            },
            4 => Step::End(start..start + i64::from(count()?)),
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
