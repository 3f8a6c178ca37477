//! `never_sent` and `is_retryable` stay true to the facts, whenever a server goes away during a call.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use minimq_client::{Client, Error, ErrorKind, Message, Producer, Result, TransactionState};
use minimq_protocol::Command;
use minimq_protocol::body::{
    BrokerData, ClusterInfo, DeployedFilters, SubscriptionGroupConfig, TopicConfig,
};
use minimq_protocol::code::traits::Trait;
use minimq_protocol::code::{request, response};
use minimq_protocol::message::timer::RecallHandle;

use crate::support::fake::{Fake, LastRequest, Reply};
use crate::support::proxy::Fault;
use crate::support::scene::{LONG, SHORT, Scene, queue};
use crate::support::{Cluster, WAIT, ends};

const MASTER_ID: i64 = 0;
const SLAVE_ID: i64 = 1;
const TIMEOUT: Duration = Duration::from_millis(400);
pub(crate) const SETS: [&str; 2] = ["broker-a", "broker-b"];

/// Two servers. Each is a name server and a master of the cluster `C`.
struct Pair {
    servers: [Fake; 2],
    client: Client,
    producer: Producer,
}

fn answer_with_body(server: &Fake, code: i32, body: Vec<u8>) {
    server.script(code, move |_| {
        let body = body.clone();
        Reply::With(Box::new(|answer| answer.with_body(body)))
    });
}

/// The answer of a name server whose sets have these servers as their members with this id.
fn cluster_info(servers: &[Fake], broker_id: i64) -> Vec<u8> {
    let mut info = ClusterInfo::default();
    for (name, server) in SETS.into_iter().zip(servers) {
        let set = BrokerData {
            broker_name: name.to_owned(),
            broker_addrs: BTreeMap::from([(broker_id, server.addr.to_string())]),
            cluster: None,
        };
        info.broker_addr_table.insert(name.to_owned(), set);
        let names = info.cluster_addr_table.entry("C".to_owned()).or_default();
        names.push(name.to_owned());
    }
    info.to_wire()
}

impl Pair {
    async fn start() -> Self {
        let servers = SETS.map(Fake::start_on_own_host);
        let [first, second] = &servers;
        first.beside(second);
        second.beside(first);
        for server in &servers {
            for (code, body) in [
                (
                    request::GET_BROKER_CLUSTER_INFO,
                    cluster_info(&servers, MASTER_ID),
                ),
                (
                    request::GET_BROKER_CONFIG,
                    b"timerWheelEnable=true".to_vec(),
                ),
                (
                    request::GET_DEPLOYED_FILTERS,
                    DeployedFilters::default().to_wire(),
                ),
            ] {
                answer_with_body(server, code, body);
            }
            server.script(request::RECALL_MESSAGE, |_| {
                Reply::With(Box::new(|answer| answer.with_ext("msgId", "ID")))
            });
        }
        let builder = Client::builder().name_servers(format!("{};{}", first.addr, second.addr));
        let client = builder.build().await.unwrap();
        let producer = client
            .producer("P")
            .timeout(TIMEOUT)
            .batching(minimq_client::Batching::default())
            .transaction_checker(|_| async { TransactionState::Commit });
        Self {
            producer: producer.build().await.unwrap(),
            servers,
            client,
        }
    }

    fn has_received_a_change(&self) -> bool {
        let is_change = |command: Command| match command.code {
            request::SEND_MESSAGE_V2 | request::SEND_BATCH_MESSAGE => true,
            // With another name, it only checks the account's rights.
            request::DELETE_TOPIC_IN_NAMESRV => command.ext.get("topic") == Some("T"),
            code => Trait::Changes.applies_to(code),
        };
        self.servers
            .iter()
            .flat_map(Fake::all_requests)
            .any(is_change)
    }
}

fn message() -> Message {
    Message::new("T", "body")
}

pub(crate) fn recall_handle() -> String {
    let handle = RecallHandle {
        topic: "T",
        broker_name: SETS[0],
        due_ms: 1,
        id: "ID",
    };
    handle.encode()
}

/// Runs `call` while both servers are away, and then while either goes away before it, at its first request, its
/// second, and so on.
async fn check_each_step<T>(call: impl AsyncFn(&Pair) -> Result<T>) {
    let pair = Pair::start().await;
    for server in &pair.servers {
        server.go_away().await;
    }
    let error = call(&pair).await.err().expect("no server is there");
    assert!(error.never_sent() && error.is_retryable(), "{error}");

    let call = &call;
    let cases = [LastRequest::Answered, LastRequest::Unanswered].map(|last| [(0, last), (1, last)]);
    let check = |(victim, last): (usize, LastRequest)| async move {
        for step in 0.. {
            let pair = Pair::start().await;
            let server = &pair.servers[victim];
            match step {
                0 => server.go_away().await,
                _ => server.go_away_at(step, last),
            }
            if let Err(error) = ends(call(&pair)).await {
                let case = format!("server {victim}, request {step} {last:?}: {error}");
                assert!(error.is_retryable(), "not retryable: {case}");
                assert!(
                    !(error.never_sent() && pair.has_received_a_change()),
                    "it was sent: {case}"
                );
            }
            if server.all_requests().len() < step {
                break;
            }
        }
    };
    stream::iter(cases.concat())
        .for_each_concurrent(None, check)
        .await;
}

