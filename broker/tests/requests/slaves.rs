//! A master with slaves that use the protocol of RocketMQ 4.9.8: which data they get, which slaves are refused, and
//! which sends wait for them. The slaves are plain sockets; one sends the recorded data of a Java slave.

use std::path::Path;
use std::time::{Duration, Instant};

use minimq_common::temporary::TemporaryFolder;
use minimq_protocol::code::{request, response};
use minimq_store::{Appended, PhysicalOffset};
use minimq_testkit::wait::until_async;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::support::{Harness, TIMEOUT, new_client, send_request};

/// The recorded connection between a Java master and its slave.
pub(crate) fn recorded(file: &str) -> Vec<u8> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/ha");
    std::fs::read(Path::new(folder).join(file)).unwrap()
}

/// The blocks that a master sent, without heartbeats. A block has a head of a log offset (8 bytes) and a length (4).
pub(crate) fn blocks_in(mut sent: &[u8]) -> Vec<(i64, Vec<u8>)> {
    let mut blocks = Vec::new();
    while let Some((head, behind)) = sent.split_first_chunk::<12>() {
        let at = i64::from_be_bytes(*head.first_chunk().unwrap());
        let len = u32::from_be_bytes(*head.last_chunk().unwrap()) as usize;
        if len > 0 {
            blocks.push((at, behind[..len].to_vec()));
        }
        sent = &behind[len..];
    }
    blocks
}

struct Slave(TcpStream);

impl Slave {
    async fn connect(broker: &Harness) -> Self {
        Self(
            TcpStream::connect(&broker.broker.identity.ha_address)
                .await
                .unwrap(),
        )
    }

    /// Connects and requests the log from this offset on.
    async fn begin(broker: &Harness, end: i64) -> Self {
        let mut slave = Self::connect(broker).await;
        slave.acknowledge(end).await;
        slave
    }

    async fn acknowledge(&mut self, end: i64) {
        self.0.write_all(&end.to_be_bytes()).await.unwrap();
    }

    /// The next block. `None` if the master has closed the connection.
    async fn block(&mut self) -> Option<(i64, Vec<u8>)> {
        tokio::time::timeout(TIMEOUT, async {
            let at = self.0.read_i64().await.ok()?;
            let len = self.0.read_u32().await.ok()?;
            let mut bytes = vec![0; len as usize];
            self.0.read_exact(&mut bytes).await.ok()?;
            Some((at, bytes))
        })
        .await
        .unwrap()
    }

