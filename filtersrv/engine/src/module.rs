//! Converts an upload to the binary form, and validates it before it is compiled. An error names the first problem.

use std::borrow::Cow;

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine as _, alphabet};
use wasmparser::{
    CompositeInnerType, ExternalKind, FuncType, Parser, Payload, TypeRef, ValType, Validator,
    WasmFeatures,
};

use crate::compile_error::{CompileError, check_limit, invalid};
use crate::config::EngineConfig;
use crate::{abi, effort, wasi};

/// The features of WebAssembly that the Rust, Go, C and AssemblyScript compilers use.
fn accepted_features() -> WasmFeatures {
    WasmFeatures::MUTABLE_GLOBAL
        | WasmFeatures::SATURATING_FLOAT_TO_INT
        | WasmFeatures::SIGN_EXTENSION
        | WasmFeatures::REFERENCE_TYPES
        | WasmFeatures::MULTI_VALUE
        | WasmFeatures::BULK_MEMORY
        | WasmFeatures::SIMD
        | WasmFeatures::FLOATS
}

/// Each feature's name for the error message, and the flags that enable it.
fn refused_features() -> [(&'static str, WasmFeatures); 12] {
    let gc = WasmFeatures::FUNCTION_REFERENCES | WasmFeatures::GC | WasmFeatures::GC_TYPES;
    [
        ("threads (shared memory)", WasmFeatures::THREADS),
        ("64-bit memory (memory64)", WasmFeatures::MEMORY64),
        (
            "more than one memory (multi-memory)",
            WasmFeatures::MULTI_MEMORY,
        ),
        (
            "exceptions",
            WasmFeatures::EXCEPTIONS | WasmFeatures::LEGACY_EXCEPTIONS | WasmFeatures::GC_TYPES,
        ),
        ("tail calls", WasmFeatures::TAIL_CALL),
        ("relaxed SIMD", WasmFeatures::RELAXED_SIMD),
        (
            "extended constant expressions",
            WasmFeatures::EXTENDED_CONST,
        ),
        ("external references (externref)", WasmFeatures::GC_TYPES),
        (
            "typed function references",
            WasmFeatures::FUNCTION_REFERENCES,
        ),
        ("garbage collection", gc),
        ("memory control", WasmFeatures::MEMORY_CONTROL),
        ("wide arithmetic", WasmFeatures::WIDE_ARITHMETIC),
    ]
}

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

const WASM_MAGIC: &[u8] = b"\0asm";
const WASM_PAGE_BYTES: u64 = 65_536;

pub(crate) fn to_binary<'u>(
    upload: &'u [u8],
    config: &EngineConfig,
) -> Result<Cow<'u, [u8]>, CompileError> {
    let too_large = |size| CompileError::TooLarge {
        size,
        limit: config.max_module_size,
    };
    if upload.starts_with(WASM_MAGIC) {
        return if upload.len() > config.max_module_size {
            Err(too_large(upload.len()))
        } else {
            Ok(Cow::Borrowed(upload))
        };
    }
    // Text and base64 may be longer than the binary form.
    if upload.len() > config.max_module_size.saturating_mul(2) {
        return Err(too_large(upload.len()));
    }
    let text = std::str::from_utf8(upload).map_err(|_| CompileError::NotAModule)?;
    let trimmed = text.trim_start_matches('\u{feff}').trim();
    if trimmed.starts_with("(component") {
        return Err(CompileError::Component);
    }
    let binary = if trimmed.starts_with('(') || trimmed.starts_with(";;") {
        wat::parse_str(trimmed).map_err(|error| CompileError::Text(error.to_string()))?
    } else {
        let compact: Vec<u8> = trimmed
            .bytes()
            .filter(|b| !b.is_ascii_whitespace())
            .collect();
        let decoded = BASE64
            .decode(compact)
            .map_err(|_| CompileError::NotAModule)?;
        if !decoded.starts_with(WASM_MAGIC) {
            return Err(CompileError::NotAModule);
        }
        decoded
    };
    if binary.len() > config.max_module_size {
        return Err(too_large(binary.len()));
    }
    Ok(Cow::Owned(binary))
}

