//! Validates and compiles uploads with wasmtime, and caches the results by the hash of the upload.

use std::fmt;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use wasmtime::{Config, Linker, Module};

use crate::budget::Budget;
use crate::compile_error::CompileError;
use crate::config::EngineConfig;
use crate::context::{Failure, FilterContext, InstanceError};
use crate::filter::{EngineState, Filter, FilterHash};
use crate::host::{self, LogLimit};
use crate::instance::Instance;
use crate::ticker::Ticker;
use crate::{abi, data_segments, module, wasi};

/// Compiles and caches filters. Cheap to clone; all clones share their filters and limits.
#[derive(Clone)]
pub struct Engine {
    shared: Arc<EngineState>,
}

impl Engine {
    /// Starts the engine, and the timer thread that enforces the filters' time limits.
    pub fn new(config: EngineConfig) -> Result<Self, CompileError> {
        let failed = |error: &dyn fmt::Display| CompileError::Compiler(error.to_string());
        let mut settings = Config::new();
        settings
            .epoch_interruption(true)
            .max_wasm_stack(256 * 1024)
            .wasm_multi_memory(false)
            .wasm_memory64(false)
            .wasm_relaxed_simd(false)
            .wasm_tail_call(false)
            .wasm_extended_const(false)
            .wasm_bulk_memory(true)
            .wasm_multi_value(true)
            .wasm_simd(true)
            .cranelift_nan_canonicalization(true)
            // Wasmtime could initialise an instance's memory faster from a copy-on-write image, but each module's image
            // needs a file descriptor. Instances are created too rarely to justify that.
            .memory_init_cow(false);
        // By default wasmtime reserves 4 GiB of address space per instance, to avoid bounds checks. If the process's
        // address space is limited (`ulimit -v`), that may be too much, so reserve only the memory that is used.
        if rustix::process::getrlimit(rustix::process::Resource::As)
            .current
            .is_some()
        {
            settings
                .memory_reservation(0)
                .memory_reservation_for_growth(1 << 20)
                .memory_guard_size(64 << 10);
        }
        let wasm = wasmtime::Engine::new(&settings).map_err(|e| failed(&e))?;
        let mut linker = Linker::new(&wasm);
        host::link(&mut linker).map_err(|e| failed(&e))?;
        wasi::link(&mut linker).map_err(|e| failed(&e))?;
        let ticked_engine = wasm.clone();
        let ticker =
            Ticker::start(move || ticked_engine.increment_epoch()).map_err(|e| failed(&e))?;
        let budget = Budget::new(config.max_instances, config.max_total_memory);
        Ok(Self {
            shared: Arc::new(EngineState {
                config,
                wasm,
                linker,
                ticker: Arc::new(ticker),
                budget,
                filters: Mutex::default(),
            }),
        })
    }

    /// The limits.
    pub fn config(&self) -> &EngineConfig {
        &self.shared.config
    }

    /// The number of live instances of all filters.
    pub fn instances(&self) -> usize {
        self.shared.budget.instances()
    }

    /// Bytes of all instances' memories.
    pub fn instance_memory(&self) -> usize {
        self.shared.budget.memory()
    }

    /// Returns the compiled filter with this hash if it is still in use.
    pub fn find(&self, hash: &FilterHash) -> Option<Arc<Filter>> {
        self.shared.filters.lock().get(hash).and_then(Weak::upgrade)
    }

    /// Checks and compiles an upload, and creates an instance as a test. While a filter is in use, the same bytes are
    /// not compiled again. Compiling can take seconds, so do not call this on a network thread.
    pub fn compile(&self, upload: &[u8]) -> Result<Arc<Filter>, CompileError> {
        let hash = FilterHash::of(upload);
        if let Some(filter) = self.find(&hash) {
            return Ok(filter);
        }
        let binary = module::to_binary(upload, &self.shared.config)?;
        module::validate(&binary, &self.shared.config)?;
        let compiler_error = |error: wasmtime::Error| CompileError::Compiler(format!("{error:#}"));
        let with_merged_data = data_segments::merge_segments(&binary);
        let module = Module::from_binary(
            &self.shared.wasm,
            with_merged_data.as_deref().unwrap_or(&binary),
        )
        .map_err(compiler_error)?;
        let instance_pre = self
            .shared
            .linker
            .instantiate_pre(&module)
            .map_err(compiler_error)?;
        let filter = Arc::new(Filter {
            hash,
            size: binary.len(),
            instance_pre,
            log_limit: Arc::new(LogLimit::default()),
            engine: self.shared.clone(),
        });
        let uses_parameters = module
            .imports()
            .any(|import| abi::reads_parameters(import.name()));
        let deployment = None;
        if let Err(start_error) = Instance::start(&filter, FilterContext::default(), deployment) {
            match start_error {
                // The test instance has no parameters, so a filter that reads them may rightly refuse to start.
                InstanceError::Start(Failure::Guest { .. } | Failure::Aborted(_))
                    if uses_parameters => {}
                InstanceError::TooMany(_) => {
                    return Err(CompileError::Busy(start_error.to_string()));
                }
                InstanceError::Start(_) => {
                    return Err(CompileError::Start(start_error.to_string()));
                }
            }
        }
        let mut filters = self.shared.filters.lock();
        filters.retain(|_, known| known.strong_count() > 0);
        filters.insert(hash, Arc::downgrade(&filter));
        Ok(filter)
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine")
            .field("config", &self.shared.config)
            .finish_non_exhaustive()
    }
}
