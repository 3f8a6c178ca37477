//! A member of the group: a task with a client of its own, which starts a consumer, follows commands, and leaves.

use std::time::Duration;

use futures_util::FutureExt;
use minimq_client::{Client, ClientBuilder, PullConsumer, PushConsumer, Receiver, Result};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::application::{Application, INVISIBLE_TIME};
use super::cluster::{GROUP, TOPIC};
use super::scenario::{Command, Exit, Kind};

pub(super) const MAX_PLAIN_BODY: usize = 8192;
/// A hung broker can cost a received message an attempt, but not this many.
const MAX_RETRIES: i32 = 3;
const BATCH: usize = 4;
const ORDERED_RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Member {
    commands: mpsc::UnboundedSender<Command>,
    started: oneshot::Receiver<()>,
    task: JoinHandle<()>,
}

impl Member {
    /// Starts in the background. `previous` has held the seat before, and may still be leaving.
    pub(super) fn join(
        app: Application,
        builder: ClientBuilder,
        mut previous: Option<Self>,
    ) -> Self {
        let (commands, inbox) = mpsc::unbounded_channel();
        let (has_started, started) = oneshot::channel();
        let is_broadcast = app.scenario.settings.kind == Kind::Broadcast;
        let instance = match is_broadcast {
            true => format!("seat-{}", app.member.seat.0),
            false => app.member.to_string(),
        };
        let builder = builder.instance(instance).max_plain_body(MAX_PLAIN_BODY);
        let task = tokio::spawn(async move {
            // Two running clients must not have the same instance name.
            if let Some(namesake) = previous.take_if(|_| is_broadcast) {
                namesake.end().await;
            }
            match Service::start(app.clone(), builder).await {
                Ok(service) => {
                    _ = has_started.send(());
                    service.follow(inbox).await;
                }
                Err(error) => app
                    .ledger
                    .violation(format!("{} cannot start: {error}", app.member)),
            }
            if let Some(previous) = previous {
                previous.end().await;
            }
        });
        Self {
            commands,
            started,
            task,
        }
    }

    pub(super) async fn await_start(&mut self) {
        _ = (&mut self.started).await;
    }

    pub(super) fn tell(&self, command: Command) {
        _ = self.commands.send(command);
    }

    /// Stops it unless it has left, and waits for it and all earlier members of its seat.
    pub(super) async fn end(self) {
        self.tell(Command::Leave(Exit::Stop));
        self.task.await.unwrap();
    }
}

struct Service {
    app: Application,
    client: Client,
    consumer: Consumer,
    workers: JoinSet<()>,
    /// Asks the workers to finish what they have and end.
    closing: CancellationToken,
}

impl Service {
    async fn start(app: Application, builder: ClientBuilder) -> Result<Self> {
        let client = builder.build().await?;
        let consumer = Consumer::start(&client, &app).await?;
        if app.scenario.settings.awaits_ready {
            consumer.ready().await?;
        }
        app.ledger.started(app.member);
        Ok(Self {
            app,
            client,
            consumer,
            workers: JoinSet::new(),
            closing: CancellationToken::new(),
        })
    }

    async fn follow(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        self.start_workers();
        while let Some(command) = commands.recv().await {
            match (command, &self.consumer) {
                (Command::Suspend, Consumer::Push(consumer)) => consumer.suspend(),
                (Command::Resume, Consumer::Push(consumer)) => consumer.resume(),
                (Command::Suspend | Command::Resume, _) => {
                    unreachable!("only push consumers suspend")
                }
                (Command::ReplaceWorkers, _) => {
                    self.workers.shutdown().await;
                    self.start_workers();
                }
                (Command::Leave(exit), _) => return self.leave(exit).await,
            }
        }
    }

    fn start_workers(&mut self) {
        let settings = self.app.scenario.settings;
        for _ in 0..settings.concurrency {
            let (app, closing) = (self.app.clone(), self.closing.clone());
            self.workers.spawn(match &self.consumer {
                Consumer::Push(_) => return,
                Consumer::Pull(consumer) if settings.kind == Kind::Stream => {
                    app.read_stream(consumer.clone(), closing).boxed()
                }
                Consumer::Pull(consumer) => app.poll(consumer.clone(), closing).boxed(),
                Consumer::Receiver(receiver) => app.receive(receiver.clone(), closing).boxed(),
            });
        }
    }

