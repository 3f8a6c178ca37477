//! Sending and consuming for programs without tokio.
//!
//! ```no_run
//! # fn main() -> minimq_client::Result<()> {
//! use minimq_client::{Filter, Message, blocking};
//!
//! let client = blocking::Client::connect("127.0.0.1:9876")?;
//! client.producer("orders-producer", |settings| settings)?.send(Message::new("orders", "hello"))?;
//!
//! let consumer = client.consumer("orders-consumer", |settings| settings.subscribe("orders", Filter::all()))?;
//! for message in &consumer {
//!     let message = message?;
//!     println!("{:?}", message.body());
//!     message.ack();
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Each client has a background thread, which pulls, commits and sends heartbeats. A call blocks the calling thread,
//! and may come from any other thread, even from an asynchronous task. Hooks and callbacks run on the background
//! thread. If they call the same client, the call returns an error instead of deadlocking.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::{Arc, mpsc};
use std::thread::{self, ThreadId};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::oneshot;

use crate::client::ClientBuilder;
use crate::consumer::{ConsumerEvent, ConsumerStatus, PullConsumer, PullConsumerBuilder, Received};
use crate::error::{Error, Result};
use crate::message::Message;
use crate::producer::ProducerBuilder;
use crate::receipt::SendReceipt;

/// A tokio runtime on a dedicated thread. Both end when this is dropped.
#[derive(Debug)]
struct BackgroundRuntime {
    runtime: tokio::runtime::Handle,
    thread: ThreadId,
    _stop: oneshot::Sender<()>,
}

impl BackgroundRuntime {
    fn start() -> Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (handle_sender, handle_receiver) = mpsc::channel();
        // The runtime is created and dropped on the new thread, because tokio panics if a runtime is dropped inside
        // another runtime's task.
        let serve = move || match tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
        {
            Ok(runtime) => {
                let _ = handle_sender.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(stopped);
            }
            Err(error) => drop(handle_sender.send(Err(error))),
        };
        let failed = |error| Error::io("starting the client's thread", error);
        let thread = thread::Builder::new().name("minimq-client".to_owned());
        let thread = thread.spawn(serve).map_err(failed)?.thread().id();
        Ok(Self {
            runtime: handle_receiver
                .recv()
                .map_err(|_| Error::Closed)?
                .map_err(failed)?,
            thread,
            _stop: stop,
        })
    }

    /// Runs `work` on the background thread, and blocks until it ends. It waits on a channel, because `block_on` would
    /// panic if the caller is an asynchronous task.
    fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        if thread::current().id() == self.thread {
            let reason =
                "a hook or callback would wait for itself; pass the work to another thread";
            return Err(Error::invalid("blocking call", reason));
        }
        let (done, result) = mpsc::sync_channel(1);
        let work = AssertUnwindSafe(work).catch_unwind();
        self.runtime
            .spawn(work.map(move |result| drop(done.send(result))));
        let result = result.recv().map_err(|_| Error::Closed)?;
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// If the caller is the background thread, which must not block, `shutdown` is dropped without running. The
    /// asynchronous client, producer or consumer then shuts down once its handles are dropped.
    fn run_shutdown(&self, shutdown: impl Future<Output = ()> + Send + 'static) {
        let _ = self.run(shutdown.map(Ok));
    }
}

#[derive(Debug)]
struct Shared {
    client: crate::client::Client,
    background: BackgroundRuntime,
}

impl Drop for Shared {
    fn drop(&mut self) {
        let client = self.client.clone();
        self.background
            .run_shutdown(async move { client.shutdown().await });
    }
}

/// The blocking form of [`crate::Client`]. Cheap to clone. It ends when all its clones, producers and consumers are
/// dropped.
#[derive(Debug, Clone)]
pub struct Client(Arc<Shared>);

impl Client {
    /// A client with the default settings. `name_servers` lists `host:port`, joined by `;`. If it is empty, the
    /// environment variable `NAMESRV_ADDR` is used.
    pub fn connect(name_servers: impl Into<String>) -> Result<Self> {
        Self::new(crate::client::Client::builder().name_servers(name_servers))
    }

    /// A client with these settings.
    pub fn new(settings: ClientBuilder) -> Result<Self> {
        let background = BackgroundRuntime::start()?;
        let client = background.run(settings.build())?;
        Ok(Self(Arc::new(Shared { client, background })))
    }

    /// The blocking form of [`crate::Client::create_topic`].
    pub fn create_topic(&self, topic: &str) -> Result<()> {
        let (client, topic) = (self.0.client.clone(), topic.to_owned());
        self.0
            .background
            .run(async move { client.create_topic(&topic).await })
    }

    /// Creates a producer of `group`. `configure` adjusts its settings.
    pub fn producer(
        &self,
        group: impl Into<String>,
        configure: impl FnOnce(ProducerBuilder) -> ProducerBuilder,
    ) -> Result<Producer> {
        let settings = configure(self.0.client.producer(group));
        Ok(Producer {
            producer: self.0.background.run(settings.build())?,
            shared: self.0.clone(),
        })
    }