    /// Reads the log up to `end`, and acknowledges each block.
    async fn follow(&mut self, end: i64) -> (i64, Vec<u8>) {
        let (begin, mut log) = self.block().await.unwrap();
        while begin + (log.len() as i64) < end {
            self.acknowledge(begin + log.len() as i64).await;
            let (at, bytes) = self.block().await.unwrap();
            assert_eq!(at, begin + log.len() as i64);
            log.extend(bytes);
        }
        self.acknowledge(end).await;
        (begin, log)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_java_slave_gets_the_data_that_a_java_master_sent() {
    let blocks = blocks_in(&recorded("conn1.master-to-slave.bin"));
    let folder = TemporaryFolder::new().unwrap();
    let files = folder.path().join("store/commitlog");
    std::fs::create_dir_all(&files).unwrap();
    let mut first = blocks[0].1.clone();
    first.resize(8192, 0);
    std::fs::write(files.join("00000000000000000000"), first).unwrap();
    // The "master" runs as a slave, which serves its log in the same way but adds no journal to the recorded one.
    let settings = [
        "mappedFileSizeCommitLog=8192",
        "haSendHeartbeatInterval=20",
        "brokerRole=SLAVE",
        "brokerId=1",
    ];
    let master = Harness::start_in(folder, &settings).await;
    let log_store = master.broker.store.log_store();

    let said = recorded("conn1.slave-to-master.bin");
    let (begin, reports) = said.split_at(size_of::<i64>());
    let mut slave = Slave::connect(&master).await;
    slave.0.write_all(begin).await.unwrap();
    for (at, bytes) in &blocks {
        // The master gets its messages one by one, as in the recording.
        if *at > 0 {
            let at = PhysicalOffset(*at);
            while let Appended::Waiting(ticket) = log_store.append_records(at, bytes).unwrap() {
                log_store.wait_room(ticket, Instant::now() + TIMEOUT);
            }
        }
        let sent = loop {
            let block = slave.block().await.unwrap();
            if !block.1.is_empty() {
                break block;
            }
        };
        assert!(sent == (*at, bytes.clone()), "the block at {at} differs");
    }
    slave.0.write_all(reports).await.unwrap();
    let end = log_store.log().max_offset().get();
    until_async("the slave's acknowledgement", async || {
        let connected = master.broker.slaves.connected();
        connected.iter().any(|(_, slave)| slave.acknowledged == end)
    })
    .await;
    drop(slave);

    // It connects again without lacking anything, and gets a heartbeat.
    let mut slave = Slave::connect(&master).await;
    let said = recorded("conn2.slave-to-master.bin");
    slave.0.write_all(&said).await.unwrap();
    let mut heard = vec![0; 36];
    slave.0.read_exact(&mut heard).await.unwrap();
    assert_eq!(heard, recorded("conn2.master-to-slave.bin"));
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_gets_new_messages_and_an_empty_one_starts_with_the_last_file() {
    let master = Harness::start(&["mappedFileSizeCommitLog=65536"]).await;
    let mut first = Slave::begin(&master, 0).await;
    // The master has to see its request while the log has one file.
    until_async("a slave", async || {
        master.broker.slaves.connected().len() == 1
    })
    .await;
    let body = "x".repeat(20_000);
    for _ in 0..5 {
        master.send("T", &[], &body).await;
    }
    let log = master.broker.store.log().clone();
    let end = log.max_offset().get();
    assert!(end > 65_536);
    let (begin, copy) = first.follow(end).await;
    assert_eq!((begin, copy.len() as i64), (0, end));
    // A block never contains data of two files.
    let mut second = Slave::begin(&master, 0).await;
    let (begin, last_file) = second.follow(end).await;
    assert_eq!(begin, 65_536);
    assert!(copy.ends_with(&last_file), "the copies differ");
    let mut third = Slave::begin(&master, 5).await;
    let (begin, from_there) = third.follow(end).await;
    assert_eq!(begin, 5);
    assert!(copy.ends_with(&from_there), "the copies differ");
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_whose_copy_may_differ_is_sent_nothing() {
    let master = Harness::start(&[]).await;
    master.send("T", &[], "before").await;
    let master = master.restart().await;
    let end = master.broker.store.log().max_offset().get();
    for asked in [-7, end + 1, 1 << 40] {
        let mut slave = Slave::begin(&master, asked).await;
        assert_eq!(slave.block().await, None, "{asked}");
    }
    // The slave has more than the master's log had at its start, and did not get it from this master.
    master.send("T", &[], "after").await;
    let now = master.broker.store.log().max_offset().get();
    let mut stranger = Slave::begin(&master, now).await;
    assert_eq!(stranger.block().await, None);
    let mut slave = Slave::begin(&master, end).await;
    assert_eq!(slave.follow(now).await.0, end);
    drop(slave);
    // Now the master knows that it has sent this data to the slave's address.
    let mut slave = Slave::begin(&master, now).await;
    master.send("T", &[], "more").await;
    assert_eq!(slave.block().await.map(|(at, _)| at), Some(now));
    // A connection that sends something else than offsets gets nothing.
    let mut scan = Slave::connect(&master).await;
    scan.0.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    assert_eq!(scan.block().await, None);
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_access_control_only_listed_addresses_copy_the_log() {
    for (rules, copies) in [
        ("globalWhiteRemoteAddresses:\n  - 127.0.0.1\n", true),
        ("globalWhiteRemoteAddresses:\n  - 10.9.8.7\n", false),
    ] {
        let folder = TemporaryFolder::new().unwrap();
        std::fs::create_dir(folder.path().join("conf")).unwrap();
        std::fs::write(folder.path().join("conf/plain_acl.yml"), rules).unwrap();
        let settings = ["aclEnable=true", "haSendHeartbeatInterval=20"];
        let master = Harness::start_in(folder, &settings).await;
        let mut slave = Slave::begin(&master, 0).await;
        assert_eq!(slave.block().await.is_some(), copies, "{rules}");
        master.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_synchronous_master_answers_when_the_fastest_slave_has_the_message() {
    for flush in ["ASYNC_FLUSH", "SYNC_FLUSH"] {
        let flush = format!("flushDiskType={flush}");
        let settings = ["brokerRole=SYNC_MASTER", "slaveTimeout=100", &flush];
        let master = Harness::start(&settings).await;
        let call = async |text: &str| master.call(send_request("T", &[], text)).await.code;
        master.create_topic_alone("T").await;
        assert_eq!(call("nobody").await, response::SLAVE_NOT_AVAILABLE);

        let mut slow = Slave::begin(&master, 0).await;
        until_async("a slave", async || {
            master.broker.slaves.connected().len() == 1
        })
        .await;
        assert_eq!(call("it says nothing").await, response::FLUSH_SLAVE_TIMEOUT);
        let hasty = send_request("T", &[("WAIT", "false")], "x");
        assert_eq!(master.call(hasty).await.code, response::FLUSH_SLAVE_TIMEOUT);
        // A slave that acknowledges data which it was not sent is disconnected.
        slow.acknowledge(1 << 40).await;
        while slow.block().await.is_some() {}

        let quick = Slave::begin(&master, 0).await;
        let copies = tokio::spawn(async move {
            let mut quick = quick;
            let mut end = 0;
            while let Some((at, bytes)) = quick.block().await {
                assert_eq!(at, end);
                end += bytes.len() as i64;
                quick.acknowledge(end).await;
            }
            end
        });
        until_async("the quick one", async || {
            let end = master.broker.store.log().max_offset().get();
            let slaves = master.broker.slaves.connected();
            slaves.iter().any(|(_, slave)| slave.acknowledged == end)
        })
        .await;
        // With a long time limit, so that a busy machine does not matter.
        let set = minimq_protocol::Command::request(request::UPDATE_BROKER_CONFIG)
            .with_body("slaveTimeout=20000");
        assert_eq!(master.call(set).await.code, 0);
        for _ in 0..20 {
            assert_eq!(call("one has it").await, response::SUCCESS);
        }
        let end = master.broker.store.log().max_offset().get();
        master.stop().await;
        assert_eq!(copies.await.unwrap(), end);
    }
}

/// Without its answer, the producer would send the stored message again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_that_stops_answers_the_sends_that_wait_for_a_slave() {
    for (what, expected) in [
        ("acknowledges", response::SUCCESS),
        ("is silent", response::FLUSH_SLAVE_TIMEOUT),
        ("leaves", response::FLUSH_SLAVE_TIMEOUT),
    ] {
        let master = Harness::start(&["brokerRole=SYNC_MASTER", "slaveTimeout=60000"]).await;
        master.create_topic_alone("T").await;
        let mut slave = Slave::begin(&master, 0).await;
        until_async("a slave", async || {
            master.broker.slaves.connected().len() == 1
        })
        .await;
        let before = master.broker.store.log().max_offset().get();
        let ((producer, _), addr) = (new_client(), master.addr.clone());
        let idle = TcpStream::connect(&addr).await.unwrap();
        let send = tokio::spawn(async move {
            let request = send_request("T", &[], "waits");
            producer.call(&addr, request, TIMEOUT).await
        });
        let mut got = 0;
        while got <= before {
            got += slave.block().await.unwrap().1.len() as i64;
        }
        let stop = tokio::spawn(master.stop());
        // The broker closes the connections on which nothing is in flight.
        idle.readable().await.unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
        match what {
            "acknowledges" => slave.acknowledge(got).await,
            "leaves" => slave.0.shutdown().await.unwrap(),
            _ => {}
        }
        let answer = send.await.unwrap().unwrap();
        assert_eq!(answer.code, expected, "the slave {what}");
        drop(slave);
        stop.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_that_is_far_behind_or_silent_does_not_count() {
    let settings = [
        "brokerRole=SYNC_MASTER",
        "slaveTimeout=50",
        "haSlaveFallbehindMax=5000",
        "haHousekeepingInterval=600000",
    ];
    let master = Harness::start(&settings).await;
    master.create_topic_alone("T").await;
    let mut slave = Slave::begin(&master, 0).await;
    until_async("a slave", async || {
        master.broker.slaves.connected().len() == 1
    })
    .await;
    let large = send_request("T", &[], &"x".repeat(6000));
    assert_eq!(master.call(large).await.code, response::SLAVE_NOT_AVAILABLE);
    // The new limit counts from the slave's next acknowledgement.
    let set = minimq_protocol::Command::request(request::UPDATE_BROKER_CONFIG)
        .with_body("haHousekeepingInterval=300");
    assert_eq!(master.call(set).await.code, 0);
    slave.acknowledge(0).await;
    until_async("the end of its silence", async || {
        master.broker.slaves.connected().is_empty()
    })
    .await;
    drop(slave);
    tokio::time::timeout(Duration::from_secs(20), master.stop())
        .await
        .unwrap();
}