    async fn leave(mut self, exit: Exit) {
        if exit == Exit::Interrupt {
            self.workers.shutdown().await;
        }
        self.closing.cancel();
        std::mem::take(&mut self.workers).join_all().await;
        match exit {
            Exit::Stop | Exit::Interrupt => self.stop().await,
            Exit::Shutdown => {
                self.consumer.shutdown().await;
                self.app.ledger.stopped(self.app.member, "shutdown");
            }
            Exit::TwoAtOnce => {
                tokio::join!(self.stop(), self.shut_down_client());
                return;
            }
            Exit::CancelledStop => {
                _ = self.stop().now_or_never();
                self.stop().await;
            }
            Exit::Drop => return,
        }
        self.client.shutdown().await;
    }

    async fn stop(&self) {
        let stopped = self.consumer.stop().await;
        self.app.ledger.stopped(self.app.member, "stop");
        self.app.ledger.result(self.app.member, "stop", stopped);
    }

    async fn shut_down_client(&self) {
        self.client.shutdown().await;
        self.app.ledger.stopped(self.app.member, "Client::shutdown");
    }
}

enum Consumer {
    Push(PushConsumer),
    Pull(PullConsumer),
    Receiver(Receiver),
}

impl Consumer {
    async fn start(client: &Client, app: &Application) -> Result<Self> {
        let settings = app.scenario.settings;
        match settings.kind {
            Kind::AutoCommit | Kind::ManualCommit | Kind::Stream => client
                .pull_consumer(GROUP)
                .subscribe(TOPIC, "*")
                .start_from(settings.start_from)
                .drain(settings.drain)
                .commit_every(settings.commit_every)
                .auto_commit(settings.kind != Kind::ManualCommit)
                .max_polled(BATCH)
                .start()
                .await
                .map(Self::Pull),
            Kind::Receiver => client
                .receiver(GROUP)
                .subscribe(TOPIC, "*")
                .start_from(settings.start_from)
                .invisible_for(INVISIBLE_TIME)
                .max_retries(MAX_RETRIES)
                .start()
                .await
                .map(Self::Receiver),
            _ => Self::start_push(client, app.clone()).await.map(Self::Push),
        }
    }

    async fn start_push(client: &Client, app: Application) -> Result<PushConsumer> {
        let settings = app.scenario.settings;
        let kind = settings.kind;
        let builder = client
            .push_consumer(GROUP)
            .subscribe(TOPIC, "*")
            .start_from(settings.start_from)
            .drain(settings.drain)
            .commit_every(settings.commit_every)
            .concurrency(settings.concurrency)
            .broadcast(kind == Kind::Broadcast)
            .receiving(matches!(
                kind,
                Kind::ReceivingConcurrent | Kind::ReceivingOrdered
            ));
        if kind.is_ordered() {
            let handler = move |message| app.clone().handle_in_order(message);
            builder
                .suspend_for(ORDERED_RETRY_PAUSE)
                .try_run_ordered(handler)
                .await
        } else if kind == Kind::Batched {
            let handler = move |messages| app.clone().handle_batch(messages);
            builder
                .max_retries(MAX_RETRIES)
                .run_batched(BATCH, handler)
                .await
        } else {
            let handler = move |message| app.clone().handle(message);
            builder.max_retries(MAX_RETRIES).try_run(handler).await
        }
    }

    async fn ready(&self) -> Result<()> {
        match self {
            Self::Push(consumer) => consumer.ready().await,
            Self::Pull(consumer) => consumer.ready().await,
            Self::Receiver(receiver) => receiver.ready().await,
        }
    }

    async fn stop(&self) -> Result<()> {
        match self {
            Self::Push(consumer) => consumer.stop().await,
            Self::Pull(consumer) => consumer.stop().await,
            Self::Receiver(receiver) => receiver.stop().await,
        }
    }

    async fn shutdown(&self) {
        match self {
            Self::Push(consumer) => _ = consumer.stop().await,
            Self::Pull(consumer) => _ = consumer.stop().await,
            Self::Receiver(receiver) => _ = receiver.stop().await,
        }
    }
}
