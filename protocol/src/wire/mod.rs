//! Commands as bytes: frames, the two encodings of headers, and signatures.

pub mod aws_signature;
pub mod byte_str;
pub mod command;
pub mod ext_fields;
pub mod frame;
pub mod language;
pub mod signature;
pub mod version;
