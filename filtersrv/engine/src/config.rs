//! The size, memory and time limits of the engine that runs WebAssembly message filters.

use std::time::Duration;

use minimq_protocol::internal::sql::DEFAULT_MAX_BODY;

/// Limits of an engine. Sizes in bytes.
#[derive(Debug, Clone)]
pub struct EngineConfig {
    /// Largest module in binary form. Also limits the effort to compile it: about one instruction for each byte,
    /// including the values that calls and branches pass.
    pub max_module_size: usize,
    /// The maximum number of functions in a module.
    pub max_functions: usize,
    /// The maximum code size of one function.
    pub max_function_size: usize,
    /// The maximum memory of an instance. The limit grows by this amount for every 256 KiB of the message body that the
    /// filter reads.
    pub max_memory: usize,
    /// Largest table of an instance.
    pub max_table_elements: usize,
    /// The maximum number of live instances.
    pub max_instances: usize,
    /// Largest sum of all instances' memories.
    pub max_total_memory: usize,
    /// Largest body after decompression.
    pub max_body_size: usize,
    /// The CPU time that a filter may use for one message. The limit grows by this amount for every 64 KiB of the body
    /// that the filter reads. Decompressing the body does not count.
    pub message_timeout: Duration,
    /// Processor time that the start function, `_initialize` and `init` may use together.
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
