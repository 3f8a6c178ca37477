//! Every kind of consumer reports a stuck message, for as long as it is stuck.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_client::{
    Client, ConsumerState, ConsumerStatus, Delivery, Error, Receiver, StartFrom, StreamExt,
};
use minimq_protocol::body::SubscriptionGroupConfig;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::support::applications::reading;
use crate::support::fake::Fake;
use crate::support::scene::{LONG, SHORT, Scene};
use crate::support::{Seen, WAIT, let_pass, time_until};

const REASON: &str = "no database";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Mode {
    Pulling,
    Broadcasting,
    Receiving,
}

/// A kind of consumer, and how its application gets stuck.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Case {
    HandlerHangs(Mode),
    BatchHandlerHangs(Mode),
    OrderedHandlerHangs(Mode),
    OrderedHandlerFails(Mode),
    PollIsNotCommitted,
    StreamHolds,
    ReceiverHolds,
    OrderedReceiverRetries,
    OrderedReceiverLetsExpire,
    ReceiverOfOrderedGroupRetries,
}

impl Case {
    fn all() -> Vec<Self> {
        let handlers = [Mode::Pulling, Mode::Broadcasting, Mode::Receiving].map(|mode| {
            [
                Self::HandlerHangs(mode),
                Self::BatchHandlerHangs(mode),
                Self::OrderedHandlerHangs(mode),
                Self::OrderedHandlerFails(mode),
            ]
        });
        let loops = [
            Self::PollIsNotCommitted,
            Self::StreamHolds,
            Self::ReceiverHolds,
            Self::OrderedReceiverRetries,
            Self::OrderedReceiverLetsExpire,
            Self::ReceiverOfOrderedGroupRetries,
        ];
        [handlers.as_flattened(), &loops].concat()
    }

    fn group(self) -> String {
        format!("{self:?}").replace(['(', ')'], "-")
    }

    /// Whether the application fails with [`REASON`], which the report must then contain.
    fn fails_with_reason(self) -> bool {
        matches!(
            self,
            Self::OrderedHandlerFails(_)
                | Self::OrderedReceiverRetries
                | Self::ReceiverOfOrderedGroupRetries
        )
    }
}

/// The cases whose applications have got a message.
static DELIVERED: Mutex<Vec<Case>> = Mutex::new(Vec::new());

type Status = Rc<dyn Fn() -> ConsumerStatus>;

async fn start_handler(
    client: &Client,
    case: Case,
    mode: Mode,
    repair: CancellationToken,
) -> Status {
    let builder = reading(client, &case.group(), "T")
        .broadcast(mode == Mode::Broadcasting)
        .receiving(mode == Mode::Receiving)
        .handler_timeout(LONG)
        .suspend_for(SHORT);
    let handle = move || {
        DELIVERED.lock().push(case);
        let repair = repair.clone();
        async move {
            if case.fails_with_reason() && !repair.is_cancelled() {
                return Err(REASON);
            }
            repair.cancelled().await;
            Ok(())
        }
    };
    let started = match case {
        Case::HandlerHangs(_) => builder.run(move |_| handle()).await,
        Case::BatchHandlerHangs(_) => builder.run_batched(2, move |_| handle()).await,
        _ => builder.run_ordered(move |_| handle()).await,
    };
    let consumer = started.unwrap();
    Rc::new(move || consumer.status())
}

async fn start_polling(client: &Client, case: Case, repair: CancellationToken) -> Status {
    let builder = client.pull_consumer(case.group()).subscribe("T", "*");
    let consumer = builder
        .start_from(StartFrom::Beginning)
        .start()
        .await
        .unwrap();
    let worker = consumer.clone();
    tokio::spawn(async move {
        while case == Case::PollIsNotCommitted && worker.poll(LONG).await.is_ok() {
            DELIVERED.lock().push(case);
            repair.cancelled().await;
        }
        while let Some(message) = worker.messages().next().await {
            DELIVERED.lock().push(case);
            repair.cancelled().await;
            message.ack();
        }
    });
    Rc::new(move || consumer.status())
}

async fn start_receiver(client: &Client, case: Case, repair: CancellationToken) -> Status {
    let lets_expire = case == Case::OrderedReceiverLetsExpire;
    let builder = client
        .receiver(case.group())
        .subscribe("T", "*")
        .start_from(StartFrom::Beginning)
        .max_retries(i32::MAX)
        .invisible_for(if lets_expire { SHORT * 3 } else { LONG })
        .in_order(lets_expire || case == Case::OrderedReceiverRetries);
    let receiver = builder.start().await.unwrap();
    let mut messages = receiver.messages();
    tokio::spawn(async move {
        while let Some(received) = messages.next().await {
            let Ok(message) = received else { continue };
            DELIVERED.lock().push(case);
            if case == Case::ReceiverHolds || repair.is_cancelled() {
                repair.cancelled().await;
                _ = message.ack().await;
            } else if case.fails_with_reason() {
                message.explain(REASON);
                _ = message.retry_after(SHORT).await;
            }
        }
    });
    Rc::new(move || receiver.status())
}

