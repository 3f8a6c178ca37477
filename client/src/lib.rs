//! Producers, consumers and administration of a mini-MQ or RocketMQ 4.x cluster.
//!
//! A [`Client`] has connections, routes and heartbeats, which its producers and consumers share. To send a message:
//!
//! ```no_run
//! # async fn send() -> minimq_client::Result<()> {
//! use minimq_client::{Client, Message};
//!
//! let client = Client::connect("127.0.0.1:9876").await?;
//! let producer = client.producer("orders-producer").build().await?;
//! let receipt = producer.send(Message::new("orders", "hello").tag("new")).await?;
//! println!("stored as {}", receipt.id);
//! client.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! To consume messages:
//!
//! ```no_run
//! # async fn consume() -> minimq_client::Result<()> {
//! use minimq_client::{Client, Filter};
//!
//! let client = Client::connect("127.0.0.1:9876").await?;
//! let consumer = client.push_consumer("orders-consumer").subscribe("orders", Filter::tags("new || paid"));
//! let consumer = consumer
//!     .run(|message| async move { println!("{}: {:?}", message.id(), message.body()) })
//!     .await?;
//! consumer.run_until(tokio::signal::ctrl_c()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Terms
//!
//! | term | meaning |
//! |---|---|
//! | broker, broker set | A *broker* stores messages. A *set* is a *master*, which accepts sends, and the *slaves* that copy it. They share one broker name. |
//! | name server, route | A *name server* tells clients which brokers have a topic. That answer is the topic's *route*. |
//! | gateway | A port of mini-MQ's proxy, through which a client reaches all servers at one address. |
//! | catalog | The settings of a whole mini-MQ cluster, such as its topics and groups, if the name servers keep them. |
//! | queue, offset | A topic is divided into *queues*, which other systems call partitions. An *offset* is a position in a queue. |
//! | group, member | Each consumer *group* gets every message of its topics. Its consumers, the *members*, share that work. |
//! | pull mode | The default: members divide the queues among themselves, *rebalance* when one joins or leaves, and *commit* their offsets. |
//! | receive mode | RocketMQ's POP: any member may get any message, and acknowledges it separately. The broker hides a delivered message for its *invisible time*, and then delivers it again unless it was acknowledged. |
//! | retry topic, dead letter | A failed message comes again later, in pull mode through the group's *retry topic*. After its last attempt it is a *dead letter*, which waits in the topic `%DLQ%GROUP` for an operator. |
//! | producer group | The name under which brokers know a producer. |
//! | message group | Messages that keep their order, such as the events of one purchase. |
//! | unique id, offset id | The producer gives a message its *unique id*. The broker gives each stored copy an *offset id*, made of the broker's address and a position in its log. |
//! | timed message, delay level | A *timed* message has its own delivery time. A *delay level* selects one of the broker's fixed delays instead. |
//! | half message, checker | The *half message* of an open transaction is hidden from consumers. If the broker gets no decision, it asks the producer's *checker*. |
//! | filter server | A process beside a broker that runs WebAssembly filters. |
//! | deployed, attached | A *deployed* filter is stored at the brokers under a name and version. An *attached* filter is set there for one group and topic, so the members need no change. |
//! | attribute | A named setting of a topic, a group or an account, such as a topic's `dedup.window`. |
//! | quota | A broker's rate limit for a topic, a group or an account. |
//! | order configuration | A fixed list of a topic's brokers and their queue counts, for ordered sends. |
//! | namespace | A prefix that a client [can add](ClientBuilder::namespace) to the names of all its topics and groups. |
//!
//! # Which consumer to take
//!
//! | you want | take |
//! |---|---|
//! | a function called with each message; start here | [`PushConsumerBuilder::run`] |
//! | the same in order | [`PushConsumerBuilder::run_ordered`] |
//! | the same for long or uneven jobs, or with more consumers than queues | either, with [`receiving(true)`](PushConsumerBuilder::receiving): brokers hand out single messages, not whole queues |
//! | every message in every consumer of the group | either, with [`broadcast(true)`](PushConsumerBuilder::broadcast) |
//! | your own loop, with retries and dead letters | [`Receiver`] |
//! | your own loop over whole queues, with offsets and seeking | [`PullConsumer`] |
//! | no tokio | [`blocking`] |
//!
//! [`PushConsumer`], [`Receiver`] and [`PullConsumer`] all have [`ready`](PushConsumer::ready),
//! [`status`](PushConsumer::status), [`events`](PushConsumer::events), [`stop`](PushConsumer::stop) and
//! [`run_until`](PushConsumer::run_until). The [`examples`] include an axum service that uses them.
//! [`Delivery::builder`] makes messages for the tests of your handlers.
//!
//! # Which method to take
//!
//! | to | take | alternative, and what it is for |
//! |---|---|---|
//! | connect | [`Client::connect`] | [`Client::builder`]: [TLS and a user](ClientBuilder::credentials) |
//! | create a topic | [`Client::create_topic`] | [`Admin::create_topic_in_cluster`]: other settings |
//! | send in order | [`Producer::send_in_group`] | [`Producer::send_keyed`]: the classic Java client's queue for a key |
//! | send in a transaction | [`Producer::send_in_transaction`] | [`Producer::begin`]: work that does not fit into a closure |
//! | start a handler | [`PushConsumerBuilder::run`] | [its other forms](PushConsumerBuilder): order, batches, or a `Result` with an [`Outcome`] |
//!
//! # What is guaranteed
//!
//! * **`Ok` means done.** A send returns `Ok` when the broker has confirmed the message, and a transaction when the
//!   broker has confirmed its end. After an error, [`Error::may_be_stored`] says whether consumers may get
//!   the message all the same.
//! * **At least once.** A group moves past a message only when your code has finished it, or when it is a dead letter.
//!   A message that fails, or that your code drops, comes again. One that cannot be decompressed becomes a dead letter
//!   or stops its queue.
//! * **From the beginning.** A new group gets all waiting messages, and a new broadcasting member all that are sent
//!   after `run` or `start` has returned. That holds even if the topic is created later.
//! * **No duplicates when a consumer joins or stops,** if your jobs end within the
//!   [drain time](PushConsumerBuilder::drain). A crash, a failover or a repeated send can cause duplicates, so make
//!   handlers idempotent.
//! * **Order.** An ordered handler gets the messages of a queue (with `receiving(true)`: of a message group) one after
//!   another. The handler is cancelled before its queue goes to another consumer.
//! * **One hung server** does not stop the messages of the other brokers, and sends that can choose another broker
//!   still succeed.
//!
//! # What is safe to cancel
//!
//! | if you drop the future of | then |
//! |---|---|
//! | `poll`, `receive`, a stream's `next`, `ready` | no message is lost |
//! | `run`, `start` | the consumer leaves its group |
//! | `stop`, `shutdown` | it goes on in its own task |
//! | a send, `ack`, `commit`, `seek` | it may or may not take effect |
//! | your own loop, before a `stop` | its unfinished messages are delivered again |
//!
//! # Reading the code
//!
//! Each folder imports only those above it in this table. Begin with `connection/core`, the state that a client's
//! producers and consumers share.
//!
//! | folder | subject |
//! |---|---|
//! | `system/`, `receipt`, `error/`, `settings/` | what all others use |
//! | `message/` | messages on their way out and in, and filters |
//! | `routes/` | name servers, and the [`route`]s that they give |
//! | `connection/` | the link to a cluster: lookups, heartbeats, and the requests that brokers send |
//! | `observing/` | [`hooks`], figures and traces |
//! | `producer/` | sending |
//! | `admin/` | [`Admin`] |
//! | `consumer/` | the three consumers, in pull mode (`pulling/`) and receive mode (`receiving/`) |

