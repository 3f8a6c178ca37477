//! The state of one connection: requests that are collected during a read, and data that is kept between reads.

use std::net::IpAddr;
use std::sync::Arc;

use minimq_remoting::Connection;
use minimq_store::Store;

use crate::forward::Forwarded;
use crate::{send, stats, transaction};

/// Number of the VIP listener among the server's listeners.
const VIP_LISTENER: usize = 1;

/// The state of one connection.
#[derive(Debug)]
pub struct Session {
    /// Sends of this read, appended together at its end.
    pub sends: send::Collected,
    /// Ends of transactions of this read.
    pub ends: transaction::Ends,
    /// Requests of this read that go to a new master.
    pub(crate) forwarded: Forwarded,
    /// What this connection's pulls count to.
    pub gets: stats::GetCache,
    /// Measures the stages of its sends.
    pub timer: stats::ReadTimer,
    /// Whether the client uses the VIP port, which does not serve pulls.
    pub vip: bool,
    /// The client's address, for white lists.
    pub(crate) peer: IpAddr,
}

impl Session {
    /// For a new connection of a broker with this store.
    pub(crate) fn new(store: Arc<Store>, connection: &Connection) -> Self {
        Self {
            sends: send::Collected::new(store),
            ends: transaction::Ends::default(),
            forwarded: Forwarded::new(),
            gets: stats::GetCache::default(),
            timer: stats::ReadTimer::default(),
            vip: connection.listener() == VIP_LISTENER,
            peer: connection.peer().ip(),
        }
    }
}
