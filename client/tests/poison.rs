//! A job that kills its worker becomes a dead letter alone, even in a group without retries.

use std::time::Duration;

use minimq_client::Delivery;
use tokio::sync::mpsc;

use crate::daily::dead_letters;
use crate::support::applications::reading;
use crate::support::scene::Scene;
use crate::support::{Cluster, Seen, WAIT, ends};

const POISON: &str = "0";
const JOBS: usize = 6;

async fn jobs_at_two_brokers() -> Scene {
    let mut cluster = Cluster::start().await;
    cluster.start_second_broker().await;
    let scene = Scene::on(cluster, 1).await;
    scene.send(0..JOBS).await;
    scene
}

async fn is_drained(scene: &Scene) -> bool {
    let queues = scene.client.admin().received_queues("G").await;
    let queues = queues.unwrap_or_default();
    queues.len() >= 2 && queues.iter().all(|one| one.waiting + one.in_flight == 0)
}

async fn assert_only_poison_has_died(scene: &Scene, finished: &Seen) {
    for job in 1..JOBS {
        assert!(finished.count(&job.to_string()) > 0, "job {job} is lost");
    }
    let letters = dead_letters(&scene.client, "G", 1).await;
    assert_eq!(Vec::from_iter(letters.keys()), [POISON]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_consumer_finishes_the_jobs_beside_a_poison_one() {
    let (scene, finished) = (jobs_at_two_brokers().await, Seen::default());
    for life in 0.. {
        assert!(life < JOBS, "the poison job does not die");
        // Ending its runtime kills the worker, with no word to the brokers.
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let (begun, mut hung) = mpsc::unbounded_channel();
        let (client, finished) = (scene.cluster.client_builder(), finished.clone());
        runtime.spawn(async move {
            let client = client.build().await.unwrap();
            let worker = reading(&client, "G", "T").receiving(true).max_retries(0);
            let worker = worker.run(move |job: Delivery| {
                let hangs = life == 0 || job.body() == POISON;
                if hangs {
                    _ = begun.send(());
                } else {
                    finished.add(&job);
                }
                async move {
                    if hangs {
                        std::future::pending::<()>().await;
                    }
                }
            });
            let _worker = worker.await.unwrap();
            std::future::pending::<()>().await;
        });
        let fatal_count = if life == 0 { JOBS } else { 1 };
        let is_done = tokio::select! {
            () = async { for _ in 0..fatal_count { hung.recv().await; } } => false,
            () = WAIT.until_async("no job is left", async || is_drained(&scene).await) => true,
        };
        runtime.shutdown_background();
        if is_done {
            break;
        }
    }
    assert_only_poison_has_died(&scene, &finished).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loop_finishes_the_jobs_behind_a_poison_one() {
    let (scene, finished) = (jobs_at_two_brokers().await, Seen::default());
    let builder = scene.receiving().await.max_retries(0);
    let receiver = builder
        .invisible_for(Duration::from_secs(1))
        .start()
        .await
        .unwrap();
    ends(receiver.ready()).await.unwrap();
    WAIT.until_async("no job is left", async || {
        let jobs = receiver.receive(10, Duration::ZERO).await.unwrap();
        for job in jobs.iter().take_while(|job| job.body() != POISON) {
            finished.add(job);
            _ = job.ack().await;
        }
        is_drained(&scene).await
    })
    .await;
    assert_only_poison_has_died(&scene, &finished).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_panics_is_handled_again_job_by_job() {
    let (scene, finished) = (jobs_at_two_brokers().await, Seen::default());
    let seen = finished.clone();
    let worker = scene.pushing().await.receiving(true).max_retries(0);
    let worker = worker.run_batched(JOBS, move |jobs: Vec<Delivery>| {
        assert!(jobs.iter().all(|job| job.body() != POISON), "poisoned");
        jobs.iter().for_each(|job| seen.add(job));
        async {}
    });
    let _worker = worker.await.unwrap();
    WAIT.until_async("no job is left", async || is_drained(&scene).await)
        .await;
    assert_only_poison_has_died(&scene, &finished).await;
}
