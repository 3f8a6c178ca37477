//! The reasons why the engine refuses an upload.

use crate::abi;

/// Why a module is refused. The client that uploaded it gets this text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CompileError {
    /// Longer than the configured limit.
    #[error("the module has {size} bytes, at most {limit} are accepted")]
    TooLarge {
        /// Bytes uploaded.
        size: usize,
        /// The limit.
        limit: usize,
    },
    /// Neither binary, text nor base64.
    #[error(
        "not a WebAssembly module: expected the binary form, the text form \"(module …)\" or base64 of the binary form"
    )]
    NotAModule,
    /// The text form has a syntax error.
    #[error("the text form does not parse: {0}")]
    Text(String),
    /// The binary form is not valid.
    #[error("invalid module at byte {at}: {what}")]
    Invalid {
        /// What is wrong.
        what: String,
        /// Byte offset in the binary form.
        at: usize,
    },
    /// The module uses a WebAssembly feature that filters may not use.
    #[error("the module uses {feature}, which filters may not use")]
    Feature {
        /// The feature's name.
        feature: &'static str,
    },
    /// A component instead of a core module.
    #[error("this is a component; a filter is a core module (build for wasm32-unknown-unknown)")]
    Component,
    /// The module imports something other than the host's functions.
    #[error(
        "import {module}.{name} is not allowed; a filter may import {}",
        abi::allowed_imports_text()
    )]
    ForbiddenImport {
        /// The import's module.
        module: String,
        /// The import's name.
        name: String,
    },
    /// The module imports a host function with a wrong type.
    #[error("import {module}.{name} must be a function {expected}")]
    ImportType {
        /// The import's module.
        module: String,
        /// The import's name.
        name: String,
        /// The expected signature.
        expected: String,
    },
    /// An export is missing or has a wrong type.
    #[error("the module must export {expected}")]
    MissingExport {
        /// The required export.
        expected: &'static str,
    },
    /// The module exceeds a limit for memory, table or functions.
    #[error("{what}: {value}, at most {limit} is accepted")]
    Limit {
        /// What is limited, with its unit.
        what: &'static str,
        /// The module's value.
        value: u64,
        /// The limit.
        limit: u64,
    },
    /// Wasmtime could not compile the module.
    #[error("the module does not compile: {0}")]
    Compiler(String),
    /// The module cannot be checked now, for example at the instance limit. A later upload may succeed.
    #[error("{0}; upload again later")]
    Busy(String),
    /// The start function or `init` failed in the test instance that is created after compiling.
    #[error("the module does not start: {0}")]
    Start(String),
}

pub(crate) fn invalid(error: &wasmparser::BinaryReaderError) -> CompileError {
    CompileError::Invalid {
        what: error.message().to_owned(),
        at: error.offset(),
    }
}

pub(crate) fn check_limit(what: &'static str, value: u64, limit: u64) -> Result<(), CompileError> {
    if value > limit {
        return Err(CompileError::Limit { what, value, limit });
    }
    Ok(())
}