// Terms of the code.
//
// - A *refusal* is a server's answer with an error code (`Error::Refused`), unlike a timeout or a network error.
// - A broker's *fingerprint* identifies it, so that a client notices an address that leads to another cluster.
// - A *provisional* route stands in for that of a topic which brokers will create at its first send.
// - A *lost* master has disappeared from a topic's route, and is expected to return.
//
// In `consumer/`:
// - The *membership* is the state that all tasks of one consumer share.
// - Each part of a consumer's work, such as a topic, a queue or a broker, reports its health through an *indicator*.
// - The *budget* limits the bytes of the message bodies that a consumer holds, in all its queues together.
// - A *job* is the application's work on messages that the consumer has handed out. A stop waits for it.
// - A consumer is *polled* if the application asks it for messages, instead of giving it a handler.
// - A queue's *start offset* is where the group begins in it, such as the queue's end for a new group.
// - A queue is *stalled* if one message keeps it from advancing for too long.
//
// In `consumer/pulling/`:
// - A queue is *assigned* when a rebalance or the application selects it, and *revoked* when it is taken away.
// - An assigned queue is *acquired*, or *owned*, once it is locked at the broker and its start offset is known.
// - A queue's *slot* is the state that lasts as long as the queue is assigned. The slot holds an `AssignedQueue`, the
//   state of consuming from one start offset, which a seek replaces.
// - Before a seek, and when it is revoked, a queue *drains*: nothing more is pulled or handed to the application, and
//   the messages in progress may finish.
// - To *hand over* a drained queue is to commit its offset and unlock it.
// - The *lease* says whether the consumer can still be sure that it holds a queue's lock at the broker.
// - A message is *unfinished* from its pull until its consumption has ended.
// - To *send back* a failed message is to return it to the broker, for a retry or as a dead letter.
//
// In `consumer/receiving/`:
// - A *source* is one topic at one broker.
// - A *receipt* identifies one delivery of a message.
// - To *give back* a message is to make it visible again at once, before the application has seen it. The delivery
//   then does not count as an attempt.
// - To *settle* a message is to acknowledge, retry or reject it, or to give it back.
//
// In `producer/`:
// - An in-flight *permit* is a unit of the semaphore that limits a producer's concurrent sends to `max_in_flight`.
// - A broker is *hung* if a send to it has timed out, and it has not answered since.
// - A topic with `dedup.window` *deduplicates*: a broker set drops a repeated message if it has stored the first copy.
// - A batch is *open* while it is being filled. Its first message waits for others for up to the *linger* time.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod admin;
pub mod blocking;
mod client;
mod connection;
mod consumer;
mod error;
#[cfg(doc)]
pub mod examples;
mod message;
mod observing;
mod producer;
pub mod protocol;
mod receipt;
mod routes;
mod settings;
mod system;

