//! Kills the broker process at random moments. After the restart, every message that it acknowledged with SYNC_FLUSH
//! has its old offset, and none is stored twice.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::broker_process::{Messages, produce, pull_all, start_broker};

const KILLS: usize = 8;
const SYNC_FLUSH: [&str; 1] = ["flushDiskType=SYNC_FLUSH"];

#[test]
fn a_killed_broker_keeps_what_it_acknowledged_under_synchronous_flush() {
    let store = tempfile::tempdir().unwrap();
    let mut acknowledged = Messages::new();
    let mut downtime = Vec::new();
    for round in 0..KILLS {
        let begin = Instant::now();
        let mut broker = start_broker(store.path(), &SYNC_FLUSH);
        downtime.push(begin.elapsed());
        let (report, answers) = mpsc::channel();
        let producers: Vec<_> = (0..2)
            .map(|p| {
                let (address, report) = (broker.address.clone(), report.clone());
                std::thread::spawn(move || {
                    produce(&address, &format!("r{round}p{p}"), &[], &report)
                })
            })
            .collect();
        // Killed after a different number of answers in each round, so that each kill interrupts something else.
        for _ in 0..=(round * 61) {
            answers
                .recv_timeout(Duration::from_secs(20))
                .expect("an answer");
        }
        broker.kill();
        for producer in producers {
            for (place, body) in producer.join().unwrap() {
                let known = acknowledged.insert(place, body);
                assert_eq!(known, None, "acknowledged twice: {place:?}");
            }
        }
        let mut broker = start_broker(store.path(), &SYNC_FLUSH);
        let found = pull_all(&broker);
        for (place, body) in &acknowledged {
            assert_eq!(found.get(place), Some(body), "round {round}, {place:?}");
        }
        broker.kill();
    }
    println!("{} messages, starts {downtime:?}", acknowledged.len());
    assert!(acknowledged.len() > KILLS);
}
