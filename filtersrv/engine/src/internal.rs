//! The engine's internal API, for the filter server and `mqadmin`. It may change in any release.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::compile_error::CompileError;
use crate::config::EngineConfig;
use crate::deployment::Deployment;
use crate::filter::Filter;
pub use crate::observer::{LogLine, Observer};
use crate::{abi, module};

/// Validates an upload without compiling it. Size limits are not checked, because each server can configure its own.
pub fn check(upload: &[u8]) -> Result<(), CompileError> {
    const UNLIMITED: usize = u32::MAX as usize;
    let config = EngineConfig {
        max_module_size: UNLIMITED,
        max_functions: UNLIMITED,
        max_function_size: UNLIMITED,
        max_memory: UNLIMITED,
        max_table_elements: UNLIMITED,
        ..EngineConfig::default()
    };
    let binary = module::to_binary(upload, &config)?;
    module::validate(&binary, &config)
}

/// Whether the filter imports a function whose result may depend on a message's body.
pub fn reads_bodies(filter: &Filter) -> bool {
    let mut imports = filter.instance_pre.module().imports();
    imports.any(|import| abi::reads_body(import.name()))
}

/// Like [`Deployment::new`], for a test run: `observer` records the filter's log lines and the parameters that it
/// reads.
pub fn observed_deployment(
    parameters: BTreeMap<String, String>,
    observer: Arc<Observer>,
) -> Deployment {
    observer.watch_parameters(parameters.keys().cloned());
    let mut deployment = Deployment::new(parameters);
    deployment.observer = Some(observer);
    deployment
}
