//! What masters and slaves report to operators, and what happens if the port for slaves is in use.

use minimq_common::monitoring::Monitored;
use minimq_protocol::Command;
use minimq_protocol::body::HaRuntimeInfo;
use minimq_protocol::code::{request, response};
use minimq_testkit::ports;
use minimq_testkit::wait::until_async;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::replication::{NameServer, SLAVE, end, has_all};
use super::support::{Harness, send_request};

async fn status(broker: &Harness) -> HaRuntimeInfo {
    let asked = Command::request(request::GET_BROKER_HA_STATUS);
    let answer = broker.call(asked).await;
    assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark());
    HaRuntimeInfo::from_json(&answer.body).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn master_and_slave_report_the_progress_of_the_copy() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server]).await;
    for _ in 0..20 {
        master.send("T", &[], &"x".repeat(9000)).await;
    }
    let slave = Harness::start(&[SLAVE[0], SLAVE[1], &name_server]).await;
    has_all(&slave, &master).await;
    let end = end(&master);
    until_async("the slave's word that it has all", async || {
        let slaves = status(&master).await.ha_connection_info;
        slaves.iter().any(|slave| slave.diff == 0)
    })
    .await;

    let told = status(&master).await;
    assert!(told.master);
    assert_eq!(
        (told.master_commit_log_max_offset, told.trouble),
        (end, None)
    );
    let [copy] = &told.ha_connection_info[..] else {
        panic!("{:?}", told.ha_connection_info)
    };
    assert_eq!(
        (copy.slave_ack_offset, copy.transfer_from_where),
        (end, end)
    );
    assert_eq!((told.in_sync_slave_nums, copy.in_sync), (1, true));

    // The slave sets this timestamp only after it has sent its offset, so the master may have the offset earlier.
    until_async("the time of that word", async || {
        let copy = status(&slave).await.ha_client_runtime_info;
        copy.last_write_timestamp > 0
    })
    .await;
    let told = status(&slave).await;
    let copy = &told.ha_client_runtime_info;
    assert_eq!((told.master, told.trouble), (false, None));
    assert_eq!(
        copy.master_addr.as_ref(),
        Some(&master.broker.identity.ha_address)
    );
    assert_eq!((copy.max_offset, copy.master_flush_offset), (end, end));
    assert!(copy.last_read_timestamp > 0 && copy.last_write_timestamp > 0);

    let address = master.broker.identity.ha_address.clone();
    master.stop().await;
    until_async("the reason why nothing is copied", async || {
        let trouble = status(&slave).await.trouble;
        trouble.is_some_and(|trouble| trouble.contains(&address))
    })
    .await;
    slave.stop().await;
}

