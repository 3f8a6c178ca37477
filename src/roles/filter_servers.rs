//! Starts filter servers in this process.
//!
//! Without the Cargo feature `filters`, the module `role` is a stub whose `start` always fails.

pub(crate) use role::{Running, start};

pub(crate) const DEFAULT_COUNT: u8 = cfg!(feature = "filters") as u8;

#[cfg(feature = "filters")]
mod role {
    use std::net::SocketAddr;

    use minimq_common::config::{Config, Sources};
    use minimq_filtersrv::FilterServer;
    pub(crate) use minimq_filtersrv::Running;

    use crate::error::ClusterError;

    /// Port 0 selects a free port. `settings` are configuration keys and values, which override the other arguments.
    pub(crate) fn start<'s>(
        (listen, metrics_port): (SocketAddr, u16),
        broker: SocketAddr,
        advertised_host: &str,
        settings: impl Iterator<Item = (&'s str, &'s str)>,
    ) -> Result<Running, ClusterError> {
        let mut sources = Sources::default();
        sources.set_key("connectWhichBroker", &broker.to_string());
        sources.set_key("bindAddress", &listen.ip().to_string());
        sources.set_key("listenPort", &listen.port().to_string());
        sources.set_key("filterServerIP", advertised_host);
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
