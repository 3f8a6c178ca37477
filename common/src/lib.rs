//! Code shared by all server roles of mini-MQ (broker, name server, proxy and filter server): [`mod@config`], access
//! control, logging, monitoring, state files and system calls. The modules `http` and `monitoring` are Cargo features.
//!
//! No module here depends on the request handlers or the state of a particular server.
//!
//! Terms of `acl/`:
//! - An *account* is a name with a secret that signs requests: either a plain account or a user.
//! - A *plain* account is listed in an *ACL file*, such as `plain_acl.yml`, as in RocketMQ 4.x. Unless it is an admin,
//!   its *permissions* (PUB to send, SUB to consume) say what it may do with each topic and group.
//! - A *user* is an account of ACL 2.0, the access control of RocketMQ 5.x, and is kept in `users.json`. A *Super* user
//!   is an administrator.
//! - A *policy* is a list of *entries*, each of which allows or denies *actions*, such as Pub or Delete, on the topics,
//!   groups or clusters (the *resources*) that match its pattern.
//! - A *right* is what a request needs on one resource, stated both as actions for users and as a requirement for plain
//!   accounts.
//! - A *white list* names the client addresses whose direct requests need no signature.
//! - The *rules* are all accounts and white lists, compiled into the form against which requests are checked.
//!
//! Terms of `config/`:
//! - A *listing* shows a server's configuration keys with their values, as the option `-p` does.
//! - An *ignored* key is declared, so it is not unknown, but has no effect.

#![forbid(unsafe_code)]

pub mod access_address;
pub mod acl;
pub mod atomic_file;
pub mod byte_count;
pub mod clock;
pub mod config;
pub mod escape;
pub mod grpc;
#[cfg(feature = "http")]
pub mod http;
pub mod limits;
pub mod listen;
pub mod logging;
pub mod memory;
#[cfg(feature = "monitoring")]
pub mod monitoring;
pub mod names;
pub mod private_folder;
pub mod program;
pub mod properties_file;
pub mod ready;
pub mod shutdown;
pub mod similar;
pub mod sqs;
pub mod system;
pub mod temporary;
pub mod ticks;
pub mod tls;
pub mod unidentified;
pub mod user_text;
pub mod yaml;

pub use acl::AclFileError;
pub use atomic_file::AtomicFileError;
pub use properties_file::PropertiesError;
