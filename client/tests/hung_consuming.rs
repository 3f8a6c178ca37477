//! Consumers go on while one server does not answer.

use minimq_client::{ConsumerState, Error, Filter, PushConsumer};
use minimq_protocol::code::request;

use crate::support::applications::{reading, writing};
use crate::support::fake::{Fake, Reply};
use crate::support::kinds::{Member, problem};
use crate::support::proxy::Fault;
use crate::support::scene::{LONG, SHORT, Scene};
use crate::support::{Cluster, Seen, WAIT, ends};

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_broker_degrades_consumers_and_the_other_one_delivers() {
    let (mut cluster, proxy) = Cluster::start_behind_proxy().await;
    let _second = cluster.start_second_broker_behind_proxy().await;
    let scene = Scene::on(cluster, 1).await;
    let members = Member::of_each_kind(&scene.cluster.client().await).await;
    for member in &members {
        member.ready().await.unwrap();
    }
    proxy.set(Fault::BlackHole);
    let seen = Seen::default();
    let _newcomer = ends(scene.pushing().await.run(writing(&seen)))
        .await
        .unwrap();
    scene.send(1..2).await;
    seen.gets(1..2).await;
    for member in &members {
        member.gets(1..2).await;
        member.reaches(ConsumerState::Degraded).await;
        assert!(member.status().is_ready());
        assert!(member.status().to_string().contains("broker-a"));
    }
    proxy.set(Fault::None);
    scene.send(0..1).await;
    for member in &members {
        member.gets(0..1).await;
        member.reaches(ConsumerState::Ready).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn held_pulls_leave_a_hung_filter_server() {
    let (healthy, hung) = (Fake::start("broker-a").await, Fake::start("filters").await);
    healthy.filters(false);
    healthy.add_filter_server(&hung);
    // Neither the connection nor the pulls time out.
    let builder = healthy
        .client_builder()
        .max_silence(LONG)
        .route_refresh(SHORT);
    let (client, seen) = (healthy.client_of(builder).await, Seen::default());
    let builder = reading(&client, "G", "T")
        .subscribe("T", Filter::wasm("(module)"))
        .pull_hold(LONG);
    let consumer = builder.run(writing(&seen)).await.unwrap();
    WAIT.until_async("it holds the pulls", async || hung.held() == 4)
        .await;
    hung.hang();
    problem(consumer.events(), Error::is_retryable).await;
    healthy.filters(true);
    for body in ["0", "1", "2"] {
        healthy.deliver("T", &[body]).await;
    }
    seen.gets(0..3).await;
}

async fn consume_through(filters: &Fake, broker: &Fake) -> PushConsumer {
    broker.filters(false);
    broker.add_filter_server(filters);
    let client = broker
        .client_of(broker.client_builder().max_silence(LONG))
        .await;
    let builder = reading(&client, "G", "T").subscribe("T", Filter::wasm("(module)"));
    builder.pull_hold(LONG).run(|_| async {}).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_is_not_ready_before_its_filter_server_answers() {
    let (broker, filters) = (Fake::start("broker-a").await, Fake::start("filters").await);
    // A consumer probes a silent server with this request.
    filters.script(request::GET_MIN_OFFSET, |_| Reply::Wait);
    let consumer = consume_through(&filters, &broker).await;
    tokio::select! {
        ready = consumer.ready() => panic!("only the broker has answered, but ready() is {ready:?}"),
        () = problem(consumer.events(), Error::is_retryable) => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_is_ready_again_when_the_broker_behind_its_filter_server_answers() {
    let (broker, filters) = (Fake::start("broker-a").await, Fake::start("filters").await);
    let consumer = consume_through(&filters, &broker).await;
    ends(consumer.ready()).await.unwrap();
    broker.script(request::GET_MIN_OFFSET, |_| Reply::Wait);
    WAIT.until_async("it fails", async || !consumer.status().is_ready())
        .await;
    broker.script(request::GET_MIN_OFFSET, |_| Reply::Usual);
    ends(consumer.ready()).await.unwrap();
}
