//! In receive mode, finished jobs are acknowledged in the background, and short ones are fetched ahead.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::FutureExt;
use minimq_client::{Client, Delivery, Error, Outcome, PushConsumer};
use minimq_protocol::Command;
use minimq_protocol::body::BatchAckRequest;
use minimq_protocol::code::request::{
    BATCH_ACK_MESSAGE, CHANGE_MESSAGE_INVISIBLETIME, POP_MESSAGE,
};
use minimq_protocol::header::{
    BEGIN_ONLY, FETCH_AHEAD, POLLING_TIMEOUT, PopMessageResponse, STALE, TRIAL,
};

use crate::support::applications::reading;
use crate::support::fake::{Fake, Reply, STORED_MS, record};
use crate::support::jobs::Jobs;
use crate::support::scene::{LONG, Scene};
use crate::support::{Seen, WAIT, ends, time_until};

fn wanted(request: &Command) -> i64 {
    let count = request
        .ext
        .get(FETCH_AHEAD)
        .or(request.ext.get("maxMsgNums"));
    count.unwrap().parse().unwrap()
}

/// A broker whose topic `T` has as many jobs as are asked for. The job at `trial` comes for a trial.
async fn endless_jobs(trial: Option<i64>) -> (Fake, Client) {
    let fake = Fake::start("a").await;
    let mut next = 0;
    fake.script(POP_MESSAGE, move |request| {
        if request.ext.contains(BEGIN_ONLY) {
            return Reply::Code(POLLING_TIMEOUT);
        }
        if request.ext.get("topic") != Some("T") {
            return Reply::Wait;
        }
        let is_trial = trial == Some(next);
        let offsets = next..next + if is_trial { 1 } else { wanted(request) };
        next = offsets.end;
        let records =
            offsets.flat_map(|offset| record("T", offset, STORED_MS, &offset.to_string()));
        let records = Vec::from_iter(records);
        Reply::With(Box::new(move |answer| {
            let header = PopMessageResponse {
                pop_time: STORED_MS,
                ..PopMessageResponse::default()
            };
            let answer = answer.with_header(&header).with_body(records);
            match is_trial {
                true => answer.with_ext(TRIAL, "true"),
                false => answer,
            }
        }))
    });
    let client = fake.client_builder().request_timeout(LONG);
    let client = fake.client_of(client).await;
    (fake, client)
}

async fn counting_worker(client: &Client, concurrency: usize) -> (PushConsumer, Arc<AtomicUsize>) {
    let handled = Arc::new(AtomicUsize::new(0));
    let counter = handled.clone();
    let builder = reading(client, "G", "T")
        .receiving(true)
        .concurrency(concurrency);
    let worker = builder.run(move |_: Delivery| {
        counter.fetch_add(1, SeqCst);
        async {}
    });
    (worker.await.unwrap(), handled)
}

fn offsets_in(request: &Command) -> Vec<i64> {
    let body = BatchAckRequest::from_json(&request.body).unwrap();
    body.acks
        .iter()
        .flat_map(|ack| ack.offsets().unwrap())
        .collect()
}

#[tokio::test]
async fn handlers_go_on_while_acknowledgements_wait_but_only_up_to_a_limit() {
    const LIMIT: usize = 1000;
    const FETCHED: usize = 2 * 256 + 20;
    let (fake, client) = endless_jobs(None).await;
    fake.script(BATCH_ACK_MESSAGE, |_| Reply::Wait);
    let (_worker, handled) = counting_worker(&client, 20).await;
    WAIT.until_async("the limit", async || handled.load(SeqCst) >= LIMIT)
        .await;
    fake.first("a large receive", POP_MESSAGE, |request| {
        wanted(request) > 32
    })
    .await;
    fake.first("an acknowledgement", BATCH_ACK_MESSAGE, |_| true)
        .await;
    assert_eq!(fake.requests(BATCH_ACK_MESSAGE).len(), 1);
    time_until(|| handled.load(SeqCst) > LIMIT + FETCHED).await;
    let finished = handled.load(SeqCst);
    assert!(finished <= LIMIT + FETCHED, "{finished}");
}

#[tokio::test]
async fn a_handler_goes_on_while_its_failures_are_reported() {
    let (fake, client) = endless_jobs(None).await;
    fake.script(CHANGE_MESSAGE_INVISIBLETIME, |_| Reply::Wait);
    let builder = reading(&client, "G", "T").receiving(true).concurrency(1);
    let _worker = builder
        .run(async |_: Delivery| Outcome::Reject)
        .await
        .unwrap();
    // A handler that waited would get one job in a second.
    let reports = || fake.requests(CHANGE_MESSAGE_INVISIBLETIME).len();
    WAIT.until_async("many reports", async || reports() >= 200)
        .await;
}

