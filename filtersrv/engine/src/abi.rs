//! Version 1 of the ABI between host and guest: export and import names, error codes, and selectors. A *selector* is a
//! number that tells the host functions `text` and `number` what to return.
//!
//! The host calls the guest's export `filter` once for each message, without arguments. The guest calls host functions,
//! which copy the parts of the message that it needs into its memory.
//!
//! Selectors and imports may be added within ABI 1. That is safe, because an older server refuses a module with an
//! unknown import, and names that import. Changing the meaning of an existing selector or import needs a new version.

use std::ops::Range;

/// A module exports this function to declare its ABI. It is never called.
pub const MARKER: &str = "minimq_filter_abi_1";
/// The export that is called for each message: `() -> i32`. It returns 1 to keep the message, 0 to drop it, or a
/// negative value for an error.
pub const FILTER: &str = "filter";
/// Exports of type `() -> ()` that initialise the runtime of the module's language. Go, Emscripten and C++ emit
/// `_initialize` when they build a library for WASI (a "reactor"). The linker generates `__wasm_call_ctors`, which
/// `_initialize` calls. So before any other export, the host calls `_initialize` if the module has it, and otherwise
/// `__wasm_call_ctors`.
pub const SET_UP: [&str; 2] = ["_initialize", "__wasm_call_ctors"];
/// An optional export that is called once for each instance: `() -> i32`. If it returns a negative value, the instance
/// is not used.
pub const INIT: &str = "init";
/// Name of the exported memory.
pub const MEMORY: &str = "memory";
/// Module name of the host's functions.
pub const HOST: &str = "minimq";
/// AssemblyScript's abort: `env.abort(message, file, line, column)`.
pub const ABORT: (&str, &str) = ("env", "abort");

/// The functions of the host: name, number of `i32` parameters, and whether they return an `i32`. A negative result is
/// an error code, such as `ABSENT`. The arguments `name`, `out` and `line` point into the guest's memory.
///
/// - `property(name, name_len, out, capacity)` copies at most `capacity` bytes of a value, and returns its whole
///   length.
/// - `property_i64(name, name_len, out)` and `property_f64` parse the value as a number, write it to `out`, and return
///   0.
/// - `property_count()` and `property_name(index, out, capacity)` list the properties.
/// - `text(selector, out, capacity)` and `number(selector, out)` fetch the message's other fields.
/// - `body(from, out, len)` copies a part of the decompressed body, and returns the number of bytes copied.
/// - `log(level, line, len)` writes a log line.
pub const FUNCTIONS: [(&str, usize, bool); 9] = [
    ("property", 4, true),
    ("property_i64", 3, true),
    ("property_f64", 3, true),
    ("property_count", 0, true),
    ("property_name", 3, true),
    ("text", 3, true),
    ("number", 2, true),
    ("body", 3, true),
    ("log", 3, false),
];

/// The host functions that read a deployed filter's parameters, in the same format as [`FUNCTIONS`]. They work like
/// `property`, `property_i64` and `property_f64`.
const PARAMETER_FUNCTIONS: [(&str, usize, bool); 3] = [
    ("parameter", 4, true),
    ("parameter_i64", 3, true),
    ("parameter_f64", 3, true),
];

/// Levels for the host function `log`. 0 is ERROR, and 3 is DEBUG.
pub(crate) const WARN: i32 = 1;
pub(crate) const INFO: i32 = 2;
/// A special `log` level with which a filter passes its panic message. If the filter then traps, the host reports that
/// message as the cause.
pub(crate) const PANIC_TEXT: i32 = -1;
/// A special `log` level with which a filter passes an error message, which is not logged. If the same call of `filter`
/// or `init` then returns a negative value, the host reports that message as the cause.
pub(crate) const ERROR_TEXT: i32 = -2;
/// Limit of a log line, and of the text of an error or abort, in bytes.
pub(crate) const MAX_TEXT: usize = 1024;

/// The value that a filter returns for an error with a message but no error code.
pub(crate) const NO_CODE: i32 = -100;
/// The return values for errors with a code chosen by the filter's author. Code `n`, from 1 to 1,000,000, is returned
/// as `NO_CODE - n`.
pub(crate) const CUSTOM_ERROR_CODES: Range<i32> = NO_CODE - 1_000_000..NO_CODE;

