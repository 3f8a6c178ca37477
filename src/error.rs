//! The errors of starting a cluster or one of its servers.

use minimq_common::config::ConfigError;

use crate::data::DataError;

#[cfg(feature = "filters")]
pub use minimq_filtersrv::StartError as FilterServerError;

/// Why a cluster did not start.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The data folder cannot be used.
    #[error(transparent)]
    Data(#[from] DataError),
    /// A configuration key or value is invalid.
    #[error("{0}")]
    Config(#[from] ConfigError),
    /// A name server did not start, or the [catalog](crate::ClusterBuilder::catalog) could not be set up.
    #[error("the name server does not start: {0}")]
    NameServer(#[from] minimq_namesrv::StartError),
    /// A broker did not start.
    #[error("broker {name} does not start: {source}")]
    Broker {
        /// The broker's name.
        name: String,
        /// The reason.
        source: minimq_broker::StartError,
    },
    /// A filter server did not start.
    #[error("the filter server does not start: {0}")]
    FilterServer(#[from] FilterServerError),
    /// The system could not create a thread.
    #[error("cannot start threads: {0}")]
    Threads(std::io::Error),
    /// The cluster's thread ended unexpectedly during the start.
    #[error("the cluster ended while starting")]
    Ended,
}

/// A filter server was requested, but the crate was built without the Cargo feature `filters`.
#[cfg(not(feature = "filters"))]
#[derive(Debug, thiserror::Error)]
#[error(
    "minimq was built without its feature `filters`: add the feature to the dependency, or set the number of filter \
     servers to 0"
)]
pub struct FilterServerError;
