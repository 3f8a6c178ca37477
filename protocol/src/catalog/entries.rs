//! The catalog's entries for broker sets, topics, topic tombstones, consumer groups and broker configuration keys.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

use super::setting::{RawFields, setting};
use crate::body::{Attributes, SubscriptionGroupConfig, TopicConfig, wire_enum};
use crate::json::{self, BodyError, Flavour, FromValue, ToJson, Value, Writer};

/// Beyond this number, the oldest tombstones are dropped.
pub const MAX_TOMBSTONES: usize = 5_000;

wire_enum! {
    #[derive(Default)]
    pub enum SetState {
        /// The set accepts topics and messages.
        #[default]
        Active = "active",
        /// The set accepts no new topics, and is read-only in the routes.
        Draining = "draining",
        /// The set is out of use, and tools no longer wait for it.
        Retired = "retired",
    }
}

setting! {
    pub struct SetEntry: Set {
        /// Whether the set has a standby. If so, a missing standby is reported as a problem.
        has_standby: bool = "hasStandby";
        /// Whether the set refuses new messages.
        sealed: bool = "sealed";
        state: SetState = "state";
        /// Whether the set's store was replaced by an empty one, so that its former messages cannot be counted.
        wiped: bool = "wiped";
    }
}

setting! {
    /// A configuration key of all brokers.
    pub struct BrokerKeyEntry: BrokerKey {
        /// When the key was set, in ms since 1970. This identifies the change even after the catalog is rebuilt, which
        /// assigns new revisions.
        at_ms: i64 = "at";
        /// The key's value, written as in a properties file.
        value: String = "value";
    }
}

