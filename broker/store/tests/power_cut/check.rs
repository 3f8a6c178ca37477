//! Compares a store that has just started with the model.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use minimq_protocol::message::MessageView;
use minimq_protocol::message::hash::tags_code;
use minimq_store::commit_log::scanner::{LogScanner, Step};
use minimq_store::{FlushDiskType, LogRead, MessageFilter, PhysicalOffset, Store};

use super::history::{QUEUES, TOPICS};
use super::world::{Doubt, Stored, World};
use crate::support::store::{LONG, messages_of};

impl World {
    pub(super) fn check_all(&mut self, why: &str) {
        let min = log_min(self.store());
        let all = self.stored.range(min..).count();
        self.check();
        assert_eq!(self.stored.len(), all, "{why}");
    }

    /// Compares log, queues and index with the messages that were stored. Forgets messages that the log has lost.
    pub(super) fn check(&mut self) {
        let store = self.store.as_ref().unwrap();
        if self.config.flush_disk_type == FlushDiskType::SyncFlush {
            let end = store.log().max_offset();
            assert_eq!(
                crate::support::wait_flushed(store.log_store(), end),
                minimq_store::FlushOutcome::Flushed
            );
        }
        assert!(store.dispatcher().wait_for(store.log().max_offset(), LONG));
        let end = store.log().max_offset().get();
        let min = log_min(store);
        let report = store.log_store().report();
        if self.config.flush_disk_type == FlushDiskType::AsyncFlush {
            assert_eq!(report.damaged, [], "a power cut leaves no hole");
        }
        let lost_end = store.log_store().damage().lost_end();
        assert_eq!(lost_end, None, "a cut takes only what was not synced");
        if let Some(point) = self.cutting.take().filter(|point| end <= *point) {
            drop(self.stored.split_off(&point));
            drop(self.dead.split_off(&point));
        }
        for all in [&mut self.stored, &mut self.cleaned] {
            all.values_mut().for_each(|stored| {
                stored.acknowledged &= stored.result.physical_offset.get() >= min
            });
        }
        // The start of the log may have moved either way, so `stored` and `cleaned` are divided at `min` again.
        let mut below = std::mem::take(&mut self.stored);
        let mut stored_all = below.split_off(&min);
        below.append(&mut self.cleaned);
        stored_all.append(&mut below.split_off(&min));
        (self.stored, self.cleaned) = (stored_all, below);

        // Every record in the log must be one that was stored there, with the same bytes.
        let (mut found, mut found_dead) = (BTreeMap::new(), BTreeMap::new());
        let mut scanner = LogScanner::over(Arc::clone(store.log()), min);
        loop {
            let at = scanner.position();
            if let Some(range) = store
                .log_store()
                .damage()
                .ranges()
                .iter()
                .find(|range| range.from.get() <= at && at < range.to.get())
            {
                scanner.seek(range.to.get());
                continue;
            }
            match scanner.step(end).unwrap() {
                Step::Record(record) => {
                    let dead = self.dead.get(&at);
                    let stored = (self.stored.get(&at).or(dead))
                        .unwrap_or_else(|| panic!("invented: {record:?}, {report:?}"));
                    assert_eq!(record.body(), stored.body);
                    assert_eq!(record.topic(), TOPICS[stored.topic]);
                    assert_eq!(record.queue_offset(), stored.result.queue_offset.get());
                    let found = if dead.is_some() {
                        &mut found_dead
                    } else {
                        &mut found
                    };
                    found.insert(at, stored.clone());
                }
                Step::EndOfFile => {}
                Step::CaughtUp if at >= end => break,
                other => panic!("{other:?} at {at}, {report:?}"),
            }
        }
        Self::resolve(store, &mut found, &mut found_dead);
        for (at, stored) in &self.stored {
            if !found.contains_key(at) && !found_dead.contains_key(at) {
                let marked = store.log_store().damage().contains(PhysicalOffset(*at));
                assert!(
                    !stored.acknowledged,
                    "acknowledged and lost: {stored:?}, {report:?}"
                );
                assert!(
                    marked || *at >= end,
                    "lost in the middle and not told: {stored:?}, {report:?}"
                );
            }
        }

        // The queues must contain exactly the records of the log, with their offsets.
        for (topic, name) in TOPICS.iter().enumerate() {
            for queue_id in 0..QUEUES {
                let expected: Vec<_> = found
                    .values()
                    .filter(|stored| stored.topic == topic && stored.queue_id == queue_id)
                    .map(|stored| {
                        (
                            stored.result.queue_offset.get(),
                            stored.result.physical_offset.get(),
                        )
                    })
                    .collect();
                assert_eq!(
                    queue_of(store, name, queue_id),
                    expected,
                    "{name}/{queue_id}, {report:?}"
                );
                let next = store.log_store().next_queue_offset(name, queue_id).get();
                assert!(expected.last().is_none_or(|(number, _)| *number < next));
                assert_eq!(
                    store.reader().max_offset(name, queue_id).get(),
                    next,
                    "{name}/{queue_id}"
                );
                assert!(
                    next == 0 || !self.fresh.contains(&topic),
                    "{name}/{queue_id} {next}"
                );
            }
        }

        // The index must have every record under its key. It may have to be built again from the start of the log.
        let indexed = store.indexer().unwrap();
        assert!(indexed.wait_for(store.dispatcher().position(), LONG));
        for stored in found.values() {
            let LogRead::Found(bytes) = store
                .log()
                .read(
                    stored.result.physical_offset,
                    stored.result.size as usize,
                    true,
                )
                .unwrap()
            else {
                panic!("unreadable")
            };
            let view = minimq_protocol::message::MessageView::parse(bytes).unwrap();
            let result = store
                .query(TOPICS[stored.topic], view.keys().unwrap(), 64, 0, i64::MAX)
                .unwrap();
            let places: Vec<_> = result
                .records
                .iter()
                .map(|record| {
                    minimq_protocol::message::RecordRef::parse_slice(record)
                        .unwrap()
                        .physical_offset()
                })
                .collect();
            assert!(
                places.contains(&stored.result.physical_offset.get()),
                "{:?} {places:?}",
                view.keys()
            );
        }
        self.dead.retain(|at, _| *at < min);
        self.dead.append(&mut found_dead);
        self.stored = found;
    }

