//! `minimq demo`: a tour of the features on a temporary cluster. Each step checks its result, describes it in one line,
//! and shows in a second line how the user can do the same.

mod basics;
mod delivery;
pub(crate) mod failover;
mod filters;
mod seen;

use std::fmt::Display;
use std::time::{Duration, Instant};

use minimq_client::{Client, Producer};
use minimq_common::ready::announce;

use crate::cluster::Cluster;

const TOPIC: &str = "Demo";
/// The number of messages that the `send` step puts into `TOPIC`.
const MESSAGES: u32 = 100;
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Result of a step: a description, or what is wrong.
type StepResult = Result<String, String>;

struct Tour {
    cluster: Cluster,
    client: Client,
}

impl Tour {
    async fn producer(&self, group: &str) -> Result<Producer, String> {
        self.client
            .producer(group)
            .build()
            .await
            .map_err(error_text)
    }
}

#[derive(Debug, Default)]
struct Report {
    steps: usize,
    failed: usize,
}

impl Report {
    fn print(&mut self, name: &str, result: &StepResult, example: &str) {
        self.steps += 1;
        let text = match result {
            Ok(description) => description.clone(),
            Err(reason) => {
                self.failed += 1;
                format!("WRONG: {reason}")
            }
        };
        announce(format_args!(
            "{:>2} {name:<13} {text}\n   {:<13} > {example}",
            self.steps, ""
        ));
    }
}

/// Returns whether every step succeeded.
///
/// # Errors
/// If the cluster does not start.
pub(crate) async fn run() -> Result<bool, String> {
    let started = Instant::now();
    let cluster = Cluster::builder()
        .filter_servers(2)
        .set("transactionTimeOut", "300")
        .set("transactionCheckInterval", "200")
        .start()
        .await
        .map_err(error_text)?;
    let startup_time = started.elapsed();
    let client = Client::connect(cluster.name_server())
        .await
        .map_err(error_text)?;
    let tour = Tour { cluster, client };
    let mut report = Report::default();
    report.print(
        "cluster",
        &Ok(tour.describe_cluster(startup_time)),
        "minimq --filter-servers 2",
    );
    report.print(
        "topic",
        &tour.create_topic().await,
        "mqadmin topic create Demo --queues 4",
    );
    report.print(
        "send",
        &tour.send().await,
        r#"producer.send(Message::new("Demo", "hello").property("SequenceId", "12")).await?"#,
    );
    report.print(
        "route",
        &tour.check_route().await,
        "mqadmin topic describe Demo",
    );
    report.print(
        "WASM filter",
        &tour.wasm_filter().await,
        r#"consumer.subscribe("Demo", Filter::wasm_file("filtersrv/examples/sequence_id.wat")?)"#,
    );
    report.print(
        "broadcasting",
        &tour.two_filters().await,
        r#"consumer.broadcast(true).subscribe("Demo", Filter::wasm_file("filtersrv/examples/price.wat")?)"#,
    );
    report.print(
        "deployed",
        &tour.deployed_filter().await,
        "mqadmin filter deploy affordable filtersrv/examples/limit.wat; mqadmin filter attach affordable -g \
         demo-bargains -t Demo --param limit=20",
    );
    report.print(
        "SQL filter",
        &tour.sql_filter().await,
        r#"consumer.subscribe("Demo", Filter::sql("SequenceId BETWEEN 40 AND 44"))"#,
    );
    report.print(
        "ordered",
        &tour.ordered().await,
        concat!(
            r#"producer.send_keyed("order-1", message).await?; "#,
            r#"consumer.run_ordered(handler).await?"#,
        ),
    );
    report.print(
        "delay",
        &tour.delay().await,
        r#"producer.send(Message::new("DemoDelay", "later").delay_level(1)).await?"#,
    );
    report.print(
        "timer",
        &tour.timer().await,
        "let receipt = producer.send(message.deliver_after(delay)).await?; producer.recall(handle).await?",
    );
    report.print(
        "transaction",
        &tour.transaction().await,
        r#"let transaction = producer.begin(message).await?; transaction.commit().await?"#,
    );
    report.print(
        "no duplicates",
        &tour.no_duplicates().await,
        "mqadmin topic create DemoOnce; mqadmin topic produce DemoOnce paid --dedup-id order-17",
    );
    report.print(
        "lag",
        &tour.check_lag().await,
        "mqadmin group describe demo-every-third",
    );
    report.print(
        "statistics",
        &tour.check_statistics().await,
        "mqadmin topic describe Demo",
    );
    tour.client.shutdown().await;
    tour.cluster.stop().await;
    let seconds = started.elapsed().as_secs_f64();
    match report.failed {
        0 => announce(format_args!(
            "All {} steps were right, in {seconds:.1} s.",
            report.steps
        )),
        wrong => announce(format_args!(
            "{wrong} of {} steps went wrong, in {seconds:.1} s.",
            report.steps
        )),
    }
    Ok(report.failed == 0)
}

fn error_text(error: impl Display) -> String {
    error.to_string()
}

fn check(condition: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(message()) }
}

async fn poll_until<T>(
    what: &str,
    mut attempt: impl AsyncFnMut() -> Option<T>,
) -> Result<T, String> {
    let started = Instant::now();
    loop {
        if let Some(value) = attempt().await {
            return Ok(value);
        }
        if started.elapsed() > WAIT_TIMEOUT {
            return Err(format!("not within {} s: {what}", WAIT_TIMEOUT.as_secs()));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
