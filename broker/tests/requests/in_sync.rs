//! What a synchronous master promises when mini-MQ slaves are in sync. The slave here is a socket that speaks their
//! protocol, and acknowledges when the test wants it to.

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_testkit::wait::until_async;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::replication::{GREETING_LEN, NameServer, SLAVE, end, has_all};
use super::support::{Harness, TIMEOUT, send_request};

// The kinds of frames. `broker/src/ha/frame.rs` describes the protocol.
const JOIN: u32 = 1;
const MASTER_LOG: u32 = 2;
const START_AT: u32 = 3;
const DATA: u32 = 4;
const ACK: u32 = 5;

/// The bytes of a frame's header after its offset: two more numbers and two checksums.
const REST_OF_HEADER_LEN: usize = 24;

/// A frame with its checksums.
fn frame(kind: u32, offset: i64, payload: &[u8]) -> Vec<u8> {
    frame_with(kind, [offset, 0, 0], payload)
}

fn frame_with(kind: u32, fields: [i64; 3], payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    frame.extend((payload.len() as u32).to_be_bytes());
    frame.extend(kind.to_be_bytes());
    frame.extend(fields.map(i64::to_be_bytes).concat());
    frame.extend(crc32fast::hash(payload).to_be_bytes());
    frame.extend(crc32fast::hash(&frame).to_be_bytes());
    frame.extend(payload);
    frame
}

/// A slave that has everything it was sent, and says so only when it is told to.
pub(crate) struct Slave {
    stream: TcpStream,
    end: i64,
}

impl Slave {
    pub(crate) async fn join(master: &Harness, broker_id: i64) -> Self {
        let address = &master.broker.identity.ha_address;
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&(-1_i64).to_be_bytes()).await.unwrap();
        stream.read_exact(&mut [0; GREETING_LEN]).await.unwrap();
        // The store id, the broker id, the newest epoch, the broker name, an empty account, and the signature.
        let mut join = Vec::new();
        join.extend(7_u128.to_be_bytes());
        join.extend(broker_id.to_be_bytes());
        join.extend(0_i64.to_be_bytes());
        join.extend(b"\0\x02b0\0\0");
        join.extend([0; 32]);
        let log_file_size = master.broker.store.log().file_size();
        let join = frame_with(JOIN, [0, 0, log_file_size], &join);
        stream.write_all(&join).await.unwrap();
        let mut slave = Self { stream, end: 0 };
        assert_eq!(slave.frame().await.0, MASTER_LOG, "epochs");
        let want = frame(START_AT, 0, b"");
        slave.stream.write_all(&want).await.unwrap();
        slave
    }

    /// Reads a frame, and returns its kind, its offset and the length of its payload.
    async fn frame(&mut self) -> (u32, i64, i64) {
        tokio::time::timeout(TIMEOUT, async {
            let len = self.stream.read_u32().await.unwrap();
            let kind = self.stream.read_u32().await.unwrap();
            let offset = self.stream.read_i64().await.unwrap();
            let mut rest = vec![0; REST_OF_HEADER_LEN + len as usize];
            self.stream.read_exact(&mut rest).await.unwrap();
            (kind, offset, len.into())
        })
        .await
        .unwrap()
    }

    /// Takes the log up to `end`.
    pub(crate) async fn receive(&mut self, end: i64) {
        while self.end < end {
            let (kind, offset, len) = self.frame().await;
            assert_eq!((kind, offset), (DATA, self.end));
            self.end += len;
        }
    }

    pub(crate) async fn acknowledge(&mut self) {
        let ack = frame(ACK, self.end, b"");
        self.stream.write_all(&ack).await.unwrap();
    }
}

/// Waits until exactly `count` slaves are in sync.
pub(crate) async fn in_sync(master: &Harness, count: usize) {
    until_async(&format!("{count} in sync"), async || {
        let slaves = master.broker.slaves.connected();
        slaves.iter().filter(|(_, slave)| slave.in_sync).count() == count
    })
    .await;
}