    /// If it is unknown whether a topic was deleted, finds out from its queues.
    fn resolve(
        store: &Store,
        found: &mut BTreeMap<i64, Stored>,
        found_dead: &mut BTreeMap<i64, Stored>,
    ) {
        let topics: BTreeSet<_> = found
            .values()
            .filter(|stored| stored.doubt != Doubt::None)
            .map(|stored| stored.topic)
            .collect();
        for topic in topics {
            let in_queues: BTreeSet<_> = (0..QUEUES)
                .flat_map(|queue_id| queue_of(store, TOPICS[topic], queue_id))
                .map(|(_, at)| at)
                .collect();
            let (alive, dead): (Vec<_>, Vec<_>) = found
                .iter()
                .filter(|(_, stored)| stored.topic == topic && stored.doubt == Doubt::Before)
                .map(|(at, _)| *at)
                .partition(|at| in_queues.contains(at));
            assert!(
                alive.is_empty() || dead.is_empty(),
                "{} is deleted in part: {alive:?} and not {dead:?}",
                TOPICS[topic]
            );
            let dead = found.extract_if(.., |at, stored| {
                stored.topic == topic && stored.doubt != Doubt::None && !in_queues.contains(at)
            });
            found_dead.extend(dead);
        }
        found
            .values_mut()
            .chain(found_dead.values_mut())
            .for_each(|stored| stored.doubt = Doubt::None);
    }
}

/// Records the tags codes of entries. If a unit cannot be read, there is none.
#[derive(Default)]
struct TagsCodes(Vec<i64>);

impl MessageFilter for TagsCodes {
    fn matches_entry(
        &mut self,
        tags_code: Option<i64>,
        _unit: Option<&minimq_store::consume_queue::ExtUnit>,
    ) -> bool {
        self.0.extend(tags_code);
        true
    }
}

/// The start of the log; without any file, its end.
pub(super) fn log_min(store: &Store) -> i64 {
    match store.log().min_offset().get() {
        min @ 0.. => min,
        _ => store.log().max_offset().get(),
    }
}

/// Queue offset and log offset of every message that a consumer of the queue gets.
pub(super) fn queue_of(store: &Store, topic: &str, queue_id: i32) -> Vec<(i64, i64)> {
    let mut codes = TagsCodes::default();
    let messages = messages_of(store, topic, queue_id, &mut codes);
    let expected: Vec<_> = messages.iter().map(|m| tags_code(m.tags())).collect();
    assert_eq!(codes.0, expected, "{topic}/{queue_id}");
    let place = |message: &MessageView| (message.queue_offset(), message.physical_offset());
    messages.iter().map(place).collect()
}
