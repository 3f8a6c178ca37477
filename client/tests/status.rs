//! A consumer says how it is, and outlasts panics in the application's code.

use std::sync::Arc;
use std::time::Duration;

use minimq_client::hooks::{ConsumeHook, Consuming, HandlerEnd};
use minimq_client::rebalance::{Allocation, CustomAllocation};
use minimq_client::{
    Client, ConsumerEvent, ConsumerPart, ConsumerState, Credentials, Error, ErrorKind, Message,
    MessageQueue, Producer, StreamExt,
};
use minimq_testkit::wait::Within;

use crate::support::applications::{producer, writing};
use crate::support::jobs::Jobs;
use crate::support::kinds::{Kind, Member, event, problem};
use crate::support::scene::Scene;
use crate::support::{Cluster, Seen, WAIT, ends};

const SECRET: &str = "right-secret";
const ACCOUNTS: &str = "accounts:
  - accessKey: admin-account
    secretKey: right-secret
    admin: true
  - accessKey: sender-account
    secretKey: right-secret
    defaultTopicPerm: PUB
    defaultGroupPerm: SUB
";

/// A cluster that checks accounts. Its topic has the message 0.
struct Guarded {
    cluster: Cluster,
    producer: Producer,
    _accounts: tempfile::TempDir,
}

impl Guarded {
    async fn start() -> Self {
        let accounts = tempfile::tempdir().unwrap();
        let file = accounts.path().join("plain_acl.yml");
        std::fs::write(&file, ACCOUNTS).unwrap();
        let cluster =
            Cluster::start_with(&[("aclEnable", "true"), ("aclFile", file.to_str().unwrap())])
                .await;
        let client = signed(&cluster, "admin-account", SECRET).await;
        let producer = producer(&client, "P").await;
        producer.send(Message::new("T", "0")).await.unwrap();
        WAIT.until_async("the topic has a route", async || {
            client.admin().topic_route("T").await.is_ok()
        })
        .await;
        Self {
            cluster,
            producer,
            _accounts: accounts,
        }
    }
}

async fn signed(cluster: &Cluster, account: &str, secret: &str) -> Client {
    let builder = cluster
        .client_builder()
        .credentials(Credentials::new(account, secret));
    builder.build().await.unwrap()
}

