//! Runs one test with each kind of consumer.

use minimq_client::{
    Client, ConsumerEvent, ConsumerEvents, ConsumerProblem, ConsumerStatus, Error, PullConsumer,
    PushConsumer, Receiver, Result, StartFrom, StreamExt,
};

use super::applications::writing;
use super::{Seen, WAIT};

#[derive(Debug, Clone, Copy)]
pub enum Kind {
    Push,
    Ordered,
    Broadcast,
    PushReceiving,
    Pull,
    Receiver,
}

pub const KINDS: [Kind; 6] = [
    Kind::Push,
    Kind::Ordered,
    Kind::Broadcast,
    Kind::PushReceiving,
    Kind::Pull,
    Kind::Receiver,
];

enum Consumer {
    Push(PushConsumer),
    Pull(PullConsumer),
    Receiver(Receiver),
}

/// A consumer of `T`, alone in a group that is named after its kind.
pub struct Member {
    pub kind: Kind,
    pub seen: Seen,
    consumer: Consumer,
}

macro_rules! with_consumer {
    ($member:ident, $consumer:ident => $call:expr) => {
        match &$member.consumer {
            Consumer::Push($consumer) => $call,
            Consumer::Pull($consumer) => $call,
            Consumer::Receiver($consumer) => $call,
        }
    };
}

macro_rules! subscribed {
    ($builder:expr, $from:ident) => {
        match $from {
            Some(from) => $builder.subscribe("T", "*").start_from(from),
            None => $builder.subscribe("T", "*"),
        }
    };
}

impl Member {
    pub async fn of_each_kind(client: &Client) -> Vec<Self> {
        futures_util::future::join_all(KINDS.map(|kind| Self::start(client, kind))).await
    }

    /// Starts at the end.
    pub async fn start(client: &Client, kind: Kind) -> Self {
        Self::start_from(client, kind, Some(StartFrom::End)).await
    }

    pub async fn start_from(client: &Client, kind: Kind, from: Option<StartFrom>) -> Self {
        let (seen, group) = (Seen::default(), format!("{kind:?}"));
        let (push, log) = (
            subscribed!(client.push_consumer(&group), from),
            seen.clone(),
        );
        let consumer = match kind {
            Kind::Push | Kind::Broadcast | Kind::PushReceiving => {
                let push = push
                    .broadcast(matches!(kind, Kind::Broadcast))
                    .receiving(matches!(kind, Kind::PushReceiving));
                Consumer::Push(push.run(writing(&log)).await.unwrap())
            }
            Kind::Ordered => Consumer::Push(push.run_ordered(writing(&log)).await.unwrap()),
            Kind::Pull => {
                let builder = subscribed!(client.pull_consumer(group), from);
                let consumer = builder.start().await.unwrap();
                let mut messages = consumer.messages();
                tokio::spawn(async move {
                    while let Some(message) = messages.next().await {
                        log.add(&message);
                        message.ack();
                    }
                });
                Consumer::Pull(consumer)
            }
            Kind::Receiver => {
                let builder = subscribed!(client.receiver(group), from);
                let receiver = builder.start().await.unwrap();
                let mut messages = receiver.messages();
                tokio::spawn(async move {
                    while let Some(result) = messages.next().await {
                        let Ok(message) = result else { continue };
                        _ = message.ack().await;
                        log.add(&message);
                    }
                });
                Consumer::Receiver(receiver)
            }
        };
        Self {
            kind,
            seen,
            consumer,
        }
    }

    pub async fn ready(&self) -> Result<()> {
        let ready = async { with_consumer!(self, consumer => consumer.ready().await) };
        tokio::time::timeout(WAIT.0, ready)
            .await
            .unwrap_or_else(|_| panic!("{:?} stays {}", self.kind, self.status()))
    }

    pub fn status(&self) -> ConsumerStatus {
        with_consumer!(self, consumer => consumer.status())
    }

    pub fn events(&self) -> ConsumerEvents {
        with_consumer!(self, consumer => consumer.events())
    }

    pub async fn lag(&self) -> Option<u64> {
        with_consumer!(self, consumer => consumer.figures().await.lag)
    }

    pub async fn run_until(&self, signal: impl Future) -> Result<()> {
        with_consumer!(self, consumer => consumer.run_until(signal).await)
    }

    pub async fn gets(&self, numbers: std::ops::Range<usize>) {
        // A failing test shows this line.
        println!("{:?} waits for {numbers:?}: {}", self.kind, self.status());
        self.seen.gets(numbers).await;
    }

    pub async fn reaches(&self, state: minimq_client::ConsumerState) {
        let found = WAIT
            .attempt_async(async || self.status().state == state)
            .await;
        assert!(
            found.is_some(),
            "{:?} is not {state:?} but {}",
            self.kind,
            self.status()
        );
    }
}

/// Waits for an event that is `wanted`.
pub async fn event(mut events: ConsumerEvents, wanted: impl Fn(&ConsumerEvent) -> bool) {
    let find = async { while !wanted(&events.next().await.expect("more events")) {} };
    tokio::time::timeout(WAIT.0, find)
        .await
        .expect("the event comes");
}

/// Waits for the report of a problem whose error is `wanted`.
pub async fn problem(events: ConsumerEvents, wanted: fn(&Error) -> bool) {
    event(events, |event| {
        matches!(
            event,
            ConsumerEvent::Problem(ConsumerProblem { error, .. }) if wanted(error)
        )
    })
    .await;
}
