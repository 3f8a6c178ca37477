//! Clusters with replicas, elections and metrics, and their administration, as they could be used with 54bf718.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use minimq::Cluster;
use minimq_client::admin::{ElectedMaster, MessageTrack, TrackState};
use minimq_client::{Client, Message, SendReceipt, SendStatus};
use minimq_protocol::body::{BrokerReplicasInfo, HaRuntimeInfo, ReplicasInfo, TopicConfig};

type Outcome = Result<(), Box<dyn std::error::Error>>;

/// Asks until there is an answer.
async fn eventually<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(answer) = ask().await {
            return answer;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "{what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slave_takes_the_place_of_its_master() -> Outcome {
    let cluster = Cluster::builder().replicas(2).filter_servers(0);
    let cluster = cluster.start().await?;
    let (master, slave): (&str, &str) = (&cluster.brokers()[0], &cluster.slaves()[0]);
    let client = Client::connect(cluster.name_server()).await?;
    let admin = client.admin();
    let producer = client.producer("sellers").build().await?;
    let receipt: SendReceipt = eventually("the slave confirms a message", async || {
        let receipt = producer.send(Message::new("Orders", "hello")).await.ok()?;
        (receipt.status == SendStatus::Stored).then_some(receipt)
    })
    .await;

    let state: HaRuntimeInfo = eventually("the slave is in sync", async || {
        let state = admin.replication(master).await.ok()?;
        (state.in_sync_slave_nums == 1).then_some(state)
    })
    .await;
    assert!(state.master && state.master_commit_log_max_offset > 0);
    assert_eq!(state.ha_connection_info.len(), 1);
    let copy = admin.replication(slave).await?;
    assert!(!copy.master && copy.ha_client_runtime_info.max_offset > 0);

    let ElectedMaster {
        broker_role,
        log_end,
        old_master,
        handed_over,
    } = admin.elect_master(slave, false).await?;
    assert_eq!(broker_role, "SYNC_MASTER");
    assert_eq!((old_master.as_deref(), handed_over), (Some(master), true));
    assert!(log_end >= state.master_commit_log_max_offset);
    // The master before restarts as a slave.
    let message = eventually("the message is found", async || {
        admin.message_by_offset_id(&receipt.offset_id).await.ok()
    })
    .await;
    assert_eq!(message.body().as_ref(), b"hello".as_slice());
    client.shutdown().await;
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn name_servers_elect_the_master_that_is_asked_for() -> Outcome {
    let cluster = Cluster::builder().name_servers(3).replicas(3);
    let cluster = cluster.filter_servers(0).start().await?;
    assert_eq!((cluster.brokers().len(), cluster.slaves().len()), (1, 2));
    let client = Client::connect(cluster.name_server()).await?;
    let admin = client.admin();
    let name_servers: Vec<String> = admin.name_servers();
    assert_eq!(name_servers.len(), 3);
    let leader = async || admin.leading_name_server(&name_servers[0]).await.ok()?;
    let agreed = async || -> Option<ReplicasInfo> {
        let (leader, names) = (leader().await?, ["broker-a".to_owned()]);
        let mut sets: BrokerReplicasInfo = admin.in_sync_sets(&leader, &names).await.ok()?;
        sets.replicas_info_table.remove("broker-a")
    };

    let before = eventually("all three are in sync", async || {
        agreed().await.filter(|set| set.in_sync_replicas.len() == 3)
    })
    .await;
    assert!(before.not_in_sync_replicas.is_empty());
    let mut members = before.in_sync_replicas.iter();
    let next = members.find(|member| Some(member.broker_id) != before.master_broker_id);
    let next = next.ok_or("there is no slave")?;
    assert_eq!(next.broker_name, "broker-a");
    eventually("the leader takes the request", async || {
        let leader = leader().await?;
        let asked = admin.elect_member(&leader, "broker-a", Some(next.broker_id), false);
        asked.await.ok()
    })
    .await;
    let after = eventually("the slave is master", async || {
        let set = agreed().await?;
        (set.master_broker_id == Some(next.broker_id)).then_some(set)
    })
    .await;
    assert!(after.master_epoch > before.master_epoch);
    assert_eq!(after.master_address.as_ref(), Some(&next.broker_address));
    client.shutdown().await;
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_tracked_counted_and_delivered_again() -> Outcome {
    let cluster = Cluster::builder().set("metricsExporterType", "PROM");
    let cluster = cluster.filter_servers(0).start().await?;
    let client = Client::connect(cluster.name_server()).await?;
    let admin = client.admin();
    let topic = TopicConfig::new("Orders");
    admin.create_topic(&cluster.brokers()[0], &topic).await?;
    let producer = client.producer("sellers").build().await?;
    let receipt = producer.send_batched(Message::new("Orders", "hello"));
    let receipt = receipt.await?;
    let message = eventually("the message is found", async || {
        admin.message_by_offset_id(&receipt.offset_id).await.ok()
    })
    .await;
    admin.deliver_again("billing", &message).await?;
    eventually("the group is known and has no member", async || {
        let MessageTrack { group, state, .. } = admin.message_track(&message, "billing").await;
        (group == "billing" && matches!(state, TrackState::NotOnline)).then_some(())
    })
    .await;

    // Of the name server, then of the broker.
    let addresses: &[String] = cluster.metrics();
    assert_eq!(addresses.len(), 2);
    eventually("the broker counts messages", async || {
        let mut socket = TcpStream::connect(&addresses[1]).ok()?;
        let request = "GET /metrics HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n";
        socket.write_all(request.as_bytes()).ok()?;
        let mut page = String::new();
        socket.read_to_string(&mut page).ok()?;
        page.contains("rocketmq_messages_in_total{").then_some(())
    })
    .await;
    client.shutdown().await;
    cluster.stop().await;
    Ok(())
}
