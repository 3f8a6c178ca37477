//! Purges, and what has to hold for the floors of topics. Expiry takes hours, but finds its floors as a purge by time does.

use std::collections::BTreeMap;

use minimq_protocol::message::RecordRef;

use crate::log::journal::is_journal_record;
use crate::log::journal::record::changes_in;
use crate::services::Broker;
use crate::state::Change;

use super::model::TOPICS;
use super::{Client, Request};

/// What the confirmed log and the operators know about floors.
#[derive(Default)]
pub(super) struct FloorModel {
    /// The floor of each topic in the confirmed log.
    logged: BTreeMap<String, i64>,
    /// The floor of each topic that an operator was promised.
    promised: BTreeMap<&'static str, i64>,
    /// The messages of `TOPICS` that are neither deleted nor below a floor.
    kept: Vec<Kept>,
}

struct Kept {
    topic: String,
    queue_id: i32,
    offset: i64,
    at: i64,
}

impl FloorModel {
    pub(super) fn below(&self, topic: &str) -> i64 {
        self.logged.get(topic).copied().unwrap_or(0)
    }

    /// Takes the next confirmed record. The queue offsets of a floor must hide the same messages as its log offset.
    pub(super) fn read(&mut self, record: &RecordRef<'_>) {
        if TOPICS.contains(&record.topic()) {
            self.kept.push(Kept {
                topic: record.topic().to_owned(),
                queue_id: record.queue_id(),
                offset: record.queue_offset(),
                at: record.physical_offset(),
            });
        }
        if !is_journal_record(record) {
            return;
        }
        for change in changes_in(record.body()) {
            match change {
                Change::TopicDeleted(_, topic) => self.kept.retain(|kept| kept.topic != topic),
                Change::Floor(topic, floor) => {
                    for kept in self.kept.iter().filter(|kept| kept.topic == topic) {
                        let first = floor.firsts.get(&kept.queue_id);
                        let agrees = first
                            .is_none_or(|first| (kept.offset < *first) == (kept.at < floor.below));
                        assert!(
                            agrees,
                            "{floor:?} of {topic} hides half of the message at {}",
                            kept.at
                        );
                    }
                    self.kept
                        .retain(|kept| kept.topic != topic || kept.at >= floor.below);
                    let logged = self.logged.entry(topic).or_default();
                    *logged = floor.below.max(*logged);
                }
                _ => {}
            }
        }
    }

    /// A purge that was confirmed, and that the log lacks.
    pub(super) fn missing(&self) -> Option<String> {
        let (topic, floor) = self
            .promised
            .iter()
            .find(|(topic, floor)| self.below(topic) < **floor)?;
        Some(format!("the purge of {topic} below {floor} is lost"))
    }
}

/// Purges a topic, or its older part. That is rare, since a purged message cannot show other faults.
pub(super) fn purge(mut client: Client) -> Request {
    Box::pin(async move {
        if client.rng.u8(..8) > 0 {
            return;
        }
        let broker = client.broker.clone();
        let topic = client.rng.choice(TOPICS).unwrap();
        let age_ms = (client.rng.u8(..4) > 0).then(|| client.rng.i64(0..10_000));
        let before_ms = age_ms.map(|age_ms| broker.clock.now_ms() - age_ms);
        let floors = &broker.log.tables().floors;
        let purged =
            client.unchanged_if_refused("a purge", || broker.retention.purge(topic, before_ms));
        let Ok((change, count)) = purged else { return };
        let floor = floors.below(topic);
        client.model.get().note(format!(
            "{count} messages of {topic} are purged below {floor}"
        ));
        check_queues(&broker);
        if change.wait(&broker.log).await.is_ok() {
            let mut model = client.model.get();
            let promised = model.floors.promised.entry(topic).or_default();
            *promised = floor.max(*promised);
        }
    })
}

/// Each queue of a member begins exactly at the floor that its tables have.
pub(super) fn check_queues(broker: &Broker) {
    let log_start = broker.store.log().min_offset().get();
    for topic in TOPICS {
        let floor = broker.log.tables().floors.below(topic);
        for queue in broker.store.queues().of_topic(topic) {
            let place = |offset| {
                let entry = queue.entry(offset).ok()??;
                (!entry.is_filler()).then_some(entry.physical_offset)
            };
            let first = place(queue.min_offset());
            assert!(
                first.is_none_or(|at| at >= floor),
                "{topic} shows {first:?} below its floor {floor}"
            );
            let hidden = place(queue.min_offset() - 1);
            assert!(
                hidden < Some(floor.max(log_start)),
                "{topic} hides {hidden:?} above its floor {floor}"
            );
        }
    }
}
