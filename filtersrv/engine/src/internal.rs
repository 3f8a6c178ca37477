//! Not for users: what the filter server needs of the engine. It may change in any release.

use crate::{Filter, abi};

/// Whether the filter imports a function whose result may depend on a message's body.
pub fn reads_bodies(filter: &Filter) -> bool {
    let mut imports = filter.prepared.module().imports();
    imports.any(|import| abi::reads_body(import.name()))
}