/// After a second without a greeting, a slave requests the log as from a RocketMQ master. If it were served that way,
/// it would never be in sync. The greeting makes it connect again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_that_was_slow_still_greets_a_slave_of_its_own_kind() {
    let master = Harness::start(&[]).await;
    let address = &master.broker.identity.ha_address;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let offsets = [-1, 0].map(i64::to_be_bytes).concat();
    stream.write_all(&offsets).await.unwrap();
    let mut answer = [0; 8];
    stream.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"MINIMQHA");
    drop(stream);
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_acknowledged_and_shown_when_all_slaves_in_sync_have_it() {
    let settings = [
        "brokerRole=SYNC_MASTER",
        "slaveTimeout=20000",
        "haMaxTimeSlaveNotCatchup=600000",
    ];
    let master = Harness::start(&settings).await;
    master.create_topic_alone("T").await;
    let alone = master.call(send_request("T", &[], "alone")).await;
    assert_eq!(alone.code, response::SLAVE_NOT_AVAILABLE);
    let mut slaves = [Slave::join(&master, 1).await, Slave::join(&master, 2).await];
    for slave in &mut slaves {
        slave.receive(end(&master)).await;
        slave.acknowledge().await;
    }
    in_sync(&master, 2).await;
    let before = end(&master);
    let (client, address) = (master.client.clone(), master.addr.clone());
    let sending = tokio::spawn(async move {
        let send = send_request("T", &[], "copied");
        client.call(&address, send, TIMEOUT).await.unwrap().code
    });
    until_async("the message", async || end(&master) > before).await;
    let whole = end(&master);
    for slave in &mut slaves {
        assert_eq!(master.messages("T", 0).await.len(), 1, "one lacks it");
        assert!(!sending.is_finished(), "one lacks it");
        slave.receive(whole).await;
        slave.acknowledge().await;
    }
    assert_eq!(sending.await.unwrap(), response::SUCCESS);
    until_async("the message", async || {
        master.messages("T", 0).await.len() == 2
    })
    .await;

    // One slave stops acknowledging. Sends and consumers wait for it no longer than is configured.
    let [mut quick, silent] = slaves;
    let copying = tokio::spawn(async move {
        loop {
            let (_, _, len) = quick.frame().await;
            quick.end += len;
            quick.acknowledge().await;
        }
    });
    // The limit is lowered when the send waits. Before that, both slaves might count as late.
    let lower = async {
        until_async("the last message", async || end(&master) > whole).await;
        let set = Command::request(request::UPDATE_BROKER_CONFIG)
            .with_body("haMaxTimeSlaveNotCatchup=500");
        assert_eq!(master.call(set).await.code, 0);
    };
    let send = master.call(send_request("T", &[], "one is enough"));
    let (last, ()) = tokio::join!(send, lower);
    assert_eq!(last.code, response::SUCCESS);
    in_sync(&master, 1).await;
    drop(silent);
    copying.abort();
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_does_not_show_what_slaves_in_sync_lack() {
    let settings = [
        "brokerRole=SYNC_MASTER",
        "slaveTimeout=100",
        "haMaxTimeSlaveNotCatchup=600000",
    ];
    let mut master = Harness::start(&settings).await;
    master.create_topic_alone("T").await;
    let join = async |master: &Harness| {
        let mut slave = Slave::join(master, 1).await;
        slave.receive(end(master)).await;
        slave.acknowledge().await;
        in_sync(master, 1).await;
        slave
    };
    let mut slave = join(&master).await;
    let call = async |master: &Harness| master.call(send_request("T", &[], "x")).await.code;
    assert_eq!(call(&master).await, response::FLUSH_SLAVE_TIMEOUT);
    slave.receive(end(&master)).await;
    slave.acknowledge().await;
    let shown = async |master: &Harness| master.messages("T", 0).await.len();
    until_async("the first message", async || shown(&master).await == 1).await;
    assert_eq!(call(&master).await, response::FLUSH_SLAVE_TIMEOUT);
    for _ in 0..2 {
        master = master.restart().await;
        assert_eq!(shown(&master).await, 1);
        assert_eq!(
            master.pull("T", 1, ("TAG", "*")).await.code,
            response::PULL_NOT_FOUND
        );
    }
    let _slave = join(&master).await;
    until_async("the second message", async || shown(&master).await == 2).await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_too_few_in_sync_a_message_is_refused_before_it_is_stored() {
    let (_server, name_server) = NameServer::default().start();
    let settings = [
        "brokerRole=SYNC_MASTER",
        "minInSyncReplicas=2",
        "slaveTimeout=20000",
        "haMaxTimeSlaveNotCatchup=600000",
        &name_server,
    ];
    let master = Harness::start(&settings).await;
    assert_eq!(
        master.try_create_topic("T", 1).await,
        response::SERVICE_NOT_AVAILABLE
    );
    let call = async |text: &str| master.call(send_request("T", &[], text)).await;
    let refused = async || {
        let before = end(&master);
        let answer = call("refused").await;
        let is_refused = answer.code == response::SERVICE_NOT_AVAILABLE;
        if is_refused {
            let remark = answer.remark();
            assert!(remark.contains("minInSyncReplicas"), "{remark}");
            assert_eq!(end(&master), before, "it was stored");
        }
        is_refused
    };
    assert!(refused().await, "it is alone");
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    in_sync(&master, 1).await;
    for count in 1..20 {
        assert_eq!(call("copied").await.code, response::SUCCESS);
        assert_eq!(end(&slave), end(&master), "it was acknowledged too soon");
        until_async("the message on both", async || {
            let (here, there) = (
                master.messages("T", 0).await.len(),
                slave.messages("T", 0).await.len(),
            );
            (here, there) == (count, count)
        })
        .await;
    }
    // No send has to succeed from here on, so a busy machine may make the slave late.
    let set =
        Command::request(request::UPDATE_BROKER_CONFIG).with_body("haMaxTimeSlaveNotCatchup=1000");
    assert_eq!(master.call(set).await.code, 0);
    // After a restart it is in sync again.
    let slave = slave.restart().await;
    in_sync(&master, 1).await;
    call("after").await;
    has_all(&slave, &master).await;
    slave.stop().await;
    // Until the master notices that the slave is gone, a send is stored, and waits for this timeout.
    let set = Command::request(request::UPDATE_BROKER_CONFIG).with_body("slaveTimeout=100");
    assert_eq!(master.call(set).await.code, 0);
    until_async("the refusal", refused).await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_frame_ends_the_connection() {
    let master = Harness::start(&[]).await;
    let mut slave = Slave::join(&master, 1).await;
    slave.acknowledge().await;
    in_sync(&master, 1).await;
    let mut ack = frame(ACK, 0, b"");
    let low_byte_of_offset = 15;
    ack[low_byte_of_offset] ^= 1;
    slave.stream.write_all(&ack).await.unwrap();
    until_async("the end of the connection", async || {
        master.broker.slaves.connected().is_empty()
    })
    .await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_asynchronous_master_needs_its_minimum_in_sync_too() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[
        "brokerRole=ASYNC_MASTER",
        "minInSyncReplicas=2",
        &name_server,
    ])
    .await;
    let send = || master.call(send_request("T", &[], "x"));
    let answer = send().await;
    assert_eq!(answer.code, response::SERVICE_NOT_AVAILABLE);
    assert!(
        answer.remark().contains("minInSyncReplicas"),
        "{}",
        answer.remark()
    );
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    until_async("a message is taken", async || send().await.code == 0).await;
    slave.stop().await;
    master.stop().await;
}