    /// Starts a consumer of `group`. `configure` adds its subscriptions and settings.
    pub fn consumer(
        &self,
        group: impl Into<String>,
        configure: impl FnOnce(PullConsumerBuilder) -> PullConsumerBuilder,
    ) -> Result<Consumer> {
        let settings = configure(self.0.client.pull_consumer(group));
        Ok(Consumer {
            consumer: self.0.background.run(settings.start())?,
            shared: self.0.clone(),
        })
    }
}

/// The blocking form of [`crate::Producer`]. Threads can share it.
#[derive(Debug)]
pub struct Producer {
    producer: crate::producer::Producer,
    shared: Arc<Shared>,
}

impl Producer {
    /// Sends a message and waits until a broker has confirmed it, as [`crate::Producer::send`] does.
    pub fn send(&self, message: Message) -> Result<SendReceipt> {
        let producer = self.producer.clone();
        let sent = async move { producer.send(message).await };
        self.shared.background.run(sent)
    }

    /// As [`crate::Producer::send_keyed`]: messages of one key go to one queue.
    pub fn send_keyed(&self, key: &str, message: Message) -> Result<SendReceipt> {
        let (producer, key) = (self.producer.clone(), key.to_owned());
        let sent = async move { producer.send_keyed(&key, message).await };
        self.shared.background.run(sent)
    }

    /// As [`crate::Producer::send_batch`]: messages of one topic in one request.
    pub fn send_batch(&self, messages: Vec<Message>) -> Result<SendReceipt> {
        let producer = self.producer.clone();
        let sent = async move { producer.send_batch(messages).await };
        self.shared.background.run(sent)
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        let producer = self.producer.clone();
        let shutdown = async move { producer.shutdown().await };
        self.shared.background.run_shutdown(shutdown);
    }
}

/// The blocking form of [`PullConsumer::messages`]: iterate over `&consumer`, and [acknowledge](Received::ack) each
/// message. Threads can share it. Dropping the consumer blocks until it has committed the acknowledged messages and
/// left the group.
#[derive(Debug)]
pub struct Consumer {
    consumer: PullConsumer,
    shared: Arc<Shared>,
}

impl Consumer {
    /// As [`PullConsumer::ready`].
    pub fn ready(&self) -> Result<()> {
        let consumer = self.consumer.clone();
        self.shared
            .background
            .run(async move { consumer.ready().await })
    }

    /// As [`PullConsumer::status`].
    #[must_use]
    pub fn status(&self) -> ConsumerStatus {
        self.consumer.status()
    }

    /// As [`PullConsumer::events`]. Each step of the iteration waits for the next event.
    pub fn events(&self) -> impl Iterator<Item = Result<ConsumerEvent>> + '_ {
        let events = Arc::new(tokio::sync::Mutex::new(self.consumer.events()));
        std::iter::from_fn(move || {
            let events = events.clone();
            let next = async move { Ok(events.lock().await.next().await) };
            self.shared.background.run(next).transpose()
        })
    }

    /// As [`PullConsumer::stop`]. Ends the iteration in other threads.
    pub fn stop(&self) -> Result<()> {
        let consumer = self.consumer.clone();
        self.shared
            .background
            .run(async move { consumer.stop().await })
    }

    /// The next message, or `None` if none comes in time. After a stop it returns [`Error::Closed`].
    pub fn next_within(&self, timeout: Duration) -> Result<Option<Received>> {
        let mut messages = self.consumer.messages();
        self.shared.background.run(async move {
            match tokio::time::timeout(timeout, messages.next()).await {
                Ok(None) => Err(Error::Closed),
                next => Ok(next.ok().flatten()),
            }
        })
    }

    /// Waits for one message after another. Ends after [`stop`](Self::stop).
    pub fn iter(&self) -> Messages<'_> {
        Messages(self)
    }

    /// Commits what was acknowledged, and waits until the brokers have stored it. Without this call, commits are
    /// periodic.
    pub fn commit(&self) -> Result<()> {
        let consumer = self.consumer.clone();
        let committed = async move { consumer.commit().await };
        self.shared.background.run(committed)
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        // The consumer logs a lost commit itself.
        _ = self.stop();
    }
}

impl<'a> IntoIterator for &'a Consumer {
    type Item = Result<Received>;
    type IntoIter = Messages<'a>;

    fn into_iter(self) -> Messages<'a> {
        self.iter()
    }
}

/// The messages of a [`Consumer`].
#[derive(Debug)]
pub struct Messages<'a>(&'a Consumer);

impl Iterator for Messages<'_> {
    type Item = Result<Received>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut messages = self.0.consumer.messages();
        let next = async move { Ok(messages.next().await) };
        self.0.shared.background.run(next).transpose()
    }
}