async fn start(client: &Client, case: Case, repair: CancellationToken) -> Status {
    match case {
        Case::HandlerHangs(mode)
        | Case::BatchHandlerHangs(mode)
        | Case::OrderedHandlerHangs(mode)
        | Case::OrderedHandlerFails(mode) => start_handler(client, case, mode, repair).await,
        Case::PollIsNotCommitted | Case::StreamHolds => start_polling(client, case, repair).await,
        _ => start_receiver(client, case, repair).await,
    }
}

fn stall_reason(status: ConsumerStatus) -> Option<String> {
    status
        .problems
        .into_iter()
        .find_map(|problem| match problem.error {
            Error::Stalled {
                offset: 0, reason, ..
            } if status.state != ConsumerState::Ready => Some(reason),
            _ => None,
        })
}

#[tokio::test]
async fn every_kind_of_consumer_reports_a_stuck_message_until_it_is_done() {
    let (scene, repair) = (Scene::start(1, 0..1).await, CancellationToken::new());
    let admin = scene.client.admin();
    let mut ordered = SubscriptionGroupConfig::new(Case::ReceiverOfOrderedGroupRetries.group());
    ordered.consume_message_orderly = Some(true);
    admin
        .create_group(&scene.cluster.broker_addr(), &ordered)
        .await
        .unwrap();
    let start = async |case| (case, start(&scene.client, case, repair.clone()).await);
    let consumers = join_all(Case::all().into_iter().map(start)).await;

    // A receive that times out by the moved clock loses its message, which then stays invisible for an hour.
    WAIT.until_async("all have their messages", async || {
        let delivered = DELIVERED.lock();
        Case::all().iter().all(|case| delivered.contains(case))
    })
    .await;

    // The clock moves only until all stalls are due, because it also cuts short the requests that confirm them.
    let mut steps = 0..50;
    let mut silent = consumers.clone();
    WAIT.attempt_async(async || {
        silent.retain(|(case, status)| {
            stall_reason(status())
                .is_none_or(|reason| reason.contains(REASON) != case.fails_with_reason())
        });
        if steps.next().is_some() {
            let_pass(Duration::from_millis(1500)).await;
        }
        silent.is_empty()
    })
    .await;
    assert_eq!(Vec::from_iter(silent.iter().map(|(case, _)| *case)), []);

    repair.cancel();
    for (case, status) in consumers {
        WAIT.until_async(&format!("{case:?} is ready"), async || {
            status().state == ConsumerState::Ready
        })
        .await;
    }
}

async fn fail_three_times(receiver: &Receiver) {
    for _ in 0..3 {
        let message = receiver.receive(1, WAIT.0).await.unwrap().remove(0);
        message.retry_after(SHORT).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_ordered_failure_is_a_stall_and_another_member_can_end_it() {
    let scene = Scene::start(1, 0..1).await;
    let unordered = scene.client.receiver("Unordered").subscribe("T", "*");
    let unordered = unordered
        .start_from(StartFrom::Beginning)
        .start()
        .await
        .unwrap();
    fail_three_times(&unordered).await;
    let first = scene
        .receiving()
        .await
        .in_order(true)
        .start()
        .await
        .unwrap();
    fail_three_times(&first).await;
    WAIT.until_async("it is reported", async || stall_reason(first.status()))
        .await;
    assert_eq!(first.figures().await.lag, Some(1));

    let second = scene.pushing().await.receiving(true);
    let _second = second.run_ordered(async |_: Delivery| ()).await.unwrap();
    WAIT.until_async("it is over", async || {
        first.status().state == ConsumerState::Ready
    })
    .await;
    assert_eq!(stall_reason(unordered.status()), None);
}

#[tokio::test]
async fn the_wait_for_a_free_handler_is_no_stall() {
    let (fake, done) = (Fake::start("broker-a").await, Seen::default());
    let finished = done.clone();
    let builder = reading(&fake.client().await, "G", "T").subscribe("U", "*");
    let consumer = builder.concurrency(1).run(move |job| {
        let finished = finished.clone();
        async move {
            tokio::time::sleep(Duration::from_secs(45)).await;
            finished.add(&job);
        }
    });
    let consumer = consumer.await.unwrap();
    fake.deliver("T", &["first"]).await;
    fake.deliver("U", &["second"]).await;
    time_until(|| {
        assert_eq!(stall_reason(consumer.status()), None);
        done.len() == 2
    })
    .await;
    assert_eq!(done.len(), 2);
}
