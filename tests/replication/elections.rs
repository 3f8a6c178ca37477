//! Three brokers elect their master by three name servers, while producers go on: one master is killed, the next one stops, and
//! at last no name server is left.

use std::path::Path;
use std::time::{Duration, Instant};

use minimq_client::{Client, Message, SendStatus};
use minimq_namesrv::Running;
use minimq_testkit::Program;
use minimq_testkit::ports;
use minimq_testkit::{Keys, name_server};

use super::load::{Heard, Load, QUEUES, check};
use super::{WAIT, log};
use crate::broker_process::start_broker;

/// Name servers that agree, and their addresses.
pub(crate) fn name_servers(folder: &Path) -> (Vec<Running>, String) {
    let first = ports::free(3);
    let addresses = [0, 1, 2].map(|id| format!("127.0.0.1:{}", first + id));
    let start = |id: usize| {
        let folder = folder.join(format!("n{id}"));
        name_server(&Keys::electing_name_server(&folder, id, &addresses))
    };
    ([0, 1, 2].map(start).into(), addresses.join(";"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_master_is_replaced_and_nothing_acknowledged_is_lost() {
    let folder = tempfile::tempdir().unwrap();
    let (servers, addresses) = name_servers(folder.path());
    let store = |id: usize| folder.path().join(format!("b{id}"));
    let start = |id: usize| {
        let settings = [
            "brokerRole=SYNC_MASTER",
            "enableControllerMode=true",
            &format!("brokerId={id}"),
            &format!("namesrvAddr={addresses}"),
        ];
        start_broker(&store(id), &settings)
    };
    let mut brokers = [0, 1, 2].map(|id| Some(start(id)));
    let client = Client::connect(&addresses).await.unwrap();
    let in_sync = async |wanted: usize| {
        let admin = client.admin();
        let any = addresses.split(';').next().unwrap();
        // The leader may change meanwhile.
        let count = async || {
            let leader = admin.leading_name_server(any).await.ok()??;
            let sets = admin.in_sync_sets(&leader, &["b0".to_owned()]).await.ok()?;
            Some(sets.replicas_info_table.get("b0")?.in_sync_replicas.len())
        };
        let what = format!("{wanted} brokers are in sync");
        WAIT.until_async(&what, async || count().await == Some(wanted))
            .await;
    };
    in_sync(3).await;
    let producer = client.producer("P").new_topic_queues(QUEUES);
    let producer = producer.build().await.unwrap();
    let load = Load::start(&producer);
    // Which broker answers, once so many more messages are copied.
    let master = || {
        let copied = || load.sent.lock().copied.len();
        let before = copied();
        WAIT.until("new messages on slaves", || copied() > before + 300);
        load.sent.lock().copied.last().unwrap().id.host.to_string()
    };
    let place = |brokers: &[Option<Program>; 3], address: &str| {
        let is_it =
            |broker: &Option<Program>| broker.as_ref().is_some_and(|b| b.address == address);
        brokers.iter().position(is_it).unwrap()
    };

    let first = master();
    let killed = place(&brokers, &first);
    // Slaves copy this message at once, but its new topic only with the next tables.
    let delayed = Message::new("Later", "delayed").delay_level(2);
    let delayed = producer.send(delayed).await.unwrap();
    assert_eq!(delayed.status, SendStatus::Stored);
    brokers[killed].take().unwrap().kill();
    let begun = Instant::now();
    let second = master();
    assert_ne!(first, second);
    println!("messages are taken {:?} after a kill", begun.elapsed());
    let later = Heard::start(&client, "later", "Later").await;
    later.until(&["delayed"]);
    later.end().await;

    brokers[killed] = Some(start(killed));
    let stopped = place(&brokers, &second);
    // The one that comes back may take over when it has all.
    in_sync(3).await;
    let begun = Instant::now();
    brokers[stopped].take().unwrap().stop();
    let third = master();
    assert_ne!(second, third);
    println!("messages are taken {:?} after a stop", begun.elapsed());

    // The one that is left in sync answers, so the master goes on.
    in_sync(2).await;
    for server in servers {
        server.stop(Duration::ZERO).await;
    }
    tokio::time::sleep(Duration::from_secs(7)).await;
    assert_eq!(master(), third);

    let sent = load.end().await;
    let left: Vec<usize> = (0..3).filter(|id| brokers[*id].is_some()).collect();
    WAIT.until("the same log on both", || {
        log(&store(left[0])) == log(&store(left[1]))
    });
    let master = brokers[place(&brokers, &third)].as_ref().unwrap();
    check(master, sent.copied.iter());
    println!(
        "{} messages copied, {} not, {} failures",
        sent.copied.len(),
        sent.alone.len(),
        sent.failures.len()
    );
    client.shutdown().await;
}
