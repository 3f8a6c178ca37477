//! Estimates the cost of compiling a WebAssembly module, and rejects modules that would cost too much. Compiling cannot
//! be interrupted, and a few bytes may expand to thousands of machine instructions. Examples are a call that passes
//! hundreds of values, or locals that are used inside many nested loops. Without this limit, a module of 20 KB can take
//! minutes and gigabytes.

use wasmparser::{BlockType, CompositeInnerType, FunctionBody, Operator, Parser, Payload, TypeRef};

use crate::compile_error::{CompileError, check_limit, invalid};
use crate::config::EngineConfig;

/// Numbers of parameters and results.
type Arity = (u64, u64);

/// Rejects a validated module whose estimated cost ("effort") is too high.
///
/// Each instruction costs one unit. Calls, blocks and branches cost extra for each value that they pass, and an access
/// to a local costs one more unit for each enclosing loop. The limit is `max_module_size` units for the module, and
/// twice `max_function_size` for each function.
pub(crate) fn check(module: &[u8], config: &EngineConfig) -> Result<(), CompileError> {
    let (mut signatures, mut function_index, mut module_effort) = (Signatures::default(), 0, 0);
    let function_limit = 2 * config.max_function_size as u64;
    let module_limit = config.max_module_size as u64;
    for payload in Parser::new(0).parse_all(module) {
        match payload.map_err(|error| invalid(&error))? {
            Payload::TypeSection(section) => {
                for group in section {
                    for declared_type in group.map_err(|error| invalid(&error))?.into_types() {
                        signatures
                            .types
                            .push(match declared_type.composite_type.inner {
                                CompositeInnerType::Func(function) => (
                                    function.params().len() as u64,
                                    function.results().len() as u64,
                                ),
                                _ => (0, 0),
                            });
                    }
                }
            }
            Payload::ImportSection(section) => {
                for import in section.into_imports() {
                    if let TypeRef::Func(type_index) = import.map_err(|error| invalid(&error))?.ty {
                        signatures.functions.push(type_index);
                    }
                }
            }
            Payload::FunctionSection(section) => {
                // Imported functions have the lowest indexes, so the first function body comes after them.
                function_index = signatures.functions.len();
                for type_index in section {
                    signatures
                        .functions
                        .push(type_index.map_err(|error| invalid(&error))?);
                }
            }
            Payload::CodeSectionEntry(body) => {
                let effort = signatures
                    .function_effort(function_index, &body, function_limit)
                    .map_err(|error| invalid(&error))?;
                (function_index, module_effort) = (function_index + 1, module_effort + effort);
                check_limit("effort to compile one function", effort, function_limit)?;
                check_limit("effort to compile the module", module_effort, module_limit)?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// The arity of each type, and the type index of each function.
#[derive(Debug, Default)]
struct Signatures {
    types: Vec<Arity>,
    functions: Vec<u32>,
}

/// A block that a branch can target. `values` is the number of values that such a branch passes.
struct Label {
    values: u64,
    is_loop: bool,
}

impl Signatures {
    fn type_arity(&self, type_index: u32) -> Arity {
        self.types
            .get(type_index as usize)
            .copied()
            .unwrap_or_default()
    }

    fn function_arity(&self, index: usize) -> Arity {
        let type_index = self.functions.get(index).copied();
        type_index
            .map(|type_index| self.type_arity(type_index))
            .unwrap_or_default()
    }

    fn block_arity(&self, block_type: BlockType) -> Arity {
        match block_type {
            BlockType::Empty => (0, 0),
            BlockType::Type(_) => (0, 1),
            BlockType::FuncType(type_index) => self.type_arity(type_index),
        }
    }

    /// The cost of a function. Stops counting beyond `limit`.
    fn function_effort(
        &self,
        index: usize,
        body: &FunctionBody<'_>,
        limit: u64,
    ) -> Result<u64, wasmparser::BinaryReaderError> {
        let (parameters, results) = self.function_arity(index);
        let mut locals = parameters;
        for declaration in body.get_locals_reader()? {
            let (count, _type) = declaration?;
            locals += u64::from(count);
        }
        // The stack of enclosing blocks. The outermost is the function itself.
        let mut labels = vec![Label {
            values: results,
            is_loop: false,
        }];
        let (mut effort, mut loop_depth, mut basic_blocks, mut local_uses) = (locals, 0, 1, 0);
        for operator in body.get_operators_reader()? {
            let branch_values = |depth: u32| {
                let position = labels.len().checked_sub(depth as usize + 1);
                position
                    .and_then(|position| labels.get(position))
                    .map_or(0, |label| label.values)
            };
            effort += 1 + match operator? {
                Operator::LocalGet { .. }
                | Operator::LocalSet { .. }
                | Operator::LocalTee { .. } => {
                    local_uses += 1;
                    loop_depth
                }
                Operator::Call { function_index } => {
                    call_cost(self.function_arity(function_index as usize))
                }
                Operator::CallIndirect { type_index, .. } => call_cost(self.type_arity(type_index)),
                Operator::Block { blockty } | Operator::If { blockty } => {
                    basic_blocks += 1;
                    let (block_parameters, block_results) = self.block_arity(blockty);
                    labels.push(Label {
                        values: block_results,
                        is_loop: false,
                    });
                    block_parameters + block_results
                }
                Operator::Loop { blockty } => {
                    (basic_blocks, loop_depth) = (basic_blocks + 1, loop_depth + 1);
                    let (block_parameters, block_results) = self.block_arity(blockty);
                    // A branch to a loop passes the loop's parameters, whereas a branch to any other block passes that
                    // block's results.
                    labels.push(Label {
                        values: block_parameters,
                        is_loop: true,
                    });
                    block_parameters + block_results
                }
                Operator::End => {
                    if labels.pop().is_some_and(|label| label.is_loop) {
                        loop_depth -= 1;
                    }
                    0
                }
                Operator::Else => {
                    basic_blocks += 1;
                    0
                }
                Operator::Br { relative_depth } | Operator::BrIf { relative_depth } => {
                    basic_blocks += 1;
                    branch_values(relative_depth)
                }
                Operator::BrTable { targets } => {
                    basic_blocks += 1;
                    let cost_per_target = 1 + branch_values(targets.default());
                    u64::from(targets.len()) * cost_per_target
                }
                Operator::Return => results,
                _ => 0,
            };
            if effort > limit {
                break;
            }
        }
        // Where control flow merges, the compiler may need a phi node for each local that is used. So add one unit for
        // every 16 combinations of such a local and a basic block.
        Ok(effort + locals.min(local_uses) * basic_blocks / 16)
    }
}

fn call_cost((parameters, results): Arity) -> u64 {
    2 * (parameters + results)
}
