//! A small order service to copy: typed messages, order by key, a timer, retries, a dead letter and a clean stop.
//!
//! `cargo run --example orders` runs it against the cluster at `NAMESRV_ADDR` or 127.0.0.1:9876, until Ctrl-C.
//! `cargo test --example orders` tests it on a cluster of its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use minimq_client::{Client, Delivery, Filter, Message, OrderedOutcome, Producer, PushConsumer};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

const TOPIC: &str = "Orders";
const GROUP: &str = "order-service";

#[derive(Debug, Serialize, Deserialize)]
struct Event {
    order: String,
    step: Step,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Step {
    Placed,
    Paid {
        cents: u64,
    },
    /// The time to pay is over.
    Expired,
}

/// The side that sends.
struct Shop {
    producer: Producer,
    time_to_pay: Duration,
}

impl Shop {
    async fn open(client: &Client, time_to_pay: Duration) -> Result<Self> {
        let producer = client.producer("shop").build().await?;
        Ok(Self {
            producer,
            time_to_pay,
        })
    }

    /// The events of one order go to one queue, so they keep their order. The key also lets `mqadmin` find them.
    async fn send(&self, order: &str, step: Step, delay: Duration) -> Result<Option<String>> {
        let event = Event {
            order: order.to_owned(),
            step,
        };
        let message = Message::json(TOPIC, &event)?
            .key(order)
            .deliver_after(delay);
        let receipt = self.producer.send_keyed(order, message).await?;
        Ok(receipt.recall_handle().map(str::to_owned))
    }

    /// Returns the handle of the order's timer. Keep it with the order.
    async fn place(&self, order: &str) -> Result<String> {
        self.send(order, Step::Placed, Duration::ZERO).await?;
        let timer = self.send(order, Step::Expired, self.time_to_pay).await?;
        timer.context("the time to pay is 0")
    }

    /// Fails if the order has expired.
    async fn pay(&self, order: &str, timer: &str, cents: u64) -> Result<()> {
        self.producer.recall(timer).await?;
        self.send(order, Step::Paid { cents }, Duration::ZERO)
            .await
            .map(drop)
    }
}

/// The last step of each order. A real service has a database here.
type Orders = watch::Sender<BTreeMap<String, Step>>;

/// Stands for another service, which is away at times.
async fn book_payment(message: &Delivery) -> Result<()> {
    ensure!(
        message.attempts() > 0,
        "the accounts service does not answer"
    );
    Ok(())
}

/// A message may come twice, so handling it again must do no harm.
async fn handle(orders: Arc<Orders>, message: Delivery) -> Result<OrderedOutcome> {
    // A body that cannot be decoded is retried like any other failure, so that no later event overtakes it.
    let Event { order, step } = message.json()?;
    match step {
        Step::Paid { cents: 0 } => {
            message.explain("a payment of nothing");
            return Ok(OrderedOutcome::Reject);
        }
        // After an error the queue pauses, and the message comes again.
        Step::Paid { .. } => book_payment(&message).await?,
        Step::Placed | Step::Expired => {}
    }
    println!("{order}: {step:?}");
    orders.send_modify(|orders| _ = orders.insert(order, step));
    Ok(OrderedOutcome::Done)
}

/// The side that consumes.
async fn serve(client: &Client, orders: Arc<Orders>) -> Result<PushConsumer> {
    let consumer = client
        .push_consumer(GROUP)
        .subscribe(TOPIC, Filter::all())
        .suspend_for(Duration::from_millis(200))
        // Then the message becomes a dead letter, with the text of the last error, and its queue goes on.
        .max_retries(5);
    Ok(consumer
        .try_run_ordered(move |message| handle(orders.clone(), message))
        .await?)
}

#[tokio::main]
async fn main() -> Result<()> {
    // The client's log: why a handler failed, or why nothing arrives.
    tracing_subscriber::fmt().init();
    let name_server = std::env::args()
        .nth(1)
        .or_else(|| std::env::var("NAMESRV_ADDR").ok());
    let client = Client::connect(name_server.as_deref().unwrap_or("127.0.0.1:9876")).await?;
    let shop = Shop::open(&client, Duration::from_secs(5)).await?;
    let timer = shop.place("order-1").await?;
    shop.place("order-2").await?;
    shop.pay("order-1", &timer, 1250).await?;

    let consumer = serve(&client, Arc::default()).await?;
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    let signal = async move {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
        }
    };
    // After the signal, this waits for running handlers and commits. The next start goes on from there.
    consumer.run_until(signal).await?;
    println!("{:?}", consumer.figures().await);
    client.shutdown().await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn orders_are_paid_or_expire_and_wrong_messages_become_dead_letters() -> Result<()> {
        // Free ports, a temporary folder; gone at the end of the test.
        let cluster = minimq::Cluster::builder().start().await?;
        let client = Client::connect(cluster.name_server()).await?;
        let mut shop = Shop::open(&client, Duration::from_secs(3600)).await?;
        shop.producer
            .send_keyed("paid", Message::new(TOPIC, "<order/>"))
            .await?;
        for (order, cents) in [("free", 0), ("paid", 1250)] {
            let timer = shop.place(order).await?;
            shop.pay(order, &timer, cents).await?;
        }
        shop.time_to_pay = Duration::from_millis(100);
        let timer = shop.place("late").await?;

        let orders = Arc::<Orders>::default();
        let consumer = serve(&client, orders.clone()).await?;
        let wanted = [
            ("free", Step::Placed),
            ("late", Step::Expired),
            ("paid", Step::Paid { cents: 1250 }),
        ];
        let wanted = BTreeMap::from(wanted.map(|(order, step)| (order.to_owned(), step)));
        let patience = Duration::from_secs(60);
        tokio::time::timeout(
            patience,
            orders.subscribe().wait_for(|orders| *orders == wanted),
        )
        .await??;
        assert!(shop.pay("late", &timer, 5).await.is_err());

        let dead = client
            .pull_consumer("operator")
            .subscribe(format!("%DLQ%{GROUP}"), Filter::all());
        let dead = dead
            .rebalance_every(Duration::from_millis(100))
            .start()
            .await?;
        let (mut letters, mut reasons) = (dead.messages(), Vec::new());
        while reasons.len() < 2 {
            let letter = tokio::time::timeout(patience, letters.next())
                .await?
                .context("the consumer ended")?;
            reasons.push(letter.last_error().context("no reason")?.to_owned());
            letter.ack();
        }
        dead.stop().await?;
        reasons.sort();
        assert!(
            reasons[0] == "a payment of nothing" && reasons[1].contains("Event in JSON"),
            "{reasons:?}"
        );
        // Six attempts at the body that is no JSON, the rejected payment, and the first attempt at the other one.
        assert_eq!(consumer.figures().await.failed, 8);
        client.shutdown().await;
        Ok(())
    }
}
