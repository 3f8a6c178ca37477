//! The queries and changes of a cluster that `mqadmin`, the console and a starting server share.
//!
//! Begin with `connection/context.rs`, which each of them takes, then read `queries/lag.rs` and `operations/groups.rs`.
//! Each module imports only those below it in this table:
//!
//! | module | job |
//! |---|---|
//! | `setup` | what a starting server does to its cluster |
//! | `cluster_file` | exports, compares and applies a cluster file |
//! | `filter_module`, `compile_notice` | compiles and runs a filter in this process |
//! | `operations` | changes to a cluster |
//! | `queries` | read-only queries |
//! | `connection` | the client, credentials, TLS, and the choice of brokers |
//! | `options` | shared options and the parsers of their values |
//! | `output` | reports, tables and formatting |
//! | `failure` | errors, their advice and their exit statuses |
//! | `wording` | plain words, and those of RocketMQ's tool |
//! | `process` | standard streams and variables |
//!
//! # Terms
//!
//! Running a command (`connection`, `output`):
//!
//! - A *saved context* is a named profile of name servers, account and TLS settings. It is unrelated to `Context`, in
//!   which a command runs.
//! - A command's *target* is the broker or cluster that `-b` or `-c` selects.
//! - A broker set that a command needs but cannot use is recorded as *unreached*. The command reports it and exits with
//!   status 4, for an incomplete result.
//! - In a *dry run*, the admin client records the requests that would change something, instead of sending them.
//! - A table's *column* is a tuple of heading, JSON key and cell function. An empty heading leaves it out of the text,
//!   and an empty key out of the JSON. The last argument of `screen_columns` lists the columns that a narrow screen
//!   drops.
//!
//! The catalog and scaling (`operations/catalog`, `operations/scaling`):
//!
//! - A set *joins* the catalog when its own settings are merged into it. From then on it *follows* the catalog: it
//!   applies each change, and keeps a copy. A broker's *standing* (`CatalogMembership`) says whether it does so.
//! - To *admit* a set is the last step of joining: its master is told to follow the catalog.
//! - The *proposer* is the master to which `mqadmin` sends a change of the catalog. It validates the change, and
//!   proposes it to the name servers.
//! - A *site* is one installation of a cluster. It is *fenced*, that is closed to producers and consumers, when a
//!   second site takes over. The console's type `Site` is unrelated: it is the console's state for one account.
//! - A set is *active* if it takes new topics, *draining* while its producers are moved away, and *retired* once it is
//!   removed from the cluster. A draining set is read-only in the routes, and *sealed* once it also refuses sends.
//! - A *resize* changes a topic's placements in steps, which are recorded in the topic's catalog entry. Draining or
//!   resuming a set can also start one. A topic is *paused* while a resize stops its sends, and *switched* once it has
//!   its new write queues.
//! - *Remains* are the messages still left in queues that are to be removed, or at a set that is to be retired.
//!
//! Topics and groups (`operations`):
//!
//! - Each set has its own *copy* of the settings of a topic or group. A *patch* changes only the given settings, while
//!   a full update resets the others to their defaults.
//! - *Attributes* are the free-form settings of a topic, group or account. A request sets one with `+key=value`, and
//!   removes one with `-key`.
//! - A topic's *order configuration*, such as `broker-a:4;broker-b:4`, is the fixed list of queues to which producers
//!   map message keys. The name servers store it.
//! - For a resize, a topic is *ordered* if its type is FIFO, it has an order configuration, or a group consumes it in
//!   order.
//! - A *risk* is a harmful effect of a change that brokers would not refuse: the change loses messages, breaks their
//!   order, or does not work as written.
//! - A *cluster file* describes topics, groups, filters, users and quotas in YAML, for `export`, `diff` and `apply`.
//!
//! Messages and filters (`queries`):
//!
//! - A message has two ids. The producer assigns one. The broker assigns the *offset id*, which encodes the broker's
//!   address and a log offset.
//! - A group's *retry topic*, `%RETRY%GROUP`, holds its failed messages for another delivery. Its route is also used to
//!   find the group's brokers.
//! - A dead letter is *handled* once it has been replayed or discarded.
//! - *POP* is RocketMQ's name for receive mode.
//! - A broker's *archive* is a folder or S3 bucket that keeps messages longer than the log does.
//! - To *deploy* a filter is to store its module at the brokers, as the next version of that filter. An *attachment*
//!   applies a deployed filter, or a `--where` expression, to one group and topic.
//!
//! The state of a cluster (`queries/cluster`, `queries/diagnosis`):
//!
//! - A *node* (`Node`) is any one broker, with the name server in its process if it has one. A *cluster of nodes*,
//!   however, is one that consists of `minimq node` processes.
//! - A *member* of a set is one of its brokers, whereas a member of a group is one of its clients.
//! - A node is *lost* if it is down although its set lists it as a member.
//! - A *finding* is a problem that the diagnosis reports, with its reason and remedy.
#![forbid(unsafe_code)]
// All output must go through `output::report`, which escapes user-supplied text.
#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod cluster_file;
pub mod compile_notice;
pub mod connection;
pub mod failure;
pub mod filter_module;
pub mod operations;
pub mod options;
pub mod output;
pub mod process;
pub mod queries;
pub mod setup;
pub mod wording;