#[tokio::test]
async fn a_loop_acknowledges_in_one_batch_what_it_finishes_while_another_is_in_flight() {
    let (fake, client) = endless_jobs(None).await;
    fake.script(BATCH_ACK_MESSAGE, |_| Reply::Wait);
    let receiver = client
        .receiver("G")
        .subscribe("T", "*")
        .start()
        .await
        .unwrap();
    let mut jobs = receiver.receive(10, LONG).await.unwrap();
    jobs.remove(0).finish();
    fake.first("a batch", BATCH_ACK_MESSAGE, |_| true).await;
    jobs.into_iter().for_each(|job| job.finish());

    let mut commit = Box::pin(receiver.commit());
    assert!(commit.as_mut().now_or_never().is_none());
    fake.script(BATCH_ACK_MESSAGE, |_| Reply::Usual);
    // The receive from the retry topic may wait in front of it.
    (0..fake.waiting()).for_each(|_| fake.answer_one());
    ends(commit).await.unwrap();
    let batches = Vec::from_iter(fake.requests(BATCH_ACK_MESSAGE).iter().map(offsets_in));
    assert_eq!(batches, [vec![0], Vec::from_iter(1..10)]);
}

#[tokio::test]
async fn a_failed_acknowledgement_fails_the_next_commit() {
    let (fake, client) = endless_jobs(None).await;
    fake.script(BATCH_ACK_MESSAGE, |_| {
        Reply::With(Box::new(|answer| answer.with_ext(STALE, "1")))
    });
    let receiver = client
        .receiver("G")
        .subscribe("T", "*")
        .start()
        .await
        .unwrap();
    receiver.receive(1, LONG).await.unwrap().remove(0).finish();
    let error = ends(receiver.commit()).await.unwrap_err();
    assert!(
        matches!(error, Error::CommitLost { offset: 0, .. }),
        "{error}"
    );
    ends(receiver.commit()).await.unwrap();
}

/// The broker blames a message for a crash until it has the acknowledgement of its trial.
#[tokio::test]
async fn no_job_follows_a_trial_before_its_acknowledgement_is_sent() {
    let (fake, client) = endless_jobs(Some(0)).await;
    let receiver = client
        .receiver("G")
        .subscribe("T", "*")
        .start()
        .await
        .unwrap();
    receiver.receive(1, LONG).await.unwrap().remove(0).finish();
    let _next = receiver.receive(1, LONG).await.unwrap();
    assert_trial_is_acknowledged_first(&fake).await;

    let (fake, client) = endless_jobs(Some(0)).await;
    let (_worker, handled) = counting_worker(&client, 1).await;
    WAIT.until_async("the next job", async || handled.load(SeqCst) > 1)
        .await;
    assert_trial_is_acknowledged_first(&fake).await;
}

async fn assert_trial_is_acknowledged_first(fake: &Fake) {
    fake.first("a batch", BATCH_ACK_MESSAGE, |_| true).await;
    let is_of_job = |request: &Command| match request.code {
        POP_MESSAGE => request.ext.get("topic") == Some("T") && !request.ext.contains(BEGIN_ONLY),
        code => code == BATCH_ACK_MESSAGE,
    };
    let codes = fake
        .all_requests()
        .into_iter()
        .filter(is_of_job)
        .map(|request| request.code);
    assert_eq!(
        Vec::from_iter(codes.take(3)),
        [POP_MESSAGE, BATCH_ACK_MESSAGE, POP_MESSAGE]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_jobs_behind_short_ones_go_to_the_other_members_without_an_attempt() {
    const SHORT_JOBS: usize = 60;
    let scene = Scene::start(1, 0..SHORT_JOBS + 10).await;
    let jobs = Jobs::default();
    let is_slow = |job: &Delivery| job.queue_offset() >= SHORT_JOBS as i64;
    let first = scene.pushing().await.receiving(true).concurrency(1);
    let _first = first.run(jobs.holding(is_slow)).await.unwrap();
    WAIT.until_async("a slow job", async || jobs.begun.len() > jobs.done.len())
        .await;

    let (second, seen) = (
        scene.receiving().await.start().await.unwrap(),
        Seen::default(),
    );
    WAIT.until_async("all jobs have begun", async || {
        for job in second.receive(10, Duration::ZERO).await.unwrap() {
            assert_eq!(job.attempts(), 0);
            seen.add(&job);
            job.finish();
        }
        jobs.begun.len() + seen.len() == SHORT_JOBS + 10
    })
    .await;
    jobs.release();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_stores_the_acknowledgements_of_all_finished_jobs() {
    const JOBS: usize = 150;
    let (scene, seen) = (Scene::start(2, 0..JOBS).await, Seen::default());
    let receiver = scene.receiving().await.start().await.unwrap();
    while seen.len() < JOBS {
        for job in ends(receiver.receive(10, LONG)).await.unwrap() {
            seen.add(&job);
            job.finish();
        }
    }
    ends(receiver.stop()).await.unwrap();
    assert_eq!(seen.doubles(), 0);
    let queues = scene.client.admin().received_queues("G").await.unwrap();
    assert!(!queues.is_empty() && queues.iter().all(|one| one.waiting + one.in_flight == 0));
}
