//! The filter servers of a cluster. They need the feature `filters`. Without it, starting one is an error.

pub(crate) use role::{Running, start};

/// Default number of filter servers for each broker.
pub(crate) const DEFAULT_COUNT: u8 = cfg!(feature = "filters") as u8;

#[cfg(feature = "filters")]
mod role {
    use std::net::SocketAddr;

    use minimq_common::config::{Config, Sources};
    use minimq_filtersrv::FilterServer;

    use crate::error::ClusterError;

    pub(crate) use minimq_filtersrv::Running;

    /// Starts a filter server for this broker on these ports; 0 is a free one. `client_address` is the address for clients.
    pub(crate) fn start<'s>(
        (listen, metrics_port): (SocketAddr, u16),
        broker: SocketAddr,
        client_address: &str,
        settings: impl Iterator<Item = (&'s str, &'s str)>,
    ) -> Result<Running, ClusterError> {
        let mut sources = Sources::default();
        sources.set_key("connectWhichBroker", &broker.to_string());
        sources.set_key("bindAddress", &listen.ip().to_string());
        sources.set_key("listenPort", &listen.port().to_string());
        sources.set_key("filterServerIP", client_address);
        sources.set_key("metricsPromExporterPort", &metrics_port.to_string());
        for (key, value) in settings {
            sources.set_key(key, value);
        }
        Ok(FilterServer::start(&Config::load(&sources)?)?)
    }
}

#[cfg(not(feature = "filters"))]
mod role {
    use std::net::SocketAddr;
    use std::time::Duration;

    use crate::error::{ClusterError, FilterServerError};

    /// Cannot exist in this build.
    pub(crate) enum Running {}

    impl Running {
        pub(crate) fn advertised(&self) -> &str {
            match *self {}
        }

        pub(crate) fn local_addr(&self) -> SocketAddr {
            match *self {}
        }

        pub(crate) async fn registered(&self) {}

        pub(crate) fn metrics_addr(&self) -> Option<SocketAddr> {
            match *self {}
        }

        pub(crate) async fn stop(self, _: Duration) {}
    }

    pub(crate) fn start<'s>(
        _: (SocketAddr, u16),
        _: SocketAddr,
        _: &str,
        _: impl Iterator<Item = (&'s str, &'s str)>,
    ) -> Result<Running, ClusterError> {
        Err(FilterServerError.into())
    }
}