/// Relays connections to a master's port for slaves, and passes on only as many bytes of the master in all as `allowed`
/// says.
async fn relay(listener: TcpListener, master: String, mut allowed: watch::Receiver<usize>) {
    let (mut passed, mut buffer) = (0, [0; 4096]);
    loop {
        let (mut slave, _) = listener.accept().await.unwrap();
        let Ok(mut master) = TcpStream::connect(&master).await else {
            continue;
        };
        let ((mut from_slave, mut to_slave), (mut from_master, mut to_master)) =
            (slave.split(), master.split());
        let down = async {
            while allowed.wait_for(|allowed| *allowed > passed).await.is_ok() {
                let Ok(read @ 1..) = from_master.read(&mut buffer).await else {
                    return;
                };
                passed += read;
                let _ = to_slave.write_all(&buffer[..read]).await;
            }
        };
        tokio::select! {
            () = down => {}
            _ = tokio::io::copy(&mut from_slave, &mut to_master) => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_that_is_behind_its_living_master_is_not_ready() {
    let (_server, name_server) = NameServer::default().start();
    let master = Harness::start(&[&name_server, "mappedFileSizeCommitLog=8388608"]).await;
    let body = "x".repeat(2 << 20);
    master.send("T", &[], &body).await;
    let (allow, allowed) = watch::channel(1 << 20);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let through_relay = format!("haMasterAddress={}", listener.local_addr().unwrap());
    let target = master.broker.identity.ha_address.clone();
    let relay = tokio::spawn(relay(listener, target, allowed));
    let slave = Harness::start(&[
        SLAVE[0],
        SLAVE[1],
        &name_server,
        &through_relay,
        "mappedFileSizeCommitLog=8388608",
        "haMaxTimeSlaveNotCatchup=100",
    ])
    .await;
    let readiness = || Monitored::ready(&*slave.broker);
    let says = async |words: &str| {
        let is_said = async || readiness().is_err_and(|why| why.contains(words));
        until_async(words, is_said).await;
    };
    says("has yet to copy").await;
    let refusal = slave.call(Command::request(request::BEGIN_BACKUP)).await;
    assert!(refusal.remark().contains("is behind"), "{refusal:?}");
    allow.send_replace(3 << 20);
    until_async("it has caught up", async || readiness().is_ok()).await;

    // It falls behind on the same connection.
    master.send("T", &[], &body).await;
    says("has not reached the end of the log").await;

    // A slave that cannot reach its master counts as ready. Otherwise a master that is started only once its slave is
    // ready would never start.
    relay.abort();
    until_async("it waits for its master", async || readiness().is_ok()).await;
    assert!(Monitored::trouble(&*slave.broker).is_some());
    slave.stop().await;
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_tells_what_a_slave_lacks() {
    let master = Harness::start(&["haSlaveFallbehindMax=5000"]).await;
    master.send("T", &[], &"x".repeat(6000)).await;
    let mut silent = TcpStream::connect(&master.broker.identity.ha_address)
        .await
        .unwrap();
    // It poses as a slave with an empty log, and acknowledges nothing.
    silent.write_i64(0).await.unwrap();
    until_async("the slave", async || {
        !status(&master).await.ha_connection_info.is_empty()
    })
    .await;
    let told = status(&master).await;
    let slave = &told.ha_connection_info[0];
    assert_eq!(slave.addr, silent.local_addr().unwrap().to_string());
    assert_eq!((slave.slave_ack_offset, slave.diff), (0, end(&master)));
    assert_eq!((told.in_sync_slave_nums, slave.in_sync), (0, false));
    master.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_whose_port_for_slaves_is_taken_serves_clients_and_reports_it() {
    for (role, code) in [
        ("ASYNC_MASTER", response::SUCCESS),
        ("SYNC_MASTER", response::SLAVE_NOT_AVAILABLE),
    ] {
        // The port for slaves is always `listenPort` + 1.
        let port = ports::for_broker();
        let _other = TcpListener::bind(("127.0.0.1", port + 1)).await.unwrap();
        let (role, listen) = (format!("brokerRole={role}"), format!("listenPort={port}"));
        let broker = Harness::start(&[&role, &listen]).await;
        assert_eq!(broker.call(send_request("T", &[], "x")).await.code, code);
        // A refusal does not wait until the message is in its queue.
        until_async("the message", async || {
            broker.messages("T", 0).await.len() == 1
        })
        .await;
        let trouble = status(&broker).await.trouble.unwrap();
        assert!(trouble.contains(&format!("port {}", port + 1)), "{trouble}");
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_on_neighbouring_ports_start_in_any_order() {
    // A broker also listens at `listenPort` - 2 (VIP) and + 1 (slaves). So the upper broker needs the lower one's port
    // for slaves, and gets it.
    let port = ports::free(5) + 2;
    let (lower, upper) = (
        format!("listenPort={port}"),
        format!("listenPort={}", port + 1),
    );
    for order in [[&lower, &upper], [&upper, &lower]] {
        let first = Harness::start(&[order[0]]).await;
        let second = Harness::start(&[order[1]]).await;
        for broker in [&first, &second] {
            broker.send("T", &[], "x").await;
            let trouble = status(broker).await.trouble;
            let is_lower = broker.addr.ends_with(&format!(":{port}"));
            assert_eq!(trouble.is_some(), is_lower, "{}: {trouble:?}", broker.addr);
        }
        first.stop().await;
        second.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_keeps_the_port_that_its_slave_uses() {
    let port = ports::free(5) + 2;
    let master = Harness::start(&[&format!("listenPort={port}")]).await;
    master.send("T", &[], "x").await;
    let address = master.broker.identity.ha_address.clone();
    let mut slave = TcpStream::connect(&address).await.unwrap();
    slave.write_i64(0).await.unwrap();
    until_async("the slave", async || {
        !status(&master).await.ha_connection_info.is_empty()
    })
    .await;
    let upper = format!("listenPort={}", port + 1);
    let other = tokio::spawn(async move { Harness::start(&[&upper]).await.stop().await });
    assert!(other.await.is_err(), "it took the port of the slaves");
    assert_eq!(status(&master).await.trouble, None);
    TcpStream::connect(&address).await.unwrap();
    master.stop().await;
}