setting! {
    /// While this entry exists, the cluster is fenced.
    pub struct FenceEntry: Fence {
        /// When it was fenced, in ms since 1970.
        at_ms: i64 = "at";
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Placement {
    /// `readQueueNums`.
    pub read: i32,
    /// `writeQueueNums`.
    pub write: i32,
    pub perm: i32,
}

impl Placement {
    /// No queues and no permission: the placement at a set listed in [`TopicEntry::left`].
    pub const NONE: Self = Self {
        read: 0,
        write: 0,
        perm: 0,
    };

    pub fn of(topic: &TopicConfig) -> Self {
        Self {
            read: topic.read_queue_nums,
            write: topic.write_queue_nums,
            perm: topic.perm,
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.splitn(3, ',').map(|number| number.parse().ok());
        Some(Self {
            read: numbers.next()??,
            write: numbers.next()??,
            perm: numbers.next()??,
        })
    }
}

/// A topic's placements by set name. Most sets have the same placement, so the JSON maps each distinct
/// `read,write,perm` to the names of its sets: `{"8,8,6":"a b"}`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placements(pub BTreeMap<String, Placement>);

impl Deref for Placements {
    type Target = BTreeMap<String, Placement>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Placements {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl FromValue for Placements {
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        let mut placements = Self::default();
        for (numbers, sets) in value.members()?.iter() {
            let placement = numbers
                .as_text()
                .and_then(Placement::parse)
                .ok_or_else(|| numbers.mismatch("three numbers"))?;
            let names = sets
                .as_text()
                .ok_or_else(|| sets.mismatch("names of sets"))?;
            placements.extend(names.split(' ').map(|set| (unescaped(set), placement)));
        }
        Ok(Some(placements))
    }
}

impl ToJson for Placements {
    fn write(&self, writer: &mut Writer) {
        let mut sets = BTreeMap::<Placement, Vec<String>>::new();
        for (set, placement) in &self.0 {
            sets.entry(*placement).or_default().push(escaped(set));
        }
        let mut object = writer.object();
        for (Placement { read, write, perm }, names) in sets {
            object.field(&format!("{read},{write},{perm}"), &names.join(" "));
        }
        object.end();
    }
}

/// Escapes spaces, because they separate the set names in the JSON of `Placements`.
fn escaped(set: &str) -> String {
    set.replace('%', "%25").replace(' ', "%20")
}

fn unescaped(set: &str) -> String {
    if !set.contains('%') {
        return set.to_owned();
    }
    set.replace("%20", " ").replace("%25", "%")
}

wire_enum! {
    /// The current step of a resize, which changes a topic's queue counts or sets.
    #[derive(Default)]
    pub enum ResizeStep {
        /// Sends are paused.
        #[default]
        Closed = "closed",
        /// Sends are paused, and the topic has its new write counts.
        Switched = "switched",
        /// Sends are paused, and the topic gets its old placements back.
        Aborting = "aborting",
        /// Sends are accepted again. The read counts are lowered once the removed queues have been consumed.
        Shrinking = "shrinking",
    }
}

setting! {
    /// A change of a topic's placements that is in progress.
    pub struct Resize {
        /// The set that is being drained or resumed, if that is the purpose of this resize.
        for_set: Option<String> = "forSet";
        /// The placements before the resize.
        from: Placements = "from";
        /// A random id of the tool that runs the resize.
        owner: i64 = "owner";
        step: ResizeStep = "step";
        /// The placements after the resize.
        to: Placements = "to";
    }
}

setting! {
    /// A topic. A retry or dead-letter topic has only attributes, because each set creates it on first use.
    pub struct TopicEntry: Topic {
        attributes: Attributes = "attributes";
        /// The sets at which the topic was deleted while other sets still have it, so that `mqadmin` can report an
        /// incomplete deletion. An update of the topic clears the list.
        deleted_at: BTreeSet<String> = "deletedAt";
        /// The sets that have left the topic, but keep its messages. Any other set that stores the topic adds itself to
        /// `sets` if it is not listed there.
        left: BTreeSet<String> = "left";
        /// Whether `topicFilterType` is `MULTI_TAG`.
        multi_tag: bool = "multiTag";
        /// The fixed queue counts for ordered producers, such as `broker-a:4;broker-b:4`. Only name servers write this
        /// field.
        order: Option<String> = "order";
        resize: Option<Resize> = "resize";
        /// The topic's placement at each set that has it.
        sets: Placements = "sets";
        /// `topicSysFlag`.
        sys_flag: i32 = "sysFlag";
    }
}

impl TopicEntry {
    /// Whether a resize has paused the sends to this topic.
    pub fn is_paused(&self) -> bool {
        self.resize
            .as_ref()
            .is_some_and(|resize| resize.step != ResizeStep::Shrinking)
    }

    /// The attribute `reserve.time`.
    pub fn reserved_hours(&self) -> Option<i64> {
        self.attributes.get("reserve.time")?.parse().ok()
    }

    pub fn place(&mut self, set: &str, placement: Placement) {
        self.deleted_at.clear();
        self.left.remove(set);
        self.sets.insert(set.to_owned(), placement);
    }

    /// Removes a set from the topic, without deleting any messages.
    pub fn leave(&mut self, set: &str) {
        if self.sets.remove(set).is_some() {
            self.left.insert(set.to_owned());
        }
    }
}

setting! {
    /// A tombstone: the topic was deleted at all sets. The entry's revision orders the deletion among other changes.
    pub struct Mark: Mark {
        /// When the topic was deleted, in ms since 1970.
        at_ms: i64 = "at";
    }
}

setting! {
    /// Records that old tombstones were dropped.
    pub struct DroppedMarks: DroppedMarks {
        /// The revision of the newest dropped tombstone. A set with an older copy of the catalog may have missed a
        /// deletion.
        revision: i64 = "revision";
    }
}

/// How a group's RocketMQ consumers get the messages of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumeMode {
    /// `Some(n)` is receive (POP) mode, in which a member also reads the queues of the next `n` members, or all queues
    /// if `n` is 0. `None` is pull mode.
    pub share: Option<i32>,
}

impl FromValue for ConsumeMode {
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        let share = match value.as_text() {
            Some("pull") => None,
            _ => i32::from_value(value)?,
        };
        Ok(Some(Self { share }))
    }
}

impl ToJson for ConsumeMode {
    fn write(&self, writer: &mut Writer) {
        match self.share {
            Some(share) => share.write(writer),
            None => writer.text("pull"),
        }
    }
}

setting! {
    /// A consumer group. Its settings (`SubscriptionGroupConfig`) are kept in `other`, which `setting!` adds for
    /// undeclared JSON fields. Only settings that differ from the defaults are stored.
    pub struct GroupEntry: Group {
        /// The group's consume modes, by topic.
        modes: BTreeMap<String, ConsumeMode> = "modes";
    }
}

impl GroupEntry {
    /// Decodes the group's configuration from `other`, and sets `name` as its group name.
    ///
    /// # Errors
    /// A field has the wrong type.
    pub fn settings(&self, name: &str) -> Result<SubscriptionGroupConfig, BodyError> {
        let mut group =
            SubscriptionGroupConfig::from_json(&json::encode(&self.other, Flavour::Standard))?;
        name.clone_into(&mut group.group_name);
        Ok(group)
    }

    /// The fields of `other` that this release does not know.
    pub fn unknown(&self) -> RawFields {
        // The known fields are those that survive decoding and encoding again.
        let known = RawFields::of(&self.settings("").unwrap_or_default());
        let mut fields = self.other.clone();
        fields.0.retain(|name, _| !known.0.contains_key(name));
        fields
    }

    /// Replaces the settings that this release knows.
    pub fn set_settings(&mut self, group: &SubscriptionGroupConfig) {
        let defaults = RawFields::of(&SubscriptionGroupConfig::new(&group.group_name));
        let mut fields = RawFields::of(group);
        fields
            .0
            .retain(|name, value| defaults.0.get(name) != Some(value));
        self.other = self.unknown();
        self.other.0.extend(fields.0);
    }
}

#[cfg(test)]
mod tests {
    use super::super::map::Opaque;
    use super::super::setting::Setting;
    use super::*;

    #[test]
    fn a_topic_names_each_placement_once_and_keeps_unknown_fields() {
        let mut topic = TopicEntry::decode(&Opaque(r#"{"later":[1,{"a":2}]}"#.into())).unwrap();
        for (set, read) in [("c %20", 8), ("b", 4), ("a", 8)] {
            topic.place(
                set,
                Placement {
                    read,
                    write: 4,
                    perm: 6,
                },
            );
        }
        let value = topic.encode();
        assert_eq!(
            value.0,
            r#"{"later":[1,{"a":2}],"sets":{"4,4,6":"b","8,4,6":"a c%20%2520"}}"#
        );
        assert_eq!(TopicEntry::decode(&value).unwrap(), topic);
    }

    #[test]
    fn a_group_has_only_what_differs_from_the_defaults_and_keeps_unknown_fields() {
        let value = r#"{"consumeMessageOrderly":true,"later":1,"modes":{"A":"pull","B":0}}"#;
        let mut entry = GroupEntry::decode(&Opaque(value.into())).unwrap();
        let group = SubscriptionGroupConfig {
            retry_max_times: 3,
            ..SubscriptionGroupConfig::new("billing")
        };
        entry.set_settings(&group);
        assert_eq!(
            entry.encode().0,
            r#"{"later":1,"modes":{"A":"pull","B":0},"retryMaxTimes":3}"#
        );
        assert_eq!(entry.settings("billing").unwrap(), group);
    }
}
