//! What an event has changed in the registry, for the log and for tests.

use std::fmt;
use std::sync::Arc;

/// A change of the registry. `Display` formats it as a log line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// An address has registered for the first time, or for the first time since its removal.
    AddressUp {
        cluster: Arc<str>,
        broker: Arc<str>,
        id: i64,
        addr: Arc<str>,
        /// The address from which slaves copy the log.
        ha_server_addr: Arc<str>,
    },
    /// A broker name has a new master address, or its first.
    Master {
        broker: Arc<str>,
        from: Option<Arc<str>>,
        to: Arc<str>,
    },
    /// A registration has added, changed or removed topics.
    Topics {
        broker: Arc<str>,
        /// The number of topics that no broker had before.
        created: usize,
        /// The number of topics whose queue settings at this broker have changed.
        changed: usize,
        /// The number of topics that this broker no longer has.
        removed: usize,
        /// A sample of the affected topics' names.
        names: Vec<String>,
    },
    /// The filter servers of a broker have changed.
    FilterServers {
        addr: Arc<str>,
        /// The number of filter servers that it has now.
        count: usize,
    },
    /// A broker was silent for too long. Its connection must be closed.
    Expired {
        addr: Arc<str>,
        /// The id of the connection on which the broker last registered.
        connection: u64,
        /// How long it was silent, ms.
        silent_ms: i64,
    },
    /// An address was removed.
    AddressDown {
        addr: Arc<str>,
        /// Each `(broker name, broker id)` under which the address was registered.
        was: Vec<(Arc<str>, i64)>,
    },
    /// The last address of a broker name was removed, and its queues with it.
    BrokerDown {
        broker: Arc<str>,
        /// The number of topics that had queues at this broker.
        topics: usize,
    },
    /// An unregistration was ignored, because the address has since registered on a newer connection.
    LateUnregistration { addr: Arc<str> },
    TopicDeleted {
        topic: Arc<str>,
        /// If given, the topic was deleted only at the brokers of this cluster.
        cluster: Option<Arc<str>>,
    },
    /// An administrator changed the permissions at a broker.
    Permission {
        broker: Arc<str>,
        /// Whether writing is allowed now.
        write: bool,
        /// The number of topics with queues at this broker.
        topics: usize,
    },
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddressUp {
                cluster,
                broker,
                id,
                addr,
                ha_server_addr,
            } => write!(
                f,
                "broker {broker} ({cluster}) id {id} registered at {addr}, HA {ha_server_addr}"
            ),
            Self::Master { broker, from, to } => match from {
                Some(from) => write!(
                    f,
                    "the master of broker {broker} is at {to}, formerly at {from}"
                ),
                None => write!(f, "the master of broker {broker} is at {to}"),
            },
            Self::Topics {
                broker,
                created,
                changed,
                removed,
                names,
            } => {
                write!(
                    f,
                    "broker {broker}: {created} new topics, {changed} with changed queues, {removed} removed: {}",
                    names.join(", ")
                )?;
                let all = created + changed + removed;
                if all > names.len() {
                    write!(f, " and {} more", all - names.len())?;
                }
                Ok(())
            }
            Self::FilterServers { addr, count } => {
                write!(f, "broker at {addr} has {count} filter servers")
            }
            Self::Expired {
                addr, silent_ms, ..
            } => write!(f, "broker at {addr} was silent for {silent_ms} ms"),
            Self::AddressDown { addr, was } => {
                write!(f, "broker address {addr} removed")?;
                for (broker, id) in was {
                    write!(f, ", was id {id} of {broker}")?;
                }
                Ok(())
            }
            Self::BrokerDown { broker, topics } => {
                write!(
                    f,
                    "broker {broker} has no address left: the routes of {topics} topics no longer name it"
                )
            }
            Self::LateUnregistration { addr } => write!(
                f,
                "unregistration of {addr} ignored: it has registered on a newer connection"
            ),
            Self::TopicDeleted { topic, cluster } => match cluster {
                Some(cluster) => write!(f, "topic {topic} deleted in cluster {cluster}"),
                None => write!(f, "topic {topic} deleted"),
            },
            Self::Permission {
                broker,
                write,
                topics,
            } => {
                let done = if *write { "restored" } else { "removed" };
                write!(
                    f,
                    "write permission of broker {broker} {done} for {topics} topics"
                )
            }
        }
    }
}
