//! The engine's limits of size, memory and time.

use std::time::Duration;

use minimq_sql::DEFAULT_MAX_BODY;

/// Limits of an engine. Sizes in bytes.
#[derive(Debug, Clone)]
pub struct EngineConfig {
    /// The maximum size of a module's binary. It also limits the work of compiling: a module may have about this many
    /// instructions, and each value that a call or branch passes adds to the count.
    pub max_module_size: usize,
    /// The maximum number of functions in a module.
    pub max_functions: usize,
    /// The maximum code size of one function.
    pub max_function_size: usize,
    /// The maximum memory of an instance. The same amount is granted again for every 256 KiB of the message body that
    /// the filter reads.
    pub max_memory: usize,
    /// The maximum number of elements in an instance's WebAssembly table.
    pub max_table_elements: usize,
    /// The maximum number of live instances.
    pub max_instances: usize,
    /// The maximum memory of all instances together.
    pub max_total_memory: usize,
    /// The maximum size of a message body after decompression.
    pub max_body_size: usize,
    /// The CPU time that a filter may use for one message. The same time is granted again for every 64 KiB of the body
    /// that the filter reads. Decompressing the body does not count.
    pub message_timeout: Duration,
    /// The total CPU time for initialising an instance: the module's start function, and its exports `_initialize` and
    /// `init`.
    pub start_timeout: Duration,
}

impl Default for EngineConfig {
    fn default() -> Self {
        const MIB: usize = 1024 * 1024;
        Self {
            max_module_size: 4 * MIB,
            max_functions: 10_000,
            max_function_size: 256 * 1024,
            max_memory: 16 * MIB,
            max_table_elements: 10_000,
            max_instances: 2_000,
            max_total_memory: 1024 * MIB,
            max_body_size: DEFAULT_MAX_BODY,
            message_timeout: Duration::from_millis(10),
            start_timeout: Duration::from_millis(100),
        }
    }
}
