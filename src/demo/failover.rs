//! `minimq demo failover`: kills the master of three brokers while an application sends, and checks that no
//! acknowledged message is lost.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use minimq_client::{Client, Filter, Message};
use minimq_common::ready::announce;
use minimq_protocol::body::MASTER_ID;

use super::seen::{body, consumer_from_beginning, start_recording};
use super::{check, error_text};
use crate::ports::Ports;
use crate::roles::name_servers;

const TOPIC: &str = "DemoFailover";
/// How long the application sends before the kill, and again after the failover.
const SEND_DURATION: Duration = Duration::from_secs(2);
/// Limit for each wait. A failover normally takes under 2 s.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A broker in a process of its own; killed when dropped.
struct Member {
    process: Child,
    address: String,
}

impl Member {
    fn start(name_servers: &str, folder: &Path, id: usize) -> Result<Self, String> {
        let executable = std::env::current_exe().map_err(error_text)?;
        let settings = [
            format!("namesrvAddr={name_servers}"),
            format!("brokerId={id}"),
            format!(
                "storePathRootDir={}",
                folder.join(format!("broker-{id}")).display()
            ),
            "brokerName=broker-a".to_owned(),
            "enableControllerMode=true".to_owned(),
            "listenPort=0".to_owned(),
            "bindAddress=127.0.0.1".to_owned(),
            "brokerIP1=127.0.0.1".to_owned(),
            "mappedFileSizeCommitLog=16777216".to_owned(),
            "diskSpaceWarningLevelRatio=100".to_owned(),
            "logLevel=error".to_owned(),
        ];
        let mut command = Command::new(executable);
        command
            .arg("broker")
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        for setting in settings {
            command.args(["--set", &setting]);
        }
        let mut process = command.spawn().map_err(error_text)?;
        let mut lines = process.stdout.take().map(|out| BufReader::new(out).lines());
        // Read the broker's address from its startup line: "The broker[broker-a, 127.0.0.1:1234] boot success. …"
        let address = lines.as_mut().and_then(|lines| {
            lines.map_while(Result::ok).find_map(|line| {
                let (_, rest) = line.split_once("The broker[broker-a, ")?;
                Some(rest.split(']').next()?.to_owned())
            })
        });
        let Some(address) = address else {
            let _ = process.kill();
            return Err(format!("broker {id} does not start"));
        };
        Ok(Self { process, address })
    }

    fn kill(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
    }
}

#[derive(Default)]
struct Sent {
    acknowledged: BTreeSet<String>,
    failed: usize,
    next_number: usize,
}

/// Returns whether no acknowledged message is missing.
///
/// # Errors
/// If the cluster does not start, or no new master is elected.
pub(crate) async fn run() -> Result<bool, String> {
    let folder = tempfile::tempdir().map_err(error_text)?;
    let listen = (Ipv4Addr::LOCALHOST.into(), Ports::Free);
    let servers = name_servers::start(3, listen, folder.path(), &name_servers::Setup::default())
        .map_err(error_text)?;
    let addresses = servers.iter().map(|server| server.local_addr().to_string());
    let addresses = addresses.collect::<Vec<_>>().join(";");
    let brokers = (0..3).map(|id| Member::start(&addresses, folder.path(), id));
    let mut brokers = brokers.collect::<Result<Vec<_>, _>>()?;
    announce(format_args!(
        "Three name servers and three brokers run. They elect a master, which takes some seconds."
    ));

    let client = Client::connect(&addresses).await.map_err(error_text)?;
    let producer = client.producer("demo-failover");
    let producer = producer
        .timeout(Duration::from_secs(1))
        .build()
        .await
        .map_err(error_text)?;
    let mut sent = Sent::default();
    // Sends until `duration` has passed since the first acknowledgement. Returns the time until that acknowledgement.
    let send_for = async |sent: &mut Sent, duration: Duration| {
        let (started, mut first_ack) = (Instant::now(), None);
        while first_ack.is_none_or(|acked_at: Instant| acked_at.elapsed() < duration) {
            let body = sent.next_number.to_string();
            sent.next_number += 1;
            match producer.send(Message::new(TOPIC, body.clone())).await {
                Ok(_) => {
                    first_ack.get_or_insert_with(Instant::now);
                    sent.acknowledged.insert(body);
                }
                _ if started.elapsed() > TIMEOUT => {
                    return Err(format!("no master takes messages within {TIMEOUT:?}"));
                }
                _ => {
                    sent.failed += 1;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        }
        Ok(first_ack.map_or(Duration::ZERO, |acked_at| acked_at - started))
    };
    send_for(&mut sent, SEND_DURATION).await?;
    let cluster_info = client.admin().cluster_info().await.map_err(error_text)?;
    let master = cluster_info
        .broker_addr_table
        .get("broker-a")
        .and_then(|broker| broker.broker_addrs.get(&MASTER_ID));
    let master = master.ok_or("no broker is master")?;
    let victim = brokers.iter_mut().find(|broker| broker.address == *master);
    victim.ok_or("the master is an unknown broker")?.kill();
    announce(format_args!(
        "{} messages were acknowledged. The master at {master} is killed now.",
        sent.acknowledged.len()
    ));
    let failed_before = sent.failed;
    let outage = send_for(&mut sent, SEND_DURATION).await?;
    announce(format_args!(
        "Another broker is master: the application could not send for {:.1} s, and had {} errors.",
        outage.as_secs_f64(),
        sent.failed - failed_before
    ));

    let consumer = consumer_from_beginning(&client, "demo-failover", TOPIC, Filter::all());
    let (consumer, seen) = start_recording(consumer, body).await?;
    let started = Instant::now();
    let missing = loop {
        let found: BTreeSet<String> = seen.all().into_iter().collect();
        let missing = sent.acknowledged.difference(&found).count();
        if missing == 0 || started.elapsed() > TIMEOUT {
            break missing;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    _ = consumer.stop().await;
    producer.shutdown().await;
    client.shutdown().await;
    drop(brokers);
    for server in servers {
        server.stop(Duration::ZERO).await;
    }
    let all = sent.acknowledged.len();
    let verdict = check(missing == 0, || {
        format!("WRONG: {missing} of {all} acknowledged messages are lost.")
    });
    match &verdict {
        Ok(()) => announce(format_args!(
            "All {all} acknowledged messages are there: nothing is lost."
        )),
        Err(message) => announce(message),
    }
    Ok(verdict.is_ok())
}
