//! What must hold at the end, of the log that all brokers have.

use std::collections::BTreeMap;
use std::time::Duration;

use minimq_protocol::message::MessageView;

use super::client::Told;
use crate::replication::load::Taken;

/// All that is wrong. `epochs`: where each began in the log.
pub(super) fn breaches(log: &[u8], epochs: &[i64], clients: &[Told]) -> Vec<String> {
    let find = |place: i64| {
        let record = log.get(usize::try_from(place).ok()?..)?;
        let record = MessageView::parse_slice(record).ok()?;
        let body = std::str::from_utf8(record.body()).ok()?;
        Some((record.queue_id(), record.queue_offset(), body.parse().ok()?))
    };
    let mut breaches = Vec::new();
    for client in clients {
        breaches.extend(lost("acknowledged", &client.acknowledged, find));
        breaches.extend(lost("consumed", &client.consumed, find));
    }
    let all = |part: fn(&Told) -> &Vec<Taken>| clients.iter().flat_map(part).copied().collect();
    let acknowledged: Vec<Taken> = all(|client| &client.acknowledged);
    breaches.extend(two_masters(epochs, &acknowledged));
    let mut seen: Vec<Taken> = all(|client| &client.consumed);
    seen.extend(acknowledged);
    breaches.extend(out_of_order(seen));
    breaches
}

/// Messages of which clients were told, and that are not in the log, or elsewhere.
fn lost(what: &str, told: &[Taken], find: impl Fn(i64) -> Option<(i32, i64, u32)>) -> Vec<String> {
    let is_there = |taken: &&Taken| {
        find(taken.id.physical_offset) == Some((taken.queue, taken.offset, taken.number))
    };
    let lost = told.iter().filter(|taken| !is_there(taken));
    let lost = lost.map(|taken| format!("{what}, and not in the log: {}", text(taken)));
    lost.collect()
}

/// Epochs in which two brokers have acknowledged messages.
fn two_masters(epochs: &[i64], acknowledged: &[Taken]) -> Vec<String> {
    let mut masters = BTreeMap::new();
    let mut breaches = Vec::new();
    for taken in acknowledged {
        let epoch = epochs.partition_point(|begin| *begin <= taken.id.physical_offset);
        let master = masters.entry(epoch).or_insert(taken);
        if master.id.host != taken.id.host {
            let (one, other) = (text(master), text(taken));
            breaches.push(format!("two masters in one epoch: {one}; {other}"));
        }
    }
    breaches
}

/// A message that was sent after another one had been acknowledged or consumed must follow it in the log. So each queue
/// is in order, and an old master has acknowledged nothing after a new one began.
fn out_of_order(mut seen: Vec<Taken>) -> Vec<String> {
    seen.sort_by_key(|taken| std::cmp::Reverse(taken.id.physical_offset));
    let mut breaches = Vec::new();
    // Of the messages that are later in the log than `taken`, the one that was answered earliest.
    let mut first: Option<Taken> = None;
    for taken in seen {
        if let Some(first) = first.filter(|first| first.answered < taken.sent) {
            let (one, other) = (text(&first), text(&taken));
            breaches.push(format!(
                "sent later, but before it in the log: {one}; {other}"
            ));
        }
        if first.is_none_or(|first| taken.answered < first.answered) {
            first = Some(taken);
        }
    }
    breaches
}

fn text(taken: &Taken) -> String {
    let Taken {
        queue,
        offset,
        number,
        id,
        sent,
        answered,
    } = taken;
    format!(
        "message {number} at {} of {}, offset {offset} of queue {queue}, sent at {sent:?}, answered at {answered:?}",
        id.physical_offset, id.host
    )
}

/// Times of more than a second in which no message was taken: begin and length.
pub(super) fn without_service(clients: &[Told]) -> Vec<(Duration, Duration)> {
    let taken = |client: &'_ Told| [&client.acknowledged[..], &client.alone].concat();
    let all = clients.iter().flat_map(taken);
    let mut times: Vec<Duration> = all.map(|taken| taken.answered).collect();
    times.sort();
    let pauses = times.windows(2).map(|pair| (pair[0], pair[1] - pair[0]));
    pauses
        .filter(|pause| pause.1 > Duration::from_secs(1))
        .collect()
}

#[cfg(test)]
mod tests {
    use minimq_protocol::message::id::OffsetId;

    use super::*;

    /// Message `place` of queue 0, which broker 10.0.0.`host` has acknowledged.
    fn taken(place: i64, host: u8, sent: u64, answered: u64) -> Taken {
        Taken {
            queue: 0,
            offset: place,
            number: u32::try_from(place).unwrap(),
            id: OffsetId {
                host: ([10, 0, 0, host], 10911).into(),
                physical_offset: place,
            },
            sent: Duration::from_millis(sent),
            answered: Duration::from_millis(answered),
        }
    }

    #[test]
    fn each_kind_of_breach_is_seen() {
        let good = [taken(3, 1, 0, 2), taken(4, 1, 1, 3), taken(7, 2, 3, 5)];
        let find = |place: i64| (place != 7).then(|| (0, place, u32::try_from(place).unwrap()));
        assert_eq!(lost("acknowledged", &good[..2], find), [""; 0]);
        assert_eq!(lost("acknowledged", &good, find).len(), 1);
        assert_eq!(two_masters(&[0, 5], &good), [""; 0]);
        assert_eq!(two_masters(&[0], &good).len(), 1);
        assert_eq!(out_of_order(good.to_vec()), [""; 0]);
        // The old master acknowledges a message that was sent after the new one had answered.
        let late = [taken(5, 1, 6, 7)];
        assert_eq!(out_of_order([&good[..], &late].concat()).len(), 1);
    }
}