pub use admin::Admin;
pub use admin::deployed::retry_while_compiling;
pub use admin::locate::FilterTrial;
// Types of other crates that appear in public signatures, so that an application need not depend on those crates.
#[doc(no_inline)]
pub use bytes::Bytes;
pub use client::{Client, ClientBuilder};
pub use consumer::{
    ConsumerEvent, ConsumerEvents, ConsumerPart, ConsumerProblem, ConsumerState, ConsumerStatus,
    MessageStream, OrderedOutcome, Outcome, Outcomes, PullConsumer, PullConsumerBuilder,
    PushConsumer, PushConsumerBuilder, Received, Receiver, ReceiverBuilder, StartFrom, Taken,
    rebalance,
};
pub use error::kind::ErrorKind;
pub use error::unconfirmed::UnconfirmedReason;
pub use error::{Error, Result};
#[doc(no_inline)]
pub use futures_util::{Stream, StreamExt};
pub use message::Message;
pub use message::delivery::Delivery;
pub use message::delivery_builder::DeliveryBuilder;
pub use message::filter::Filter;
pub use minimq_protocol::body::MessageQueue;
pub use minimq_protocol::message::compression::CompressionType;
pub use minimq_protocol::refusal::RefusalKind;
pub use minimq_protocol::{ClientNameError, MessageView, Properties, SerializeType};
pub use minimq_remoting::{
    CallError, ClientTls, CloseReason, ConnectCause, ConnectFailure, Credentials, SendError,
    TlsError,
};
pub use observing::hooks;
pub use observing::stats::{ConsumerFigures, ProducerFigures};
#[cfg(feature = "opentelemetry")]
pub use observing::telemetry;
pub use producer::{
    Batching, MessageCopy, Producer, ProducerBuilder, SendReceipt, Transaction, TransactionState,
    split_batch,
};
pub use routes::route;
#[doc(no_inline)]
pub use tracing::Span;

/// Compiles the code of the README as doc tests.
#[cfg(all(doctest, feature = "json"))]
#[doc = include_str!("../README.md")]
struct Readme;
