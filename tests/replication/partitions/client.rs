//! An application on a host of its own: it sends and consumes until it is told that all faults are over. Then it waits
//! until its messages are taken and delivered again, and writes down what it was told.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use minimq_client::{Client, Delivery, Outcome, StartFrom};
use parking_lot::Mutex;

use crate::replication::WAIT;
use crate::replication::load::{Load, QUEUES, Taken, now};

#[derive(Default)]
pub(super) struct Told {
    /// Messages that were acknowledged as copied.
    pub(super) acknowledged: Vec<Taken>,
    /// Messages that no slave had when they were answered: they may be lost.
    pub(super) alone: Vec<Taken>,
    pub(super) consumed: Vec<Taken>,
}

/// Client N numbers its messages from N times this, so that no two clients send the same body.
const NUMBERS: u32 = 1_000_000_000;

fn consumed(message: &Delivery) -> Taken {
    Taken {
        queue: message.queue().queue_id,
        offset: message.queue_offset(),
        number: std::str::from_utf8(message.body())
            .unwrap()
            .parse()
            .unwrap(),
        id: message.offset_id().parse().unwrap(),
        sent: Duration::ZERO,
        answered: now(),
    }
}

#[tokio::main]
pub(super) async fn run(number: u32, name_servers: &str, file: &Path) {
    let client = Client::connect(name_servers).await.unwrap();
    let producer = client.producer("P").new_topic_queues(QUEUES);
    let producer = producer.build().await.unwrap();
    let load = Load::slowly(&producer, number * NUMBERS, Duration::from_millis(5));
    let copied = || load.sent.lock().copied.len();
    WAIT.until("the first messages", || copied() > 100);
    let delivered = Arc::<Mutex<Vec<Taken>>>::default();
    let notes = delivered.clone();
    let consumer = client
        .push_consumer(format!("G{number}"))
        .subscribe("T", "*")
        .start_from(StartFrom::Beginning)
        .run(move |message| {
            notes.lock().push(consumed(&message));
            async { Outcome::Done }
        });
    let consumer = consumer.await.unwrap();
    println!("client {number} sends and consumes");

    // The test closes the standard input when the faults are over.
    let faults =
        tokio::task::spawn_blocking(|| std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));
    faults.await.unwrap().unwrap();
    let before = copied();
    WAIT.until("new messages after the faults", || copied() > before + 100);
    let sent = load.end().await;
    println!(
        "client {number}: {} messages copied, {} not, {} failures",
        sent.copied.len(),
        sent.alone.len(),
        sent.failures.len()
    );
    let places = |all: &[Taken]| -> BTreeSet<_> {
        all.iter()
            .map(|taken| (taken.queue, taken.offset))
            .collect()
    };
    let owed = places(&sent.copied);
    WAIT.until("the delivery of all acknowledged messages", || {
        owed.is_subset(&places(&delivered.lock()))
    });
    _ = consumer.stop().await;
    client.shutdown().await;
    let mut text = String::new();
    write(&mut text, "acknowledged", &sent.copied);
    write(&mut text, "alone", &sent.alone);
    write(&mut text, "consumed", &delivered.lock());
    std::fs::write(file, text).unwrap();
}

fn write(text: &mut String, what: &str, all: &[Taken]) {
    for taken in all {
        let (sent, answered) = (taken.sent.as_micros(), taken.answered.as_micros());
        let Taken {
            queue,
            offset,
            number,
            id,
            ..
        } = taken;
        writeln!(
            text,
            "{what} {queue} {offset} {number} {id} {sent} {answered}"
        )
        .unwrap();
    }
}

pub(super) fn read(file: &Path) -> Told {
    let mut told = Told::default();
    for line in std::fs::read_to_string(file).unwrap().lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let time = |text: &str| Duration::from_micros(text.parse().unwrap());
        let taken = Taken {
            queue: fields[1].parse().unwrap(),
            offset: fields[2].parse().unwrap(),
            number: fields[3].parse().unwrap(),
            id: fields[4].parse().unwrap(),
            sent: time(fields[5]),
            answered: time(fields[6]),
        };
        match fields[0] {
            "acknowledged" => told.acknowledged.push(taken),
            "alone" => told.alone.push(taken),
            _ => told.consumed.push(taken),
        }
    }
    told
}