pub(crate) fn validate(module: &[u8], config: &EngineConfig) -> Result<(), CompileError> {
    if Parser::is_component(module) {
        return Err(CompileError::Component);
    }
    // Report an exceeded limit at once, because validating an oversized module may be slow. Hold back a parse error of
    // `check_limits`, because validation gives a better error if the cause is an unsupported feature.
    let limits_checked = check_limits(module, config);
    if let Err(limit @ CompileError::Limit { .. }) = limits_checked {
        return Err(limit);
    }
    if let Err(error) = Validator::new_with_features(accepted_features()).validate_all(module) {
        return Err(refused_feature_error(module).unwrap_or_else(|| invalid(&error)));
    }
    limits_checked?;
    effort::check(module, config)?;
    check_interface(module)
}

/// If enabling one of the refused features makes the module valid, returns an error that names that feature.
fn refused_feature_error(module: &[u8]) -> Option<CompileError> {
    refused_features()
        .into_iter()
        .find(|(_, extra)| {
            Validator::new_with_features(accepted_features() | *extra)
                .validate_all(module)
                .is_ok()
        })
        .map(|(feature, _)| CompileError::Feature { feature })
}

/// Most of these limits keep the compile time short, because compiling cannot be interrupted.
fn check_limits(module: &[u8], config: &EngineConfig) -> Result<(), CompileError> {
    for payload in Parser::new(0).parse_all(module) {
        match payload.map_err(|error| invalid(&error))? {
            Payload::CodeSectionStart { count, .. } => {
                check_limit("functions", count.into(), config.max_functions as u64)?;
            }
            Payload::CodeSectionEntry(body) => check_limit(
                "bytes of one function",
                body.range().len() as u64,
                config.max_function_size as u64,
            )?,
            Payload::MemorySection(memories) => {
                for memory in memories {
                    let memory = memory.map_err(|error| invalid(&error))?;
                    check_limit(
                        "bytes of memory at start",
                        memory.initial.saturating_mul(WASM_PAGE_BYTES),
                        config.max_memory as u64,
                    )?;
                }
            }
            Payload::TableSection(tables) => {
                check_limit("tables", tables.count().into(), 1)?;
                for table in tables {
                    let table = table.map_err(|error| invalid(&error))?;
                    check_limit(
                        "elements of the table",
                        table.ty.initial,
                        config.max_table_elements as u64,
                    )?;
                }
            }
            Payload::GlobalSection(globals) => {
                check_limit("globals", globals.count().into(), 10_000)?
            }
            Payload::TypeSection(types) => {
                check_limit("types", types.count().into(), 10_000)?;
                // Validation checks every argument of every call, so many calls with many arguments would make it slow.
                for group in types {
                    for sub_type in group.map_err(|error| invalid(&error))?.into_types() {
                        if let CompositeInnerType::Func(function) = sub_type.composite_type.inner {
                            let (parameters, results) = (function.params(), function.results());
                            check_limit(
                                "parameters of one function",
                                parameters.len() as u64,
                                100,
                            )?;
                            check_limit("results of one function", results.len() as u64, 16)?;
                        }
                    }
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn check_interface(module: &[u8]) -> Result<(), CompileError> {
    let mut types: Vec<Option<FuncType>> = Vec::new();
    let mut function_type_indexes: Vec<u32> = Vec::new();
    let mut imports_wasi = false;
    let mut exports: Vec<(String, ExternalKind, u32)> = Vec::new();
    for payload in Parser::new(0).parse_all(module) {
        match payload.map_err(|error| invalid(&error))? {
            Payload::TypeSection(section) => {
                for group in section {
                    for sub_type in group.map_err(|error| invalid(&error))?.into_types() {
                        types.push(match sub_type.composite_type.inner {
                            CompositeInnerType::Func(function) => Some(function),
                            _ => None,
                        });
                    }
                }
            }
            Payload::ImportSection(section) => {
                for import in section.into_imports() {
                    let import = import.map_err(|error| invalid(&error))?;
                    let index = check_import(import.module, import.name, import.ty, &types)?;
                    function_type_indexes.push(index);
                    imports_wasi |= import.module == wasi::MODULE;
                }
            }
            Payload::FunctionSection(section) => {
                for index in section {
                    function_type_indexes.push(index.map_err(|error| invalid(&error))?);
                }
            }
            Payload::ExportSection(section) => {
                for export in section {
                    let export = export.map_err(|error| invalid(&error))?;
                    exports.push((export.name.to_owned(), export.kind, export.index));
                }
            }
            _ => {}
        }
    }
    let exported_signature = |name: &str| {
        let (_, _, index) = exports
            .iter()
            .find(|(export, kind, _)| export == name && *kind == ExternalKind::Func)?;
        let type_index = function_type_indexes.get(*index as usize)?;
        types.get(*type_index as usize)?.as_ref()
    };
    let is_exported = |name: &str| exports.iter().any(|(export, _, _)| export == name);
    let returns_i32 = |f: &FuncType| f.params().is_empty() && f.results() == [ValType::I32];
    let missing = |expected| CompileError::MissingExport { expected };
    if exported_signature(abi::MARKER).is_none() {
        return Err(missing(
            "the function \"minimq_filter_abi_1\", the mark of its ABI",
        ));
    }
    if !exported_signature(abi::FILTER).is_some_and(returns_i32) {
        return Err(missing("\"filter\" as a function () -> i32"));
    }
    let takes_and_returns_nothing = |f: &FuncType| f.params().is_empty() && f.results().is_empty();
    let has_wrong_type = |name: &&str| {
        is_exported(name) && !exported_signature(name).is_some_and(takes_and_returns_nothing)
    };
    if abi::SET_UP.iter().any(has_wrong_type) {
        return Err(missing(
            "\"_initialize\" and \"__wasm_call_ctors\", if at all, as functions () -> ()",
        ));
    }
    // The module was built as a WASI program instead of a library. Its language runtime lives only while `_start` runs,
    // so the filter could not be called afterwards.
    if imports_wasi && is_exported("_start") && !abi::SET_UP.into_iter().any(is_exported) {
        return Err(missing(
            "\"_initialize\" instead of \"_start\": build it as a library, in Go with -buildmode=c-shared",
        ));
    }
    if is_exported(abi::INIT) && !exported_signature(abi::INIT).is_some_and(returns_i32) {
        return Err(missing("\"init\", if at all, as a function () -> i32"));
    }
    let is_memory = |(name, kind, _): &(String, ExternalKind, u32)| {
        name == abi::MEMORY && *kind == ExternalKind::Memory
    };
    if !exports.iter().any(is_memory) {
        return Err(missing("its memory as \"memory\""));
    }
    Ok(())
}

/// The parameters of a function that a filter may import, and whether it returns an `i32`.
fn allowed_import_signature(module: &str, name: &str) -> Option<(Vec<ValType>, bool)> {
    match module {
        abi::HOST => {
            let (_, parameter_count, has_result) =
                abi::functions().find(|(function, ..)| *function == name)?;
            Some((vec![ValType::I32; parameter_count], has_result))
        }
        wasi::MODULE => {
            let parameters = wasi::parameter_bits(name)?.iter().map(|bits| match bits {
                64 => ValType::I64,
                _ => ValType::I32,
            });
            Some((parameters.collect(), name != wasi::EXIT))
        }
        // AssemblyScript's `abort(message, file, line, column)`.
        _ => ((module, name) == abi::ABORT).then(|| (vec![ValType::I32; 4], false)),
    }
}

/// Returns the type index of an import, or refuses the import.
fn check_import(
    module: &str,
    name: &str,
    kind: TypeRef,
    types: &[Option<FuncType>],
) -> Result<u32, CompileError> {
    let (parameters, has_result) =
        allowed_import_signature(module, name).ok_or_else(|| CompileError::ForbiddenImport {
            module: module.to_owned(),
            name: name.to_owned(),
        })?;
    if let TypeRef::Func(index) = kind
        && let Some(Some(function)) = types.get(index as usize)
        && function.params() == parameters
        && function.results() == if has_result { &[ValType::I32][..] } else { &[] }
    {
        return Ok(index);
    }
    let list = Vec::from_iter(parameters.iter().map(ValType::to_string)).join(", ");
    let expected = format!("({list}){}", if has_result { " -> i32" } else { "" });
    Err(CompileError::ImportType {
        module: module.to_owned(),
        name: name.to_owned(),
        expected,
    })
}

/// Validates an upload without compiling it. Size limits are not checked, because each server can configure its own.
pub fn check_upload(upload: &[u8]) -> Result<(), CompileError> {
    const UNLIMITED: usize = u32::MAX as usize;
    let config = EngineConfig {
        max_module_size: UNLIMITED,
        max_functions: UNLIMITED,
        max_function_size: UNLIMITED,
        max_memory: UNLIMITED,
        max_table_elements: UNLIMITED,
        ..EngineConfig::default()
    };
    let binary = to_binary(upload, &config)?;
    validate(&binary, &config)
}
