//! Aliases and wrappers for public items that were renamed or replaced, so that programs written against an earlier
//! release still compile.

#[cfg(feature = "http")]
pub use crate::http::HttpAcceptor as Entrance;

/// The former names of [`crate::internal::UnidentifiedConnections`] and of its eviction token.
pub mod strangers {
    pub use crate::unidentified::{
        EvictionToken as Stranger, UnidentifiedConnections as Strangers,
    };
}

#[cfg(feature = "monitoring")]
mod monitoring {
    use std::sync::Arc;

    use minimq_remoting::ServerTls;

    use crate::monitoring::{Monitored, Monitoring, MonitoringError, MonitoringKeys, Node};

    impl Monitoring {
        /// As [`Monitoring::start_with`], without TLS.
        ///
        /// # Errors
        /// The address is in use or does not belong to this machine.
        pub fn start(
            keys: &MonitoringKeys,
            port: u16,
            node: Node,
            subject: Arc<dyn Monitored>,
        ) -> Result<Option<Self>, MonitoringError> {
            Self::start_with(keys, (port, ServerTls::default()), node, subject)
        }
    }
}
