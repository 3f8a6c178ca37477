//! Where a consumer begins.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use minimq_client::{ConsumerState, StartFrom};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    BEGIN_ONLY, FROM_BEGINNING_FIELD, POLLING_TIMEOUT, QUEUE_ENDS_FIELD,
};
use minimq_protocol::refusal;

use crate::support::applications::writing;
use crate::support::fake::{Fake, Reply};
use crate::support::kinds::{KINDS, Kind, Member};
use crate::support::scene::{LONG, SHORT, Scene, queue};
use crate::support::{Cluster, Seen, WAIT, ends, time_until};

#[tokio::test(flavor = "multi_thread")]
async fn what_is_sent_right_after_the_start_arrives() {
    let scene = Scene::start(4, 0..4).await;
    for (first, kind) in (4..).step_by(4).zip(KINDS) {
        let member = Member::start(&scene.client, kind).await;
        join_all((first..first + 4).map(|number| scene.send(number..number + 1))).await;
        member.gets(first..first + 4).await;
        assert_eq!(member.seen.len(), 4, "{kind:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_a_new_group_gets_the_waiting_messages_and_a_broadcasting_member_does_not() {
    let scene = Scene::start(2, 0..4).await;
    let start = |kind| Member::start_from(&scene.client, kind, None);
    let members = join_all(KINDS.map(start)).await;
    scene.send(4..6).await;
    for member in &members {
        let wanted = match member.kind {
            Kind::Broadcast => 4..6,
            _ => 0..6,
        };
        member.gets(wanted.clone()).await;
        assert_eq!(member.seen.len(), wanted.len(), "{:?}", member.kind);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broadcasting_member_starts_where_it_asks_to_in_any_order_of_the_calls() {
    let scene = Scene::start(1, 0..2).await;
    let builder = |group| scene.client.push_consumer(group).subscribe("T", "*");
    let from = StartFrom::Beginning;
    for builder in [
        builder("Before").start_from(from).broadcast(true),
        builder("After").broadcast(true).start_from(from),
        builder("Undone").broadcast(true).broadcast(false),
    ] {
        let seen = Seen::default();
        let _consumer = builder.run(writing(&seen)).await.unwrap();
        seen.gets(0..2).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_young_topic_leaves_out_its_messages_but_none_of_an_added_queue() {
    let mut cluster = Cluster::start().await;
    cluster.start_second_broker().await;
    let scene = Scene::on(cluster, 2).await;
    // One of the four queues stays empty.
    scene.send(0..3).await;
    let mut members = Vec::new();
    for kind in KINDS {
        let client = scene.cluster.client_builder().route_refresh(SHORT);
        members.push(Member::start(&client.build().await.unwrap(), kind).await);
    }
    scene.send(3..7).await;
    scene.cluster.topic("T", 3).await;
    scene.send_to(&queue(2), "7".to_owned()).await;
    for member in &members {
        member.gets(3..8).await;
        assert_eq!(member.seen.len(), 5, "{:?}", member.kind);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_started_at_the_end_gets_all_of_a_topic_that_was_made_again() {
    let scene = Scene::on(Cluster::start().await, 1).await;
    let at_end = async || {
        scene
            .polling()
            .await
            .start_from(StartFrom::End)
            .start()
            .await
    };
    at_end().await.unwrap().stop().await.unwrap();
    let (admin, broker) = (scene.client.admin(), scene.cluster.broker_addr());
    admin.delete_topic_at_broker(&broker, "T").await.unwrap();
    scene.cluster.topic("T", 1).await;
    scene.send(0..1).await;
    let consumer = at_end().await.unwrap();
    assert_eq!(consumer.poll(WAIT.0).await.unwrap()[0].body(), "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_comes_later_is_read_from_its_beginning() {
    let cluster = Scene::cold_cluster().await;
    let members = Member::of_each_kind(&cluster.client().await).await;
    for member in &members {
        member.reaches(ConsumerState::Failing).await;
        assert_eq!(member.lag().await, None, "{:?}", member.kind);
    }
    let scene = Scene::on(cluster, 2).await;
    scene.send(0..4).await;
    for member in &members {
        member.gets(0..4).await;
        member.ready().await.unwrap();
    }
}

#[tokio::test]
async fn the_route_of_a_topic_that_comes_later_is_soon_fetched_again() {
    let (fake, late) = (Fake::start("a").await, Fake::start("b").await);
    fake.script(request::GET_ROUTEINFO_BY_TOPIC, |_| {
        Reply::Refusal(response::TOPIC_NOT_EXIST, "")
    });
    let client = fake
        .client_of(fake.client_builder().route_refresh(LONG))
        .await;
    let builder = client.pull_consumer("G").subscribe("T", "*");
    let consumer = builder.start().await.unwrap();
    fake.script(request::GET_ROUTEINFO_BY_TOPIC, |_| Reply::Usual);
    WAIT.until_async("the first set", async || consumer.assignment().len() == 4)
        .await;
    let query = fake.requests(request::QUERY_CONSUMER_OFFSET).remove(0);
    assert!(query.ext.contains(FROM_BEGINNING_FIELD));
    fake.beside(&late);
    let lookups = || {
        let requests = fake.requests(request::GET_ROUTEINFO_BY_TOPIC);
        requests
            .iter()
            .filter(|request| request.ext.get("topic") == Some("T"))
            .count()
    };
    let before = lookups();
    assert!(time_until(|| lookups() > before).await < Duration::from_secs(3));
    WAIT.until_async("the second set", async || consumer.assignment().len() == 8)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_begins_at_its_start_and_not_at_its_first_call() {
    let scene = Scene::start(1, 0..1).await;
    let builder = scene.receiving().await.start_from(StartFrom::End);
    let receiver = builder.start().await.unwrap();
    scene.send(1..2).await;
    assert_eq!(receiver.receive(1, WAIT.0).await.unwrap()[0].body(), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_is_starting_until_its_broker_has_stored_where_it_begins() {
    let fake = Fake::start("a").await;
    fake.script(request::POP_MESSAGE, |_| Reply::Wait);
    let builder = fake.client().await.receiver("G").subscribe("T", "*");
    // The broker answers every other request, and the start gives up waiting.
    let receiver = builder.start_from(StartFrom::End).start().await.unwrap();
    assert_eq!(receiver.status().state, ConsumerState::Starting);
    let is_for_topic = |request: &minimq_protocol::Command| request.ext.get("topic") == Some("T");
    let first = fake.first("a receive", request::POP_MESSAGE, is_for_topic);
    assert_eq!(first.await.ext.get(QUEUE_ENDS_FIELD), Some("0,0,0,0"));
}

#[tokio::test(flavor = "multi_thread")]
async fn ends_that_a_broker_names_after_the_start_of_a_receiver_do_not_count() {
    let fake = Fake::start("a").await;
    fake.script(request::GET_MAX_OFFSET, |_| Reply::Wait);
    fake.script(request::POP_MESSAGE, |_| Reply::Code(POLLING_TIMEOUT));
    let client = fake.client_builder().request_timeout(WAIT.0);
    let builder = fake.client_of(client).await.receiver("G");
    let builder = builder.subscribe("T", "*").start_from(StartFrom::End);
    let _receiver = builder.start().await.unwrap();
    WAIT.until_async("all ends are asked for", async || fake.waiting() == 4)
        .await;
    (0..4).for_each(|_| fake.answer_one());
    let is_for_topic = |request: &minimq_protocol::Command| request.ext.get("topic") == Some("T");
    let first = fake.first("a receive", request::POP_MESSAGE, is_for_topic);
    let from_beginning = "0";
    assert_eq!(first.await.ext.get("initMode"), Some(from_beginning));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receive_is_empty_only_when_no_broker_is_searching() {
    let fake = Fake::start("a").await;
    let searches = Arc::new(AtomicUsize::new(0));
    let counter = searches.clone();
    fake.script(request::POP_MESSAGE, move |request| {
        let is_search = request.ext.get("topic") == Some("T") && !request.ext.contains(BEGIN_ONLY);
        if !is_search || counter.fetch_add(1, Ordering::Relaxed) == 2 {
            return Reply::Code(POLLING_TIMEOUT);
        }
        Reply::With(Box::new(|mut answer| {
            answer.code = POLLING_TIMEOUT;
            answer.with_ext(refusal::FIELD, refusal::RefusalKind::Searching.name())
        }))
    });
    let builder = fake.client().await.receiver("G").subscribe("T", "*");
    let receiver = builder.start().await.unwrap();
    let received = receiver.receive(1, Duration::ZERO).await;
    assert!(received.unwrap().is_empty());
    assert_eq!(searches.load(Ordering::Relaxed), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_start_of_a_receiver_takes_no_message() {
    let scene = Scene::start(1, 0..1).await;
    let receiver = scene.receiving().await.start().await.unwrap();
    ends(receiver.ready()).await.unwrap();
    let queues = scene.client.admin().received_queues("G").await.unwrap();
    assert!(queues.iter().any(|queue| queue.waiting == 1));
    assert!(
        queues
            .iter()
            .all(|queue| queue.cursor == 0 && queue.in_flight == 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn broadcast_members_on_one_machine_continue_at_their_own_offsets() {
    let scene = Scene::start(1, 0..2).await;
    let (one, two) = (Seen::default(), Seen::default());
    let read = async |instance, seen: &Seen, numbers| {
        let builder = scene.broadcasting(instance).await;
        let consumer = builder.run(writing(seen)).await.unwrap();
        seen.gets(numbers).await;
        consumer
    };
    let first = read("one", &one, 0..2).await;
    let second = read("two", &two, 0..2).await;
    first.stop().await.unwrap();
    scene.send(2..4).await;
    two.gets(2..4).await;
    second.stop().await.unwrap();
    read("one", &one, 2..4).await.stop().await.unwrap();
    assert_eq!(one.doubles(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seek_works_right_after_the_start() {
    let scene = Scene::start(1, 0..4).await;
    let builder = scene.client.pull_consumer("G").assign([queue(0)]);
    let consumer = builder.start().await.unwrap();
    consumer.seek(&queue(0), 2).await.unwrap();
    assert_eq!(consumer.poll(WAIT.0).await.unwrap()[0].queue_offset(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_from_a_time_leaves_out_older_messages_in_memory() {
    let scene = Scene::on(Cluster::start().await, 1).await;
    scene.send(0..2).await;
    let now_ms = || std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let time = now_ms() + 1;
    WAIT.until_async("the time has passed", async || now_ms() > time + 20)
        .await;
    scene.send(2..4).await;
    let builder = scene.polling().await.start_from(StartFrom::Time(time));
    let consumer = builder.start().await.unwrap();
    assert_eq!(consumer.poll(WAIT.0).await.unwrap()[0].body(), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_start_holds_also_in_a_queue_that_only_a_later_member_takes() {
    let (scene, seen) = (Scene::start(1, 0..2).await, Seen::default());
    let at_end = async || scene.pushing().await.start_from(StartFrom::End);
    let without_queues = at_end()
        .await
        .allocation(minimq_client::rebalance::Allocation::Fixed(Vec::new()));
    let first = without_queues.run(writing(&seen)).await.unwrap();
    scene.send(2..4).await;
    first.stop().await.unwrap();
    let _second = at_end().await.run(writing(&seen)).await.unwrap();
    seen.gets(2..4).await;
    assert_eq!(seen.len(), 2);
}
