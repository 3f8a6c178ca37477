//! The filter servers of this broker: code 301 (`FilterServerManager` of RocketMQ 4.9.8). A connection registers one
//! address, and repeats this to keep it. Changes of the list are sent to the name servers at once.

mod register;
mod table;

pub use register::register;
pub use table::FilterServerRegistry;
