//! The mini-MQ broker, a RocketMQ-compatible message broker, as a library.
//!
//! The crate is built in layers, and no module imports from a higher layer. `docs/internals/architecture.md` has a
//! diagram. From the bottom:
//!
//! 0. Foundations: `config`, `base` (utilities), `statistics`, `selector` (message filters) and `state` (the tables of
//!    topics, groups, offsets and other metadata). `migrate` reads the small files of earlier releases, and
//!    `key_sources` merges the sources of the configuration.
//! 1. Storage: `log` records every metadata change in the commit log. `archive_reads` reads messages from the archive,
//!    the long-term storage in S3 or a folder.
//! 2. Services: `clients`, `quota`, `metadata` (topics and groups), `waiting` (delayed messages), `transaction`,
//!    `dedup`, `produce`, `consume`, `retention` and `archiver`.
//! 3. Clustering: `ha` (replication and failover), `registration` (with the name servers) and `catalog`.
//! 4. Request handling: `services` (the `Broker` struct), `health`, `lag` and `requests` (the handlers).
//! 5. Running a broker: `start`, `opening` (opens the store), `assembly` (builds the services), `listeners`, `tasks`,
//!    `metrics`, `arrivals` (wakes long polls), `settle` (waits for background work) and `local_brokers` (in-process
//!    connections).
//!
//! On top, `command_line` is the program `mqbroker`, with its one-off actions `start_check` and `archive_restore`.
//! `hosted` serves the programs that run a broker beside other roles.
//!
//! # Terms
//!
//! `docs/concepts/how-it-works.md` and the architecture page define most terms. Several modules also use the following.
//!
//! In several layers:
//!
//! - A *round* is one pass of a background task's loop, such as the loop that delivers timers or uploads to the
//!   archive.
//! - A *marker* is one of three things. In the journal, it is the change `CopiesFollow`, which tells a new master to
//!   search the log after it for copies of waiting messages. In the archive, it is the object that names the only set
//!   that may write there. In a store's folder, it is a file that a restore from a backup has left.
//!
//! Replication:
//!
//! - The *members* of a broker set are its master and its slaves.
//! - An *epoch* is one master's numbered term. The word also names the part of the log that the master wrote in that
//!   term.
//! - A *handover* is a planned transfer of the master role to a slave, the *successor*. A *promotion* is an operator's
//!   command that makes a slave master, with or without a handover.
//! - An epoch's number jumps to a new *generation* when an operator accepts a loss of messages: by a promotion, or by
//!   an election that is forced or *unclean* (its winner may lack acknowledged messages).
//! - To *quarantine* records or users is to save them in a separate file before a slave discards them.
//! - The *in-sync set* is like Kafka's ISR. A record is *confirmed* once all members of that set have it. The
//!   *confirmed offset* is the high watermark, up to which consumers may read.
//! - A *lease* is a slave's promise to its elected master not to become master for some time.
//! - A *report* is a broker's regular request to the name servers that elect masters. `ha` also calls it a *heartbeat*.
//! - A record is *dispatched* once it is in its consume queue.
//! - A *standby* is a copy of a set at a second site. When that site takes over, a *fence* in the catalog closes the
//!   first site to producers and consumers.
//! - A *fork* is a point at which the log went on after it had lost its end.
//! - A damaged part of the log is *undecided* until it is repaired or *given up*. Readers skip a part that is given up.
//!
//! Metadata:
//!
//! - The *tables* are the in-memory state that is built from the journal. A *snapshot* is a full copy of them in the
//!   journal. A *gap* in the journal is a record that cannot be applied.
//! - A record that is still needed, such as the newest snapshot, *pins* its log file, which then cannot be deleted.
//! - The *exports* are copies of the tables in RocketMQ's JSON files in `config/`.
//! - A set that has *joined* the catalog is a *member* of it. It keeps a *local copy* of the catalog, and *follows* it
//!   by applying its changes to the tables. A deleted topic leaves a *tombstone* in the catalog. A set that is being
//!   taken out of service is *draining*, and then *retired*.
//! - A broker follows the catalog in *terms*, which are unrelated to Raft's. A new one begins when the broker starts,
//!   changes its role, or learns that there is a catalog.
//! - The catalog's *revision* is a number that rises with each change. The users that a master sends to its slaves have
//!   revisions of their own.
//! - In `catalog`, an entry is *pending* while it cannot be fully applied, and the *verdict* says whether the name
//!   servers' catalog continues the local copy.
//! - A *broker key* (or *cluster key*) is a configuration key that the catalog sets for brokers. Such keys form an
//!   *overlay*, which hides the local values, except for those that `mqadmin broker alter` has *altered*.
//!
//! Consuming:
//!
//! - To *receive* is to consume by POP. A delivered message is hidden for its *invisible time*. Its *holder*, if it has
//!   one, is the consumer for which the broker renews that time as long as the consumer is alive.
//! - To *settle* a received message is to acknowledge it, change its invisible time, or report its failure.
//! - A *worker* is the task that serves the receives and acknowledgements of one group and topic. A *waiter* is a
//!   receive request that waits for messages, and a *search* reads and filters the queues for one waiter.
//! - A receiving group's *cursor* is the first offset of a queue that it has not read. A message below it is *pending*
//!   until it *ends*, by being acknowledged or dead-lettered. Pending messages are kept as *runs* of consecutive
//!   offsets, and each change of them is a *step*.
//! - A pending message is *in flight* once it has been delivered. The *in-flight state* (with the cursors) and the
//!   *in-flight limits* cover all pending messages, delivered or not.
//! - A pending message is *due* when it may be delivered. A pending retry is *parked* if one topic's worker has read
//!   it, and has reserved it for the worker of another topic.
//! - A dead letter (or *letter*) is *handled* once an operator has replayed or discarded it. Until then it is
//!   *moved* like a waiting message, but within its own queue.
//! - A *seek* is a move of a group's offset that its consumers have yet to follow.
//! - A *late start* happens when a group without offsets starts to read a topic, and skips its oldest messages.
//! - When a topic is extended to this set, its *readers* are the groups that already consume it at other sets.
//! - A group has *dropped* a topic if it still has offsets there, but no longer subscribes to it.
//! - A *module* is the WebAssembly code of one version of a *deployed* filter. An *attachment* binds a module or an SQL
//!   expression to a group and a topic. A *runner* is a filter server that can run deployed filters, and its *verdict*
//!   on a message is to keep or to drop it.
//!
//! Producing:
//!
//! - To *plan* a send is to validate it, and to choose the topic, queue and properties with which it is stored. A send
//!   that cannot be stored yet is *parked*.
//! - A *waiting* message is in an internal queue until it is delivered to its topic. It is a *timer* (a message with a
//!   due time), a message with a delay level, or a half message. To *recall* a timer is to cancel it.
//! - A *copy* of a waiting message is a new record of it, either in its topic, which delivers it, or in an internal
//!   queue, where it goes on waiting. To *move* the message is to append the second kind, so that its old log file can
//!   be deleted.
//! - The *progress* of waiting messages is the part of the tables that says which of them no longer wait. A timer is
//!   *finished* once it has been delivered, recalled or moved.
//! - A *half message* is the message of an open transaction, and an *op message* marks it as committed or rolled back.
//!   A *check* asks the producer for the outcome. To *requeue* a half message is to copy it to the end of its queue.
//! - A deduplication *window* is the in-memory index of one topic's recent messages. The *first copy* of a repeated
//!   send is the record that was stored for it earlier.
//!
//! Retention:
//!
//! - The *cleaner* is the part of the store that deletes old log files.
//! - A topic's *low watermark* is the log offset below which its messages are hidden, because they have expired or an
//!   operator has *purged* them.
//! - A topic's *configured* retention comes from its attributes and the broker's settings. Its *recorded* retention is
//!   in the archive's table. The longer of the two is its *effective* retention.
//! - A *retention period* records which `fileReservedTime` applies to a part of the log. A *correction* marks a part as
//!   younger than its timestamps say.
//! - The archive's *owner* is the set that its marker names. An operator makes a set the owner by *adopting* the
//!   archive.
//! - In `archiver`, a topic's *backlog* is its messages that are not archived yet. Its *entry* in the archive's table
//!   has its segment list, its archived queue offsets and its losses.
//! - A *segment* is an immutable object in the archive, with one topic's messages from a range of the log. It is
//!   *listed* while readers use it, and then *retired* until it is deleted. Once expired, it stays listed for a *grace
//!   period*, in which its messages can be recovered unless they were purged.
//! - A topic's *manifest* is an object in the archive with what a restore needs besides the segments, such as the
//!   topic's settings and low watermark.
//! - A *gap* in the archive is a range of queue offsets that are in no segment. Readers skip a gap that is recorded as
//!   *lost*. Any other gap is a *hole*, at which they get an error.
//! - A loss is *unlocated* if only its number of messages is recorded, as in earlier releases.
//! - A *fault* of the archive is a hole, or a missing or damaged segment.
//!
//! In the tests of `simulation`:
//!
//! - Time advances in *ticks*: short *busy* ones while faults are injected, and longer *quiet* ones before and after.
//! - A *scenario* is the configuration that the seed chooses for one broker set.
//! - A *host* is one simulated machine. Its id is its index in its set, and its *node* is its number in the network.
//! - An *actor* is a task that plays a client or an operator.
//! - The *model* is the expected state, derived from the actors' requests and answers. A message's *number* is its
//!   index there. An *audit* checks the brokers' logs and tables from the inside.
//! - A broker's *term* is a period without a restart or a role change. Its *horizon* is a point in time: a serving
//!   broker must have applied all catalog changes that were acknowledged before then.
#![recursion_limit = "256"]
#![forbid(unsafe_code)]

mod archive_reads;
mod archive_restore;
mod archiver;
mod arrivals;
mod assembly;
mod base;
mod catalog;
mod clients;
mod command_line;
pub mod config;
mod consume;
mod dedup;
mod ha;
mod health;
mod hosted;
mod key_sources;
mod lag;
mod listeners;
mod local_brokers;
mod log;
mod metadata;
mod metrics;
mod migrate;
mod opening;
mod produce;
mod quota;
mod registration;
mod requests;
mod retention;
mod selector;
mod services;
mod settle;
#[cfg(test)]
mod simulation;
mod start;
mod start_check;
mod state;
mod statistics;
mod tasks;
mod transaction;
mod waiting;

pub use archive_restore::restore_archive;
pub use base::{Environment, StartError, Timings};
pub use command_line::{InnerProxy, StartProxy, run, run_with, run_with_proxy};
pub use config::{BrokerConfig, Program, USERS_REVISION_FILE, own_account, users_folder};
pub use hosted::Membership;
pub use key_sources::{BrokerSources, StoreAccess};
pub use local_brokers::LocalBrokers;
pub use opening::repair_journal;
pub use requests::access::allowed_send;
pub use selector::bloom;
pub use services::Broker;
pub use start::Running;
pub use statistics::Period;