macro_rules! at_each_step {
    ($($name:ident: |$pair:ident| $call:expr;)*) => {$(
        #[tokio::test]
        async fn $name() {
            check_each_step(async |$pair: &Pair| $call.await).await;
        }
    )*};
}

at_each_step! {
    send: |pair| pair.producer.send(message());
    send_timed: |pair| pair.producer.send(message().deliver_after(LONG));
    send_to: |pair| pair.producer.send_to(&queue(0), message());
    send_in_group: |pair| pair.producer.send_in_group("key", message());
    send_oneway: |pair| pair.producer.send_oneway(message());
    send_batch: |pair| pair.producer.send_batch(vec![message(), message()]);
    send_batched: |pair| pair.producer.send_batched(message());
    send_keyed_batched: |pair| pair.producer.send_keyed_batched("key", message());
    begin: |pair| pair.producer.begin(message());
    request_a_reply: |pair| pair.producer.request(message(), TIMEOUT);
    recall: |pair| pair.producer.recall(&recall_handle());
    put_kv: |pair| pair.client.admin().put_kv("space", "key", "value");
    create_topic_in_cluster: |pair| pair.client.admin().create_topic_in_cluster("C", &TopicConfig::new("T"));
    create_group_in_cluster:
        |pair| pair.client.admin().create_group_in_cluster("C", &SubscriptionGroupConfig::new("G"));
    delete_topic: |pair| pair.client.admin().delete_topic("T", "C");
    reset_offsets: |pair| pair.client.admin().reset_offsets("T", "G", -1, true);
    reset_offsets_offline: |pair| pair.client.admin().reset_offsets_offline("T", "G", -1, true);
    clone_offsets: |pair| pair.client.admin().clone_offsets("G", "H", None, true);
    deploy_filter: |pair| pair.client.admin().deploy_filter("filter", "module");
    move_to_dead_letters: |pair| pair.client.admin().move_to_dead_letters("G", &queue(0), 0);
}

#[tokio::test]
async fn send_in_transaction() {
    check_each_step(async |pair: &Pair| {
        let has_run = Cell::new(false);
        let local = async |_| {
            has_run.set(true);
            TransactionState::Commit
        };
        match pair.producer.send_in_transaction(message(), local).await {
            Err(error) if has_run.get() => {
                assert!(!error.is_retryable() && !error.never_sent(), "{error}");
                Ok(())
            }
            sent => sent.map(drop),
        }
    })
    .await;
}

#[tokio::test]
async fn create_topic() {
    check_each_step(async |pair: &Pair| {
        let is_created = Arc::new(AtomicBool::new(false));
        for server in &pair.servers {
            let created = is_created.clone();
            server.script(request::UPDATE_AND_CREATE_TOPIC, move |_| {
                created.store(true, Relaxed);
                Reply::Usual
            });
            for code in [request::GET_ROUTEINFO_BY_TOPIC, request::GET_TOPIC_CONFIG] {
                let created = is_created.clone();
                server.script(code, move |_| match created.load(Relaxed) {
                    true => Reply::Usual,
                    false => Reply::Refusal(response::TOPIC_NOT_EXIST, "no topic"),
                });
            }
        }
        pair.client.create_topic("T").await
    })
    .await;
}

#[tokio::test]
async fn a_change_without_any_master_fails_and_is_retryable() {
    let Pair {
        servers, client, ..
    } = Pair::start().await;
    let admin = client.admin();
    for info in [
        cluster_info(&servers, SLAVE_ID),
        cluster_info(&[], MASTER_ID),
    ] {
        for server in &servers {
            answer_with_body(server, request::GET_BROKER_CLUSTER_INFO, info.clone());
        }
        for result in [
            admin.deploy_filter("filter", "module").await.map(drop),
            admin
                .create_topic_in_cluster("C", &TopicConfig::new("T"))
                .await
                .map(drop),
            admin
                .create_group_in_cluster("C", &SubscriptionGroupConfig::new("G"))
                .await
                .map(drop),
            admin.delete_topic("T", "C").await,
        ] {
            let error = result.unwrap_err();
            assert!(error.is_retryable() && error.never_sent(), "{error}");
        }
    }
}

async fn payer(client: &Client) -> Producer {
    let builder = client.producer("payer");
    let builder = builder.transaction_checker(|_| async { TransactionState::Commit });
    builder.build().await.unwrap()
}

/// Makes the server go away, and waits until the client has noticed.
async fn lose(server: &Fake, client: &Client) {
    server.go_away().await;
    WAIT.until_async("connections are refused", async || {
        let asked = client.admin().broker_config(&server.addr.to_string()).await;
        asked.is_err_and(|error| error.never_sent())
    })
    .await;
}