async fn assert_refused(member: &Member, expected: ErrorKind) {
    let kind = member.kind;
    let error = member
        .ready()
        .await
        .expect_err(&format!("{kind:?} is not ready"));
    assert_eq!(error.kind(), expected, "{kind:?}: {error}");
    assert!(!error.is_retryable(), "{kind:?}: {error}");
    member.reaches(ConsumerState::Failing).await;
    assert!(!member.status().is_ready());
    assert_eq!(member.lag().await, None, "{kind:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_lead_from_ready_to_stopped() {
    use ConsumerState::{Ready, Stopped, Stopping};
    let scene = Scene::start(2, 0..0).await;
    for member in Member::of_each_kind(&scene.client).await {
        member.ready().await.unwrap();
        assert!(member.status().is_ready());
        member.reaches(Ready).await;
        let states = member.events().filter_map(async |event| match event {
            ConsumerEvent::State(state) => Some(state),
            _ => None,
        });
        member.run_until(async {}).await.unwrap();
        assert_eq!(
            ends(states.collect::<Vec<_>>()).await,
            [Ready, Stopping, Stopped]
        );
        assert!(matches!(member.ready().await, Err(Error::Closed)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_secret_fails_ready_and_is_logged() {
    if minimq_testkit::alone::passed_in_child() {
        return;
    }
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::WARN)
        .with_writer(log.reopen().unwrap());
    tracing::subscriber::set_global_default(subscriber.finish()).unwrap();
    let guarded = Guarded::start().await;
    let client = signed(&guarded.cluster, "admin-account", "wrong-secret").await;
    for member in Member::of_each_kind(&client).await {
        assert_refused(&member, ErrorKind::Unauthenticated).await;
        let group = format!("\"{:?}\"", member.kind);
        WAIT.until_async("a warning names the group", async || {
            let text = std::fs::read_to_string(&log).unwrap();
            text.lines()
                .any(|line| line.contains("minimq_client") && line.contains(&group))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_right_fails_ready() {
    let guarded = Guarded::start().await;
    let client = signed(&guarded.cluster, "sender-account", SECRET).await;
    for member in Member::of_each_kind(&client).await {
        assert_refused(&member, ErrorKind::PermissionDenied).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_right_fails_a_poll() {
    let guarded = Guarded::start().await;
    let client = signed(&guarded.cluster, "sender-account", SECRET).await;
    let consumer = client
        .pull_consumer("G")
        .subscribe("T", "*")
        .start()
        .await
        .unwrap();
    let error = consumer.poll(WAIT.0).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_recover_when_the_provider_has_the_right_secret() {
    let guarded = Guarded::start().await;
    let (secret, current) = tokio::sync::watch::channel("wrong-secret");
    let provider = move || Credentials::new("admin-account", *current.borrow());
    let builder = guarded
        .cluster
        .client_builder()
        .credentials_provider(provider);
    let members = Member::of_each_kind(&builder.build().await.unwrap()).await;
    for member in &members {
        member.ready().await.unwrap_err();
    }
    let events = Vec::from_iter(members.iter().map(Member::events));
    guarded.producer.send(Message::new("T", "1")).await.unwrap();
    secret.send_replace(SECRET);
    for (member, events) in members.iter().zip(events) {
        event(events, |event| matches!(event, ConsumerEvent::Resolved(_))).await;
        member.gets(1..2).await;
        member.reaches(ConsumerState::Ready).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_that_waits_for_an_acknowledgement_is_reported_as_stalled() {
    let scene = Scene::start(1, 0..4).await;
    let consumer = scene
        .polling()
        .await
        .max_held_messages(1)
        .pull_batch(1)
        .start()
        .await
        .unwrap();
    let mut messages = consumer.messages();
    let forgotten = ends(messages.next()).await.unwrap();
    tokio::spawn(messages.for_each(async |message| message.ack()));
    problem(consumer.events(), |error| {
        matches!(error, Error::Stalled { offset: 0, .. })
    })
    .await;
    assert_eq!(consumer.failing().len(), 1);
    forgotten.ack();
    WAIT.until_async("it goes on", async || consumer.status().problems.is_empty())
        .await;
}

struct PanickingHook;

impl ConsumeHook for PanickingHook {
    fn span(&self, _: &Consuming<'_>) -> Option<tracing::Span> {
        panic!("in span")
    }

    fn before(&self, _: &Consuming<'_>) {
        panic!("in before")
    }

    fn after(&self, _: &Consuming<'_>, _: HandlerEnd, _: Duration) {
        panic!("in after")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn panics_in_hooks_and_callbacks_stop_nothing() {
    for kind in [Kind::Push, Kind::Ordered, Kind::PushReceiving] {
        let (scene, seen) = (Scene::start(1, 0..2).await, Seen::default());
        let builder = scene
            .pushing()
            .await
            .hook(PanickingHook)
            .on_assignment(|_, _| panic!("in on_assignment"))
            .receiving(matches!(kind, Kind::PushReceiving));
        let consumer = match kind {
            Kind::Ordered => builder.run_ordered(writing(&seen)).await.unwrap(),
            _ => builder.run(writing(&seen)).await.unwrap(),
        };
        seen.gets(0..2).await;
        scene.cluster.topic("U", 1).await;
        consumer.subscribe("U", "*").await.unwrap();
        scene
            .send_to(&MessageQueue::new("U", "broker-a", 0), "2".into())
            .await;
        seen.gets(2..3).await;
        ends(consumer.stop()).await.unwrap();
        assert_eq!(seen.doubles(), 0, "{kind:?}");
    }
}

struct BrokenAllocation {
    is_repaired: tokio::sync::watch::Receiver<bool>,
}

impl CustomAllocation for BrokenAllocation {
    fn allocate(&self, _: &str, queues: &[MessageQueue], _: &[String]) -> Vec<MessageQueue> {
        assert!(*self.is_repaired.borrow(), "broken allocation");
        queues.to_vec()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panicking_allocation_is_reported_and_tried_again() {
    let (scene, seen) = (Scene::start(1, 0..1).await, Seen::default());
    let (repair, is_repaired) = tokio::sync::watch::channel(false);
    let allocation = Allocation::Custom(Arc::new(BrokenAllocation { is_repaired }));
    let builder = scene.pushing().await.allocation(allocation);
    let consumer = builder.run(writing(&seen)).await.unwrap();
    problem(consumer.events(), |error| {
        error.to_string().contains("broken allocation")
    })
    .await;
    repair.send_replace(true);
    seen.gets(0..1).await;
}

#[tokio::test]
async fn a_handler_that_hangs_is_reported_as_stalled() {
    for receiving in [false, true] {
        let (scene, jobs) = (Scene::start(1, 0..3).await, Jobs::default());
        let builder = scene.pushing().await.receiving(receiving).concurrency(1);
        let consumer = builder.run(jobs.holding(|_| true)).await.unwrap();
        jobs.until_running(1).await;
        Within::seconds(600)
            .until_async("it is reported", async || {
                tokio::time::pause();
                tokio::time::advance(Duration::from_secs(5)).await;
                tokio::time::resume();
                consumer
                    .status()
                    .problems
                    .iter()
                    .any(|problem| matches!(problem.error, Error::Stalled { offset: 0, .. }))
            })
            .await;
    }
}

fn is_mixed(error: &Error) -> bool {
    matches!(error, Error::MixedSubscriptions { .. })
}

#[tokio::test(flavor = "multi_thread")]
async fn members_with_different_topics_are_degraded_until_one_leaves() {
    let scene = Scene::start(1, 0..0).await;
    scene.cluster.topic("Other", 1).await;
    let first = scene.polling().await.start().await.unwrap();
    let builder = scene.client.push_consumer("G").subscribe("Other", "*");
    let second = builder.run(async |_| ()).await.unwrap();
    problem(first.events(), is_mixed).await;
    problem(second.events(), is_mixed).await;
    // One of them has no queue.
    for status in [first.status(), second.status()] {
        assert_eq!(status.state, ConsumerState::Degraded, "{status}");
    }
    second.stop().await.unwrap();
    WAIT.until_async("it is ready", async || {
        first.status().state == ConsumerState::Ready
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn receivers_with_different_filters_are_degraded() {
    let scene = Scene::start(1, 0..0).await;
    let start = async |group, tags| {
        let builder = scene.cluster.client().await.receiver(group);
        builder.subscribe("T", tags).start().await.unwrap()
    };
    let alike = [start("Alike", "a || b").await, start("Alike", "b||a").await];
    for receiver in &[start("G", "a").await, start("G", "b").await] {
        problem(receiver.events(), is_mixed).await;
    }
    assert_eq!(alike[0].status().state, ConsumerState::Ready);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_has_left_the_route_stays_a_problem_until_it_is_back() {
    let mut cluster = Cluster::start().await;
    cluster.start_second_broker().await;
    let mut scene = Scene::on(cluster, 1).await;
    let members = Member::of_each_kind(&scene.client).await;
    for member in &members {
        member.reaches(ConsumerState::Ready).await;
    }
    scene.cluster.stop_second_broker().await;
    let names_the_set = |member: &Member| {
        let problems = member.status().problems;
        problems.iter().any(|problem| {
            matches!(
                (&problem.part, &problem.error),
                (ConsumerPart::Broker { .. }, Error::BrokerNotFound { .. })
            )
        })
    };
    WAIT.until_async("all name the set", async || {
        members.iter().all(names_the_set)
    })
    .await;
    // The name servers are asked within this time.
    let is_forgotten = async || !members.iter().all(names_the_set);
    assert!(
        Within::seconds(6)
            .attempt_async(is_forgotten)
            .await
            .is_none()
    );
    scene.cluster.start_second_broker().await;
    for member in &members {
        member.reaches(ConsumerState::Ready).await;
    }
}