pub(crate) fn level_name(level: i32) -> &'static str {
    ["ERROR", "WARN", "INFO", "DEBUG"][level.clamp(0, 3) as usize]
}

pub(crate) fn functions() -> impl Iterator<Item = (&'static str, usize, bool)> {
    FUNCTIONS.into_iter().chain(PARAMETER_FUNCTIONS)
}

pub(crate) fn reads_parameters(import: &str) -> bool {
    PARAMETER_FUNCTIONS.iter().any(|(name, ..)| *name == import)
}

/// Whether the result of this import can depend on the message body. `number` can return the lengths of the body and of
/// the record.
pub(crate) fn reads_body(import: &str) -> bool {
    matches!(import, "body" | "number")
}

pub(crate) fn allowed_imports_text() -> String {
    let list = |functions: &[(&str, usize, bool)]| {
        Vec::from_iter(functions.iter().map(|(name, ..)| format!("{HOST}.{name}"))).join(", ")
    };
    let (message_functions, parameters) = (list(&FUNCTIONS), list(&PARAMETER_FUNCTIONS));
    format!(
        "{message_functions} and {}.{}, and also {parameters} and the functions of WASI preview 1",
        ABORT.0, ABORT.1
    )
}

/// Error code of a host function: the property or text does not exist.
pub const ABSENT: i32 = -1;
/// A pointer or length is outside of the guest's memory, or a name is not UTF-8.
pub const BAD_POINTER: i32 = -2;
/// The property is not a number of the requested type.
pub const NOT_A_NUMBER: i32 = -3;
pub const UNKNOWN_SELECTOR: i32 = -4;
/// The compressed body is damaged, or too large when decompressed.
pub const BODY_NOT_DECODABLE: i32 = -5;

/// Selectors of `text`.
pub mod text {
    /// The message's topic. For a retried message, a deployed filter gets the topic to which it is attached, not the
    /// retry topic.
    pub const TOPIC: i32 = 0;
    /// The consumer group that the filter serves.
    pub const GROUP: i32 = 1;
    pub const TAGS: i32 = 2;
    pub const KEYS: i32 = 3;
    /// The id that the producer gave the message (property `UNIQ_KEY`), or else the text of `OFFSET_MESSAGE_ID`.
    pub const MESSAGE_ID: i32 = 4;
    /// `ip:port` of the producer.
    pub const BORN_HOST: i32 = 5;
    /// `ip:port` of the broker that stored it.
    pub const STORE_HOST: i32 = 6;
    /// The message id that the broker assigned.
    pub const OFFSET_MESSAGE_ID: i32 = 7;
    /// The class name the consumer subscribed with, or `NAME@VERSION` of a deployed filter.
    pub const CLASS_NAME: i32 = 8;
}

/// Selectors of `number`.
pub mod number {
    pub const QUEUE_ID: i32 = 0;
    /// Position in the queue.
    pub const QUEUE_OFFSET: i32 = 1;
    /// Position in the commit log.
    pub const PHYSICAL_OFFSET: i32 = 2;
    /// When the producer created it, ms since 1970.
    pub const BORN_MS: i32 = 3;
    /// When the broker stored it, ms since 1970.
    pub const STORED_MS: i32 = 4;
    /// The application's flag.
    pub const FLAG: i32 = 5;
    /// RocketMQ's system flags, as stored.
    pub const SYS_FLAG: i32 = 6;
    /// Failed deliveries so far.
    pub const RECONSUME_TIMES: i32 = 7;
    /// Bytes of the body, decompressed.
    pub const BODY_LEN: i32 = 8;
    /// Bytes of the body as stored.
    pub const STORED_BODY_LEN: i32 = 9;
    /// Checksum of the stored body.
    pub const BODY_CRC: i32 = 10;
    /// Offset of the half message of a transaction.
    pub const PREPARED_OFFSET: i32 = 11;
    /// Bytes of the whole record.
    pub const RECORD_SIZE: i32 = 12;
}