#[tokio::test]
async fn a_transaction_whose_end_is_lost_fails_unless_it_was_left_to_the_checker() {
    for state in [
        TransactionState::Commit,
        TransactionState::Rollback,
        TransactionState::Unknown,
    ] {
        let server = Fake::start_on_own_host(SETS[0]);
        let client = server.client().await;
        let local = async |_| {
            lose(&server, &client).await;
            state
        };
        let sent = payer(&client)
            .await
            .send_in_transaction(message(), local)
            .await;
        match state {
            TransactionState::Unknown => assert_eq!(sent.unwrap().1, state),
            _ => assert!(
                matches!(sent, Err(Error::TransactionLeftOpen { .. })),
                "{sent:?}"
            ),
        }
    }
}

#[tokio::test]
async fn an_unconfirmed_half_message_is_rolled_back_without_the_local_part() {
    let server = Fake::start(SETS[0]).await;
    server.script(request::SEND_MESSAGE_V2, |_| {
        Reply::Code(response::FLUSH_SLAVE_TIMEOUT)
    });
    let (client, has_run) = (server.client().await, Cell::new(false));
    let local = async |_| {
        has_run.set(true);
        TransactionState::Commit
    };
    let sent = payer(&client)
        .await
        .send_in_transaction(message(), local)
        .await;
    assert!(matches!(sent, Err(Error::Unconfirmed { .. })), "{sent:?}");
    assert!(!has_run.get());
    let is_rollback = |end: &Command| end.ext.get("commitOrRollback") == Some("12");
    server
        .first("the rollback", request::END_TRANSACTION, is_rollback)
        .await;
}

#[tokio::test]
async fn a_failed_commit_does_not_invite_a_second_transaction() {
    let server = Fake::start_on_own_host(SETS[0]);
    let client = server.client().await;
    let producer = payer(&client).await;
    let transaction = producer.begin(message()).await.unwrap();
    lose(&server, &client).await;
    let error = transaction.commit().await.unwrap_err();
    assert!(!error.never_sent() && !error.is_retryable(), "{error}");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn a_request_that_a_shutdown_ends_was_sent() {
    let server = Fake::start(SETS[0]).await;
    let client = server.client().await;
    let producer = payer(&client).await;
    let (reply, ()) = tokio::join!(producer.request(message(), LONG), async {
        server
            .first("it arrives", request::SEND_MESSAGE_V2, |_| true)
            .await;
        client.shutdown().await;
    });
    let error = reply.unwrap_err();
    assert_eq!(
        (error.kind(), error.never_sent()),
        (ErrorKind::Closed, false)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acknowledgement_whose_answer_is_lost_was_sent() {
    let (cluster, proxy) = Cluster::start_behind_proxy().await;
    let scene = Scene::on(cluster, 1).await;
    scene.send(0..1).await;
    let receiver = scene.receiving().await.start().await.unwrap();
    let message = receiver.receive(1, WAIT.0).await.unwrap().remove(0);
    proxy.set(Fault::Delay(LONG));
    let (acknowledged, ()) = tokio::join!(message.ack(), async {
        let (admin, broker) = (
            scene.client.admin(),
            format!("127.0.0.1:{}", proxy.addr().port()),
        );
        WAIT.until_async("the broker has it", async || {
            let queues = admin.received_queues_at(&broker, "G").await.unwrap();
            queues.iter().all(|queue| queue.in_flight == 0)
        })
        .await;
        drop(proxy);
        WAIT.until_async("connections are refused", async || {
            let failure = receiver.receive(1, SHORT).await;
            failure.is_err_and(|error| error.never_sent())
        })
        .await;
        // This ends the attempts.
        _ = receiver.stop().await;
    });
    let error = acknowledged.unwrap_err();
    assert!(!error.never_sent() && error.is_retryable(), "{error}");
}

/// Each of two brokers has one message.
async fn two_sets() -> Scene {
    let mut cluster = Cluster::start().await;
    cluster.start_second_broker().await;
    let scene = Scene::on(cluster, 1).await;
    scene.send(0..2).await;
    scene
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledgements_that_reach_one_of_two_brokers_were_sent() {
    let mut scene = two_sets().await;
    let receiver = scene.receiving().await.start().await.unwrap();
    let messages: Vec<_> = ends(receiver.messages().take(2).map(Result::unwrap).collect()).await;
    // After the stop, no request is repeated.
    _ = receiver.stop().await;
    scene.cluster.stop_second_broker().await;
    let error = receiver.ack_all(&messages).await.unwrap_err();
    assert!(!error.never_sent() && error.is_retryable(), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_reaches_one_of_two_brokers_was_sent() {
    let mut scene = two_sets().await;
    let builder = scene.polling().await.commit_every(LONG);
    let queues = SETS.map(|set| minimq_client::MessageQueue::new("T", set, 0));
    let consumer = builder.assign(queues).start().await.unwrap();
    ends(
        consumer
            .messages()
            .take(2)
            .for_each(async |message| message.ack()),
    )
    .await;
    scene.cluster.stop_second_broker().await;
    let error = consumer.commit().await.unwrap_err();
    assert_eq!(scene.committed().await, 1);
    assert!(!error.never_sent() && error.is_retryable(), "{error}");
}
