//! A master and its slave as processes that are killed in turn: in the end both have the same log, byte by byte, and
//! the slave alone has every message that was acknowledged as copied.

use std::sync::mpsc;

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::ElectMasterRequest;
use minimq_testkit::Program;
use minimq_testkit::ports;

use super::{LONG, WAIT, log, pull_when_shown};
use crate::broker_process::{Messages, Wire, produce, start_broker};

const ROUNDS: usize = 3;

fn promote(slave: &Program) {
    let mut wire = Wire::connect(&slave.address).unwrap();
    let header = ElectMasterRequest { force: false };
    let answer = wire.call(&Command::request_with(request::ELECT_MASTER, &header));
    assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark());
}

#[test]
#[ignore = "a soak; .ci/run runs it"]
fn a_slave_has_what_was_acknowledged_as_copied_whoever_was_killed() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    // A master listens for its slaves one port above its own.
    let port = ports::for_broker();
    let listen = format!("listenPort={port}");
    let address = format!("haMasterAddress=127.0.0.1:{}", port + 1);
    let small = "mappedFileSizeCommitLog=131072";
    let start_master = || {
        let settings = [small, "brokerRole=SYNC_MASTER", "slaveTimeout=500", &listen];
        start_broker(here.path(), &settings)
    };
    let start_slave = || {
        let settings = [small, "brokerRole=SLAVE", "brokerId=1", &address];
        start_broker(there.path(), &settings)
    };
    let (mut slave, mut master) = (start_slave(), start_master());
    let mut acknowledged = Messages::new();
    for round in 0..ROUNDS {
        let (heard, answers) = mpsc::channel();
        let producers: Vec<_> = (0..2)
            .map(|p| {
                let (address, heard) = (master.address.clone(), heard.clone());
                let not_copied = [response::SLAVE_NOT_AVAILABLE, response::FLUSH_SLAVE_TIMEOUT];
                let name = format!("r{round}p{p}");
                std::thread::spawn(move || produce(&address, &name, &not_copied, &heard))
            })
            .collect();
        let wait_for_answers = |count: usize| {
            for _ in 0..count {
                answers.recv_timeout(LONG).expect("an answer");
            }
        };
        wait_for_answers(400 + round * 61);
        slave.kill();
        wait_for_answers(20);
        slave = start_slave();
        // An answer is `true` if a slave has the message.
        while !answers.recv_timeout(LONG).expect("an answer") {}
        wait_for_answers(400);
        master.kill();
        for producer in producers {
            acknowledged.extend(producer.join().unwrap());
        }
        master = start_master();
    }
    assert!(!acknowledged.is_empty(), "nothing was copied in time");
    WAIT.until("the same log on both", || {
        let (original, copy) = (log(here.path()), log(there.path()));
        original == copy && original.len() > 3 * 131_072
    });
    // Once the slave has the topic too, the master is lost with its disk.
    WAIT.until("the topic on the slave", || {
        let mut wire = Wire::connect(&slave.address).unwrap();
        wire.pull(0, 0).code != response::TOPIC_NOT_EXIST
    });
    master.kill();
    drop(here);
    // The master may have died before it told the slave that the last messages are confirmed. Consumers get these when
    // the slave is master.
    promote(&slave);
    let found = pull_when_shown(&slave, acknowledged.keys().copied());
    for (place, body) in &acknowledged {
        assert_eq!(found.get(place), Some(body), "{place:?}");
    }
    println!("{} messages copied, of {}", acknowledged.len(), found.len());
    slave.kill();
}
