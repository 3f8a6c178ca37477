//! Drives our Rust client. It has its defaults, but for a longer timeout of sends.

use std::sync::Arc;

use minimq_client::{Client, Credentials, Delivery, Message, Outcome, Producer, TransactionState};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::task::{Driver, TIMEOUT, TIMER_DELAY, Task};
use crate::access::Access;
use crate::measure::Report;
use crate::options::Feature;

pub(crate) struct RustClient {
    client: Client,
    runtime: Runtime,
}

impl RustClient {
    pub(crate) fn connect(access: &Access) -> anyhow::Result<Self> {
        let mut builder = Client::builder().name_servers(access.name_server.to_string());
        if let Some(login) = &access.login {
            let credentials = Credentials::new(&login.user, &login.password);
            builder = builder.tls_ca(&login.authorities).credentials(credentials);
        }
        let runtime = Runtime::new()?;
        Ok(Self {
            client: runtime.block_on(builder.build())?,
            runtime,
        })
    }

    pub(crate) fn create_topic(&self, topic: &str) -> anyhow::Result<()> {
        Ok(self.runtime.block_on(self.client.create_topic(topic))?)
    }

    /// The last batch may exceed the task's limit.
    pub(crate) fn send_batches(&self, task: &Arc<Task>, batch_size: u64) -> anyhow::Result<Report> {
        self.run_senders(task, |producer, task, _| async move {
            while let Some(first) = task.claim(batch_size) {
                let batch = (first..first + batch_size).map(|number| message(&task, number));
                producer.send_batch(batch.collect()).await?;
            }
            Ok(())
        })
    }

    fn run_senders<F>(
        &self,
        task: &Arc<Task>,
        sender: impl Fn(Producer, Arc<Task>, usize) -> F,
    ) -> anyhow::Result<Report>
    where
        F: Future<Output = minimq_client::Result<()>> + Send + 'static,
    {
        let mut builder = self.client.producer(&task.group).timeout(TIMEOUT);
        if task.feature == Feature::Transaction {
            builder = builder.transaction_checker(async |_| TransactionState::Commit);
        }
        let producer = self.runtime.block_on(builder.build())?;
        self.runtime.block_on(producer.warm_up(&[&task.topic]))?;
        let send = async {
            let senders =
                (0..task.senders).map(|index| sender(producer.clone(), task.clone(), index));
            JoinSet::from_iter(senders)
                .join_all()
                .await
                .into_iter()
                .collect::<Result<(), _>>()
        };
        task.measure_sends(std::process::id(), || Ok(self.runtime.block_on(send)?))
    }
}

impl Driver for RustClient {
    fn send(&mut self, task: &Arc<Task>) -> anyhow::Result<Report> {
        self.run_senders(task, send_singly)
    }

    fn consume(&mut self, task: &Arc<Task>) -> anyhow::Result<Report> {
        let receives = !matches!(task.feature, Feature::Pull | Feature::Filter);
        let builder = self
            .client
            .push_consumer(&task.group)
            .subscribe(&task.topic, "*")
            .receiving(receives);
        let shared = task.clone();
        let record = move |message: Delivery| shared.record(message.body());
        let consumer = if task.feature == Feature::OrderedConsume {
            self.runtime.block_on(builder.run_ordered(move |message| {
                record(message);
                async { anyhow::Ok(()) }
            }))?
        } else {
            let outcome = match task.feature {
                Feature::DeadLetter => Outcome::Reject,
                _ => Outcome::Done,
            };
            self.runtime.block_on(builder.run(move |message| {
                record(message);
                std::future::ready(outcome)
            }))?
        };
        let report = task.measure_consumer(std::process::id());
        // The stop fails unless the acknowledgements of all counted messages are confirmed.
        self.runtime.block_on(consumer.stop())?;
        report
    }
}

fn message(task: &Task, number: u64) -> Message {
    Message::new(&task.topic, task.bodies.get(number))
}

async fn send_singly(
    producer: Producer,
    task: Arc<Task>,
    index: usize,
) -> minimq_client::Result<()> {
    let message_group = format!("customer-{index}");
    while let Some(number) = task.claim(1) {
        let message = message(&task, number);
        match task.feature {
            Feature::OrderedSend => producer.send_in_group(&message_group, message).await?,
            Feature::Timer => producer.send(message.deliver_after(TIMER_DELAY)).await?,
            Feature::Transaction => {
                producer
                    .send_in_transaction(message, async |_| TransactionState::Commit)
                    .await?
                    .0
            }
            _ => producer.send(message).await?,
        };
    }
    Ok(())
}
