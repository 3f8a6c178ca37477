//! Why a broker did not start.

use minimq_common::acl::AclFileError;
use minimq_common::atomic_file::AtomicFileError;
use minimq_remoting::TlsError;
use minimq_store::StoreError;

/// Why a broker did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store does not open.
    #[error("cannot open the store: {0}")]
    Store(#[from] StoreError),
    /// A file in the store's `config/` folder is damaged.
    #[error("{0}")]
    State(#[from] AtomicFileError),
    /// The access-control files cannot be loaded.
    #[error("access control: {0}")]
    Access(#[from] AclFileError),
    /// A socket cannot be bound.
    #[error("{0}")]
    Listen(std::io::Error),
    /// Settings contradict each other, or the machine does not support one.
    #[error("{0}")]
    Setting(String),
    /// The TLS settings or certificates are invalid.
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
}
