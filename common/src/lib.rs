//! Code shared by all server roles of mini-MQ (broker, name server, proxy and filter server): [`mod@config`], access
//! control, logging, monitoring, state files and system calls. The modules `http` and `monitoring` are Cargo features.
//!
//! No module here depends on the request handlers or the state of a particular server.

#![forbid(unsafe_code)]

mod access_address;
#[doc(hidden)]
pub mod acl;
#[doc(hidden)]
pub mod atomic_file;
mod byte_count;
#[doc(hidden)]
pub mod clock;
mod compat;
pub mod config;
mod escape;
#[doc(hidden)]
pub mod grpc;
#[cfg(feature = "http")]
#[doc(hidden)]
pub mod http;
#[doc(hidden)]
pub mod internal;
#[doc(hidden)]
pub mod limits;
#[doc(hidden)]
pub mod logging;
#[doc(hidden)]
pub mod memory;
#[cfg(feature = "monitoring")]
#[doc(hidden)]
pub mod monitoring;
#[doc(hidden)]
pub mod names;
mod private_folder;
#[doc(hidden)]
pub mod program;
#[doc(hidden)]
pub mod properties_file;
#[doc(hidden)]
pub mod ready;
#[doc(hidden)]
pub mod shutdown;
#[doc(hidden)]
pub mod similar;
#[doc(hidden)]
pub mod system;
#[doc(hidden)]
pub mod temporary;
mod ticks;
#[doc(hidden)]
pub mod tls;
mod unidentified;
#[doc(hidden)]
pub mod user_text;

pub use acl::AclFileError;
pub use atomic_file::AtomicFileError;
#[doc(hidden)]
pub use compat::strangers;
pub use properties_file::PropertiesError;
