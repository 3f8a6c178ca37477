//! Code shared by all server roles of mini-MQ (broker, name server, proxy and filter server).
//!
//! * [`mod@config`]: configuration from files, environment and command line, with changes at run time
//! * `user_text`: decodes hand-edited text files in UTF-8 or UTF-16
//! * `properties_file`: Java's `.properties` format; keeps comments and order
//! * `atomic_file`: state files that survive a power cut, each with a `.bak` of its old content
//! * `private_folder`, `temporary`: folders that other users cannot read, and temporary folders
//! * `acl`: accounts and access control
//! * `tls`: configuration keys for TLS
//! * `program`, `shutdown`: a server program's options, startup and graceful shutdown
//! * `ready`: prints the line that announces that a server is ready
//! * `system`: Linux-only system calls, with portable fallbacks
//! * `limits`, `memory`: the process's resource limits and memory use
//! * `byte_count`: a shared byte counter for enforcing memory limits
//! * `unidentified`: limits the connections that have not sent a request yet
//! * `grpc`, `access_address`: configuration keys and public address of the proxy, which a broker can embed
//! * `names`: parses lists of name server addresses
//! * `clock`, `ticks`: a wall clock that tests can control, and a blocking interval timer
//! * `logging`, `escape`: log output, and escaping of untrusted text
//! * `similar`: suggestions for misspelt names
//! * `http` (a Cargo feature): a small HTTP server
//! * `monitoring` (a Cargo feature): metrics and health over HTTP
//! * `internal`: unstable items for mini-MQ's own crates
//! * `compat`: old names, such as `strangers`, that are kept for backward compatibility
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
